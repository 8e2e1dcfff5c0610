//! Computes reassignment plans, and compares a plan with the current assignment.

use std::collections::BTreeMap;

use chronik_admin::placement::Survey;
use chronik_admin::v1::{NodeAssignment, PlacementPlan, Reassignment, ReassignmentCheck};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{self, Catalog, Destination, Partition, Precondition};
use chronik_core::ids::NodeId;
use chronik_core::plan::rebalance::{self, DiskSpace, Goal, Layout};

use crate::admin::errors::stale_plan;
use crate::admin::fanout::Fanout;
use crate::admin::names::{self, find_partition, raw_ids, replica_list};

/// Gives each partition the size of its largest replica, and each node its disk. Returns the number of partitions that no
/// node has reported.
pub(in crate::admin::service) async fn measure_layout(
    fanout: &Fanout,
    layout: &mut Layout,
) -> Result<u64, AdminError> {
    let responses = fanout.collect_reports().await?;
    let mut sizes: BTreeMap<u64, u64> = BTreeMap::new();
    for (node, response) in &*responses {
        let Ok(report) = &response.result else {
            continue;
        };
        for replica in &report.replicas {
            let size = sizes.entry(replica.group_id).or_insert(0);
            *size = replica.log_bytes.max(*size);
        }
        if let Some(status) = &report.status
            && let Some(disk) = &status.disk
        {
            let space = DiskSpace {
                used_percent: disk.used_percent.into(),
                available_bytes: disk.available_bytes,
            };
            layout.disks.insert(node.0, space);
        }
    }

    let mut unknown = 0;
    for assignment in &mut layout.partitions {
        match sizes.get(&assignment.id) {
            Some(bytes) => assignment.bytes = *bytes,
            None => unknown += 1,
        }
    }
    Ok(unknown)
}

/// Describes the catalog for a goal, without sizes.
pub(super) fn survey(catalog: &Catalog, goal: Goal, is_alive: impl Fn(NodeId) -> bool) -> Survey {
    // A node that is being filled no longer counts as drained.
    let is_drained = |node: NodeId| catalog.drained.contains(&node) && goal != Goal::Fill(node.0);
    let nodes = catalog.members().map(|node| NodeAssignment {
        node_id: node.0,
        rack: catalog.zone_of(node).map(str::to_owned),
        reachable: is_alive(node),
        drained: catalog.drained.contains(&node),
        in_maintenance: catalog.is_in_maintenance(node),
        ..NodeAssignment::default()
    });

    Survey {
        layout: rebalance::build_layout(catalog, |node| is_alive(node) && !is_drained(node)),
        names: names::partitions(catalog)
            .map(|(name, partition)| (partition.group.0, name))
            .collect(),
        nodes: nodes.collect(),
        unknown_sizes: 0,
    }
}

/// Returns the reassignments needed to reach a goal.
pub(super) fn compute(
    catalog: &Catalog,
    mut survey: Survey,
    goal: Goal,
    topic: Option<&str>,
) -> Result<PlacementPlan, AdminError> {
    if let Goal::ReplicationFactor(factor) = goal {
        let named = topic
            .map(|name| names::find_topic(catalog, name))
            .transpose()?;
        // Replicas are removed only from a topic that the operator names.
        rebalance::restrict_layout(
            &mut survey.layout,
            catalog,
            |topic, partition| match named {
                Some(named) => topic.id == named.id,
                None => !topic.internal && partition.replicas.len() < factor,
            },
        );
    }

    match goal {
        // Such a node takes no voters; it gets observers once its drain mark is cleared.
        Goal::Fill(node) if catalog.is_in_observer_zone(NodeId(node)) => {
            Ok(survey.describe(goal, &[]))
        }
        _ => survey.plan(goal),
    }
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
