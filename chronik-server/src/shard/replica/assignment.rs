//! What the catalog says about a local replica's Raft group: its name, its nodes and its reassignment.

use std::fmt;
use std::sync::Arc;

use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};

/// A copy of the partition's entry in the catalog. The catalog is organized by topic and cannot be searched by Raft
/// group, so each replica keeps its own copy, which is updated whenever the entry changes.
#[derive(Default)]
pub(crate) struct Assignment {
    /// The topic and the partition number.
    partition: Option<(Arc<str>, usize)>,
    is_internal: bool,
    nodes: Vec<NodeId>,
    /// How many times each node's replica was removed from the group. The count is part of a replica id, so that a node
    /// that gets the partition again is a new member to Raft.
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
    /// Returns the assignment of a replica that has not been matched with the catalog yet.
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
        self.reassignment = if partition.is_reassigning() {
            Some(partition.reassigned_at)
        } else {
            None
        };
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

    /// Whether the order of [`Assignment::nodes`] decides every election. Otherwise only its first node is preferred.
    pub(crate) fn is_ranked(&self) -> bool {
        self.is_ranked
    }

    /// The nodes of the group's permanent learners.
    pub(crate) fn observers(&self) -> &[NodeId] {
        &self.observers
    }

    /// Returns the id of the ongoing reassignment, which is the catalog version in which it started.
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

    /// Whether the ongoing reassignment raises the replication factor from one.
    ///
    /// A partition that was recovered from a lost majority has a single voter too, but this is false for it: it needs a
    /// second copy as soon as any node is back.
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
