//! The deterministic simulator: clusters of replicas under faults, every step checked, every run determined by a seed.
//!
//! `CHRONIK_SIM_SEEDS` sets how many seeds a run tries, `CHRONIK_SIM_FROM` the first seed. For many seeds use the
//! profile `simulation`: optimized, with all assertions enabled.

mod clients;
mod consumer_groups;
mod coverage;
mod disk;
mod elections;
mod execute;
mod hibernation;
mod history;
mod machine;
mod membership;
mod mutants;
mod nemesis;
mod network;
mod observers;
mod pinned_seeds;
mod reassignments;
mod rng;
mod run;
mod script;
mod storms;
mod tiering;
mod trace;
mod transactions;
mod world;

use chronik_fault::Fault;
use mutants::Mutant;
use trace::Trace;

/// Enough to meet every situation, few enough for an unoptimized build.
const SEEDS: u64 = 24;

#[test]
fn all_seeds_keep_the_invariants() {
    let from = setting("CHRONIK_SIM_FROM", 1);
    let count = setting("CHRONIK_SIM_SEEDS", SEEDS);
    let outcome = run::run_all(from..from + count, None, false);
    println!("{} seeds\n{}", outcome.seeds, outcome.coverage);

    for failure in &outcome.failures {
        println!(
            "seed {} fails at step {}: {}",
            failure.seed, failure.step, failure.reason
        );
    }

    assert!(
        outcome.failures.is_empty(),
        "{} seeds fail",
        outcome.failures.len()
    );
    assert_eq!(
        outcome.coverage.missing(),
        [""; 0],
        "a situation never occurred"
    );
}

#[test]
fn a_seed_is_deterministic() {
    for seed in [1, 7] {
        let trace = || {
            run::run(seed, Trace::verbatim(), None)
                .expect("this seed passes")
                .trace
        };
        let first = trace();
        let second = trace();
        assert_eq!(first.hash(), second.hash());
        assert!(first.text() == second.text() && !first.text().is_empty());
    }
}

/// Each script is one scenario; its indented lines are the expected output.
macro_rules! scripts {
    ($($name:ident),* $(,)?) => {
        $(#[test] fn $name() { script::check(include_str!(concat!("scripts/", stringify!($name), ".txt"))); })*
    };
}

scripts![
    a_leader_is_elected_and_acknowledges,
    the_initial_leader_needs_no_election,
    a_transfer_across_a_partition_times_out,
    an_isolated_leader_acknowledges_nothing,
    a_stalled_disk_acknowledges_nothing,
    a_trimmed_leader_sends_a_snapshot,
    a_replica_is_reassigned,
    a_throttled_learner_waits,
    a_leader_removes_itself,
    pre_vote_keeps_the_term_in_a_one_way_partition,
    a_leader_that_cannot_receive_steps_down,
    a_leader_that_cannot_send_steps_down,
    flapping_links_cause_no_election,
    a_transfer_to_a_dead_node_is_aborted,
    the_scheduler_fails_over_and_back,
    the_scheduler_replaces_a_stale_candidate,
    the_scheduler_steps_down_without_quorum,
    the_scheduler_transfers_before_shutdown,
    the_scheduler_transfers_from_a_stalled_disk,
    the_scheduler_keeps_a_pinned_leader,
    the_scheduler_keeps_its_leader_if_all_disks_are_slow,
    the_scheduler_leaves_a_slow_disk_only_for_a_better_one,
];

/// Seeds that once found a bug.
#[test]
fn pinned_seeds_pass() {
    for (seed, bug) in pinned_seeds::PINNED {
        if let Err(failure) = run::run(*seed, Trace::default(), None) {
            panic!("seed {seed}, which found \"{bug}\", fails again: {failure:?}");
        }
    }
}

/// The first seeds, which pass without a fault, must detect a bug in the production scheduler.
#[test]
fn faults_in_the_election_scheduler_are_detected() {
    for fault in [Fault::FailoverNotScheduled, Fault::CampaignNotRetried] {
        let report = find_detecting_seed(Mutant::Core(fault), SEEDS);
        assert!(
            report.contains("a dead leader is replaced promptly"),
            "{report}"
        );
    }
}

/// A leader that plans with less than it knows proposes a configuration that the simulator rejects.
#[test]
fn configurations_without_a_live_and_caught_up_majority_are_detected() {
    for (mutant, symptom) in [
        (Mutant::DeadReplicasCount, "of a partition"),
        (Mutant::DeadMetadataReplicasCount, "of the metadata log"),
        (Mutant::LagBytesIgnored, "live and caught up"),
    ] {
        let seeds = (1..500).filter(|seed| nemesis::Plan::random(*seed).has_reassignments);
        let outcome = run::run_all(seeds, Some(mutant), true);
        let failure = outcome.failures.first().expect("a seed detects it");
        assert!(failure.reason.contains(symptom), "{mutant:?}: {failure:?}");
        println!("{mutant:?}: {failure:?}");
    }
}

/// Every injected bug must be detected. This is slow without optimization: `cargo xtask sim --mutants` runs it.
#[test]
#[ignore = "minutes without optimization"]
fn every_planted_fault_is_detected() {
    let count = setting("CHRONIK_SIM_SEEDS", 2000);
    for mutant in mutants::ALL {
        println!("{}", find_detecting_seed(mutant, count));
    }
}

fn find_detecting_seed(mutant: Mutant, count: u64) -> String {
    let outcome = run::run_all(1..=count, Some(mutant), true);
    let failure = outcome.failures.first();
    let failure = failure.unwrap_or_else(|| panic!("{mutant:?} survives {count} seeds"));
    let control = run::run(failure.seed, Trace::default(), None).err();
    assert!(
        control.is_none(),
        "the seed also fails without {mutant:?}: {control:?}"
    );

    let reason = failure.reason.lines().next().unwrap_or_default();
    format!(
        "{mutant:?}: caught by seed {} at step {}, after {} seeds: {reason}",
        failure.seed, failure.step, outcome.seeds
    )
}

#[expect(
    clippy::disallowed_methods,
    reason = "a test has no other source of settings"
)]
fn setting(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().expect("a number"),
        Err(_) => default,
    }
}
