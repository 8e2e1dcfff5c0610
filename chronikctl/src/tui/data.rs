//! The state of a cluster at one moment, as plain serializable values.

use chronik_admin::v1::{
    ClusterEvent, ClusterView, NodeRow, OperationList, RaftGroup, RaftStatus, TopicList,
};
use serde::{Deserialize, Serialize};

/// Everything that one poll found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Data {
    pub(crate) at_ms: u64,
    pub(crate) cluster: ClusterView,
    pub(crate) raft: RaftStatus,
    pub(crate) topics: TopicList,
    pub(crate) operations: OperationList,
}

/// The last observed state of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GroupRow {
    pub(crate) group: String,
    pub(crate) state: String,
    pub(crate) members: u64,
    pub(crate) coordinator: i32,
    pub(crate) lag: i64,
    pub(crate) committed: i64,
    /// Partitions with a committed offset, and the lag of each.
    pub(crate) partitions: Vec<OffsetRow>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OffsetRow {
    pub(crate) partition: String,
    pub(crate) committed: i64,
    pub(crate) end: Option<i64>,
    pub(crate) lag: Option<i64>,
    pub(crate) below_start: bool,
}

/// External input other than key presses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Update {
    Polled(Box<Data>),
    /// No node responded to a poll; the previous data is kept.
    Failed(String),
    Groups(Vec<GroupRow>),
    #[serde(rename = "happened")]
    Events(Vec<ClusterEvent>),
}

impl Data {
    /// A node's row.
    pub(crate) fn node(&self, id: u64) -> Option<&NodeRow> {
        self.cluster.nodes.iter().find(|row| row.node_id == id)
    }

    /// A Raft group by its name.
    pub(crate) fn group(&self, name: &str) -> Option<&RaftGroup> {
        self.raft.groups.iter().find(|group| group.name == name)
    }

    /// Number of Raft groups that each node leads, in node order; none for an unreachable node.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = Option<u64>> {
        self.raft.nodes.iter().map(|node| node.leaders)
    }
}
