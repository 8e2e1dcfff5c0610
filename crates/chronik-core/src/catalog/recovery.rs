//! The replicated state of recoveries from a lost majority: the replicas chosen to lead, and the barred incarnations.
//!
//! Recovering a partition keeps one replica and gives every other a new replica id. Their nodes therefore destroy
//! them, as after a reassignment, and copy the partition again: a log that has diverged from the kept one, even in
//! committed entries, never meets it.

use std::collections::BTreeSet;

use imbl::{OrdMap, Vector};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::incarnations::UNKNOWN_DIRECTORY;
use super::reassignment::forget_finished_operations;
use super::restore_cluster::SKIPPED_PRODUCER_IDS;
use super::topic::without;
use super::{BucketChange, Catalog, CatalogError, Hold, Partition, TopicOutcome};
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

/// Bars every node but the `survivors`, gives them the metadata group, and recovers these partitions.
pub(super) fn recover_cluster(
    catalog: &mut Catalog,
    plan_id: u64,
    at_ms: i64,
    survivors: &[NodeId],
    partitions: &[PartitionRecovery],
) -> Result<(), CatalogError> {
    catalog.version += SKIPPED_VERSIONS;
    catalog.next_uid += SKIPPED_GROUP_UIDS;
    catalog.next_producer_id += SKIPPED_PRODUCER_IDS;

    // A bootstrap voter that never started, or a node that never registered, is in only some of these lists.
    let known = catalog
        .meta_voters
        .iter()
        .copied()
        .chain(catalog.meta_learners());
    let lost: BTreeSet<NodeId> = known.filter(|node| !survivors.contains(node)).collect();

    let highest = catalog
        .incarnations
        .highest()
        .max(catalog.recoveries.barred_up_to);
    let barred_up_to = highest + SKIPPED_INCARNATIONS;
    catalog.recoveries.barred_up_to = barred_up_to;
    catalog.recoveries.survivors = survivors
        .iter()
        .map(|node| (*node, catalog.incarnation(*node)))
        .collect();
    for node in &lost {
        catalog
            .incarnations
            .begin(*node, barred_up_to, UNKNOWN_DIRECTORY);
        debug_assert!(catalog.is_lost(*node), "lost node {node} is not barred");
    }

    // Surviving learners take the places of lost voters.
    let mut learners = without(survivors, &catalog.meta_voters).into_iter();
    for voter in &mut catalog.meta_voters {
        if lost.contains(voter)
            && let Some(learner) = learners.next()
        {
            *voter = learner;
        }
    }

    let event = RecoveryEvent {
        plan_id,
        at_ms,
        lost_nodes: lost.into_iter().collect(),
        partitions: partitions.len() as u32,
    };
    force_leaders(catalog, event, partitions)
}

/// Recovers all of these partitions, or none.
pub(super) fn recover_partitions(
    catalog: &mut Catalog,
    at_ms: i64,
    partitions: &[PartitionRecovery],
) -> Result<Vec<TopicOutcome>, CatalogError> {
    let event = RecoveryEvent {
        plan_id: 0,
        at_ms,
        lost_nodes: Vec::new(),
        partitions: partitions.len() as u32,
    };

    let mut recovered = catalog.clone();
    force_leaders(&mut recovered, event, partitions)?;
    *catalog = recovered;

    let ids: BTreeSet<TopicId> = partitions.iter().map(|recovery| recovery.topic).collect();
    let topics = ids.into_iter().filter_map(|id| catalog.topic_by_id(id));
    Ok(topics.cloned().map(TopicOutcome::Reassigned).collect())
}

fn force_leaders(
    catalog: &mut Catalog,
    event: RecoveryEvent,
    partitions: &[PartitionRecovery],
) -> Result<(), CatalogError> {
    catalog.recoveries.events.push_back(event);
    catalog.bucket.apply(BucketChange::Hold(Hold::Recovered));

    for recovery in partitions {
        force_leader(catalog, recovery)?;
    }
    forget_finished_operations(catalog);
    Ok(())
}

fn force_leader(catalog: &mut Catalog, recovery: &PartitionRecovery) -> Result<(), CatalogError> {
    let (topic, partition) = catalog
        .topics
        .find_partition(recovery.topic, recovery.partition)?;
    let name = topic.name.clone();
    let mut partition = partition.clone();
    let node = recovery.replica.node();

    // A retried proposal may be committed twice.
    let earlier = catalog.recoveries.forced_leader(partition.group);
    if earlier.is_some_and(|earlier| earlier.term >= recovery.term)
        || catalog.replica_in(&partition, node) != recovery.replica
        || catalog
            .ending(node, recovery.replica.incarnation())
            .is_some()
    {
        return Err(CatalogError::AssignmentChanged {
            topic: name,
            partition: recovery.partition,
        });
    }

    // The operation gets another id below, so the replica that a rebuild removes would not be added again.
    if partition.is_reassigning() && catalog.rebuilds.contains(&partition.reassigned_at) {
        partition.replicas.clone_from(&partition.stable_replicas);
    }

    discard_other_replicas(&mut partition, node, recovery.keeps_log)?;
    partition.assigned_incarnations = catalog.incarnations.current_of(&partition.all_replicas());
    let leader = ForcedLeader {
        replica: catalog.replica_in(&partition, node),
        term: recovery.term,
    };
    if !recovery.keeps_log {
        partition.initial_voters = vec![leader.replica];
    }

    // A discarded leader may still report the reassignment as complete, which would destroy the kept replica if that
    // is one to be removed. A new operation is also not paused, so the partition gets its replicas back.
    if partition.is_reassigning() {
        partition.reassigned_at = catalog.version;
    }

    catalog.recoveries.leaders.insert(partition.group, leader);
    catalog
        .topics
        .replace_partition(&name, recovery.partition, partition);
    Ok(())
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
    if !keeps_log {
        discarded.push(leader);
    }

    for node in discarded {
        if partition.removal_count(node) >= ReplicaId::MAX_REMOVAL_COUNT {
            return Err(CatalogError::Placement);
        }
        partition.count_removal(node);
    }

    if !is_hosted && let Some(first) = partition.replicas.first_mut() {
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
