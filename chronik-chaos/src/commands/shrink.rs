//! `shrink`: searches for fewer and shorter faults that still violate the same guarantee.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::launch::{launch, show};
use super::replay::{again, classes, reproduces};
use super::{CommandError, CommandResult};
use crate::cli::{RunOptions, TargetName};
use crate::output;
use crate::run::Plan;
use crate::schedule::{Injection, in_schedule_time};
use crate::span::Span;
use crate::verdict::{Facts, Outcome, compute_verdict};

/// Number of runs to estimate how often the full schedule reproduces the violation.
const SURVEY_RUNS: u32 = 3;
/// Time that a run continues after its last fault.
const TAIL_MS: u64 = 8_000;
/// Length to which longer pauses between two faults are shortened.
const PAUSE_MS: u64 = 5_000;
/// Maximum number of tries for a removal that seems to prevent the violation.
const TRIES_MAX: u32 = 8;

pub(crate) fn shrink(run_dir: &Path, within: Span, options: &RunOptions) -> CommandResult {
    if matches!(options.target, TargetName::Attach(_)) {
        let usage =
            "shrink provokes a failure again and again, so it does not run on a deployed cluster";
        return Err(CommandError::Usage(usage.into()));
    }

    let first_plan = Plan::read(run_dir)?;
    let (first, _) = compute_verdict(
        run_dir,
        first_plan.target.contract(),
        &first_plan.scenario.expect,
    )?;
    if first.outcome == Outcome::Pass {
        return Err(CommandError::Usage(
            "this run passed; there is nothing to shrink".into(),
        ));
    }

    let wanted = classes(&first);
    let deadline = Instant::now() + within.0;
    let has_time_left = || Instant::now() < deadline;
    let mut best_dir = run_dir.to_owned();
    let mut runs = 0;
    let mut try_once = |injections: &[Injection]| -> Result<Option<PathBuf>, CommandError> {
        let mut again = again(&first_plan, injections.to_vec(), options)?;
        again.scenario.duration = needed(injections).min(again.scenario.duration);
        let (verdict, dir) = launch(&again, &options.out)?;
        runs += 1;
        Ok(reproduces(&verdict, &first, &wanted).then_some(dir))
    };

    let mut best = in_schedule_time(&Facts::read(run_dir)?.injections);
    let mut hits = 0;
    for _ in 0..SURVEY_RUNS {
        hits += u32::from(try_once(&best)?.is_some());
    }

    let tries = tries_for(hits);
    output::line(format!(
        "{}, {hits} of {SURVEY_RUNS} runs reproduced the violation; {tries} tries for each removal",
        output::count_noun(best.len() as u64, "fault")
    ));

    let mut chunk = best.len().div_ceil(2);
    while chunk > 0 && has_time_left() {
        let mut from = 0;
        while from < best.len() && has_time_left() {
            let fewer = without(&best, from, chunk);
            match try_often(&mut try_once, &fewer, tries, has_time_left)? {
                Some(dir) => {
                    best = fewer;
                    best_dir = dir;
                    output::line(format!(
                        "still reproduces with {}",
                        output::count_noun(best.len() as u64, "fault")
                    ));
                }
                None => from += chunk,
            }
        }
        chunk /= 2;
    }

    // The removed faults have left long gaps between the remaining ones.
    let closer = closer_together(&best);
    if closer != best
        && has_time_left()
        && let Some(dir) = try_often(&mut try_once, &closer, tries, has_time_left)?
    {
        (best, best_dir) = (closer, dir);
    }

    if !has_time_left() {
        output::line(format!(
            "the search has used up its {within}; a longer --within may find fewer faults"
        ));
    }
    output::line(format!(
        "{} left after {runs} runs:",
        output::count_noun(best.len() as u64, "fault")
    ));
    for injection in &best {
        output::line(format!(
            "  {} {} n{:?}",
            injection.id,
            injection.describe_fault(),
            injection.nodes
        ));
    }

    let (verdict, _) = compute_verdict(
        &best_dir,
        first_plan.target.contract(),
        &first_plan.scenario.expect,
    )?;
    show(&verdict, &best_dir);
    Ok(verdict.outcome.exit_code())
}

/// Returns the number of consecutive misses that is less than 5 % likely if the removed faults do not matter.
fn tries_for(hits: u32) -> u32 {
    let rate = f64::from(hits) / f64::from(SURVEY_RUNS);
    if rate >= 1.0 {
        return 1;
    }
    let tries = (0.05f64.ln() / (1.0 - rate.max(0.2)).ln()).ceil();
    (tries as u32).clamp(1, TRIES_MAX)
}

/// Returns the directory of a run that reproduced the violation, unless all tries miss or time runs out.
fn try_often(
    try_once: &mut impl FnMut(&[Injection]) -> Result<Option<PathBuf>, CommandError>,
    injections: &[Injection],
    tries: u32,
    has_time_left: impl Fn() -> bool,
) -> Result<Option<PathBuf>, CommandError> {
    for _ in (0..tries).take_while(|_| has_time_left()) {
        if let Some(dir) = try_once(injections)? {
            return Ok(Some(dir));
        }
    }
    Ok(None)
}

/// Returns how long a run must last to cover these faults and their effects.
fn needed(injections: &[Injection]) -> Span {
    let ends = injections.iter().map(|injection| {
        let lasts_ns = injection.lasts.map_or(0, Span::ns);
        injection.at_ns + lasts_ns
    });
    let end_ms = ends.max().unwrap_or(0) / 1_000_000;
    Span::from_ms(end_ms + TAIL_MS)
}

/// The same faults with the pauses between them cut to what a cluster needs to recover.
fn closer_together(injections: &[Injection]) -> Vec<Injection> {
    let mut saved_ns = 0;
    let mut quiet_since_ns = 0;
    let mut closer = injections.to_vec();
    for injection in &mut closer {
        let pause_ns = injection.at_ns.saturating_sub(quiet_since_ns);
        saved_ns += pause_ns.saturating_sub(PAUSE_MS * 1_000_000);
        let end_ns = injection.at_ns + injection.lasts.map_or(0, Span::ns);
        quiet_since_ns = quiet_since_ns.max(end_ns);
        injection.at_ns -= saved_ns;
    }

    closer
}

fn without(injections: &[Injection], from: usize, count: usize) -> Vec<Injection> {
    let end = (from + count).min(injections.len());
    [&injections[..from], &injections[end..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_violations_need_more_tries() {
        assert_eq!(tries_for(SURVEY_RUNS), 1);
        assert_eq!(tries_for(2), 3);
        assert_eq!(tries_for(0), TRIES_MAX);
    }

    #[test]
    fn pauses_are_cut_and_what_overlaps_stays_together() {
        let fault = |at_ms: u64, lasts_ms: u64| Injection {
            paused_ns: 0,
            id: "kill1".into(),
            fault: crate::scenario::Fault::Kill,
            target: "n1".into(),
            affected: "n1".into(),
            nodes: vec![1],
            links: Vec::new(),
            at_ns: at_ms * 1_000_000,
            healed_ns: None,
            lasts: Some(Span::from_ms(lasts_ms)),
            with: crate::scenario::Parameters::default(),
            proof: None,
            no_effect: None,
            may_miss: false,
            acked_before: 0,
            acked_at_heal: None,
            peak_memory_mib: None,
        };
        let closer =
            closer_together(&[fault(20_000, 4_000), fault(21_000, 1_000), fault(60_000, 0)]);
        let times: Vec<u64> = closer.iter().map(|fault| fault.at_ns / 1_000_000).collect();
        assert_eq!(times, [5_000, 6_000, 14_000]);
        assert_eq!(needed(&closer), Span::from_ms(14_000 + TAIL_MS));
    }
}
