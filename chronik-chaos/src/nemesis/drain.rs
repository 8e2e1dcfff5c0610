//! Membership changes under load: all replicas of a node move to other nodes, and come back.

use chronik_local::{probe, wait};
use serde_json::{Value, json};

use super::operator::TIMEOUT;
use super::{Active, NemesisError, Proof, World};
use crate::cluster::admin::AdminEndpoint;
use crate::workload::{cluster_view, replicas_on};

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut results = Vec::new();
    for number in active.victims.nodes.clone() {
        let throttle = active.with.bytes_per_second;
        results.push(world.on_client_host(|world| {
            let drain = || apply_plan(world, number, Mark::Drained, throttle);
            // A throttled drain is the situation of a drill, so a slow node must not prevent it.
            let started =
                throttle.and_then(|_| wait::until("a drain", TIMEOUT, || drain().ok()).ok());
            started.map_or_else(drain, Ok)
        }));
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
            if active.with.bytes_per_second.is_some() {
                finish_unthrottled(world)?;
            }
            let left = replicas_on(&world.target.bootstrap(), number);
            apply_plan(world, number, Mark::Active, None)?;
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

/// Removes the throttle, and waits until no operation is left.
fn finish_unthrottled(world: &World) -> Result<(), String> {
    let admins = world.target.admin_endpoints();
    let mut listeners = admins.iter().cycle();
    let finished = wait::until("the end of the reassignments", TIMEOUT, || {
        let listener = listeners.next()?;
        let list = probe::http_ok(listener, "/v1/placement/operations")?;
        let list: Value = serde_json::from_str(&list).ok()?;
        if !list["throttle_bytes_per_second"].is_null() {
            _ = post(listener, "/v1/placement/throttle", &json!({}));
            return None;
        }
        list["operations"].as_array()?.is_empty().then_some(())
    });
    finished.map_err(|late| late.to_string())
}

/// The placement mark to set on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    Drained,
    Active,
}

/// Requests a reassignment plan from the cluster and submits it for execution.
fn apply_plan(
    world: &World,
    number: u32,
    mark: Mark,
    throttle: Option<u64>,
) -> Result<String, String> {
    let admin = |node: u32| &world.target.nodes[node as usize - 1].admin;
    let view = cluster_view(&world.target.bootstrap(), &world.target.ids(), 0, None);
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
    if let Some(throttle) = throttle {
        apply["throttle"] = json!({ "bytes_per_second": throttle });
    }

    post(listener, "/v1/placement/apply", &apply)
}

fn post(listener: &AdminEndpoint, path: &str, body: &Value) -> Result<String, String> {
    match probe::http_post(listener, path, &body.to_string()) {
        Ok((200, response)) => Ok(response),
        Ok((status, response)) => Err(format!("{path} returned {status}: {response}")),
        Err(error) => Err(format!("{path} failed: {error}")),
    }
}
