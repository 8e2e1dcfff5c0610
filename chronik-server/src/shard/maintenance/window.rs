//! Reacts to a WAL whose moves to cold files fall behind or are blocked.
//!
//! The WAL moves some entries to cold files, for example the small ones behind its *window*. If that cannot keep
//! up with the writes, the WAL computes a rate limit, which this file passes on to the producers' connections. If
//! entries that cannot move keep the segments from being recycled, it warns and names their partition. It also
//! warns if the erasure of deleted records has missed its deadline.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use chronik_wal::{Stats, WalError};
use tracing::warn;

use crate::shard::replica::ReplicaTable;
use crate::telemetry::metrics::Metrics;

/// The rate to which all producers of this node together are slowed. The shard sets it, and connections read it.
#[derive(Clone, Debug, Default)]
pub struct ProducerLimit(Arc<AtomicU64>);

impl ProducerLimit {
    pub(crate) fn bytes_per_second(&self) -> Option<u64> {
        match self.0.load(Relaxed) {
            0 => None,
            rate => Some(rate),
        }
    }

    pub(crate) fn set(&self, bytes_per_second: Option<u64>) {
        self.0.store(bytes_per_second.unwrap_or(0), Relaxed);
    }
}

pub(crate) struct WindowMonitor {
    limit: ProducerLimit,
    next_warning: Instant,
    next_failure_warning: Instant,
}

const MIN_PRODUCER_BYTES_PER_S: u64 = 1 << 20;
const WARN_AGAIN_AFTER: Duration = Duration::from_mins(5);

impl WindowMonitor {
    pub(crate) fn new(limit: ProducerLimit) -> WindowMonitor {
        WindowMonitor {
            limit,
            next_warning: Instant::now(),
            next_failure_warning: Instant::now(),
        }
    }

    /// Logs that a move to cold files has failed. The WAL retries it for as long as it fails, so not every failure is
    /// logged.
    pub(crate) fn on_move_failed(&mut self, error: &WalError) {
        let now = Instant::now();
        if now >= self.next_failure_warning {
            self.next_failure_warning = now + WARN_AGAIN_AFTER;
            warn!(%error, "cannot move records to cold files; they stay in the WAL, and the move is retried");
        }
    }

    /// Sets the producers' limit from the WAL's statistics, and warns from time to time while the WAL is too large.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        stats: &Stats,
        replicas: &ReplicaTable,
        metrics: &Metrics,
    ) {
        let shard = replicas.shard();
        if shard.is_first() {
            let led = metrics.raft.leader_count.get();
            let all = metrics.raft.groups.get();
            self.limit.set(
                stats
                    .rate_limit
                    .map(|rate| producers_share(rate, led as usize, all as usize)),
            );
        }

        if now < self.next_warning {
            return;
        }

        // A segment is often pinned for a moment, until its last entries are committed.
        let is_mostly_dead = stats.dead_bytes > stats.wal_bytes / 2;
        if stats.rate_limit.is_some() && shard.is_first() {
            warn!(
                backlog_bytes = stats.backlog_bytes,
                "the WAL grows faster than its records move to cold files; slowing producers until the disk keeps up"
            );
        } else if let Some(group) = stats.pinned_by
            && stats.pinned_segments > 1
            && is_mostly_dead
            && shard.owns(GroupUid(group))
        {
            let partition = replicas.name(GroupUid(group));
            warn!(%partition, segments = stats.pinned_segments, "uncommitted or damaged entries keep WAL segments from being freed; see `chronikctl doctor`");
        } else if let Some(age) = stats.oldest_deletion_age
            && age > stats.erase_within
            && shard.is_first()
        {
            warn!(
                age_seconds = age.as_secs(),
                "deleted records are still on the disk after `wal.erase_within`; see `chronikctl storage status`"
            );
        } else {
            return;
        }

        self.next_warning = now + WARN_AGAIN_AFTER;
    }
}

/// Returns the part of the WAL's rate limit that producers may use. The WAL also takes the entries that this node's
/// followers replicate, which are never slowed, so producers get the share of the replicas that are leaders here.
fn producers_share(wal_bytes_per_s: u64, led: usize, replicas: usize) -> u64 {
    let share = wal_bytes_per_s.saturating_mul(led as u64) / replicas.max(1) as u64;
    share.max(MIN_PRODUCER_BYTES_PER_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_get_the_share_of_the_leaders_and_are_never_stopped() {
        assert_eq!(producers_share(90 << 20, 7, 7), 90 << 20);
        assert_eq!(producers_share(90 << 20, 7, 21), 30 << 20);
        assert_eq!(producers_share(90 << 20, 0, 0), MIN_PRODUCER_BYTES_PER_S);
    }
}
