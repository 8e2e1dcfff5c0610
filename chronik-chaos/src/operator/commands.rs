//! Chooses the arguments of a step's command, and runs the commands that move replicas.

use std::thread::sleep;
use std::time::Duration;

use super::backups::{self, Place};
use super::ctl::Reply;
use super::groups::Group;
use super::{Operator, Reported, doctor, nodes, topics};
use crate::nemesis::{Proof, World};
use crate::scenario::{OperatorCommand, Parameters};
use crate::seed::Rng;
use crate::workload::{OPERATED_PARTITIONS, OPERATED_TOPICS, TOPIC};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// With the throttle, a reassignment lasts long enough to meet the next command or fault.
const THROTTLES: [&str; 3] = ["none", "none", "256KiB/s"];
/// The operator rolls back one of this many latest operations.
const ROLLBACK_DEPTH: usize = 2;
/// A leader takes two steps of a reassignment per second, so a cancellation within this time meets any of them.
const CANCEL_WITHIN_MS: u64 = 2_500;

/// Runs a command with arguments that depend only on the step's seed and on the members of the cluster.
pub(super) fn run_command(
    operator: &mut Operator,
    world: &mut World,
    node: u32,
    with: &Parameters,
) -> Result<Proof, Reported> {
    let rng = &mut Rng::new(with.seed.unwrap_or(0), "command");
    Ok(match with.command.unwrap_or(OperatorCommand::Doctor) {
        OperatorCommand::Add => Ok(nodes::add(operator, world, node, rng)?),
        OperatorCommand::Drain => Ok(nodes::drain(operator, world, node, rng)),
        OperatorCommand::Decommission => Ok(nodes::decommission_any(operator, world, node)),
        OperatorCommand::Shrink => nodes::shrink(operator, world, node, rng),
        OperatorCommand::Restart => nodes::restart(operator, world, node)?,
        OperatorCommand::ReplaceDisk => nodes::replace_disk(operator, world, node)?,
        OperatorCommand::Reassign => Ok(reassign(operator, world, rng)),
        OperatorCommand::SetReplicationFactor => Ok(set_replication_factor(operator, world, rng)),
        OperatorCommand::RollBack => roll_back(operator, world, rng),
        OperatorCommand::Cancel => cancel_latest(operator, world),
        OperatorCommand::ReassignAndCancel => reassign_and_cancel(operator, world, rng),
        OperatorCommand::Maintenance => nodes::toggle_maintenance(operator, world, node)?,
        OperatorCommand::SetRetention => topics::set_retention(operator, world, rng),
        OperatorCommand::SetCleanupPolicy => topics::set_cleanup_policy(operator, world, rng),
        OperatorCommand::SetTiering => Ok(topics::set_tiering(operator, world, rng)),
        OperatorCommand::RecreateTopic => {
            let topic = choose(rng, &OPERATED_TOPICS);
            Ok(topics::recreate(operator, world, topic, rng))
        }
        OperatorCommand::CreateBackup => Ok(backups::create(operator, world)),
        OperatorCommand::VerifyBackup => backups::verify(operator, world, rng)?,
        OperatorCommand::DeleteBackup => backups::delete(operator, world, rng),
        OperatorCommand::RestoreTopic => {
            backups::start_restore(operator, world, Place::BesideOriginal, rng)
        }
        OperatorCommand::RestoreDeletedTopic => {
            backups::start_restore(operator, world, Place::OwnName, rng)
        }
        OperatorCommand::Doctor => {
            let count = doctor::follow_advice(operator, world)?;
            Ok(format!("`doctor` printed {count} commands"))
        }
    })
}

pub(super) fn choose<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    *rng.pick(choices).expect("there is a choice")
}

pub(super) fn choose_throttle(rng: &mut Rng) -> &'static str {
    choose(rng, &THROTTLES)
}

pub(super) fn describe(arguments: &str, reply: &Reply) -> String {
    format!("`{arguments}`: {}", reply.describe())
}

/// Starts an operation without waiting for it, and remembers its id for a rollback.
pub(super) fn start_operation(
    operator: &mut Operator,
    world: &mut World,
    arguments: &str,
) -> Reply {
    let reply = operator.run(world, &format!("{arguments} --yes --no-wait -o json"));
    if let Some(id) = reply.data()["operations"][0]["operation_id"].as_u64() {
        operator.operations.push(id);
    }
    reply
}

fn choose_topic(rng: &mut Rng) -> &'static str {
    let [first, second, third] = OPERATED_TOPICS;
    choose(rng, &[TOPIC, TOPIC, OFFSETS_TOPIC, first, second, third])
}

fn choose_replica_count(operator: &Operator, rng: &mut Rng) -> usize {
    choose(rng, &[1, 2, 2, 3, 3, 3, 4, 5]).min(operator.members.len())
}

fn reassign(operator: &mut Operator, world: &mut World, rng: &mut Rng) -> String {
    let topic = choose_topic(rng);
    let partition = rng.below(OPERATED_PARTITIONS as u64);
    let mut replicas: Vec<String> = operator.members.iter().map(u32::to_string).collect();
    rng.shuffle(&mut replicas);
    replicas.truncate(choose_replica_count(operator, rng));

    let arguments = format!(
        "partition reassign {topic}/{partition} --to-node {}",
        replicas.join(",")
    );
    describe(&arguments, &start_operation(operator, world, &arguments))
}

fn set_replication_factor(operator: &mut Operator, world: &mut World, rng: &mut Rng) -> String {
    let topic = if rng.below(5) == 0 {
        "--all"
    } else {
        choose_topic(rng)
    };
    let replicas = choose_replica_count(operator, rng);
    let throttle = choose_throttle(rng);

    let arguments =
        format!("topic set-replication-factor {topic} --replicas {replicas} --throttle {throttle}");
    describe(&arguments, &start_operation(operator, world, &arguments))
}

fn roll_back(operator: &mut Operator, world: &mut World, rng: &mut Rng) -> Proof {
    let oldest = operator.operations.len().saturating_sub(ROLLBACK_DEPTH);
    let Some(id) = rng.pick(&operator.operations[oldest..]) else {
        return Err("there is no operation to roll back".to_owned());
    };

    let arguments = format!("rebalance rollback {id}");
    let reply = start_operation(operator, world, &arguments);
    Ok(describe(&arguments, &reply))
}

fn cancel_latest(operator: &mut Operator, world: &mut World) -> Proof {
    let Some(id) = operator.list_operations(world).into_iter().max() else {
        return Err("there is no operation to cancel".to_owned());
    };

    let arguments = format!("rebalance cancel {id}");
    let reply = start_operation(operator, world, &arguments);
    Ok(describe(&arguments, &reply))
}

fn reassign_and_cancel(operator: &mut Operator, world: &mut World, rng: &mut Rng) -> Proof {
    let Some(group) = choose_led_partition(operator, world, rng) else {
        return Err("no partition has a leader".to_owned());
    };

    // The more voters change, the longer the reassignment lasts.
    let mut targets = operator.live_members(world);
    targets.retain(|node| group.leader != Some(*node));
    rng.shuffle(&mut targets);
    targets.sort_by_key(|node| group.has_voter(*node));
    targets.truncate(choose(rng, &[1, 3, 3, 3]));
    // A cluster refuses two replicas by default.
    if targets.len() == 2 {
        targets.pop();
    }
    if targets.is_empty() {
        return Err("there is no other node".to_owned());
    }

    let targets: Vec<String> = targets.iter().map(u32::to_string).collect();
    let arguments = format!(
        "partition reassign {} --to-node {}",
        group.name,
        targets.join(",")
    );
    let reply = start_operation(operator, world, &arguments);
    let reassigned = describe(&arguments, &reply);
    if reply.is_refused() {
        return Ok(reassigned);
    }

    sleep(Duration::from_millis(rng.below(CANCEL_WITHIN_MS)));
    let cancelled = cancel_latest(operator, world).unwrap_or_else(|reason| reason);
    Ok(format!("{reassigned}; {cancelled}"))
}

/// Chooses a partition of the workload's topic, preferably one that a victim of the active fault led before the fault.
fn choose_led_partition(operator: &Operator, world: &World, rng: &mut Rng) -> Option<Group> {
    let victims = operator
        .outage
        .iter()
        .flat_map(|outage| &outage.victims.nodes);
    let victims: Vec<u32> = victims.copied().collect();

    let mut groups = operator.groups_before_fault.clone();
    groups.retain(|group| group.leader.is_some_and(|leader| victims.contains(&leader)));
    groups.retain(is_led_workload_partition);
    if groups.is_empty() {
        groups = operator.read_groups(world)?;
        groups.retain(is_led_workload_partition);
    }

    rng.shuffle(&mut groups);
    groups.pop()
}

fn is_led_workload_partition(group: &Group) -> bool {
    group.leader.is_some() && group.partition().is_some_and(|(topic, _)| topic == TOPIC)
}
