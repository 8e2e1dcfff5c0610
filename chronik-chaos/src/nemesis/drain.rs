//! Membership changes under load: all replicas of a node move to other nodes, and come back.

use std::net::SocketAddr;

use chronik_local::probe;
use serde_json::{Value, json};

use super::{Active, NemesisError, Proof, World};
use crate::workload::{cluster_view, replicas_on};

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut results = Vec::new();
    for number in active.victims.nodes.clone() {
        results.push(world.on_client_host(|world| apply_plan(world, number, Mark::Drained)));
    }
    // Whether the replicas moved is checked when the fault ends.
    if let Some(invalid) = results.into_iter().find_map(Result::err) {
        active.proof = Some(Err(invalid));
    }
    Ok(())
}

pub(super) fn end(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        proofs.push(world.on_client_host(|world| {
            let left = replicas_on(&world.target.bootstrap(), number);
            apply_plan(world, number, Mark::Active)?;
            match left {
                Some(0) => Ok(format!("no replica was left on n{number}")),
                Some(left) => Err(format!("{left} replicas were still on n{number}")),
                None => Err("no node reported the replica assignment".to_owned()),
            }
        }));
    }
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    Ok(Some(proofs.map(|proofs| proofs.join(", "))))
}

/// The placement mark to set on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    Drained,
    Active,
}

/// Requests a reassignment plan from the cluster and submits it for execution.
fn apply_plan(world: &World, number: u32, mark: Mark) -> Result<String, String> {
    let admin = |node: u32| world.target.nodes[node as usize - 1].admin;
    let view = cluster_view(&world.target.bootstrap(), 0, None);
    // Prefer the metadata leader: the node itself may be the faulty one.
    let listener = admin(view.metadata_leader.unwrap_or(number));
    let is_drained = mark == Mark::Drained;
    let marked = json!({ "mark": { "node_id": number, "drained": is_drained } });
    if !is_drained {
        // A node marked as drained is assigned no replicas, so clear the mark first.
        post(listener, "/v1/placement/apply", &marked)?;
    }
    let goal = if is_drained { "drain" } else { "fill" };
    let path = format!("/v1/placement/plan?goal={goal}&node_id={number}");
    let plan =
        probe::http_ok(listener, &path).ok_or_else(|| format!("no plan to {goal} n{number}"))?;
    let plan: Value = serde_json::from_str(&plan).map_err(|error| error.to_string())?;
    let mut apply = json!({ "reassignments": plan["reassignments"], "request_id": format!("chaos-{goal}-{number}") });
    if is_drained {
        apply["mark"] = marked["mark"].clone();
    }
    post(listener, "/v1/placement/apply", &apply)
}

fn post(listener: SocketAddr, path: &str, body: &Value) -> Result<String, String> {
    match probe::http_post(listener, path, &body.to_string()) {
        Ok((200, response)) => Ok(response),
        Ok((status, response)) => Err(format!("{path} returned {status}: {response}")),
        Err(error) => Err(format!("{path} failed: {error}")),
    }
}
