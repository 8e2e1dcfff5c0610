//! Simulates how the members of Raft groups change: the metadata group, its catalog and the partitions that follow it, under
//! an operator who never waits and under faults that make nodes late or forgetful.
//!
//! Every decision is that of `chronik_core::membership`. A run checks that a term has one leader, that no acknowledged
//! record is lost, and that no Raft group is left without a majority of existing replicas. When the faults have ended, every
//! reassignment must complete and every removed replica must be gone.
//!
//! `CHRONIK_SIM_SEEDS` and `CHRONIK_SIM_FROM` choose the seeds. A failure prints the events of its run.

mod disk;
mod history;
mod nemesis;
mod network;
mod operator;
mod process;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::membership::Leader;

use crate::rng::Rng;
use crate::run::catch_panic;
use crate::setting;
use nemesis::Nemesis;
use operator::Operator;
use world::World;

const NODES: usize = 5;
const TICK: Duration = Duration::from_millis(100);
const FAULTS_FOR: Duration = Duration::from_secs(50);
const HEALS_WITHIN: Duration = Duration::from_secs(60);
/// Enough to meet every situation, few enough for an unoptimized build.
const SEEDS: u64 = 40;

/// A defect that is planted to show that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A leader reports a reassignment as complete as soon as it sees the target members, as in version 0.1.0.
    ReportWithoutProof,
    /// A node that has lost its log starts with an empty one, as in version 0.1.0.
    EmptyLogVotes,
    /// No peer tells a node that its directory is an older copy, as in version 0.1.0.
    OlderCopyVotes,
    /// A group's only voter does not ask its peers for their commit indexes.
    SoleVoterUnquestioned,
}

/// Each bug with the first seed that detects it.
const BUGS: [(Bug, u64); 4] = [
    (Bug::ReportWithoutProof, 301),
    (Bug::EmptyLogVotes, 33),
    (Bug::OlderCopyVotes, 18),
    (Bug::SoleVoterUnquestioned, 427),
];

/// What the seeds have to reach, or they prove little.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Situation {
    Cancellation,
    Decommission,
    DiskWiped,
    LogLost,
    Rollback,
    RollbackToSoleVoter,
    OlderCopyRecognized,
    DirectorySetAside,
}

impl Situation {
    const ALL: [Situation; 8] = [
        Situation::Cancellation,
        Situation::Decommission,
        Situation::DiskWiped,
        Situation::LogLost,
        Situation::Rollback,
        Situation::RollbackToSoleVoter,
        Situation::OlderCopyRecognized,
        Situation::DirectorySetAside,
    ];
}

#[derive(Debug)]
struct Failure {
    seed: u64,
    reason: String,
    /// The events of the run, and the state in which it ended.
    story: String,
}

#[derive(Default)]
struct Outcome {
    /// How often each situation has occurred.
    coverage: BTreeMap<Situation, u64>,
    failures: Vec<Failure>,
}

fn all_nodes() -> impl Iterator<Item = NodeId> {
    (1..=NODES as u64).map(NodeId)
}

#[test]
fn all_seeds_keep_the_invariants() {
    let from = setting("CHRONIK_SIM_FROM", 1);
    let outcome = run_all(from..from + setting("CHRONIK_SIM_SEEDS", SEEDS), None);

    if let Some(first) = outcome.failures.first() {
        println!("seed {}:\n{}", first.seed, first.story);
    }
    for failure in &outcome.failures {
        println!("seed {} fails: {}", failure.seed, failure.reason);
    }
    assert_eq!(outcome.failures.len(), 0, "some seeds fail");

    println!("{:#?}", outcome.coverage);
    for situation in Situation::ALL {
        assert!(
            outcome.coverage.contains_key(&situation),
            "{situation:?} never occurred"
        );
    }
}

/// The search for each bug begins at the seed that found it last. If this test has become slow, the next one prints new seeds.
#[test]
fn planted_bugs_are_detected() {
    for (bug, seed) in BUGS {
        find_detecting_seed(bug, seed..seed + 1000);
    }
}

/// `cargo xtask sim --mutants` runs this.
#[test]
#[ignore = "minutes without optimization"]
fn every_planted_fault_is_detected() {
    for (bug, _) in BUGS {
        let seed = find_detecting_seed(bug, 1..1 + setting("CHRONIK_SIM_SEEDS", 2000));
        println!("{bug:?}: seed {seed}");
    }
}

fn find_detecting_seed(bug: Bug, seeds: Range<u64>) -> u64 {
    let outcome = run_all(seeds.clone(), Some(bug));
    let failure = outcome.failures.first();
    let failure = failure.unwrap_or_else(|| panic!("{bug:?} survives the seeds {seeds:?}"));

    let control = run(failure.seed, None).err();
    assert!(
        control.is_none(),
        "the seed also fails without {bug:?}: {control:?}"
    );
    failure.seed
}

/// Runs seeds on two threads. With a bug, it stops at the first failure.
fn run_all(seeds: Range<u64>, bug: Option<Bug>) -> Outcome {
    let seeds = Mutex::new(seeds);
    let outcome = Mutex::new(Outcome::default());
    let work = || {
        loop {
            let Some(seed) = seeds.lock().expect("no thread panics here").next() else {
                return;
            };
            let result = run(seed, bug);

            let mut outcome = outcome.lock().expect("no thread panics here");
            match result {
                Ok(situations) => {
                    for situation in situations {
                        *outcome.coverage.entry(situation).or_default() += 1;
                    }
                }
                Err(failure) => outcome.failures.push(failure),
            }
            if bug.is_some() && !outcome.failures.is_empty() {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        scope.spawn(work);
    });

    let mut outcome = outcome.into_inner().expect("no thread panics here");
    outcome.failures.sort_by_key(|failure| failure.seed);
    outcome
}

fn run(seed: u64, bug: Option<Bug>) -> Result<Vec<Situation>, Failure> {
    let mut rng = Rng::new(!seed);
    let founders = if rng.per_mille(350) { 1 } else { 3 };
    let mut world = World::new(seed, founders, bug);
    let mut operator = Operator::default();
    operator.uses_few_replicas = rng.per_mille(400);
    let mut nemesis = Nemesis::default();
    nemesis.has_disk_faults = rng.per_mille(650);
    let actions_per_mille = rng.within(10, 40);
    let faults_per_mille = rng.within(5, 30);

    let result = catch_panic(|| {
        while world.now < FAULTS_FOR {
            world.step();
            operator.switch_off_removed_node(&mut world);
            if rng.per_mille(actions_per_mille) {
                let is_degraded = nemesis::is_degraded(&world);
                operator.act(&mut world, is_degraded);
            }
            if rng.per_mille(faults_per_mille) {
                nemesis.act(&mut world, &mut operator);
            }
            if nemesis.has_disk_faults && rng.per_mille(15) {
                nemesis.take_snapshots(&world);
            }
        }

        // A planted bug has to break one of the three invariants, and not just keep the cluster from coming to rest.
        if bug.is_none() {
            heal(&mut world, &operator);
        }
    });

    match result {
        Ok(()) => Ok(world.situations),
        Err(reason) => Err(Failure {
            seed,
            reason,
            story: format!("{}\n{}", world.events.join("\n"), world.describe()),
        }),
    }
}

/// Ends all faults, and waits until the cluster is at rest.
fn heal(world: &mut World, operator: &Operator) {
    world.note("the faults end".to_owned());
    for node in world.nodes_in_use() {
        let machine = world.machine_mut(node);
        machine.down_until = Duration::ZERO;
        machine.paused_until = Duration::ZERO;
        for peer in all_nodes() {
            world.network.link(node, peer).heal();
        }
    }

    let mut committed_before = Vec::new();
    for group in world
        .history
        .live_groups()
        .filter(|group| *group != GroupUid::META)
    {
        committed_before.push((group, world.history.committed(group)));
    }

    let deadline = world.now + HEALS_WITHIN;
    loop {
        for _ in 0..20 {
            world.step();
            operator.switch_off_removed_node(world);
        }
        operator::resume_all(world);

        let has_new_records = committed_before.iter().all(|(group, before)| {
            let mut groups = world.history.live_groups();
            !groups.any(|live| live == *group) || world.history.committed(*group) > *before
        });
        if has_new_records && is_at_rest(world) {
            return;
        }
        assert!(world.now < deadline, "a healed cluster comes to rest");
    }
}

/// Whether every node runs with exactly the replicas of the catalog, and every group has a leader and its target members.
fn is_at_rest(world: &World) -> bool {
    let history = &world.history;
    if history.catalog.reassigning().next().is_some() || nemesis::is_degraded(world) {
        return false;
    }

    let mut settled_groups = 0;
    for node in world.nodes_in_use() {
        let Some(process) = world.running(node) else {
            return false;
        };
        let assigned = history
            .partitions()
            .filter(|partition| partition.replicas.contains(&node));
        let mut expected = Vec::from_iter(assigned.map(|partition| partition.group));
        expected.push(GroupUid::META);
        expected.sort_unstable();
        if !process.replicas.keys().eq(&expected) {
            return false;
        }

        for replica in process.replicas.values() {
            let leader = Leader {
                raft: &replica.raft,
                assignment: &replica.assignment,
                catalog: &history.catalog,
            };
            if replica.raft.is_serving() && leader.has_target_members() {
                settled_groups += 1;
            }
        }
    }
    settled_groups == history.live_groups().count()
}
