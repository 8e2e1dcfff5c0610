//! The node's three budgets, for requests, working memory and fetched records, and each user's share of them and of the
//! decompression threads.
//!
//! A user is a principal, or an address without authentication. All its connections draw on one share, so a user that
//! exhausts its share makes only its own requests wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use chronik_core::pool::Tenant;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::Limits;
use super::budget::{Budget, RequestBudget, Reservation};
use super::decompression::Decompression;
use crate::auth::Identity;

/// There is this much working memory even if `limits.queued_request_bytes` is lower.
const WORKING_BYTES_MIN: u64 = 64 << 20;
/// What the short fetch responses of one user may hold while the budget for records is exhausted.
const SPARE_RECORD_BYTES: u64 = 64 << 20;
/// Searches by timestamp that one user runs at once. Each holds a batch in memory.
const SEARCHES_PER_USER: usize = 32;

/// The budgets of the whole node.
pub(super) struct NodeMemory {
    requests: RequestBudget,
    working: Budget,
    records: Budget,
    produce_decompression: Decompression,
    /// Separate, because one ListOffsets request queues a job for each of its partitions at once.
    lookup_decompression: Decompression,
    users: Mutex<BTreeMap<Tenant, Weak<UserMemory>>>,
}

/// One user's shares of the budgets.
#[derive(Debug)]
pub(super) struct UserMemory {
    requests: RequestBudget,
    working: Budget,
    /// No request is charged more working memory than this, so that it does not have to wait until the node is idle.
    largest_charge_bytes: usize,
    /// No request waits for this budget, so its reservations never delay one.
    records: Budget,
    spare_records: Budget,
    produce_decompression: Decompression,
    lookup_decompression: Decompression,
    searches: Semaphore,
}

impl NodeMemory {
    pub(super) fn new(limits: &Limits) -> NodeMemory {
        let budget_bytes = limits.request_bytes;
        let (small_threads, large_threads) = limits.decompression_threads;
        NodeMemory {
            requests: RequestBudget::new(budget_bytes, limits.frame.produce_bytes),
            working: Budget::new(budget_bytes.max(WORKING_BYTES_MIN)),
            records: Budget::new(budget_bytes),
            produce_decompression: Decompression::new(small_threads, large_threads),
            lookup_decompression: Decompression::new(small_threads, large_threads),
            users: Mutex::default(),
        }
    }

    pub(super) fn requests(&self) -> &RequestBudget {
        &self.requests
    }

    /// Returns the shares of a client's user. They exist for as long as the user has a connection or a request.
    pub(super) fn of_user(&self, identity: &Identity) -> Arc<UserMemory> {
        // A request needs memory before its client id is read.
        let tenant = identity.tenant("");
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = users.get(&tenant).and_then(Weak::upgrade) {
            return user;
        }

        let user = Arc::new(UserMemory {
            requests: self.requests.new_share(),
            working: self.working.new_share(),
            largest_charge_bytes: self.working.largest_bytes() / 2,
            records: self.records.new_share(),
            spare_records: Budget::for_one_user(SPARE_RECORD_BYTES),
            produce_decompression: self.produce_decompression.new_share(),
            lookup_decompression: self.lookup_decompression.new_share(),
            searches: Semaphore::new(SEARCHES_PER_USER),
        });
        users.retain(|_, user| user.strong_count() > 0);
        users.insert(tenant, Arc::downgrade(&user));
        user
    }
}

impl UserMemory {
    pub(super) fn requests(&self) -> &RequestBudget {
        &self.requests
    }

    pub(super) fn records(&self) -> &Budget {
        &self.records
    }

    pub(super) fn produce_decompression(&self) -> &Decompression {
        &self.produce_decompression
    }

    pub(super) fn lookup_decompression(&self) -> &Decompression {
        &self.lookup_decompression
    }

    /// Reserves memory for a short fetch response, which other users cannot have used up.
    pub(super) fn try_take_spare(&self, bytes: usize) -> Option<Reservation> {
        let largest_bytes = self.spare_records.largest_bytes();
        self.spare_records.try_take(bytes.min(largest_bytes))
    }

    pub(super) fn try_take_working(&self, bytes: usize) -> Option<Reservation> {
        self.working.try_take(bytes.min(self.largest_charge_bytes))
    }

    pub(super) async fn take_working(&self, bytes: usize) -> Reservation {
        self.working
            .take(bytes.min(self.largest_charge_bytes))
            .await
    }

    pub(super) async fn await_search_turn(&self) -> SemaphorePermit<'_> {
        let turn = self.searches.acquire().await;
        turn.expect("the semaphore is never closed")
    }
}
