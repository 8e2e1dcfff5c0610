//! Runs a script: one command per line, with the expected output in the indented lines below it.
//!
//! Nodes are numbered from 1. Nothing happens spontaneously: messages take 1 ms, a sync 0.5 ms, a tick 10 ms.
//! The first command is `nodes COUNT [VOTERS] [with-scheduler] [with-initial-leader]`. Without the election scheduler,
//! a script gives its commands by hand, and Raft's own timeouts apply.

use std::fmt::Write as _;

use chronik_core::election::{self, Command};
use chronik_core::raft::Change;

use crate::disk::Crash;
use crate::elections;
use crate::nemesis::Plan;
use crate::trace::Trace;
use crate::world::{Event, World, group_uid};

/// The ticks between two batches of the command `load`.
const LOAD_INTERVAL_TICKS: u64 = 5;

pub(crate) fn check(script: &str) {
    let mut world = None;
    let mut actual = String::new();
    for line in script.lines().filter(|line| !line.starts_with("  ")) {
        writeln!(actual, "{line}").expect("writing to a string cannot fail");
        let mut args = line.split_whitespace();
        match args.next() {
            None | Some("#") => continue,
            Some("nodes") => {
                let (counts, options): (Vec<&str>, Vec<&str>) =
                    args.partition(|arg| arg.parse::<usize>().is_ok());
                let nodes = counts.first().copied();
                let voters = counts.last().copied();
                let plan = Plan {
                    has_scheduler: options.contains(&"with-scheduler"),
                    has_initial_leaders: options.contains(&"with-initial-leader"),
                    ..Plan::quiet(number(nodes), number(voters))
                };
                world = Some(World::new(plan, Trace::with_output(), None));
            }
            Some(verb) => {
                let world = world.as_mut().expect("a script begins with its nodes");
                run_command(world, verb, &args.collect::<Vec<_>>());
                actual.push_str(&world.trace.take_output());
            }
        }
    }

    assert!(actual == script, "the output differs:\n{actual}");
}

pub(crate) fn run_command(world: &mut World, verb: &str, args: &[&str]) {
    let first = args.first().copied();
    match verb {
        "run" => {
            let ticks = number(first) as u64;
            world.run_until(world.now + ticks * world.plan.tick_us);
        }
        "cut" => cut(world, first.expect("what to cut")),
        "heal" => world.network.heal(),
        "kill" => world.crash(node(first), Crash::Kill),
        "power-cut" => world.crash(node(first), Crash::PowerCut),
        "restart" => world.restart(node(first)),
        "stall" => world.nodes[node(first)].disk.stalled_until = u64::MAX,
        "slow" => {
            let sync_ms = number(args.get(1).copied()) as u64;
            world.nodes[node(first)].disk.slow_us = sync_ms * 1000;
        }
        "load" => run_load(world, number(first) as u64),
        "resume" => resume_disk(world, node(first)),
        "produce" => {
            let sequence = number(args.get(1).copied()) as i32;
            let sent = world.clients.manual_batch(node(first), sequence);
            world.after(0, Event::Produce(Box::new(sent)));
            world.run_until(world.now);
        }
        "transfer" => transfer_leadership(world, node(first), args.get(1).copied()),
        "campaign" => apply(world, first, Command::Campaign),
        "forget-leader" => {
            let leader = replica_on(world, node(args.get(1).copied()));
            apply(world, first, Command::ForgetLeader(leader));
        }
        "peer-dead" => {
            let peer = replica_on(world, node(args.get(1).copied()));
            apply(world, first, Command::PeerDead(peer));
        }
        "step-down" => apply(world, first, Command::StepDown),
        "shut-down" => elections::shut_down(world, node(first)),
        "pin" => elections::step_scheduler(
            world,
            node(first),
            election::Event::LeaderPinned(group_uid(0)),
        ),
        "join" => _ = world.create(node(first), 0, Vec::new()),
        "change" => change(world, args),
        "throttle" => throttle_learners(world, args),
        "release" => _ = world.release_throttled(node(first), 0),
        "trim" => world.trim(node(first), 0, number(args.get(1).copied()) as u64),
        "checkpoint" => world.checkpoint(node(first)),
        "read" => world.read(node(first), 0),
        other => panic!("there is no command {other}"),
    }
}

/// `1-2` cuts both ways, `1>2` one, `1` everything to and from it.
fn cut(world: &mut World, what: &str) {
    if let Some((from, to)) = what.split_once('>') {
        world.network.cut(node(Some(from)), node(Some(to)));
    } else if let Some((one, other)) = what.split_once('-') {
        let one = node(Some(one));
        let other = node(Some(other));
        world.network.cut(one, other);
        world.network.cut(other, one);
    } else {
        let isolated = node(Some(what));
        for other in (0..world.nodes.len()).filter(|other| *other != isolated) {
            world.network.cut(isolated, other);
            world.network.cut(other, isolated);
        }
    }
}

/// Keeps producing to the leader for some ticks. Of all output it shows only the new leaders, and whether the last batch
/// of the first half of that time was acknowledged.
fn run_load(world: &mut World, ticks: u64) {
    let rounds = ticks / LOAD_INTERVAL_TICKS;
    let mut halfway_offset = None;
    for round in 0..rounds {
        if let Some(leader) = world.leader(0) {
            let log = world.nodes[leader].hosted[&0].replica.log();
            // Every batch has one record of the same producer, so its sequence number is its offset.
            let offset = log.expect("a partition has a log").end_offset();
            let sent = world.clients.manual_batch(leader, offset as i32);
            world.after(0, Event::Produce(Box::new(sent)));
            if round <= rounds / 2 {
                halfway_offset = Some(offset);
            }
        }
        world.run_until(world.now + LOAD_INTERVAL_TICKS * world.plan.tick_us);
    }

    let output = world.trace.take_output();
    for line in output.lines().map(str::trim_start) {
        let is_election = line.contains(" leads in term ") && !line.contains(" responds to ");
        if is_election {
            world.trace.output(|| line.to_owned());
        }
    }

    if halfway_offset.is_some_and(|offset| output.contains(&format!("at offset {offset}\n"))) {
        world.trace.output(|| "writes are acknowledged".to_owned());
    }
}

/// Resumes a stalled disk.
fn resume_disk(world: &mut World, node: usize) {
    world.nodes[node].disk.stalled_until = 0;
    let boot = world.nodes[node].boot;
    if !world.nodes[node].disk.is_idle() {
        world.after(500, Event::Synced { node, boot });
    }
}

/// Transfers leadership to the named node, or to the next one.
fn transfer_leadership(world: &mut World, leader: usize, to: Option<&str>) {
    let members = world.nodes[leader].hosted[&0].replica.group().members();
    let me = replica_on(world, leader);
    let to = match to {
        Some(to) => replica_on(world, node(Some(to))),
        None => {
            let other = members.voters.iter().find(|voter| **voter != me);
            *other.expect("another voter could lead")
        }
    };
    let begun = world.with_raft(leader, 0, |raft| raft.transfer_leadership(to));
    if let Some(Err(rejected)) = begun {
        world.trace.output(|| format!("rejected: {rejected}"));
    }
}

/// `change 1 voter 4 remove 2`: node 1 proposes.
fn change(world: &mut World, args: &[&str]) {
    let changes = args[1..].chunks_exact(2).map(|pair| {
        let replica = replica_on(world, node(Some(pair[1])));
        match pair[0] {
            "voter" => Change::Voter(replica),
            "learner" => Change::Learner(replica),
            "remove" => Change::Remove(replica),
            other => panic!("there is no change {other}"),
        }
    });
    let changes: Vec<Change> = changes.collect();
    let leader = node(args.first().copied());
    if let Some(Err(rejected)) = world.with_raft(leader, 0, |raft| raft.change_members(&changes)) {
        world.trace.output(|| format!("rejected: {rejected}"));
    }
}

/// `throttle 1 4`: node 1 holds back the entries that node 4 lacks until they are released. `throttle 1`: no replica is
/// throttled.
fn throttle_learners(world: &mut World, args: &[&str]) {
    let throttled = args[1..].iter().map(|arg| node(Some(arg)));
    let throttled: Vec<u64> = throttled.map(|node| replica_on(world, node)).collect();
    let leader = node(args.first().copied());
    let now_ms = world.now / 1000;
    world.nodes[leader].throttle.limit(now_ms, Some(0));
    let done = world.with_raft(leader, 0, |raft| raft.throttle_learners(&throttled));
    done.expect("the node is up");
}

fn replica_on(world: &World, node: usize) -> u64 {
    let hosted = world.nodes[node].hosted.get(&0);
    hosted.map_or(node as u64 + 1, |hosted| hosted.id)
}

fn node(arg: Option<&str>) -> usize {
    number(arg) - 1
}

fn number(arg: Option<&str>) -> usize {
    let arg = arg.expect("expected a number");
    arg.parse().expect("expected a number")
}

/// Executes a command of the scheduler by hand.
fn apply(world: &mut World, arg: Option<&str>, command: Command) {
    let done = world.with_raft(node(arg), 0, |raft| command.apply(raft));
    done.expect("the node is up");
}
