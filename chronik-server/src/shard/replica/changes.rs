//! The lists in which replicas note that they have changed, so that periodic work need not look at the others.

use std::sync::{Arc, Mutex, PoisonError};

use chronik_core::ids::GroupUid;

/// A list that a shard's table shares with its replicas. Only that shard's thread ever takes the lock.
#[derive(Clone, Default)]
pub(super) struct ChangeList(Arc<Mutex<Vec<GroupUid>>>);

/// A flag of one replica. While it is set, the group is in the list, or with the caller that has taken the list.
pub(super) struct ChangeFlag {
    is_set: bool,
    list: Option<ChangeList>,
}

impl ChangeList {
    pub(super) fn is_empty(&self) -> bool {
        self.with(|groups| groups.is_empty())
    }

    /// It may name replicas that were destroyed since.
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

    pub(super) fn attach(&mut self, group: GroupUid, list: &ChangeList) {
        (self.is_set, self.list) = (false, Some(list.clone()));
        self.set(group);
    }

    pub(super) fn set(&mut self, group: GroupUid) {
        if !std::mem::replace(&mut self.is_set, true)
            && let Some(list) = &self.list
        {
            list.with(|groups| groups.push(group));
        }
    }

    /// Returns whether it was set.
    pub(super) fn clear(&mut self) -> bool {
        std::mem::take(&mut self.is_set)
    }
}
