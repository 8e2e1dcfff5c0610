//! A workload with `sustain`: finds the highest rate that meets its goal, then holds nearly that rate.

use std::time::Duration;

use crate::audit::{GENERATOR_DELAYS, Light};
use crate::cli::OutputArguments;
use crate::commands::find_max::{self, missed_goals};
use crate::commands::run::{FinishedRun, run_plan};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::leak::{self, LeakLimits};
use crate::model::BenchResult;
use crate::plan::Plan;
use crate::report::RunData;
use crate::sampling::GENERATOR;
use crate::signals::Signals;
use crate::slo::Slo;

/// A rate that was met three times for a few seconds leaves no reserve to catch up after a pause.
const HELD_SHARE: f64 = 0.9;
/// A step of the search takes this share of the duration: 20 seconds for an hour.
const STEPS_PER_DURATION: u32 = 180;
const STEP_MIN: Duration = Duration::from_secs(2);

/// The steps of the search go to the folder `search`; the result is that of the held rate.
pub(super) fn run(
    plan: &Plan,
    goal: &str,
    output: &OutputArguments,
    software: &str,
    signals: &Signals,
) -> Result<FinishedRun, BenchError> {
    let step = (plan.duration / STEPS_PER_DURATION).max(STEP_MIN);
    let of_search = OutputArguments {
        out: output.out.join("search"),
        ..output.clone()
    };
    let (maximum, exit) = find_max::search(plan, goal, step, &of_search, signals)?;
    if signals.is_interrupted() {
        return Err(BenchError::Interrupted);
    }
    let (Some(maximum), false) = (maximum, exit == Exit::Integrity) else {
        return Err(BenchError::CouldNotRun(format!(
            "the search for a rate with {goal} ended as \"{}\"; see {}",
            exit.word(),
            of_search.out.join("find-max.html").display()
        )));
    };

    let held = plan.at_rate(maximum * HELD_SHARE);
    let mut done = run_plan(&held, output, Some(software), signals)?;
    if done.result.complete {
        let mut hosts = RunData::read(&done.dir)?.hosts;
        hosts.retain(|row| row.subject != GENERATOR);
        done.result.leaks = leak::find(&hosts, plan.duration, &LeakLimits::DEFAULT);
        judge(&mut done.result, &goal.parse()?, maximum * HELD_SHARE);
        done.save()?;
    }

    Ok(done)
}

fn judge(result: &mut BenchResult, goal: &Slo, rate: f64) {
    // On a saturated machine the generator is always late. That only adds to the latencies which the goal limits.
    for entry in &mut result.audit.entries {
        if GENERATOR_DELAYS.contains(&entry.name.as_str()) && entry.light == Light::Red {
            entry.light = Light::Amber;
        }
    }

    let (mut exit, mut reasons) = result.problems();
    let leaks = result.leaks.iter().filter(|leak| leak.is_over);
    let missed = missed_goals(result, goal, rate).into_iter();
    for reason in missed.chain(leaks.map(leak::Leak::describe)) {
        exit = exit.worst(Exit::Fail);
        reasons.push(reason);
    }

    result.verdict.exit = Some(exit);
    result.verdict.code = exit.code();
    result.verdict.reasons = reasons;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{SEND_LATENESS, entry};

    #[test]
    fn the_goal_and_the_rate_decide_and_a_late_generator_does_not() {
        let verdict = |achieved: f64, failed: u64| {
            let mut result = BenchResult::default();
            let late = entry(SEND_LATENESS, Light::Red, String::new());
            result.audit.entries.push(late);
            result.throughput.headline_per_second = achieved;
            result.errors.failed_in_window = failed;
            judge(&mut result, &"errors=0".parse().unwrap(), 100.0);
            result.verdict.exit
        };
        assert_eq!(verdict(100.0, 0), Some(Exit::Pass));
        assert_eq!(verdict(90.0, 0), Some(Exit::Fail));
        assert_eq!(verdict(100.0, 1), Some(Exit::Fail));
    }
}
