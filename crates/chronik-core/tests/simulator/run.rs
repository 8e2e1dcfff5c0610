//! Runs one seed from its start until the cluster has healed, and many seeds in parallel.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once};

use chronik_core::partition::Log;
use chronik_core::throttle::Throttle;

use crate::coverage::Coverage;
use crate::disk::Crash;
use crate::mutants::Mutant;
use crate::nemesis::{self, Plan};
use crate::trace::Trace;
use crate::world::{World, node_id};

/// Number of events in a run before faults are healed.
pub(crate) const STEPS: u64 = 20_000;
/// Maximum number of events that a fault-free cluster may take to converge.
const STEPS_TO_HEAL: u64 = 60_000;
/// Longer than any message is delayed and any crashed node stays down.
const DRAIN_US: u64 = 900_000;
/// Maximum time until the preferred leader leads again: its node must first count as stable.
const BALANCE_BOUND_US: u64 = 3_000_000;
/// Maximum time from the death of a leader's process to a new leader. That is less than the scheduler's delay for the
/// second candidate, and less than Raft's own election timeout.
const FAILOVER_BOUND_US: u64 = 35_000;

/// A seed that violated an invariant.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) seed: u64,
    pub(crate) step: u64,
    pub(crate) reason: String,
}

/// The combined result of many seeds.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) seeds: u64,
    pub(crate) coverage: Coverage,
    pub(crate) failures: Vec<Failure>,
}

/// Runs one seed; a panic is reported as a failure.
pub(crate) fn run(seed: u64, trace: Trace, mutant: Option<Mutant>) -> Result<World, Failure> {
    let mut world = None;
    let ran = catch_panic(|| {
        let world = world.insert(World::new(Plan::random(seed), trace, mutant));
        (0..STEPS).for_each(|_| world.step());
        heal(world);
        check_leader_balancing(world);
        check_failover(world);
    });

    let step = world.as_ref().map_or(0, |world| world.coverage.steps);
    match (ran, world) {
        (Ok(()), Some(world)) => Ok(world),
        (Err(reason), _) => Err(Failure { seed, step, reason }),
        (Ok(()), None) => unreachable!("a run that ended had a world"),
    }
}

/// Runs seeds on two threads until all are done or, if `stops` is set, one fails.
pub(crate) fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    mutant: Option<Mutant>,
    stops: bool,
) -> Outcome {
    let seeds = Mutex::new(seeds);
    let outcome = Mutex::new(Outcome::default());
    let failed = AtomicU64::new(0);
    let work = || {
        while !(stops && failed.load(Ordering::Relaxed) > 0) {
            let Some(seed) = seeds.lock().expect("no thread panics here").next() else {
                return;
            };
            let ran = run(seed, Trace::default(), mutant);
            let mut outcome = outcome.lock().expect("no thread panics here");
            outcome.seeds += 1;
            match ran {
                Ok(world) => outcome.coverage.add(&world.coverage),
                Err(failure) => {
                    failed.fetch_add(1, Ordering::Relaxed);
                    outcome.failures.push(failure);
                }
            }
        }
    };

    std::thread::scope(|scope| {
        scope.spawn(work);
        scope.spawn(work);
    });
    outcome.into_inner().expect("no thread panics here")
}

/// Heals all faults; all replicas must then converge and every producer must learn its outcomes.
fn heal(world: &mut World) {
    world.plan.has_faults = false;
    world.plan.client_loss = 0;
    world.clients.is_closing = true;
    world.network.heal();
    world.network.profile.lost = 0;

    for node in 0..world.nodes.len() {
        world.nodes[node].disk.stalled_until = world.now;
        world.nodes[node].disk.full_until = world.now;
        world.nodes[node].tick_us = world.plan.tick_us;
        world.nodes[node].throttle = Throttle::default();
        if world.nodes[node].elections.is_shutting_down() {
            world.crash(node, Crash::Kill);
        }
        world.restart(node);
    }

    for step in 0..STEPS_TO_HEAL {
        world.step();
        if step % 64 == 0 && has_healed(world) {
            compare_logs(world);
            return;
        }
    }

    panic!("a healed cluster converges: {}", describe_groups(world,));
}

/// On a fast network and fast disks, leadership must return to the preferred leader.
fn check_leader_balancing(world: &mut World) {
    let quiet = Plan::quiet(world.plan.nodes, world.plan.voters);
    (world.network.profile, world.plan.sync_us) = (quiet.profile, quiet.sync_us);
    world.run_until(world.now + DRAIN_US);
    let deadline = world.now + BALANCE_BOUND_US;
    loop {
        // A removed replica that still campaigns would disturb the failover that is checked next.
        nemesis::destroy_removed_replicas(world, 0);
        if has_converged(world, 0) && world.leader(0).map(node_id) == Some(world.assignments[0][0])
        {
            return;
        }
        assert!(
            world.now < deadline,
            "leadership returns to the preferred leader: {}",
            describe_groups(world,)
        );
        world.run_until(world.now + world.plan.tick_us);
    }
}

/// Kills the leader: the scheduler must elect another well before Raft's own timeouts would.
fn check_failover(world: &mut World) {
    // Campaigns that earlier vote requests scheduled must expire first: they could split the vote.
    world.run_until(world.now + 20 * world.plan.tick_us);
    if world.assignments[0].len() < 3 {
        return;
    }
    let Some(leader) = world.leader(0) else {
        return;
    };

    world.coverage.failovers_checked += 1;
    world.crash(leader, Crash::Kill);
    world.run_until(world.now + FAILOVER_BOUND_US);
    assert!(
        world.leader(0).is_some(),
        "a dead leader is replaced promptly: {}",
        describe_groups(world,)
    );
}

fn has_healed(world: &World) -> bool {
    world.clients.is_settled() && (0..world.plan.groups).all(|group| has_converged(world, group))
}

fn has_converged(world: &World, group: usize) -> bool {
    if world.leader(group).is_none() {
        return false;
    }

    let members = &world.histories[group].members.1;
    let committed = world.histories[group].committed();
    let is_caught_up = |id: u64| {
        let mut hosted = world
            .nodes
            .iter()
            .filter_map(|node| node.hosted.get(&group));
        hosted.any(|hosted| {
            let group = hosted.replica.group();
            hosted.id == id
                && group.committed() == committed
                && group.last_index() == committed
                && group.members() == *members
        })
    };
    let all_members = members.voters.iter().chain(&members.learners);
    !members.is_joint() && all_members.copied().all(is_caught_up)
}

/// Checks that all replicas built the same log from the same entries.
fn compare_logs(world: &World) {
    for group in 0..world.plan.groups {
        let members = &world.histories[group].members.1;
        let logs: Vec<&Log> = world
            .nodes
            .iter()
            .filter_map(|node| node.hosted.get(&group))
            .filter(|hosted| members.contains(hosted.id))
            .filter_map(|hosted| hosted.replica.log())
            .collect();

        for log in &logs {
            assert_eq!(
                log.end_offset(),
                logs[0].end_offset(),
                "all logs have the same end offset: {}",
                describe_groups(world,)
            );
            assert_eq!(
                log.producers(),
                logs[0].producers(),
                "all replicas have the same producer state"
            );

            let history = &world.histories[group];
            assert_eq!(log.kept(), history.kept.as_ref(), "all keep the same state");
            assert!(
                log.start_offset() >= history.start_offset,
                "trimmed records are gone on every replica"
            );
        }
    }
}

fn describe_groups(world: &World) -> String {
    let mut text = format!("settled {}", world.clients.is_settled());
    for group in 0..world.plan.groups {
        text += &format!(
            "\ngroup {group}: committed {}",
            world.histories[group].committed()
        );
        for (number, node) in world.nodes.iter().enumerate() {
            let Some(hosted) = node.hosted.get(&group) else {
                continue;
            };
            let state = hosted.replica.group();
            text += &format!(
                "\n  node {number} replica {} {:?} committed {} last {} trim {:?} members {:?} peers {:?}",
                hosted.id,
                state.leadership(),
                state.committed(),
                state.last_index(),
                state.trim(),
                state.members(),
                state.peers(),
            );
        }
    }

    text
}

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
    static PANIC_LOCATION: Cell<String> = const { Cell::new(String::new()) };
}

/// Runs a closure and returns its panic as an error instead of printing it.
pub(crate) fn catch_panic(act: impl FnOnce()) -> Result<(), String> {
    static HOOK: Once = Once::new();

    HOOK.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if IS_QUIET.get() {
                PANIC_LOCATION.set(
                    info.location()
                        .map_or_else(String::new, ToString::to_string),
                )
            } else {
                default_hook(info)
            }
        }));
    });
    IS_QUIET.set(true);

    let ran = catch_unwind(AssertUnwindSafe(act));
    IS_QUIET.set(false);
    ran.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
            .unwrap_or_else(|| "a panic without a message".to_owned());
        format!("{text} ({})", PANIC_LOCATION.take())
    })
}
