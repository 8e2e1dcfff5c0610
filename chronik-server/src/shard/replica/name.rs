//! The name of a Raft group in log lines and errors.

use std::fmt;
use std::sync::Arc;

use chronik_core::ids::GroupUid;

/// A Raft group as log lines and errors name it.
#[derive(Clone, Debug)]
pub(crate) enum GroupName {
    Metadata,
    Partition(Arc<str>, usize),
    /// A partition that is not in this node's catalog, or not yet.
    Unknown(GroupUid),
}

impl GroupName {
    /// The name to use without a catalog.
    pub(crate) fn from_uid(group: GroupUid) -> GroupName {
        match group {
            GroupUid::META => GroupName::Metadata,
            _ => GroupName::Unknown(group),
        }
    }

    pub(crate) fn topic_partition(&self) -> Option<(&str, usize)> {
        match self {
            GroupName::Partition(topic, number) => Some((topic, *number)),
            GroupName::Metadata | GroupName::Unknown(_) => None,
        }
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupName::Metadata => formatter.write_str("the metadata log"),
            GroupName::Partition(topic, number) => write!(formatter, "{topic}/{number}"),
            GroupName::Unknown(group) => write!(formatter, "Raft group {group}"),
        }
    }
}
