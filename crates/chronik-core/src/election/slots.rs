//! The operations in flight: elections or leadership transfers.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::GroupUid;
use crate::time::Time;

/// A group occupies a slot until its operation completes or times out.
pub(super) struct Slots<T> {
    deadlines: BTreeMap<GroupUid, T>,
    by_deadline: BTreeSet<(T, GroupUid)>,
}

impl<T: Time> Slots<T> {
    pub(super) fn new() -> Self {
        Slots {
            deadlines: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.deadlines.len()
    }

    pub(super) fn contains(&self, group: GroupUid) -> bool {
        self.deadlines.contains_key(&group)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupUid> {
        self.deadlines.keys().copied()
    }

    pub(super) fn next_deadline(&self) -> Option<T> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    pub(super) fn occupy(&mut self, group: GroupUid, until: T) {
        self.release(group);
        self.deadlines.insert(group, until);
        self.by_deadline.insert((until, group));
        debug_assert_eq!(
            self.deadlines.len(),
            self.by_deadline.len(),
            "every occupied slot has exactly one timeout"
        );
    }

    pub(super) fn release(&mut self, group: GroupUid) {
        if let Some(until) = self.deadlines.remove(&group) {
            self.by_deadline.remove(&(until, group));
        }
    }

    pub(super) fn expire(&mut self, now: T) {
        while let Some(&(until, group)) = self.by_deadline.first()
            && until <= now
        {
            self.release(group);
        }
    }
}
