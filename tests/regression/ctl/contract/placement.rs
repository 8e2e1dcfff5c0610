//! Replica placement in a fake cluster, and its one in-progress operation.

use chronik_admin::v1::{
    ApplyRequest, NodeAssignment, NodeRemoved, Operation, OperationList, OperationRequest,
    OperationsRequest, PlacementPlan, PlanRequest, Reassignment, ReassignmentCheck,
    ReassignmentProgress, RemoveNodeRequest, Throttle, ThrottleRequest, Verification,
    VerifyRequest,
};
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FakeCluster, NODES};
use super::environment::CLUSTER;

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Placement.Plan" => plan(cluster, request.read()),
        "Placement.Apply" => apply(cluster, request.read()),
        "Placement.Operations" => operations(cluster, request.read()),
        "Placement.Throttle" => throttle(cluster, request.read()),
        "Placement.Pause" => mutate_operation(cluster, name, request.read(), || paused(true)),
        "Placement.Resume" => mutate_operation(cluster, name, request.read(), || paused(false)),
        "Placement.Cancel" => {
            mutate_operation(cluster, name, request.read(), || operation(32, true))
        }
        "Placement.Rollback" => roll_back(cluster, request.read()),
        "Placement.Verify" => respond(verify(request.read())),
        "Placement.RemoveNode" => remove_node(cluster, request.read()),
        other => Err(unknown(other)),
    }
}

fn plan(cluster: &FakeCluster, request: PlanRequest) -> Outcome {
    let node_id = request.node_id;
    if node_id.is_some_and(|node| !NODES.contains(&node)) {
        return Err(
            AdminError::new(Code::NotFound, "there is no node 9").hint("chronikctl node list")
        );
    }
    if let Some(topic) = request.topic.as_ref().filter(|topic| *topic != "orders") {
        let message = format!("there is no topic {topic}");
        return Err(AdminError::new(Code::NotFound, message).hint("chronikctl topic list"));
    }

    let is_done = cluster.has_changed("Placement.Apply");
    let share = |node: u64| NodeAssignment {
        node_id: node,
        reachable: cluster.is_reachable(node),
        replicas_before: match (node, is_done) {
            (3, _) => 0,
            (2, true) if cluster.has_changed("drained 2") => 0,
            _ => 4,
        },
        replicas_after: if node == 3 { 1 } else { 3 },
        preferred_before: 1,
        preferred_after: 1,
        drained: node == 2 && cluster.has_changed("drained 2"),
        ..NodeAssignment::default()
    };

    let reassignments = match (is_done, request.goal.as_str()) {
        (true, _) => Vec::new(),
        (_, goal) => vec![Reassignment {
            group: "orders/0".to_owned(),
            from: vec![1, 2],
            to: match goal {
                "replication-factor" => vec![1, 2, 3],
                _ => vec![1, 3],
            },
        }],
    };

    respond(PlacementPlan {
        cluster_id: CLUSTER.to_owned(),
        catalog_version: 30,
        goal: request.goal,
        node_id,
        copies: reassignments.len() as u64,
        reassignments,
        nodes: NODES.into_iter().map(share).collect(),
        ..PlacementPlan::default()
    })
}

fn apply(cluster: &FakeCluster, request: ApplyRequest) -> Outcome {
    if request.reassignments.iter().any(|one| one.from != [1, 2]) {
        let message = "the layout has changed: orders/0 is on [1, 2], not on [2, 3]";
        return Err(AdminError::new(Code::Stale, message).hint("chronikctl rebalance plan"));
    }

    let precondition = (request.expect, request.dry_run);
    let is_drained = request.mark.is_some_and(|mark| mark.drained);
    let outcome = mutate(cluster, "Placement.Apply", precondition, || {
        respond(operation(31, true))
    });
    if is_drained && !request.dry_run {
        cluster.change("drained 2");
    }

    outcome
}

fn operation(id: u64, is_over: bool) -> Operation {
    let reassignments = if is_over {
        Vec::new()
    } else {
        vec![ReassignmentProgress {
            group: "orders/0".to_owned(),
            from: vec![1, 2],
            to: vec![1, 3],
            adding: vec![3],
            removing: vec![2],
            entries_total: Some(100),
            entries_done: Some(40),
            waiting_for: "node 3 is unreachable".to_owned(),
            waiting_code: "NODE_UNREACHABLE".to_owned(),
            waiting_node: Some(3),
            bytes_total: Some(4_000),
            bytes_done: Some(1_600),
        }]
    };
    Operation {
        operation_id: id,
        partitions: 1,
        done: u64::from(is_over),
        entries_total: 100,
        entries_done: if is_over { 100 } else { 40 },
        bytes_total: if is_over { 0 } else { 4_000 },
        bytes_done: if is_over { 0 } else { 1_600 },
        reassignments,
        catalog_version: 30,
        ..Operation::default()
    }
}

fn operations(cluster: &FakeCluster, request: OperationsRequest) -> Outcome {
    let operations = match request.operation_id {
        Some(id @ 20..=33) => vec![operation(id, id != 20)],
        Some(id) => return Err(no_operation(id)),
        None if cluster.is_degraded() => vec![operation(20, false)],
        None => Vec::new(),
    };
    respond(OperationList {
        cluster_id: CLUSTER.to_owned(),
        catalog_version: 30,
        operations,
        ..OperationList::default()
    })
}

/// Handles a mutating request for the one in-progress operation.
fn mutate_operation(
    cluster: &FakeCluster,
    name: &str,
    request: OperationRequest,
    outcome: impl FnOnce() -> Operation,
) -> Outcome {
    let precondition = (request.expect, request.dry_run);
    match request.operation_id {
        20 => mutate(cluster, name, precondition, || respond(outcome())),
        id => Err(no_operation(id)),
    }
}

fn paused(is_paused: bool) -> Operation {
    Operation {
        paused: is_paused,
        ..operation(20, false)
    }
}

fn roll_back(cluster: &FakeCluster, request: OperationRequest) -> Outcome {
    let way_back = ReassignmentProgress {
        group: "orders/0".to_owned(),
        from: vec![1, 3],
        to: vec![1, 2],
        ..ReassignmentProgress::default()
    };

    let planned = Operation {
        partitions: 1,
        reassignments: vec![way_back],
        ..Operation::default()
    };
    let back = if request.dry_run {
        planned
    } else {
        operation(33, true)
    };
    mutate_operation(cluster, "Placement.Rollback", request, || back)
}

fn throttle(cluster: &FakeCluster, request: ThrottleRequest) -> Outcome {
    let precondition = (request.expect, request.dry_run);
    mutate(cluster, "Placement.Throttle", precondition, || {
        respond(Throttle {
            previous_bytes_per_second: None,
            bytes_per_second: request.bytes_per_second,
            dry_run: request.dry_run,
            catalog_version: 30,
        })
    })
}

/// `orders/0` is on nodes 1 and 2, and nothing else is known.
fn verify(request: VerifyRequest) -> Verification {
    let check = |wanted: Reassignment| {
        let (state, message) = match (&*wanted.from, &*wanted.to) {
            (_, [1, 2]) => ("done", "matches the plan"),
            ([1, 2], _) => ("pending", "not started"),
            _ => ("differs", "it is on 1,2"),
        };
        ReassignmentCheck {
            group: wanted.group,
            from: wanted.from,
            to: wanted.to,
            current: vec![1, 2],
            state: state.to_owned(),
            operation_id: None,
            message: message.to_owned(),
        }
    };
    Verification {
        cluster_id: CLUSTER.to_owned(),
        catalog_version: 30,
        reassignments: request.reassignments.into_iter().map(check).collect(),
    }
}

fn no_operation(id: u64) -> AdminError {
    let message = format!("there is no operation {id}");
    AdminError::new(Code::NotFound, message).hint("chronikctl rebalance status")
}

fn remove_node(cluster: &FakeCluster, request: RemoveNodeRequest) -> Outcome {
    let precondition = (request.expect, request.dry_run);
    mutate(cluster, "Placement.RemoveNode", precondition, || {
        respond(NodeRemoved {
            node_id: request.node_id,
            dry_run: request.dry_run,
            planned_voters: if request.dry_run {
                vec![1, 2]
            } else {
                Vec::new()
            },
        })
    })
}
