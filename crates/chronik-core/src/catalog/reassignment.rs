//! The commands that reassign partitions.
//!
//! A reassignment names a partition's target replicas. The partition's leader changes the Raft membership one step at a
//! time; once it matches the target, the reassignment is finished, and only then do the removed nodes destroy their
//! replicas. The reassignments that one command starts form an operation, which is named by the catalog version of that
//! command.

use std::sync::Arc;

use super::capacity::check_reserve;
use super::membership::{check_assignment, check_not_drained};
use super::topic::without;
use super::zones::{Zoning, set_zoning};
use super::{
    Catalog, CatalogError, Destination, Partition, Precondition, Reassignment, ReassignmentPlan,
    Topic, TopicOutcome,
};
use crate::ids::{NodeId, ReplicaId, TopicId};

/// Starts reassignments, marks a node and sets the throttle.
///
/// A plan that has a drain mark or a precondition is atomic: if one reassignment is rejected, nothing is applied. Otherwise
/// each reassignment has its own outcome, as Kafka's AlterPartitionReassignments requires.
pub(super) fn start_plan(
    catalog: &mut Catalog,
    plan: ReassignmentPlan,
) -> Result<Vec<TopicOutcome>, CatalogError> {
    let has_precondition = plan
        .moves
        .iter()
        .any(|reassignment| reassignment.expected != Precondition::Anything);
    let is_atomic = plan.mark.is_some() || has_precondition;

    let mut changed = catalog.clone();
    if let Some(mark) = plan.mark {
        if !changed.nodes.contains_key(&mark.node) {
            return Err(CatalogError::UnknownNode(mark.node));
        }
        if mark.is_drained {
            changed.drained.insert(mark.node);
        } else {
            changed.drained.remove(&mark.node);
        }
    }
    if let Some(limit) = plan.throttle {
        changed.throttle = limit;
    }

    let mut results = Vec::new();
    for reassignment in plan.moves {
        match start_reassignment(&mut changed, reassignment) {
            Err(error) if is_atomic => return Err(error),
            result => results.push(result),
        }
    }
    forget_finished_operations(&mut changed);
    *catalog = changed;

    // An outcome shares its topic with the catalog. Had it been made in the loop above, changing each further
    // partition would have copied the whole topic.
    let outcomes = results.into_iter().map(|result| match result {
        Ok(name) => reassigned(catalog, &name),
        Err(error) => TopicOutcome::Rejected(error),
    });
    Ok(outcomes.collect())
}

/// Starts the reassignment of one partition, and returns the name of its topic.
fn start_reassignment(
    catalog: &mut Catalog,
    wanted: Reassignment,
) -> Result<Arc<str>, CatalogError> {
    let (topic, partition) = catalog
        .topics
        .find_partition(wanted.topic, wanted.partition)?;
    check_precondition(topic, partition, &wanted)?;
    let target = find_target(catalog, topic, partition, &wanted)?;

    let name = topic.name.clone();
    let bytes_before = partition.charged_bytes();
    let mut partition = partition.clone();
    if !partition.is_reassigning() {
        partition.stable_replicas.clone_from(&partition.replicas);
    }

    // Any node that may have created a replica for a superseded reassignment has to destroy it, so the previous
    // target joins the original replicas.
    let added = without(&partition.replicas, &partition.original_replicas);
    partition.original_replicas.extend(added);

    // An observer on a target node becomes the new replica there, with its log.
    partition.observers.retain(|node| !target.contains(node));
    partition.replicas = target;
    partition.reassigned_at = catalog.version;

    if wanted.to != Destination::Cancel {
        check_reserve(catalog, bytes_before, partition.charged_bytes())?;
    }
    catalog
        .topics
        .replace_partition(&name, wanted.partition, partition);
    Ok(name)
}

fn check_precondition(
    topic: &Topic,
    partition: &Partition,
    wanted: &Reassignment,
) -> Result<(), CatalogError> {
    match &wanted.expected {
        Precondition::At(_) if partition.is_reassigning() => {
            Err(CatalogError::AlreadyReassigning {
                topic: topic.name.clone(),
                partition: wanted.partition,
            })
        }
        Precondition::At(nodes) if *nodes != partition.replicas => {
            Err(CatalogError::AssignmentChanged {
                topic: topic.name.clone(),
                partition: wanted.partition,
            })
        }
        Precondition::Reassigning { since } if *since != partition.reassigned_at => {
            Err(CatalogError::NotReassigning)
        }
        _ => Ok(()),
    }
}

/// Returns the partition's target replicas.
fn find_target(
    catalog: &Catalog,
    topic: &Topic,
    partition: &Partition,
    wanted: &Reassignment,
) -> Result<Vec<NodeId>, CatalogError> {
    let target = match &wanted.to {
        Destination::Nodes(nodes) => nodes,
        // The previous nodes still have their replicas, so the partition may return even to a drained one.
        Destination::Cancel | Destination::Rollback if partition.is_reassigning() => {
            return Ok(partition.rollback_replicas().to_vec());
        }
        Destination::Cancel => return Err(CatalogError::NotReassigning),
        Destination::Rollback if partition.stable_replicas.is_empty() => {
            return Err(CatalogError::NoPreviousAssignment {
                topic: topic.name.clone(),
                partition: wanted.partition,
            });
        }
        Destination::Rollback => &partition.stable_replicas,
    };

    check_assignment(catalog, target)?;
    check_not_drained(catalog, &without(target, &partition.all_replicas()))?;
    Ok(target.clone())
}

/// Starts the reassignment that removes a replica; finishing it starts the one that adds a new replica there. The old
/// replica thus votes until it has left the Raft group, and a partition rebuilds one replica at a time.
pub(super) fn start_rebuild(
    catalog: &mut Catalog,
    id: TopicId,
    number: u32,
    replica: ReplicaId,
) -> Result<TopicOutcome, CatalogError> {
    let (_, partition) = catalog.topics.find_partition(id, number)?;
    let node = replica.node();

    // A retried proposal may be committed twice, and the second copy names a replica that is gone.
    let is_member = partition.observers.contains(&node) || partition.replicas.contains(&node);
    if !is_member || catalog.replica_in(partition, node) != replica {
        return Err(CatalogError::Placement);
    }

    // An observer is only removed here. The planner of observers adds a new one.
    if partition.observers.contains(&node) {
        let removal = Zoning {
            partition: number,
            replicas: partition.replicas.clone(),
            is_ranked: partition.is_ranked,
            observers: without(&partition.observers, &[node]),
        };
        return set_zoning(catalog, id, vec![removal]);
    }

    if replica.removal_count() >= ReplicaId::MAX_REMOVAL_COUNT {
        return Err(CatalogError::Placement);
    }
    let removal = Reassignment {
        topic: id,
        partition: number,
        to: Destination::Nodes(without(&partition.replicas, &[node])),
        expected: Precondition::At(partition.replicas.clone()),
    };
    let name = start_reassignment(catalog, removal)?;
    catalog.rebuilds.insert(catalog.version);
    Ok(reassigned(catalog, &name))
}

/// Finishes the reassignment started at that catalog version, once the Raft membership matches its target.
pub(super) fn finish_reassignment(
    catalog: &mut Catalog,
    id: TopicId,
    number: u32,
    reassigned_at: u64,
) -> Result<TopicOutcome, CatalogError> {
    let (topic, partition) = catalog.topics.find_partition(id, number)?;
    if !partition.is_reassigning() || partition.reassigned_at != reassigned_at {
        return Err(CatalogError::NotReassigning);
    }

    let name = topic.name.clone();
    let mut partition = partition.clone();
    for node in partition.removing() {
        partition.count_removal(node);
    }
    partition.original_replicas.clear();
    partition.assigned_incarnations = catalog.incarnations.current_of(&partition.replicas);

    // The second half of a rebuild is a reassignment back to the nodes that the partition had.
    if catalog.rebuilds.contains(&reassigned_at) {
        let target = partition.stable_replicas.clone();
        partition.original_replicas = std::mem::replace(&mut partition.replicas, target);
        partition.reassigned_at = catalog.version;
    }

    catalog.topics.replace_partition(&name, number, partition);
    forget_finished_operations(catalog);
    Ok(reassigned(catalog, &name))
}

pub(super) fn set_throttle(
    catalog: &mut Catalog,
    limit: Option<u64>,
    expected: Option<Option<u64>>,
) -> Result<(), CatalogError> {
    if expected.is_some_and(|expected| expected != catalog.throttle) {
        return Err(CatalogError::ThrottleChanged);
    }

    catalog.throttle = limit;
    Ok(())
}

/// Pauses or resumes the reassignments of an operation, provided that one of them is still in progress.
pub(super) fn set_paused(
    catalog: &mut Catalog,
    operation: u64,
    is_paused: bool,
) -> Result<(), CatalogError> {
    if !is_in_progress(catalog, operation) {
        return Err(CatalogError::NoOperation(operation));
    }

    if is_paused {
        catalog.paused.insert(operation);
    } else {
        catalog.paused.remove(&operation);
    }
    Ok(())
}

/// Drops the pauses and rebuilds of operations that have no reassignment left.
pub(super) fn forget_finished_operations(catalog: &mut Catalog) {
    let operations: Vec<u64> = catalog
        .paused
        .iter()
        .chain(&catalog.rebuilds)
        .copied()
        .collect();
    for operation in operations {
        if !is_in_progress(catalog, operation) {
            catalog.paused.remove(&operation);
            catalog.rebuilds.remove(&operation);
        }
    }
}

fn is_in_progress(catalog: &Catalog, operation: u64) -> bool {
    catalog
        .reassigning()
        .any(|(_, _, partition)| partition.reassigned_at == operation)
}

fn reassigned(catalog: &Catalog, name: &str) -> TopicOutcome {
    let topic = catalog
        .topic(name)
        .expect("this command has just changed the topic");
    TopicOutcome::Reassigned(topic.clone())
}
