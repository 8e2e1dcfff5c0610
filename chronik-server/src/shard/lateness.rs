//! Finds the replicas of a running node that have fallen behind, so that the node is not ready until they have caught up.
//!
//! `readiness` covers the start of the node. The decision about each replica is that of [`Backlog`].

use std::time::{Duration, Instant};

use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::raft::Backlog;
use rustc_hash::FxHashMap;

use super::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::Visit;

/// The replicas of one shard that lack committed entries, or may lack some.
pub(crate) struct LateReplicas {
    leaderless_timeout: Duration,
    /// Almost always empty.
    backlogs: FxHashMap<GroupUid, Backlog<Instant>>,
    /// The number of backlogs that are late.
    late_count: usize,
    next_check: Instant,
}

/// The pause between two periodic checks grows with the replicas that they visit.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(50);
const MAX_PAUSE: Duration = Duration::from_secs(2);

impl LateReplicas {
    pub(crate) fn new(leaderless_timeout: Duration) -> LateReplicas {
        LateReplicas {
            leaderless_timeout,
            backlogs: FxHashMap::default(),
            late_count: 0,
            next_check: Instant::now(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.late_count
    }

    /// The node was paused or cut off, so every replica asks its leader how far it is behind.
    pub(crate) fn recheck_all(&mut self, replicas: &mut ReplicaTable) {
        let now = Instant::now();
        self.backlogs.clear();
        for group in Vec::from_iter(replicas.groups()) {
            if replicas.get(group).is_some_and(must_keep_up)
                && let Some(replica) = replicas.touch(group)
            {
                let backlog = Backlog::after_absence(replica.group_mut(), now);
                self.backlogs.insert(group, backlog);
            }
        }
        self.late_count = self.backlogs.len();
    }

    /// Starts to watch a replica that has just been drained, if its leader is ahead of it.
    pub(crate) fn watch_if_behind(&mut self, replica: &Replica) {
        let raft = replica.group();
        // This runs for every append, so the clock is read only for a replica that is behind.
        if raft.leader_commit() > raft.committed()
            && !self.backlogs.contains_key(&replica.uid())
            && must_keep_up(replica)
            && let Some(backlog) = Backlog::find(raft, Instant::now())
        {
            self.backlogs.insert(replica.uid(), backlog);
        }
    }

    /// Follows the progress of the watched replicas.
    pub(crate) fn check_if_due(&mut self, replicas: &ReplicaTable) {
        let now = Instant::now();
        if now < self.next_check || self.backlogs.is_empty() {
            return;
        }

        self.backlogs.retain(|group, backlog| {
            let Some(replica) = replicas.visit(*group, Visit::Maintenance) else {
                return false;
            };
            must_keep_up(replica) && backlog.update(replica.group(), now, self.leaderless_timeout)
        });
        if self.backlogs.is_empty() {
            self.backlogs = FxHashMap::default();
        }

        let late = self.backlogs.values().filter(|backlog| backlog.is_late());
        self.late_count = late.count();
        let pause = PAUSE_PER_REPLICA * self.backlogs.len() as u32;
        self.next_check = now + pause.min(MAX_PAUSE);
    }
}

/// An observer may lag, and so may a replica that a reassignment adds or removes, because that may be throttled.
pub(super) fn must_keep_up(replica: &Replica) -> bool {
    if replica.uid() == GroupUid::META {
        return true;
    }

    let raft = replica.group();
    let node = ReplicaId(raft.replica()).node();
    let assignment = replica.assignment();
    assignment.nodes().contains(&node)
        && !assignment.adding().contains(&node)
        && !raft.is_learner(raft.replica())
}
