//! The lists in which replicas note that they have changed, so that periodic work need not look at the others.
//!
//! A shard may have tens of thousands of idle replicas. The table therefore has one [`ChangeList`] per kind of periodic
//! work, and each replica has a [`ChangeFlag`] per list. Setting a flag that was clear adds the group to the list. The
//! periodic work takes the list, and clears each flag when it gets to that replica.

use std::sync::{Arc, Mutex, PoisonError};

use chronik_core::ids::GroupUid;

/// A list that a shard's table shares with its replicas. Only that shard's thread ever takes the lock.
#[derive(Clone, Default)]
pub(super) struct ChangeList(Arc<Mutex<Vec<GroupUid>>>);

/// One replica's flag for one list. While it is set, the group is either in the list or with the caller that has taken
/// the list, so setting it again adds nothing.
pub(super) struct ChangeFlag {
    is_set: bool,
    list: Option<ChangeList>,
}

impl ChangeList {
    pub(super) fn is_empty(&self) -> bool {
        self.with(|groups| groups.is_empty())
    }

    /// Empties the list and returns its groups. Some of their replicas may have been destroyed since.
    pub(super) fn take(&self) -> Vec<GroupUid> {
        self.with(std::mem::take)
    }

    fn with<T>(&self, access: impl FnOnce(&mut Vec<GroupUid>) -> T) -> T {
        let mut groups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        access(&mut groups)
    }
}

impl ChangeFlag {
    /// The flag of a replica that is in no table yet.
    pub(super) fn detached() -> ChangeFlag {
        ChangeFlag {
            is_set: true,
            list: None,
        }
    }

    /// Connects the flag to a table's list. A new replica counts as changed.
    pub(super) fn attach(&mut self, group: GroupUid, list: &ChangeList) {
        self.list = Some(list.clone());
        self.is_set = false;
        self.set(group);
    }

    pub(super) fn set(&mut self, group: GroupUid) {
        if self.is_set {
            return;
        }

        self.is_set = true;
        if let Some(list) = &self.list {
            list.with(|groups| groups.push(group));
        }
    }

    /// Clears the flag, and returns whether it was set.
    pub(super) fn clear(&mut self) -> bool {
        std::mem::take(&mut self.is_set)
    }
}
