//! What the catalog says about a local replica's Raft group: its name, its nodes and its reassignment.

use std::sync::Arc;

use crate::catalog::{Catalog, Topic};
use crate::ids::{NodeId, ReplicaId};

/// A copy of the partition's entry in the catalog. The catalog is organized by topic and cannot be searched by Raft
/// group, so each replica keeps its own copy, which is updated whenever the entry changes.
#[derive(Debug, Default)]
pub struct Assignment {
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

impl Assignment {
    /// Returns the assignment of a replica that has not been matched with the catalog yet.
    pub fn initial(nodes: Vec<NodeId>) -> Assignment {
        Assignment {
            nodes,
            ..Assignment::default()
        }
    }

    pub fn update(&mut self, topic: &Topic, number: usize) {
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

    /// The topic and the number of the partition, once the replica has been matched with the catalog.
    pub fn partition(&self) -> Option<(&Arc<str>, usize)> {
        let (topic, number) = self.partition.as_ref()?;
        Some((topic, *number))
    }

    /// Whether the partition stores internal state, such as consumer group offsets.
    pub fn is_internal(&self) -> bool {
        self.is_internal
    }

    /// The nodes assigned to the group, preferred leader first.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Whether the order of [`Assignment::nodes`] decides every election. Otherwise only its first node is preferred.
    pub fn is_ranked(&self) -> bool {
        self.is_ranked
    }

    /// The nodes of the group's permanent learners.
    pub fn observers(&self) -> &[NodeId] {
        &self.observers
    }

    /// Whether this member of the Raft group is one of its permanent learners.
    pub fn is_observer(&self, member: u64) -> bool {
        self.observers.contains(&ReplicaId(member).node())
    }

    /// Returns the id of the ongoing reassignment, which is the catalog version in which it started.
    pub fn reassignment(&self) -> Option<u64> {
        self.reassignment
    }

    /// The nodes that the ongoing reassignment adds.
    pub fn adding(&self) -> &[NodeId] {
        &self.adding
    }

    /// The nodes that the ongoing reassignment removes.
    pub fn removing(&self) -> &[NodeId] {
        &self.removing
    }

    /// Whether the ongoing reassignment raises the replication factor from one.
    ///
    /// A partition that was recovered from a lost majority has a single voter too, but this is false for it: it needs a
    /// second copy as soon as any node is back.
    pub fn grows_from_one(&self) -> bool {
        self.grows_from_one
    }

    /// Whether an operator has paused the ongoing reassignment.
    pub fn is_paused(&self, catalog: &Catalog) -> bool {
        self.reassignment
            .is_some_and(|id| catalog.paused.contains(&id))
    }

    /// Returns a node's current replica id in this group.
    pub fn replica_on(&self, node: NodeId, catalog: &Catalog) -> ReplicaId {
        let removals = self.removals.iter().find(|(other, _)| *other == node);
        let times = removals.map_or(0, |(_, times)| *times);
        catalog.replica_on(node).with_removal_count(times)
    }
}
