//! New partitions whose replicas a shard has yet to create, so that a large topic does not hold up a cycle.
//!
//! Nothing here has to survive a crash: a start creates the replicas that the catalog lists and the log lacks.

use std::collections::VecDeque;
use std::sync::Arc;

use chronik_core::catalog::Topic;
use chronik_core::ids::GroupUid;

/// Maximum new partitions per cycle: a few milliseconds of work.
pub(crate) const CREATIONS_PER_CYCLE: usize = 256;

/// In the order of the catalog's entries, which is that of the groups' ids.
#[derive(Default)]
pub(crate) struct CreationQueue(VecDeque<NewPartition>);

#[derive(Clone)]
pub(crate) struct NewPartition {
    /// As of its creation.
    pub(crate) topic: Arc<Topic>,
    pub(crate) number: usize,
    /// No earlier process of this node can have seen the creation.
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

    /// The lowest group that is queued. All later ones are too.
    pub(crate) fn next_group(&self) -> Option<GroupUid> {
        let next = self.0.front()?;
        Some(next.topic.partitions[next.number].group)
    }
}
