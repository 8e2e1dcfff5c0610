//! Enforces Kafka's client quotas, `limits.metadata_changes`, and the backpressure of the WAL.
//!
//! - [`Usage`]: the node's token buckets, which connections share.
//! - [`Throttle`]: the quotas of one connection. Its requests are charged here, and report the throttle time.
//! - [`Gate`]: keeps those quotas current, and holds back the next request while the connection is muted (KIP-219).
//!
//! A request may overdraw a bucket, so one of any size is served. Its connection then waits until the debt of that
//! moment is paid, whatever other connections add later. Connections thus take turns. The first produce request of a connection
//! waits only for the first requests of the connections before it, so running producers cannot keep a new one out.

mod gate;
mod produce_head;
#[cfg(test)]
mod tests;
mod throttle;
mod throttle_time;
mod user_connections;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chronik_core::security::{ClientQuota, Principal, QuotaKey, UsageKey};
use chronik_core::throttle::Buckets;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::auth::Identity;
use crate::broker::{ProducerLimit, View};
use crate::telemetry::metrics::{Limit, Metrics, QuotaKind, report_limit};
pub(super) use gate::Gate;
pub(super) use throttle::{Strictness, Throttle};
pub(super) use throttle_time::ThrottleTime;
use user_connections::{UserConnection, UserConnections};

/// An idle client may use this much of its rate at once.
const BURST_MS: u32 = 1000;
/// Buckets per table. Full ones are dropped, so only clients that were active in the last second or are in debt count.
const BUCKETS: usize = 20_000;
/// A new connection that would have to wait longer than this is closed after this long (KIP-612).
const MAX_CONNECTION_DELAY_MS: u64 = 1000;

/// Why a quota closes a connection. Clients connect again and retry.
#[derive(Debug, thiserror::Error)]
pub(super) enum QuotaExceeded {
    #[error("{user} already has the {limit} connections that its quota max_connections allows")]
    Connections { user: Principal, limit: usize },
    #[error(
        "the new connections of {user} have used up its producer_byte_rate for longer than this request's timeout"
    )]
    ProducerByteRate { user: Principal },
}

pub(super) struct Usage {
    views: watch::Receiver<Arc<View>>,
    metrics: Arc<Metrics>,
    origin: Instant,
    clients: Mutex<Buckets<UsageKey>>,
    /// Charged in advance for the first produce request of each connection. The debt is the time until the next free turn.
    first_produces: Mutex<Buckets<UsageKey>>,
    connections: Mutex<Buckets<IpAddr>>,
    user_connections: UserConnections,
    /// The address is part of the key only for clients that have not authenticated.
    metadata_changes: Mutex<Buckets<(Principal, Option<IpAddr>)>>,
    /// 0 means no limit.
    metadata_changes_per_s: u32,
    producer_limit: ProducerLimit,
    /// One bucket for all producers, charged only while that limit applies.
    producers: Mutex<Buckets<()>>,
}

impl Usage {
    pub(super) fn new(
        views: watch::Receiver<Arc<View>>,
        metadata_changes_per_s: u32,
        producer_limit: ProducerLimit,
        metrics: Arc<Metrics>,
    ) -> Usage {
        Usage {
            views,
            metrics,
            origin: Instant::now(),
            clients: Mutex::new(Buckets::new(BUCKETS, BURST_MS)),
            first_produces: Mutex::new(Buckets::new(BUCKETS, BURST_MS)),
            connections: Mutex::new(Buckets::new(BUCKETS, BURST_MS)),
            user_connections: UserConnections::default(),
            metadata_changes: Mutex::new(Buckets::new(BUCKETS, BURST_MS)),
            metadata_changes_per_s,
            producer_limit,
            producers: Mutex::new(Buckets::new(1, BURST_MS)),
        }
    }

    /// Delays a new connection as `connection_creation_rate` requires. Returns false if it must be closed instead.
    pub(super) async fn admit_connection(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let security = self.views.borrow().catalog.security.clone();
        let Some(rate) = security.quotas().connection_rate(address) else {
            return true;
        };

        let (wait_ms, is_admitted) = {
            let mut buckets = lock(&self.connections);
            let now_ms = self.now_ms();
            let wait_ms = buckets.throttle_ms(&address, rate, now_ms);
            let is_admitted = wait_ms <= MAX_CONNECTION_DELAY_MS;
            if is_admitted {
                buckets.charge(&address, rate, 1.0, now_ms);
            }
            (wait_ms.min(MAX_CONNECTION_DELAY_MS), is_admitted)
        };

        if wait_ms > 0 {
            self.count_throttle(QuotaKind::ConnectionCreationRate, wait_ms);
            report_limit(&self.metrics, Limit::ConnectionCreationRate, address);
            sleep(Duration::from_millis(wait_ms)).await;
        }
        is_admitted
    }

    /// Counts a connection whose client has authenticated, unless its user is at `max_connections`.
    pub(super) fn admit_user(&self, user: &Principal) -> Result<UserConnection, QuotaExceeded> {
        let view = self.views.borrow().clone();
        let limit = view
            .catalog
            .security
            .quotas()
            .user_limit(QuotaKey::MaxConnections, user);
        self.user_connections
            .try_add(user.clone(), limit.unwrap_or(usize::MAX))
    }

    /// Returns the time until the bucket's debt is paid, in milliseconds.
    fn charge(&self, quota: &ClientQuota, amount: f64) -> u64 {
        lock(&self.clients).charge(&quota.shared_by, quota.rate, amount, self.now_ms())
    }

    fn debt_ms(&self, quota: &ClientQuota) -> u64 {
        lock(&self.clients).throttle_ms(&quota.shared_by, quota.rate, self.now_ms())
    }

    /// Reserves the next turn for a first produce request, and returns the time until then, unless that is too long.
    fn reserve_turn(
        &self,
        quota: &ClientQuota,
        request_bytes: usize,
        max_wait_ms: u64,
    ) -> Option<u64> {
        let debt_ms = self.debt_ms(quota);
        let mut turns = lock(&self.first_produces);
        let now_ms = self.now_ms();
        let wait_ms = turns.throttle_ms(&quota.shared_by, quota.rate, now_ms);
        if wait_ms > max_wait_ms {
            return None;
        }

        // A request that goes ahead of unpaid debt counts twice. New connections then get half of the rate, and the
        // other half pays that debt.
        let overtakes_debt = debt_ms.saturating_sub(wait_ms) > u64::from(BURST_MS);
        let amount = if overtakes_debt {
            2 * request_bytes
        } else {
            request_bytes
        };
        turns.charge(&quota.shared_by, quota.rate, amount as f64, now_ms);
        Some(wait_ms)
    }

    fn charge_wal(&self, bytes: usize) -> u64 {
        self.producer_limit.bytes_per_second().map_or(0, |rate| {
            lock(&self.producers).charge(&(), rate as f64, bytes as f64, self.now_ms())
        })
    }

    fn charge_metadata_change(&self, identity: &Identity) -> u64 {
        if self.metadata_changes_per_s == 0 {
            return 0;
        }
        let address = if identity.is_anonymous() {
            Some(identity.address())
        } else {
            None
        };
        let key = (identity.principal().clone(), address);
        let rate = self.metadata_changes_per_s.into();
        lock(&self.metadata_changes).charge(&key, rate, 1.0, self.now_ms())
    }

    fn count_throttle(&self, kind: QuotaKind, time_ms: u64) {
        let metrics = &self.metrics.quota;
        metrics.throttled.at(kind).increment();
        let time = Duration::from_millis(time_ms);
        metrics.throttle_time.at(kind).add(time);
    }

    fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
