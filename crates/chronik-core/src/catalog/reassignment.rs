//! The replicated state of partition reassignment and node removal.
//!
//! A reassignment names a partition's target replicas. The partition's leader changes the Raft membership one step at a
//! time; once it matches the target, the reassignment is finished, and only then do the removed nodes destroy their
//! replicas.

use std::sync::Arc;

use super::zones::Zoning;
use super::{
    Catalog, CatalogError, Destination, Outcome, Partition, Precondition, Reassignment,
    ReassignmentPlan, Topic, TopicOutcome,
};
use crate::ids::{NodeId, ReplicaId, TopicId};

impl Partition {
    pub fn is_reassigning(&self) -> bool {
        !self.original_replicas.is_empty()
    }

    /// Returns the nodes that the reassignment adds.
    pub fn adding(&self) -> Vec<NodeId> {
        if self.is_reassigning() {
            without(&self.replicas, &self.original_replicas)
        } else {
            Vec::new()
        }
    }

    /// Returns the nodes that keep a replica only until the reassignment is finished.
    pub fn removing(&self) -> Vec<NodeId> {
        without(&self.original_replicas, &self.replicas)
    }

    /// Returns all nodes that have a replica or are about to get one, the target replicas first.
    pub fn all_replicas(&self) -> Vec<NodeId> {
        let mut all_replicas = self.replicas.clone();
        all_replicas.extend(self.removing());
        all_replicas
    }

    /// Returns the assignment to revert to if the reassignment in progress is cancelled.
    pub fn rollback_replicas(&self) -> &[NodeId] {
        if self.stable_replicas.is_empty() {
            &self.original_replicas
        } else {
            &self.stable_replicas
        }
    }

    /// The number of replicas that can be relied on: those that a reassignment adds count only once it is finished.
    pub fn replication_factor(&self) -> usize {
        if self.is_reassigning() {
            self.replicas.len().min(self.rollback_replicas().len())
        } else {
            self.replicas.len()
        }
    }

    /// How often the node's replica of this group was destroyed.
    pub fn removal_count(&self, node: NodeId) -> u32 {
        let left = self.removal_counts.iter().find(|(other, _)| *other == node);
        left.map_or(0, |(_, times)| *times)
    }

    /// Makes the node destroy its replica of this group; a later one there has another id.
    pub(super) fn count_removal(&mut self, node: NodeId) {
        match self
            .removal_counts
            .iter_mut()
            .find(|(other, _)| *other == node)
        {
            Some((_, times)) => *times += 1,
            None => self.removal_counts.push((node, 1)),
        }
    }
}

impl Reassignment {
    /// Whether it was planned for a specific assignment and must not be applied to another.
    fn is_planned(&self) -> bool {
        self.expected != Precondition::Anything
    }
}

impl Catalog {
    /// Returns whether the partition's reassignment operation is paused.
    pub fn is_paused(&self, partition: &Partition) -> bool {
        partition.is_reassigning() && self.paused.contains(&partition.reassigned_at)
    }

    /// Starts reassignments, marks a node and sets the throttle. A plan is atomic: if the assignment has changed in the
    /// meantime, nothing is applied.
    pub(super) fn start_reassignments(&mut self, plan: ReassignmentPlan) -> Outcome {
        let original = self.clone();
        let ReassignmentPlan {
            moves,
            mark,
            throttle,
        } = plan;

        let is_plan = mark.is_some() || moves.iter().any(Reassignment::is_planned);
        if let Some(mark) = mark {
            if !self.nodes.contains_key(&mark.node) {
                return Outcome::Rejected(CatalogError::UnknownNode(mark.node));
            }
            if mark.is_drained {
                self.drained.insert(mark.node);
            } else {
                self.drained.remove(&mark.node);
            };
        }

        if let Some(limit) = throttle {
            self.throttle = limit;
        }
        let started = moves
            .into_iter()
            .map(|wanted| self.start_reassignment(wanted));
        let started: Vec<_> = started.collect();

        // Only now, because a topic that an outcome shares would be copied for each further partition.
        let outcomes: Vec<TopicOutcome> =
            started.into_iter().map(|it| self.outcome_of(it)).collect();
        let rejection = outcomes.iter().find_map(|outcome| match outcome {
            TopicOutcome::Rejected(error) => Some(error.clone()),
            _ => None,
        });
        match rejection.filter(|_| is_plan) {
            Some(error) => {
                *self = original;
                Outcome::Rejected(error)
            }
            None => {
                self.clear_finished_pauses();
                Outcome::Topics(outcomes)
            }
        }
    }

    /// Returns the name of the topic.
    fn start_reassignment(&mut self, wanted: Reassignment) -> Result<Arc<str>, CatalogError> {
        let at = wanted.partition as usize;
        let topic = self.topic_with(wanted.topic, at)?;
        let replicas = self.destination(topic, wanted)?;
        let name = topic.name.clone();
        let mut partition = topic.partitions[at].clone();
        if !partition.is_reassigning() {
            partition.stable_replicas.clone_from(&partition.replicas);
        }

        // Any node that may have created a replica for the superseded reassignment has to destroy it.
        let mut before = std::mem::take(&mut partition.original_replicas);
        let added = without(&partition.replicas, &before);
        before.extend(added);
        partition.original_replicas = before;

        // An observer on a target node becomes the new replica there, with its log.
        partition.observers.retain(|node| !replicas.contains(node));
        partition.replicas = replicas;
        partition.reassigned_at = self.version;
        self.put_partition(&name, at, partition);
        Ok(name)
    }

    fn outcome_of(&self, changed: Result<Arc<str>, CatalogError>) -> TopicOutcome {
        changed
            .and_then(|name| self.topic(&name).cloned().ok_or(CatalogError::UnknownTopic))
            .map_or_else(TopicOutcome::Rejected, TopicOutcome::Reassigned)
    }

    /// Starts the reassignment that removes a replica; finishing it starts the one that adds a new replica there. The old
    /// replica thus votes until it has left the Raft group, and a partition rebuilds one replica at a time.
    pub(super) fn start_rebuild(
        &mut self,
        id: TopicId,
        number: u32,
        replica: ReplicaId,
    ) -> TopicOutcome {
        let topic = self.topic_by_id(id);
        let partition = topic.and_then(|topic| topic.partitions.get(number as usize));
        let Some(partition) = partition else {
            return TopicOutcome::Rejected(CatalogError::UnknownPartition);
        };

        let node = replica.node();
        if partition.observers.contains(&node) && self.replica_in(partition, node) == replica {
            // The planner of observers adds a new one.
            let removal = Zoning {
                partition: number,
                replicas: partition.replicas.clone(),
                is_ranked: partition.is_ranked,
                observers: without(&partition.observers, &[node]),
            };
            return self.set_zoning(id, vec![removal]);
        }

        // A retried proposal may be committed twice.
        if !partition.replicas.contains(&node)
            || self.replica_in(partition, node) != replica
            || replica.removal_count() >= ReplicaId::MAX_REMOVAL_COUNT
        {
            return TopicOutcome::Rejected(CatalogError::Placement);
        }

        let removal = Reassignment {
            topic: id,
            partition: number,
            to: Destination::Nodes(without(&partition.replicas, &[node])),
            expected: Precondition::At(partition.replicas.clone()),
        };
        let started = self.start_reassignment(removal);
        if started.is_ok() {
            self.rebuilds.insert(self.version);
        }

        self.outcome_of(started)
    }

    pub(super) fn set_throttle(
        &mut self,
        limit: Option<u64>,
        expected: Option<Option<u64>>,
    ) -> Outcome {
        if expected.is_some_and(|expected| expected != self.throttle) {
            return Outcome::Rejected(CatalogError::ThrottleChanged);
        }
        self.throttle = limit;
        Outcome::Done
    }

    /// Pauses or resumes the reassignments of an operation, provided that one of them is still in progress.
    pub(super) fn pause_reassignments(&mut self, operation: u64, is_paused: bool) -> Outcome {
        if !self.is_in_progress(operation) {
            return Outcome::Rejected(CatalogError::NoOperation(operation));
        }
        if is_paused {
            self.paused.insert(operation);
        } else {
            self.paused.remove(&operation);
        };
        Outcome::Done
    }

    /// Drops the pauses and rebuilds of operations that have no reassignment left.
    pub(super) fn clear_finished_pauses(&mut self) {
        let marked = self.paused.iter().chain(&self.rebuilds).copied();
        let over: Vec<u64> = marked.filter(|id| !self.is_in_progress(*id)).collect();
        for id in &over {
            self.paused.remove(id);
            self.rebuilds.remove(id);
        }
    }

    fn is_in_progress(&self, operation: u64) -> bool {
        let is_part = |partition: &Partition| partition.reassigned_at == operation;
        self.reassigning()
            .any(|(_, _, partition)| is_part(partition))
    }

    /// Finishes the reassignment started at that catalog version, once the Raft membership matches its target.
    pub(super) fn finish_reassignment(
        &mut self,
        id: TopicId,
        number: u32,
        reassigned_at: u64,
    ) -> TopicOutcome {
        let at = number as usize;
        let (name, mut partition) = match self.topic_with(id, at) {
            Ok(topic) => (topic.name.clone(), topic.partitions[at].clone()),
            Err(error) => return TopicOutcome::Rejected(error),
        };
        if !partition.is_reassigning() || partition.reassigned_at != reassigned_at {
            return TopicOutcome::Rejected(CatalogError::NotReassigning);
        }

        for node in partition.removing() {
            partition.count_removal(node);
        }
        partition.original_replicas.clear();
        if self.rebuilds.contains(&reassigned_at) {
            let all = partition.stable_replicas.clone();
            partition.original_replicas = std::mem::replace(&mut partition.replicas, all);
            partition.reassigned_at = self.version;
        }

        self.put_partition(&name, at, partition);
        self.clear_finished_pauses();
        self.outcome_of(Ok(name))
    }

    /// Removes a node permanently. If it is a voter of the metadata group, another node replaces it.
    pub(super) fn remove_node(&mut self, node: NodeId) -> Outcome {
        if !self.nodes.contains_key(&node) {
            return Outcome::Rejected(CatalogError::UnknownNode(node));
        }

        let topics = self.topics.values();
        let holds = |partition: &&Partition| {
            let sets = [
                &partition.replicas,
                &partition.original_replicas,
                &partition.observers,
            ];
            sets.iter().any(|nodes| nodes.contains(&node))
        };

        let partitions = topics
            .flat_map(|topic| &topic.partitions)
            .filter(holds)
            .count();
        if partitions > 0 {
            return Outcome::Rejected(CatalogError::NodeHasReplicas { node, partitions });
        }

        self.nodes.remove(&node);
        self.versions.remove(&node);
        self.drained.remove(&node);
        if let Some(latest) = self.incarnations.get_mut(&node) {
            latest.has_ended = true;
        }

        if let Some(place) = self.meta_voters.iter().position(|voter| *voter == node) {
            match self
                .nodes
                .keys()
                .find(|other| {
                    !self.meta_voters.contains(other) && !self.is_in_observer_zone(**other)
                })
                .copied()
            {
                Some(other) => self.meta_voters[place] = other,
                None => _ = self.meta_voters.remove(place),
            }
        }

        Outcome::Done
    }

    /// Sets the target voters; the leader of the metadata group changes the membership one step at a time.
    pub(super) fn set_meta_voters(&mut self, present: &[NodeId], wanted: Vec<NodeId>) -> Outcome {
        if self.meta_voters != present {
            return Outcome::Rejected(CatalogError::VotersChanged);
        }
        if !self.is_valid_assignment(&wanted) {
            return Outcome::Rejected(CatalogError::Placement);
        }
        self.meta_voters = wanted;
        Outcome::Done
    }

    /// Returns the first of these nodes that is marked as drained.
    pub(super) fn drained_among<'a>(
        &self,
        mut nodes: impl Iterator<Item = &'a NodeId>,
    ) -> Option<NodeId> {
        nodes.find(|node| self.drained.contains(*node)).copied()
    }

    /// Returns the partition's target replicas, if the precondition holds.
    fn destination(
        &self,
        topic: &Topic,
        wanted: Reassignment,
    ) -> Result<Vec<NodeId>, CatalogError> {
        let partition = &topic.partitions[wanted.partition as usize];
        let name = topic.name.clone();
        let number = wanted.partition;
        match wanted.expected {
            Precondition::At(_) if partition.is_reassigning() => {
                return Err(CatalogError::AlreadyReassigning {
                    topic: name,
                    partition: number,
                });
            }
            Precondition::At(nodes) if nodes != partition.replicas => {
                return Err(CatalogError::AssignmentChanged {
                    topic: name,
                    partition: number,
                });
            }
            Precondition::Reassigning { since } if since != partition.reassigned_at => {
                return Err(CatalogError::NotReassigning);
            }
            _ => {}
        }

        let replicas = match (wanted.to, partition.is_reassigning()) {
            (Destination::Nodes(nodes), _) => nodes,
            // Revert to the previous assignment, regardless of the current state of its nodes.
            (Destination::Cancel | Destination::Rollback, true) => {
                return Ok(partition.rollback_replicas().to_vec());
            }
            (Destination::Cancel, false) => return Err(CatalogError::NotReassigning),
            (Destination::Rollback, false) if partition.stable_replicas.is_empty() => {
                return Err(CatalogError::NoPreviousAssignment {
                    topic: name,
                    partition: number,
                });
            }
            (Destination::Rollback, false) => partition.stable_replicas.clone(),
        };

        if !self.is_valid_assignment(&replicas) {
            return Err(CatalogError::Placement);
        }

        match self.drained_among(without(&replicas, &partition.all_replicas()).iter()) {
            Some(node) => Err(CatalogError::Drained(node)),
            None => Ok(replicas),
        }
    }

    fn is_valid_assignment(&self, replicas: &[NodeId]) -> bool {
        !replicas.is_empty()
            && (0..replicas.len()).all(|at| !replicas[..at].contains(&replicas[at]))
            && replicas.iter().all(|node| self.nodes.contains_key(node))
    }

    fn topic_with(&self, id: TopicId, partition: usize) -> Result<&Arc<Topic>, CatalogError> {
        let topic = self
            .topic_by_id(id)
            .filter(|topic| partition < topic.partitions.len());
        topic.ok_or(CatalogError::UnknownPartition)
    }
}

/// Those of `nodes` that are not among `others`.
fn without(nodes: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    nodes
        .iter()
        .filter(|node| !others.contains(node))
        .copied()
        .collect()
}
