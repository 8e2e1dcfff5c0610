//! Chooses which replicas the event loop reviews.
//!
//! To *review* a replica is to recompute what follows from its state: its ISR, its gauges, and whether its members have
//! to change. Doing that after every entry would be too expensive, so it happens in rounds, twice a second. A round
//! covers the replicas that have marked themselves as changed, and a few of the others in turn. A large round is spread
//! over several iterations of the loop.

use chronik_core::ids::GroupUid;

use super::passes::FullPass;
use crate::shard::replica::ReplicaTable;

#[derive(Default)]
pub(crate) struct Review {
    /// The groups that the current round has yet to review.
    queue: Vec<GroupUid>,
    /// Goes through all replicas slowly, to find what changes without an event, such as the age of a follower's lag.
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
        // The metadata group is always reviewed, because any change of the catalog may change the members that it
        // should have.
        replicas.mark_changed(GroupUid::META);
        for group in self.unchanged.step(replicas, UNCHANGED_PER_ROUND) {
            replicas.mark_changed(group);
        }
        self.queue = replicas.take_changed();
    }

    /// Returns the groups to review in this iteration of the event loop.
    pub(crate) fn next_groups(&mut self) -> Vec<GroupUid> {
        let first = self.queue.len().saturating_sub(MAX_PER_CYCLE);
        self.queue.drain(first..).collect()
    }
}
