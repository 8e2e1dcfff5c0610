//! The operator's commands for nodes. Each follows the documented procedure, and starts and stops the processes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::checks::{self, TIMEOUT, report_timeout, retry};
use super::commands::{choose, choose_throttle, describe, start_operation};
use super::{Maintenance, Operator, Reported};
use crate::cluster::admin::is_ready;
use crate::cluster::configure_join;
use crate::nemesis::{Proof, World, empty_directory};
use crate::seed::Rng;

const MEMBERS_MAX: usize = 5;
/// How long the operator waits for a step of a procedure, before it carelessly goes on to the next.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a spare node and moves replicas onto it; without a spare, moves replicas back onto a member.
pub(super) fn add(
    operator: &mut Operator,
    world: &mut World,
    member: u32,
    rng: &mut Rng,
) -> Result<String, Reported> {
    let mut node = operator.drained.first().copied().unwrap_or(member);
    if operator.members.len() < MEMBERS_MAX && !operator.spares.is_empty() {
        node = operator.spares.remove(0);
        let spare = world.target.node(node);
        configure_join(spare, operator.formation, &operator.members);
        spare.release();
        operator.members.push(node);
        world.set_published(node, true);

        start(world, node)?;
        // A fault may keep the node from joining for now. It must be ready once the cluster has settled.
        let _ = await_ready(world, node, STEP_TIMEOUT);
    }

    let arguments = format!("node add {node} --throttle {}", choose_throttle(rng));
    let reply = start_operation(operator, world, &arguments);
    if reply.is_accepted() {
        operator.drained.remove(&node);
    }
    Ok(describe(&arguments, &reply))
}

pub(super) fn drain(
    operator: &mut Operator,
    world: &mut World,
    node: u32,
    rng: &mut Rng,
) -> String {
    let arguments = format!("node drain {node} --throttle {}", choose_throttle(rng));
    let reply = start_operation(operator, world, &arguments);
    if reply.is_accepted() {
        operator.drained.insert(node);
    }
    describe(&arguments, &reply)
}

/// Decommissions a node whose drain was started, finished or not, or else the given one.
pub(super) fn decommission_any(operator: &mut Operator, world: &mut World, node: u32) -> String {
    let node = operator.drained.first().copied().unwrap_or(node);
    decommission(operator, world, node)
}

fn decommission(operator: &mut Operator, world: &mut World, node: u32) -> String {
    let arguments = format!("node decommission {node}");
    let reply = operator.run(world, &format!("{arguments} --yes"));

    if reply.is_accepted() {
        retire(operator, world, node);
    } else if !reply.is_refused() {
        operator.leaving.insert(node);
        retire_removed(operator, world);
    }
    describe(&arguments, &reply)
}

/// Retires the nodes whose decommissioning has taken effect although the command did not report success.
pub(super) fn retire_removed(operator: &mut Operator, world: &mut World) {
    if operator.leaving.is_empty() {
        return;
    }
    let list = operator.query(world, "node list");
    let Some(listed) = list["nodes"].as_array() else {
        return;
    };

    for node in operator.leaving.clone() {
        if !listed.iter().any(|row| row["node_id"] == node) {
            retire(operator, world, node);
        }
    }
}

/// Switches a decommissioned node off for good.
fn retire(operator: &mut Operator, world: &mut World, node: u32) {
    operator.members.retain(|member| *member != node);
    operator.leaving.remove(&node);
    operator.drained.remove(&node);
    world.set_published(node, false);

    let process = world.target.node(node);
    process.hold();
    // A process that survives SIGKILL ends with the run's namespaces.
    let _ = process.kill();
}

/// Removes a node as "Shrinking" in `docs/growing.md` describes it.
pub(super) fn shrink(
    operator: &mut Operator,
    world: &mut World,
    node: u32,
    rng: &mut Rng,
) -> Proof {
    let staying = operator
        .members
        .iter()
        .filter(|member| **member != node && !operator.drained.contains(member))
        .count();
    if staying == 0 {
        return Err("no other node would stay".to_owned());
    }

    let groups = operator.read_groups(world).unwrap_or_default();
    let too_wide: BTreeSet<&str> = groups
        .iter()
        .filter(|group| group.count_voters() > staying)
        .filter_map(|group| group.partition())
        .map(|(topic, _)| topic)
        .collect();
    let replicas = choose(rng, &[staying, staying.min(3), 1]);
    let flags = format!("--throttle none --yes --within {}s", STEP_TIMEOUT.as_secs());

    for topic in too_wide {
        let arguments = format!("topic set-replication-factor {topic} --replicas {replicas}");
        let reply = operator.run(world, &format!("{arguments} {flags}"));
        if !reply.is_accepted() {
            return Ok(describe(&arguments, &reply));
        }
    }

    let arguments = format!("node drain {node}");
    let reply = operator.run(world, &format!("{arguments} {flags}"));
    let drained = describe(&arguments, &reply);
    if reply.is_refused() {
        return Ok(drained);
    }
    operator.drained.insert(node);

    let decommissioned = decommission(operator, world, node);
    Ok(format!("{drained}; {decommissioned}"))
}

/// Stops a node if `restart-check` allows it, checks the cluster without it, and starts it again.
pub(super) fn restart(
    operator: &mut Operator,
    world: &mut World,
    node: u32,
) -> Result<Proof, Reported> {
    if !operator.live_members(world).contains(&node) {
        return Ok(Err(format!("n{node} is down")));
    }
    let arguments = format!("node restart-check {node}");
    let reply = operator.run(world, &arguments);
    if !reply.is_accepted() {
        return Ok(Ok(describe(&arguments, &reply)));
    }

    stop_and_start(operator, world, node)?;
    Ok(Ok(format!("`{arguments}`: accepted; n{node} restarted")))
}

/// Stops a node that was declared safe to stop, checks the cluster without it, and starts it again.
fn stop_and_start(operator: &mut Operator, world: &mut World, node: u32) -> Result<(), Reported> {
    if let Err(error) = world.target.node(node).stop() {
        return Err(report_timeout(world, &format!("n{node}: {error}")));
    }
    let mut checked = checks::check_majorities(operator, world, Some(node));
    // A node that is down and a faulty link are two faults, which together may cost a partition its service.
    if checked.is_ok() && !operator.has_link_fault() {
        checked = checks::await_service(operator, world);
    }
    start(world, node)?;
    checked?;

    if operator.has_link_fault() {
        let _ = await_ready(world, node, STEP_TIMEOUT);
    } else if let Err(text) = await_ready(world, node, TIMEOUT) {
        let fault = operator.outage.as_ref().map(|outage| outage.fault);
        let text = format!("{text} after a restart; active fault: {fault:?}");
        return Err(report_timeout(world, &text));
    }
    Ok(())
}

/// Starts the maintenance of a node, or finishes the one that an earlier step has started. Any commands and faults may
/// come in between.
pub(super) fn toggle_maintenance(
    operator: &mut Operator,
    world: &mut World,
    node: u32,
) -> Result<Proof, Reported> {
    match operator.maintenance.take() {
        Some(started) if operator.is_member(started.node) => {
            finish_maintenance(operator, world, started).map(Ok)
        }
        _ => Ok(Ok(start_maintenance(operator, world, node))),
    }
}

fn start_maintenance(operator: &mut Operator, world: &mut World, node: u32) -> String {
    let groups = operator.read_groups(world).unwrap_or_default();
    let arguments = format!("node maintenance start {node}");
    let reply = operator.run(world, &format!("{arguments} --yes --within 5s"));

    if !reply.is_refused() {
        let mut declared_safe_for = None;
        if reply.is_accepted() {
            declared_safe_for = Some(groups.iter().map(|group| group.id).collect());
        }
        operator.maintenance = Some(Maintenance {
            node,
            declared_safe_for,
        });
    }
    describe(&arguments, &reply)
}

/// Restarts a node that was declared safe to stop, without asking again, and ends its maintenance.
fn finish_maintenance(
    operator: &mut Operator,
    world: &mut World,
    started: Maintenance,
) -> Result<String, Reported> {
    let node = started.node;
    let mut restarted = String::new();

    // During a fault the stop would be a second one. And the advice of `doctor` may have ended the maintenance.
    if let Some(groups) = &started.declared_safe_for
        && operator.outage.is_none()
        && is_in_maintenance(operator, world, node)
        && operator.is_placement_final(world)
    {
        checks::await_settled(operator, world)?;
        checks::check_independence(operator, world, node, groups)?;
        stop_and_start(operator, world, node)?;
        restarted = format!("n{node} restarted; ");
    }

    let arguments = format!("node maintenance stop {node}");
    let reply = operator.run(world, &format!("{arguments} --yes --within 5s"));
    if !reply.is_accepted() {
        operator.maintenance = Some(Maintenance {
            node,
            declared_safe_for: None,
        });
    }
    Ok(format!("{restarted}{}", describe(&arguments, &reply)))
}

fn is_in_maintenance(operator: &Operator, world: &World, node: u32) -> bool {
    let status = operator.query(world, "node list");
    let mut rows = status["nodes"].as_array().into_iter().flatten();
    rows.any(|row| row["node_id"] == node && !row["maintenance_ms"].is_null())
}

/// Gives a node an empty disk, as `docs/runbooks/replace-node.md` describes it. During a fault, that is only done to a
/// node that is down anyway, and which then starts empty when the fault is healed.
pub(super) fn replace_disk(
    operator: &mut Operator,
    world: &mut World,
    mut node: u32,
) -> Result<Proof, Reported> {
    if operator.outage.is_some() {
        let mut members = operator.members.iter().copied();
        let Some(down) = members.find(|member| !world.target.node(*member).is_running()) else {
            return Ok(Err("a lost disk would be a second fault".to_owned()));
        };
        node = down;
    } else {
        checks::await_settled(operator, world)?;
    }

    // No command can refuse the loss of a disk, so the operator itself makes sure that enough copies remain.
    if !operator.is_placement_final(world) {
        return Ok(Err("a reassignment is in progress".to_owned()));
    }
    let is_redundant = operator.read_groups(world).is_some_and(|groups| {
        groups
            .iter()
            .all(|group| group.is_known() && (group.tolerates_a_fault() || !group.has_voter(node)))
    });
    if !is_redundant || !operator.is_member(node) {
        return Ok(Err(format!(
            "n{node} votes in a Raft group with fewer than three voters"
        )));
    }

    let process = world.target.node(node);
    if let Err(error) = process.kill() {
        return Err(report_timeout(world, &format!("n{node}: {error}")));
    }
    if let Err(error) = empty_directory(&process.data_dir()) {
        return Ok(Err(format!("cannot empty the disk of n{node}: {error}")));
    }
    configure_join(process, operator.formation, &operator.members);

    if !process.is_held() {
        start(world, node)?;
        checks::await_settled(operator, world)?;
    }
    Ok(Ok(format!("n{node} got an empty disk")))
}

fn start(world: &mut World, node: u32) -> Result<(), Reported> {
    let started = world.target.node(node).start(world.network.as_ref());
    started.map_err(|error| report_timeout(world, &format!("n{node} did not start: {error}")))
}

fn await_ready(world: &World, node: u32, timeout: Duration) -> Result<(), String> {
    let admin = &world.target.nodes[node as usize - 1].admin;
    retry(timeout, || {
        if world.on_client_host(|_| is_ready(admin)) {
            return Ok(());
        }
        Err(format!("n{node} was not ready within {timeout:?}"))
    })
}
