//! Computes reassignment plans, and compares a plan with the current assignment.

use chronik_admin::v1::{
    NodeAssignment, PlacementPlan, PlanRequest, Reassignment, ReassignmentCheck,
};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{self, Catalog, Destination, Partition, Precondition};
use chronik_core::ids::NodeId;
use chronik_core::plan::rebalance::{self, Change, Goal, Layout, PlanError};

use crate::admin::errors::{blocked, stale_plan};
use crate::admin::names::{self, find_partition, raw_ids, replica_list};

/// The same limit as for `cluster.default_replication_factor`.
const MAX_REPLICATION_FACTOR: u32 = 15;

pub(super) fn parse_goal(request: &PlanRequest) -> Result<Goal, AdminError> {
    let invalid = |message: String| Err(AdminError::new(Code::InvalidArgument, message));
    match (request.goal.as_str(), request.node_id, request.replication_factor, &request.topic) {
        ("balance", None, None, None) => Ok(Goal::Balance),
        ("leaders", None, None, None) => Ok(Goal::Leaders),
        ("drain", Some(node), None, None) => Ok(Goal::Drain(NodeId(node))),
        ("fill", Some(node), None, None) => Ok(Goal::Fill(NodeId(node))),
        ("replication-factor", None, Some(factor @ 1..=MAX_REPLICATION_FACTOR), _) => Ok(Goal::ReplicationFactor(factor as usize)),
        ("replication-factor", None, Some(factor), _) => invalid(format!(
            "the replication factor must be between 1 and {MAX_REPLICATION_FACTOR}, not {factor}"
        )),
        (other, ..) => invalid(format!("invalid goal {other:?}")).map_err(|error| {
            error.hint("use balance or leaders alone, drain or fill with a node_id, or replication-factor with a replication_factor")
        }),
    }
}

/// Returns the reassignments needed to reach a goal.
pub(super) fn compute(
    catalog: &Catalog,
    goal: Goal,
    topic: Option<&str>,
    is_alive: impl Fn(NodeId) -> bool,
) -> Result<PlacementPlan, AdminError> {
    // A node that is being filled no longer counts as drained.
    let is_drained = |node: NodeId| catalog.drained.contains(&node) && goal != Goal::Fill(node);
    let mut layout = Layout::from_catalog(catalog, |node| is_alive(node) && !is_drained(node));
    if let Goal::ReplicationFactor(factor) = goal {
        let named = topic
            .map(|name| names::find_topic(catalog, name))
            .transpose()?;
        // Replicas are removed only from a topic that the operator names.
        layout = layout.restricted_to(catalog, |topic, partition| match named {
            Some(named) => topic.id == named.id,
            None => !topic.internal && partition.replicas.len() < factor,
        });
    }

    let changes = match goal {
        // Such a node takes no voters; it gets observers once its drain mark is cleared.
        Goal::Fill(node) if catalog.is_in_observer_zone(node) => Vec::new(),
        _ => rebalance::plan(&layout, goal).map_err(plan_error)?,
    };
    let assignments = names::assignments(catalog);
    let to_proto = |change: &Change| Reassignment {
        group: assignments[&change.group].name.clone(),
        from: raw_ids(&change.from),
        to: raw_ids(&change.to),
    };
    let copies = changes.iter().map(|change| change.copies() as u64);
    let reorders = changes
        .iter()
        .filter(|change| change.copies() == 0 && change.to.len() == change.from.len());
    let in_progress = layout
        .partitions
        .iter()
        .filter(|placed| placed.is_reassigning);

    Ok(PlacementPlan {
        cluster_id: catalog.cluster_id.to_string(),
        catalog_version: catalog.version,
        reassignments: changes.iter().map(to_proto).collect(),
        copies: copies.sum(),
        reorders: reorders.count() as u64,
        nodes: node_assignments(catalog, is_alive, &layout, &layout.after(&changes)),
        in_progress: in_progress.count() as u64,
        ..PlacementPlan::default()
    })
}

/// Rejects a plan unless every partition still has the replicas that the plan expects.
pub(super) fn check_current(catalog: &Catalog, plan: &[Reassignment]) -> Result<(), AdminError> {
    let mut differences = Vec::new();
    for Reassignment { group, from, to } in plan {
        match find_partition(catalog, group) {
            Err(error) if error.code == Code::NotFound => {
                differences.push(format!("{group} no longer exists"));
            }
            Err(error) => return Err(error),
            Ok((_, _, partition)) if partition.is_reassigning() => {
                differences.push(format!("{group} is already being reassigned"));
            }
            Ok((_, _, partition)) if raw_ids(&partition.replicas) != *from => {
                let current = raw_ids(&partition.replicas);
                differences.push(format!("{group} is on {current:?}, not on {from:?}"));
            }
            Ok(_) => {
                let unknown = to
                    .iter()
                    .find(|node| !catalog.nodes.contains_key(&NodeId(**node)));
                differences.extend(unknown.map(|node| format!("node {node} is not a member")));
            }
        }
    }

    differences.dedup();
    if !differences.is_empty() {
        return Err(stale_plan(differences.join("; ")));
    }
    Ok(())
}

/// Converts a plan to the form that the catalog applies.
pub(super) fn to_catalog(
    catalog: &Catalog,
    plan: &[Reassignment],
) -> Result<Vec<catalog::Reassignment>, AdminError> {
    let node_ids = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
    let converted = plan.iter().map(|planned| {
        let (topic, partition, _) = find_partition(catalog, &planned.group)?;
        Ok(catalog::Reassignment {
            topic: topic.id,
            partition,
            to: Destination::Nodes(node_ids(&planned.to)),
            expected: Precondition::At(node_ids(&planned.from)),
        })
    });
    converted.collect()
}

/// Reports how far one reassignment of a plan has got.
pub(super) fn verify(
    catalog: &Catalog,
    planned: &Reassignment,
) -> Result<ReassignmentCheck, AdminError> {
    let partition = match find_partition(catalog, &planned.group) {
        Ok((_, _, partition)) => Some(partition),
        Err(error) if error.code == Code::NotFound => None,
        Err(error) => return Err(error),
    };
    let (state, message) = match partition {
        Some(partition) => compare(partition, planned),
        None => ("differs", "there is no such partition".to_owned()),
    };
    let reassigning = partition.filter(|partition| partition.is_reassigning());

    Ok(ReassignmentCheck {
        group: planned.group.clone(),
        from: planned.from.clone(),
        to: planned.to.clone(),
        current: partition.map_or_else(Vec::new, |partition| raw_ids(&partition.replicas)),
        state: state.to_owned(),
        operation_id: reassigning.map(|partition| partition.reassigned_at),
        message,
    })
}

fn compare(partition: &Partition, planned: &Reassignment) -> (&'static str, String) {
    let current = raw_ids(&partition.replicas);
    let operation = partition.reassigned_at;
    let replicas = replica_list(&partition.replicas);
    match (partition.is_reassigning(), current == planned.to) {
        (false, true) => ("done", "matches the plan".to_owned()),
        (true, true) => ("pending", format!("in progress in operation {operation}")),
        (false, false) if current == planned.from => ("pending", "not started".to_owned()),
        (false, false) => ("differs", format!("it is on {replicas}")),
        (true, false) => (
            "differs",
            format!("operation {operation} is reassigning it to {replicas}"),
        ),
    }
}

fn node_assignments(
    catalog: &Catalog,
    is_alive: impl Fn(NodeId) -> bool,
    before: &Layout,
    after: &Layout,
) -> Vec<NodeAssignment> {
    let old = before.shares();
    let new = after.shares();
    let assignment = |node: &NodeId| {
        let (replicas_before, preferred_before) = old.get(node).copied().unwrap_or_default();
        let (replicas_after, preferred_after) = new.get(node).copied().unwrap_or_default();
        NodeAssignment {
            node_id: node.0,
            rack: catalog
                .nodes
                .get(node)
                .and_then(|member| member.rack.clone()),
            reachable: is_alive(*node),
            drained: catalog.drained.contains(node),
            replicas_before: replicas_before as u64,
            replicas_after: replicas_after as u64,
            preferred_before: preferred_before as u64,
            preferred_after: preferred_after as u64,
        }
    };

    let unregistered = old.keys().filter(|node| !catalog.nodes.contains_key(*node));
    catalog
        .nodes
        .keys()
        .chain(unregistered)
        .map(assignment)
        .collect()
}

fn plan_error(error: PlanError) -> AdminError {
    match error {
        PlanError::UnknownNode(_) => {
            AdminError::new(Code::NotFound, error.to_string()).hint("chronikctl node list")
        }
        PlanError::NoEligibleNode { .. } => {
            blocked("NOT_ENOUGH_NODES", error).hint("add a node first")
        }
        PlanError::TooFewNodes { .. } => {
            blocked("NOT_ENOUGH_NODES", error).hint("chronikctl node list")
        }
        PlanError::Reassigning { .. } | PlanError::Resizing(_) => {
            blocked("OPERATION_RUNNING", error).hint("chronikctl rebalance status")
        }
    }
}
