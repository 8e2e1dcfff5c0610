//! Chooses the replicas whose members, ISR and gauges are reviewed: those that have changed, and a few of the others.

use chronik_core::ids::GroupUid;

use super::passes::FullPass;
use crate::shard::replica::ReplicaTable;

#[derive(Default)]
pub(crate) struct Review {
    queue: Vec<GroupUid>,
    /// Finds what changes without an event, such as the age of a follower's lag.
    unchanged: FullPass,
}

/// Unchanged replicas of a node per round.
const UNCHANGED_PER_ROUND: usize = 256;
const MAX_PER_CYCLE: usize = 1024;

impl Review {
    pub(crate) fn is_running(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Begins a round, unless the previous one is unfinished.
    pub(crate) fn begin_round(&mut self, replicas: &mut ReplicaTable) {
        if self.is_running() {
            return;
        }
        // Its target members follow from the catalog alone.
        replicas.mark_changed(GroupUid::META);
        for group in self.unchanged.step(replicas, UNCHANGED_PER_ROUND) {
            replicas.mark_changed(group);
        }
        self.queue = replicas.take_changed();
    }

    /// Returns the groups for one cycle of the event loop.
    pub(crate) fn step(&mut self) -> Vec<GroupUid> {
        let first = self.queue.len().saturating_sub(MAX_PER_CYCLE);
        self.queue.drain(first..).collect()
    }
}
