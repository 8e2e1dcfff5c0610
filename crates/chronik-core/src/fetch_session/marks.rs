//! The partitions that have changed since a session last read them.

use std::collections::BTreeSet;

use chronik_fault::injected;

use crate::ids::GroupUid;

/// Counts the reads of a session. A partition keeps the number of the read that registered the session with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadNumber(u64);

/// The owner of the partitions sets marks, and the session takes them before each read.
#[derive(Debug, Default)]
pub struct Marks {
    marked: BTreeSet<GroupUid>,
    latest_read: ReadNumber,
}

impl Marks {
    /// Records a read of these partitions, which sees all their changes so far. If other marks remain, they were set
    /// while the read was on its way, and the fetch must not wait.
    pub fn record_read(&mut self, groups: impl IntoIterator<Item = GroupUid>) -> ReadNumber {
        for group in groups {
            self.marked.remove(&group);
        }
        if injected!(SessionWakeUpLost) {
            self.marked.clear();
        }
        self.latest_read.0 += 1;
        self.latest_read
    }

    /// Returns whether to wake a waiting fetch. It already waits on the partitions of its latest read, where it counts
    /// bytes towards `min_bytes`.
    pub fn mark(&mut self, group: GroupUid, registered_by: ReadNumber) -> bool {
        self.marked.insert(group);
        registered_by != self.latest_read
    }

    pub fn is_empty(&self) -> bool {
        self.marked.is_empty()
    }

    pub fn take(&mut self) -> BTreeSet<GroupUid> {
        std::mem::take(&mut self.marked)
    }
}
