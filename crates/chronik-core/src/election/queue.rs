//! The deadline of each Raft group's next campaign.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::ids::GroupUid;
use crate::time::Time;

pub(super) struct CampaignQueue<T> {
    /// Includes cancelled and superseded deadlines, which are skipped when they are due.
    heap: BinaryHeap<Reverse<(T, GroupUid)>>,
    /// The effective deadline of each group: the earliest one requested.
    deadlines: BTreeMap<GroupUid, T>,
}

impl<T: Time> CampaignQueue<T> {
    pub(super) fn new() -> Self {
        CampaignQueue {
            heap: BinaryHeap::new(),
            deadlines: BTreeMap::new(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<T> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    pub(super) fn count(&self) -> usize {
        self.deadlines.len()
    }

    pub(super) fn contains(&self, group: GroupUid) -> bool {
        self.deadlines.contains_key(&group)
    }

    pub(super) fn schedule(&mut self, group: GroupUid, at: T) {
        if self.deadlines.get(&group).is_none_or(|before| at < *before) {
            self.deadlines.insert(group, at);
            self.heap.push(Reverse((at, group)));
        }
    }

    pub(super) fn cancel(&mut self, group: GroupUid) {
        self.deadlines.remove(&group);
    }

    pub(super) fn pop_due(&mut self, now: T) -> Option<GroupUid> {
        while let Some(Reverse((at, group))) = self.heap.peek().copied()
            && at <= now
        {
            self.heap.pop();
            if self.deadlines.get(&group) == Some(&at) {
                self.deadlines.remove(&group);
                return Some(group);
            }
        }

        debug_assert!(
            self.deadlines.len() <= self.heap.len(),
            "every scheduled campaign is in the heap"
        );
        None
    }
}
