//! Computes the reassignments that cancel an operation or roll it back.

use chronik_admin::AdminError;
use chronik_admin::v1::ReassignmentProgress;
use chronik_core::catalog::{
    Catalog, CatalogError, Destination, DrainMark, Precondition, Reassignment,
};
use chronik_core::ids::NodeId;

use super::unknown_operation;
use crate::admin::errors::{blocked, catalog_error};
use crate::admin::names::{self, raw_ids};

/// Redirects an operation's partitions, on the condition that none has been reassigned again since.
pub(super) fn redirect(
    catalog: &Catalog,
    operation: u64,
    reassignments: &[ReassignmentProgress],
    to: &Destination,
) -> Result<Vec<Reassignment>, AdminError> {
    let redirected = reassignments.iter().map(|reassignment| {
        let (topic, partition, _) = names::find_partition(catalog, &reassignment.group)?;
        Ok(Reassignment {
            topic: topic.id,
            partition,
            to: to.clone(),
            expected: Precondition::Reassigning { since: operation },
        })
    });
    redirected.collect()
}

/// Returns the current and the previous replicas of each partition of an operation.
pub(super) fn plan_rollback(
    catalog: &Catalog,
    id: u64,
) -> Result<Vec<ReassignmentProgress>, AdminError> {
    let mut partitions = names::partitions(catalog)
        .filter(|(_, partition)| id > 0 && partition.reassigned_at == id)
        .peekable();
    if partitions.peek().is_none() {
        return Err(unknown_operation(id));
    }

    let mut reassignments = Vec::new();
    for (group, partition) in partitions {
        let previous = partition.rollback_replicas();
        if previous.is_empty() {
            let message = format!("the previous replicas of {group} are not recorded");
            return Err(blocked("PREVIOUS_REPLICAS_UNKNOWN", message).hint(format!(
                "chronikctl partition reassign {group} --to-node NODES"
            )));
        }

        let removed = previous
            .iter()
            .find(|node| !catalog.nodes.contains_key(*node));
        if let Some(node) = removed
            && !partition.is_reassigning()
        {
            let message = format!("{group} was on node {node}, which has left the cluster");
            return Err(blocked("NODE_REMOVED", message).hint("chronikctl rebalance plan"));
        }

        if previous != partition.replicas {
            reassignments.push(ReassignmentProgress {
                group,
                from: raw_ids(&partition.replicas),
                to: raw_ids(previous),
                ..ReassignmentProgress::default()
            });
        }
    }

    if reassignments.is_empty() {
        let message = format!("operation {id} has already been reverted");
        return Err(blocked("NOTHING_TO_ROLL_BACK", message)
            .hint(format!("chronikctl rebalance status {id}")));
    }
    Ok(reassignments)
}

/// Returns the drained node that gets a replica back; one command can clear the drain mark of only one node.
pub(super) fn node_to_undrain(
    catalog: &Catalog,
    reassignments: &[ReassignmentProgress],
) -> Result<Option<DrainMark>, AdminError> {
    let gets_replica = |node: &&NodeId| {
        let mut reassignments = reassignments.iter();
        reassignments.any(|reassignment| {
            reassignment.to.contains(&node.0) && !reassignment.from.contains(&node.0)
        })
    };
    let mut drained = catalog.drained.iter().filter(gets_replica);
    let first = drained.next().map(|node| DrainMark {
        node: *node,
        is_drained: false,
    });
    match drained.next() {
        None => Ok(first),
        Some(node) => Err(catalog_error(CatalogError::Drained(*node))),
    }
}
