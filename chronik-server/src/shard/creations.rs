//! The queue of new partitions whose replicas a shard has yet to create.
//!
//! A topic may have thousands of partitions, and creating all their replicas at once would stall the event loop. The
//! loop takes a few from this queue in each iteration instead. The queue need not survive a crash, because a start
//! creates every replica that the catalog lists and the WAL lacks.

use std::collections::VecDeque;
use std::sync::Arc;

use chronik_core::catalog::Topic;
use chronik_core::ids::GroupUid;

/// Maximum new partitions per cycle: a few milliseconds of work.
pub(crate) const CREATIONS_PER_CYCLE: usize = 256;

/// Holds one element per topic: the next of its partitions to create. The catalog hands out group ids in ascending
/// order, so the queue is sorted by group id.
#[derive(Default)]
pub(crate) struct CreationQueue(VecDeque<NewPartition>);

#[derive(Clone)]
pub(crate) struct NewPartition {
    /// The topic as it was when the partition was created.
    pub(crate) topic: Arc<Topic>,
    pub(crate) number: usize,
    /// The creation is not being replayed after a restart: no earlier process of this node can have seen it.
    pub(crate) is_first_time: bool,
}

impl CreationQueue {
    /// Queues a partition and all that follow it in its topic.
    pub(crate) fn push_from(&mut self, first: NewPartition) {
        if first.number < first.topic.partitions.len() {
            self.0.push_back(first);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<NewPartition> {
        let next = self.0.front_mut()?;
        if next.number + 1 == next.topic.partitions.len() {
            return self.0.pop_front();
        }
        let popped = next.clone();
        next.number += 1;
        Some(popped)
    }

    /// Returns the lowest queued group id. Every group with a higher id is still queued too.
    pub(crate) fn next_group(&self) -> Option<GroupUid> {
        let next = self.0.front()?;
        Some(next.topic.partitions[next.number].group)
    }
}
