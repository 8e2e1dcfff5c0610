//! How long one backup waits for a partition, before it goes on without that partition.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;

use crate::broker::View;

/// All steps and cuts of a backup share this, so that a dead node costs one wait in total.
pub(super) struct LeaderWait {
    duration: Duration,
    leaderless_since: Mutex<BTreeMap<GroupUid, Instant>>,
}

impl LeaderWait {
    pub(super) fn new(duration: Duration) -> LeaderWait {
        LeaderWait {
            duration,
            leaderless_since: Mutex::default(),
        }
    }

    pub(super) fn duration(&self) -> Duration {
        self.duration
    }

    /// Notes the partitions that have no reachable leader, and cannot elect one.
    pub(super) fn observe_leaders(&self, view: &View) {
        let now = Instant::now();
        let mut leaderless_since = self.lock();
        for topic in view.catalog.topics.values() {
            for partition in topic.partitions.iter() {
                let has_leader = view.reachable_leader(partition.group).node.is_some();
                if has_leader || view.awaits_leader(partition) {
                    leaderless_since.remove(&partition.group);
                } else {
                    leaderless_since.entry(partition.group).or_insert(now);
                }
            }
        }
    }

    /// Whether the wait is over for a partition whose requests have failed since that time.
    pub(super) fn has_ended(&self, group: GroupUid, failing_since: Instant) -> bool {
        let leaderless_since = self.lock().get(&group).copied();
        let since = leaderless_since.map_or(failing_since, |since| since.min(failing_since));
        since.elapsed() >= self.duration
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupUid, Instant>> {
        let leaderless_since = &self.leaderless_since;
        leaderless_since
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
