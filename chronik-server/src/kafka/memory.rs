//! The node's three budgets, for requests, working memory and fetched records, and each user's share of them.
//!
//! A user is a principal, or an address without authentication. All its connections draw on one share, so a user that
//! exhausts its share makes only its own requests wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use chronik_core::pool::Tenant;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::budget::{Budget, RequestBudget, Reservation, UNIT_BYTES};
use crate::auth::Identity;
use crate::limits::{FETCH_RESPONSE_BYTES, LIGHT_REQUEST_BYTES};

/// There is this much working memory even if `limits.queued_request_bytes` is lower.
const WORKING_BYTES_MIN: u64 = 64 << 20;
/// What the short fetch responses of one user may hold while the budget for records is exhausted.
const SPARE_RECORD_BYTES: usize = 64 << 20;
/// Searches by timestamp that one user runs at once. Each holds a batch in memory.
const SEARCHES_PER_USER: usize = 32;

/// The budgets of the whole node.
pub(super) struct NodeMemory {
    requests: RequestBudget,
    /// Working memory has two parts, so that produce requests and heartbeats never queue behind large listings.
    light_work: Budget,
    heavy_work: Budget,
    records: Budget,
    users: Mutex<BTreeMap<Tenant, Weak<UserMemory>>>,
}

/// One user's shares of the budgets.
#[derive(Debug)]
pub(super) struct UserMemory {
    requests: RequestBudget,
    light_work: Budget,
    heavy_work: Budget,
    records: Budget,
    spare_records: Budget,
    searches: Semaphore,
}

impl NodeMemory {
    pub(super) fn new(budget_bytes: u64, largest_request_bytes: usize) -> NodeMemory {
        let working_bytes = budget_bytes.max(WORKING_BYTES_MIN);
        NodeMemory {
            requests: RequestBudget::new(budget_bytes, largest_request_bytes),
            light_work: Budget::new(working_bytes / 4),
            heavy_work: Budget::new(working_bytes / 4 * 3),
            records: Budget::new(budget_bytes),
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
            light_work: self.light_work.new_share(LIGHT_REQUEST_BYTES),
            heavy_work: self.heavy_work.new_share(largest_charge(&self.heavy_work)),
            records: self.records.new_share(FETCH_RESPONSE_BYTES),
            spare_records: Budget::new(SPARE_RECORD_BYTES as u64),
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

    /// Reserves memory for a short fetch response, which other users cannot have used up.
    pub(super) fn try_take_spare(&self, bytes: usize) -> Option<Reservation> {
        self.spare_records.try_take(bytes.min(SPARE_RECORD_BYTES))
    }

    pub(super) fn try_take_working(&self, bytes: usize) -> Option<Reservation> {
        let budget = self.working_budget(bytes);
        budget.try_take(bytes.min(largest_charge(budget)))
    }

    /// Waits for working memory. A request that needs more than the share takes all of it, and so runs alone.
    pub(super) async fn take_working(&self, bytes: usize) -> Reservation {
        let budget = self.working_budget(bytes);
        let taken = budget.take(bytes.min(largest_charge(budget))).await;
        taken.expect("a budget is never closed")
    }

    pub(super) async fn await_search_turn(&self) -> SemaphorePermit<'_> {
        let turn = self.searches.acquire().await;
        turn.expect("the semaphore is never closed")
    }

    fn working_budget(&self, bytes: usize) -> &Budget {
        if bytes <= LIGHT_REQUEST_BYTES {
            &self.light_work
        } else {
            &self.heavy_work
        }
    }
}

/// Just under half, so that it fits beside the share of another user.
fn largest_charge(budget: &Budget) -> usize {
    budget.total_bytes() / 2 - 2 * UNIT_BYTES
}
