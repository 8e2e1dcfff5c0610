//! What the catalog says about a local replica's Raft group: its name, its nodes and its reassignment.

use std::fmt;
use std::sync::Arc;

use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};

/// A copy of a partition's catalog entry, which cannot be looked up by Raft group.
#[derive(Default)]
pub(crate) struct Assignment {
    /// The topic and the partition number.
    partition: Option<(Arc<str>, usize)>,
    is_internal: bool,
    nodes: Vec<NodeId>,
    /// Nodes whose replica was removed from the group, and how many times.
    removals: Vec<(NodeId, u32)>,
    reassignment: Option<u64>,
    adding: Vec<NodeId>,
    removing: Vec<NodeId>,
    grows_from_one: bool,
    observers: Vec<NodeId>,
    is_ranked: bool,
}

/// A Raft group as log lines and errors name it.
#[derive(Clone, Debug)]
pub(crate) enum GroupName {
    Metadata,
    Partition(Arc<str>, usize),
    /// A partition that is not in this node's catalog, or not yet.
    Unknown(GroupUid),
}

impl Assignment {
    pub(super) fn initial(nodes: Vec<NodeId>) -> Assignment {
        Assignment {
            nodes,
            ..Assignment::default()
        }
    }

    pub(super) fn update(&mut self, topic: &Topic, number: usize) {
        let partition = &topic.partitions[number];
        self.partition = Some((topic.name.clone(), number));
        self.is_internal = topic.internal;
        self.nodes.clone_from(&partition.replicas);
        self.removals.clone_from(&partition.removal_counts);
        self.reassignment = partition
            .is_reassigning()
            .then_some(partition.reassigned_at);
        self.observers.clone_from(&partition.observers);
        self.is_ranked = partition.is_ranked;
        self.adding = partition.adding();
        self.removing = partition.removing();
        self.grows_from_one = partition.replication_factor() == 1 && partition.replicas.len() > 1;
    }

    pub(super) fn name(&self, group: GroupUid) -> GroupName {
        match &self.partition {
            Some((topic, number)) => GroupName::Partition(topic.clone(), *number),
            None => GroupName::from_uid(group),
        }
    }

    /// Whether the partition stores internal state, such as consumer group offsets.
    pub(super) fn is_internal(&self) -> bool {
        self.is_internal
    }

    /// The nodes assigned to the group, preferred leader first.
    pub(crate) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Whether `nodes` is the whole election order.
    pub(crate) fn is_ranked(&self) -> bool {
        self.is_ranked
    }

    /// The nodes of the group's permanent learners.
    pub(crate) fn observers(&self) -> &[NodeId] {
        &self.observers
    }

    /// The catalog version in which the ongoing reassignment started.
    pub(crate) fn reassignment(&self) -> Option<u64> {
        self.reassignment
    }

    /// The nodes that the ongoing reassignment adds.
    pub(crate) fn adding(&self) -> &[NodeId] {
        &self.adding
    }

    /// The nodes that the ongoing reassignment removes.
    pub(crate) fn removing(&self) -> &[NodeId] {
        &self.removing
    }

    /// Whether the ongoing reassignment adds to a single replica. False for a recovered partition, which has one voter too
    /// but needs a second copy as soon as one node is back.
    pub(crate) fn grows_from_one(&self) -> bool {
        self.grows_from_one
    }

    /// Whether an operator has paused the ongoing reassignment.
    pub(crate) fn is_paused(&self, catalog: &Catalog) -> bool {
        self.reassignment
            .is_some_and(|id| catalog.paused.contains(&id))
    }

    /// Returns a node's current replica id in this group.
    pub(crate) fn replica_on(&self, node: NodeId, catalog: &Catalog) -> ReplicaId {
        let removals = self.removals.iter().find(|(other, _)| *other == node);
        let times = removals.map_or(0, |(_, times)| *times);
        catalog.replica_on(node).with_removal_count(times)
    }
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
            GroupName::Unknown(group) => write!(formatter, "the partition of Raft group {group}"),
        }
    }
}
