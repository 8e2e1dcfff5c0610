//! The replicated state of recoveries from a lost majority: the replicas chosen to lead, and the barred incarnations.
//!
//! Recovering a partition keeps one replica and gives every other a new replica id. Their nodes therefore destroy
//! them, as after a reassignment, and copy the partition again: a log that has diverged from the kept one, even in
//! committed entries, never meets it.

use std::collections::BTreeSet;

use imbl::{OrdMap, Vector};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{
    BucketChange, Catalog, CatalogError, Hold, Incarnation, Outcome, Partition, TopicOutcome,
};
use crate::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use crate::raft::MAX_TERM;

/// What the catalog remembers of all recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recoveries {
    #[serde(with = "crate::wire::as_sequence")]
    events: Vector<RecoveryEvent>,
    /// The nodes of the latest offline recovery, with their incarnations then.
    #[serde(with = "crate::wire::as_sequence")]
    survivors: OrdMap<NodeId, u64>,
    /// Every other incarnation up to this one must never act as its node again, even if the survivors did not know that
    /// node. Later admissions start above it.
    barred_up_to: u64,
    #[serde(with = "crate::wire::as_sequence")]
    leaders: OrdMap<GroupUid, ForcedLeader>,
}

/// One recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryEvent {
    /// The id of its plan; 0 for a recovery of partitions alone.
    pub plan_id: u64,
    pub at_ms: i64,
    pub lost_nodes: Vec<NodeId>,
    pub partitions: u32,
}

/// A replica that must make itself the only voter of its partition, unless it has reached this term and so has done it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedLeader {
    pub replica: ReplicaId,
    #[serde(deserialize_with = "deserialize_term")]
    pub term: u64,
}

/// The recovery of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecovery {
    pub topic: TopicId,
    pub partition: u32,
    /// The current replica id on the node that is to lead.
    pub replica: ReplicaId,
    /// Above every term in which the partition may have had a leader.
    #[serde(deserialize_with = "deserialize_term")]
    pub term: u64,
    /// If not, the partition begins empty on that node.
    pub keeps_log: bool,
}

// The lost majority may have handed out more of these than the survivors know.
const SKIPPED_VERSIONS: u64 = 1000;
const SKIPPED_INCARNATIONS: u64 = 10;
const SKIPPED_GROUP_UIDS: u64 = 1_000_000;

impl Recoveries {
    /// The oldest first.
    pub fn events(&self) -> &Vector<RecoveryEvent> {
        &self.events
    }

    pub fn is_barred(&self, node: NodeId, incarnation: u64) -> bool {
        (1..=self.barred_up_to).contains(&incarnation)
            && self.survivors.get(&node) != Some(&incarnation)
    }

    pub(super) fn barred_up_to(&self) -> u64 {
        self.barred_up_to
    }

    /// The outcome of the partition's latest recovery, if it had one.
    pub fn forced_leader(&self, group: GroupUid) -> Option<ForcedLeader> {
        self.leaders.get(&group).copied()
    }

    pub fn recovered_groups(&self) -> impl Iterator<Item = GroupUid> {
        self.leaders.keys().copied()
    }

    pub(super) fn forget_group(&mut self, group: GroupUid) {
        self.leaders.remove(&group);
    }
}

impl Catalog {
    /// Whether a recovery declared this node lost, and it has not joined again with an empty data directory.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.recoveries.is_barred(node, self.incarnation(node))
    }

    /// Returns the catalog with which the `survivors` continue after the metadata group has lost its majority. Every
    /// other node keeps its place in the assignments, but can return only with an empty data directory.
    pub(crate) fn recover_cluster(
        &self,
        (plan_id, at_ms): (u64, i64),
        survivors: &[NodeId],
        partitions: &[PartitionRecovery],
    ) -> Result<Catalog, CatalogError> {
        let mut catalog = self.clone();
        catalog.version += SKIPPED_VERSIONS;
        catalog.next_uid += SKIPPED_GROUP_UIDS;
        catalog.next_producer_id += super::restore_cluster::SKIPPED_PRODUCER_IDS;

        // A bootstrap voter that never started, or a node that never registered, is in only some of these lists.
        let known = self.meta_voters.iter().copied().chain(self.meta_learners());
        let lost: BTreeSet<NodeId> = known.filter(|node| !survivors.contains(node)).collect();
        let incarnations = self.incarnations.values().map(|latest| latest.incarnation);
        let highest = incarnations.fold(self.recoveries.barred_up_to, u64::max);
        catalog.recoveries.survivors = survivors
            .iter()
            .map(|node| (*node, self.incarnation(*node)))
            .collect();
        catalog.recoveries.barred_up_to = highest + SKIPPED_INCARNATIONS;

        for node in &lost {
            let barred = Incarnation {
                incarnation: catalog.recoveries.barred_up_to,
                directory: [0; 16],
                has_ended: false,
            };
            catalog.incarnations.insert(*node, barred);
        }

        let mut learners = survivors
            .iter()
            .filter(|node| !self.meta_voters.contains(node));
        for voter in &mut catalog.meta_voters {
            if lost.contains(voter)
                && let Some(learner) = learners.next()
            {
                *voter = *learner;
            }
        }

        let event = RecoveryEvent {
            plan_id,
            at_ms,
            lost_nodes: lost.into_iter().collect(),
            partitions: partitions.len() as u32,
        };
        catalog.force_leaders(event, partitions)?;
        Ok(catalog)
    }

    /// Recovers all of these partitions, or none.
    pub(super) fn recover_partitions(
        &mut self,
        at_ms: i64,
        partitions: &[PartitionRecovery],
    ) -> Outcome {
        let event = RecoveryEvent {
            plan_id: 0,
            at_ms,
            lost_nodes: Vec::new(),
            partitions: partitions.len() as u32,
        };

        let mut recovered = self.clone();
        if let Err(error) = recovered.force_leaders(event, partitions) {
            return Outcome::Rejected(error);
        }

        *self = recovered;
        let ids: BTreeSet<TopicId> = partitions.iter().map(|one| one.topic).collect();
        let topics = ids.into_iter().filter_map(|id| self.topic_by_id(id));
        Outcome::Topics(topics.cloned().map(TopicOutcome::Reassigned).collect())
    }

    fn force_leaders(
        &mut self,
        event: RecoveryEvent,
        partitions: &[PartitionRecovery],
    ) -> Result<(), CatalogError> {
        self.recoveries.events.push_back(event);
        self.bucket.apply(BucketChange::Hold(Hold::Recovered));
        partitions
            .iter()
            .try_for_each(|one| self.force_leader(one))?;
        self.clear_finished_pauses();
        Ok(())
    }

    fn force_leader(&mut self, recovery: &PartitionRecovery) -> Result<(), CatalogError> {
        let node = recovery.replica.node();
        let number = recovery.partition as usize;
        let topic = self.topic_by_id(recovery.topic);
        let topic = topic.ok_or(CatalogError::UnknownPartition)?;
        let partition = topic.partitions.get(number);
        let mut partition = partition.ok_or(CatalogError::UnknownPartition)?.clone();
        let name = topic.name.clone();

        // A retried proposal may be committed twice.
        let earlier = self.recoveries.forced_leader(partition.group);
        if earlier.is_some_and(|earlier| earlier.term >= recovery.term)
            || self.replica_in(&partition, node) != recovery.replica
            || self.ending(node, recovery.replica.incarnation()).is_some()
        {
            return Err(CatalogError::AssignmentChanged {
                topic: name,
                partition: recovery.partition,
            });
        }

        // The operation gets another id below, so the replica that a rebuild removes would not be added again.
        if partition.is_reassigning() && self.rebuilds.contains(&partition.reassigned_at) {
            partition.replicas.clone_from(&partition.stable_replicas);
        }

        discard_other_replicas(&mut partition, node, recovery.keeps_log)?;
        let leader = ForcedLeader {
            replica: self.replica_in(&partition, node),
            term: recovery.term,
        };
        if !recovery.keeps_log {
            partition.initial_voters = vec![leader.replica];
        }

        // A discarded leader may still report the reassignment as complete, which would destroy the kept replica if that
        // is one to be removed. A new operation is also not paused, so the partition gets its replicas back.
        if partition.is_reassigning() {
            partition.reassigned_at = self.version;
        }

        self.recoveries.leaders.insert(partition.group, leader);
        self.put_partition(&name, number, partition);
        Ok(())
    }
}

/// Gives every replica but the kept one a new id, and makes sure that `leader` hosts the partition.
fn discard_other_replicas(
    partition: &mut Partition,
    leader: NodeId,
    keeps_log: bool,
) -> Result<(), CatalogError> {
    let mut discarded = partition.all_replicas();
    // A replica that a reassignment removes stays until its successors have copied it, but none is created there.
    let is_hosted = if keeps_log {
        discarded.contains(&leader)
    } else {
        partition.replicas.contains(&leader)
    };

    // An observer's log may have diverged too. The kept one becomes a replica below, and the others are planned again.
    discarded.append(&mut partition.observers);
    discarded.retain(|node| *node != leader);
    discarded.extend((!keeps_log).then_some(leader));

    for node in discarded {
        if partition.removal_count(node) >= ReplicaId::MAX_REMOVAL_COUNT {
            return Err(CatalogError::Placement);
        }
        partition.count_removal(node);
    }

    if let Some(first) = partition.replicas.first_mut().filter(|_| !is_hosted) {
        *first = leader;
    }
    Ok(())
}

/// Rejects a term that no replica would accept from its leader.
fn deserialize_term<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let term = u64::deserialize(deserializer)?;
    if term > MAX_TERM {
        return Err(D::Error::custom("the term is too high"));
    }
    Ok(term)
}
