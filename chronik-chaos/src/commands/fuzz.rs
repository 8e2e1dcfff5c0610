//! `fuzz`: runs random fault schedules until the time is up or a guarantee is violated.

use super::campaign::Campaign;
use super::launch::{plan, show, target, worst};
use super::{CommandError, CommandResult};
use crate::cli::{FuzzArguments, Profile};
use crate::operator::profile::generate_scenario;
use crate::output;
use crate::scenario::{
    Choice, ClusterSpec, Expect, Fault, Parameters, RandomSteps, Scenario, Workload,
};
use crate::seed::{self, Rng};
use crate::span::Span;
use crate::verdict::Outcome;

const NODES: u32 = 3;
/// Duration of one fault schedule; many short schedules find more than a long one.
const SCHEDULE: Span = Span::from_ms(30_000);
/// Maximum time for two of three nodes to resume service without the third.
const GAP_MAX: Span = Span::from_ms(15_000);
/// Limit on consecutive runs without a result: the tool may fail to execute one schedule, but not every one.
const WITHOUT_RESULT_MAX: u32 = 5;

pub(crate) fn fuzz(arguments: &FuzzArguments) -> CommandResult {
    let FuzzArguments {
        duration,
        profile,
        nodes,
        seed,
        keep_going,
        ref options,
    } = *arguments;
    if profile == Profile::Operator && !target(options)?.has_fault_injection() {
        output::stderr_line(
            "wrong clocks will have no effect: they need a --server that was built with `--features chaos`",
        );
    }

    let name = match nodes {
        Some(nodes) => format!("fuzz-{profile:?}-{nodes}-nodes"),
        None => format!("fuzz-{profile:?}"),
    };
    let name = name.to_lowercase();
    let campaign = Campaign::open(&name, options)?;
    let first = campaign.cached("seed", || Ok(if seed == 0 { seed::fresh() } else { seed }))?;
    let mut seeds = Rng::new(first, "fuzz");
    let mut all = Vec::new();
    let mut took_ms = 0;
    let mut without_result = 0;
    for number in 1.. {
        if u128::from(took_ms) >= duration.0.as_millis() && !all.is_empty() {
            break;
        }

        // The seed that a run prints repeats that run when it is passed as `--seed`.
        let seed = if number == 1 {
            first
        } else {
            seeds.next() >> 16
        };
        let ended = campaign.attempt(&format!("schedule-{number}"), || {
            plan(&schedule(seed, profile, nodes), Some(seed), None, options)
        })?;
        let Some(ended) = ended else {
            without_result += 1;
            if without_result == WITHOUT_RESULT_MAX {
                return Err(CommandError::NoResults(without_result));
            }
            continue;
        };

        without_result = 0;
        show(&ended.verdict, &ended.run_dir);
        let outcome = ended.verdict.outcome;
        // A clean run can be reproduced from its seed; keeping thousands of their directories would fill the disk.
        if outcome == Outcome::Pass {
            let _ = std::fs::remove_dir_all(&ended.run_dir);
        }

        took_ms += ended.took_ms;
        let is_aborted = ended.verdict.aborted.is_some();
        all.push(ended);
        if is_aborted {
            return Ok(outcome.exit_code());
        }
        if outcome == Outcome::Safety {
            output::line(
                "a guarantee was violated; `chronik-chaos shrink RUN` minimizes the fault schedule",
            );
            if !keep_going {
                break;
            }
        }
    }

    campaign.print_summary(&all);
    Ok(worst(all.iter().map(|ended| ended.verdict.outcome)))
}

/// Generates a scenario from its seed alone.
fn schedule(seed: u64, profile: Profile, nodes: Option<u32>) -> Scenario {
    if profile == Profile::Operator {
        return generate_scenario(seed, nodes);
    }

    let nodes = nodes.unwrap_or(NODES);
    let mut rng = Rng::new(seed, "profile");
    let mut pick: Vec<Choice> = CHOICES.iter().map(choice).collect();
    if profile == Profile::Swarm {
        // Omitting some faults reaches states that never occur when all of them are enabled.
        pick.retain(|_| rng.below(2) == 0);
    }

    let mut expect = Expect::default();
    if profile == Profile::Liveness {
        let victim = 1 + rng.below(u64::from(nodes));
        pick.iter_mut()
            .for_each(|choice| make_permanent(choice, victim));
        expect.gap_max = Some(GAP_MAX);
    }

    Scenario {
        name: "fuzz".into(),
        summary: String::new(),
        tags: Vec::new(),
        soak: None,
        seed,
        duration: SCHEDULE,
        cluster: ClusterSpec {
            nodes,
            partitions: 1 + rng.below(6) as u32,
            rf: nodes.min(3),
            min_isr: if nodes > 1 { 2 } else { 1 },
            ..ClusterSpec::default()
        },
        workload: Workload {
            rate: 50 + rng.below(400) as u32,
            batch: 1 + rng.below(20) as u32,
            idempotent: rng.below(4) > 0,
            producers: 1 + rng.below(2) as u32,
            reread: rng.below(2) as u32,
            group: rng.below(3) as u32,
            ..Workload::default()
        },
        step: Vec::new(),
        random: vec![RandomSteps {
            from: Span::from_ms(2_000),
            every: Span::from_ms(1_500 + rng.below(5_000)),
            pick,
        }],
        expect,
    }
}

/// Applies the fault to one node that never recovers: healing would hide that the others cannot make progress without
/// it.
fn make_permanent(choice: &mut Choice, victim: u64) {
    choice.target = if choice.fault.is_between_hosts() {
        format!("isolate(n{victim})")
    } else {
        format!("n{victim}")
    };
    choice.lasts = SCHEDULE;
}

/// The faults that may be picked at random, with their target, duration and weight.
///
/// Clock faults need a special build, and draining needs more nodes than replicas. Bit flips in the newest frame look
/// like a torn write, so data held only by this node and one that is down may be lost: that fault is excluded. Wipes,
/// rollbacks and duplicate ids are harmless only while the other nodes are up.
const CHOICES: [(Fault, &str, u64, u32); 27] = [
    (Fault::Kill, "one", 1_000, 4),
    (Fault::Kill, "leader(any)", 500, 4),
    (Fault::Kill, "all", 500, 1),
    (Fault::Stop, "one", 1_000, 2),
    (Fault::Restart, "all", 0, 1),
    (Fault::Pause, "leader(any)", 2_000, 4),
    (Fault::Partition, "isolate(leader(any))", 3_000, 4),
    (Fault::Partition, "halves", 3_000, 2),
    (Fault::Partition, "one_way(leader(any), all)", 3_000, 2),
    (Fault::Partition, "bridge(one)", 3_000, 1),
    (Fault::Partition, "clients(one)", 2_000, 2),
    (Fault::Delay, "everywhere", 3_000, 1),
    (Fault::Loss, "everywhere", 3_000, 1),
    (Fault::Reorder, "everywhere", 3_000, 1),
    (Fault::PowerLoss, "one", 500, 3),
    (Fault::PowerLoss, "all", 500, 2),
    (Fault::DiskFull, "one", 2_000, 1),
    (Fault::Storm, "one", 1_000, 1),
    (Fault::Duplicate, "everywhere", 3_000, 1),
    (Fault::Bandwidth, "clients(one)", 3_000, 1),
    (Fault::SlowDisk, "one", 3_000, 1),
    (Fault::DeadDisk, "one", 2_000, 1),
    (Fault::HungDisk, "one", 3_000, 1),
    (Fault::Cpu, "one", 3_000, 1),
    (Fault::Memory, "one", 2_000, 1),
    (Fault::Files, "one", 2_000, 1),
    (Fault::Churn, "one", 3_000, 1),
];

fn choice((fault, target, lasts_ms, weight): &(Fault, &str, u64, u32)) -> Choice {
    Choice {
        fault: *fault,
        target: (*target).to_owned(),
        lasts: Span::from_ms(*lasts_ms),
        w: *weight,
        with: Parameters::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_are_valid_and_deterministic() {
        for seed in 0..20 {
            for profile in [
                Profile::Safety,
                Profile::Liveness,
                Profile::Swarm,
                Profile::Operator,
            ] {
                let scenario = schedule(seed, profile, None);
                let text = scenario.to_toml();
                assert_eq!(Scenario::parse("fuzz", &text).unwrap(), scenario);
                assert_eq!(schedule(seed, profile, None), scenario);
            }
        }
    }
}
