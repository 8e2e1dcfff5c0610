//! `replay`: injects the same faults with the same times and targets, and counts how often the same guarantee is
//! violated.

use std::collections::BTreeSet;
use std::path::Path;

use super::launch::{apply_options, launch, plan, show, worst};
use super::{CommandError, CommandResult};
use crate::cli::{RunOptions, TargetName};
use crate::output;
use crate::run::{NetChoice, Plan};
use crate::schedule::Injection;
use crate::verdict::{Facts, Verdict, compute_verdict};

pub(crate) fn replay(run_dir: &Path, times: u32, options: &RunOptions) -> CommandResult {
    let before = Plan::read(run_dir)?;
    let injections = Facts::read(run_dir)?.injections;
    let (first, _) = compute_verdict(run_dir, before.target.contract(), &before.scenario.expect)?;
    let wanted = classes(&first);
    let mut outcomes = Vec::new();
    let mut hits = 0;
    for _ in 0..times {
        let again = again(&before, injections.clone(), options)?;
        let (verdict, run_dir) = launch(&again, &options.out)?;
        show(&verdict, &run_dir);
        hits += u32::from(reproduces(&verdict, &first, &wanted));
        outcomes.push(verdict.outcome);
        if verdict.aborted.is_some() {
            return Ok(worst(outcomes));
        }
    }

    if times == 0 {
        return Err(CommandError::Usage("--times must be at least 1".into()));
    }

    output::line(format!(
        "{hits} of {times} runs reproduced the original outcome: {}",
        first.outcome.name()
    ));
    Ok(worst(outcomes))
}

/// The same run with these faults, on the same server and network unless others are named.
pub(crate) fn again(
    before: &Plan,
    injections: Vec<Injection>,
    options: &RunOptions,
) -> Result<Plan, CommandError> {
    let names_target = options.server.is_some() || options.target != TargetName::Chronik;
    if !names_target && before.target.attachment().is_some() {
        // The stored inventory may lack a protection that the file has by now.
        let usage = "this run was on a deployed cluster; name the cluster again with --target, or replay locally with --server";
        return Err(CommandError::Usage(usage.into()));
    }

    let same = if names_target {
        plan(&before.scenario, Some(before.seed), None, options)?
    } else {
        before.clone()
    };
    let again = Plan {
        schedule: Some(injections),
        net: match options.net {
            NetChoice::Auto => before.net,
            named => named,
        },
        mutant: options.mutant.or(before.mutant),
        holds: false,
        is_quiet: options.quiet,
        ..same
    };
    apply_options(again, options)
}

/// The classes of errors that were found.
pub(crate) fn classes(verdict: &Verdict) -> BTreeSet<String> {
    let errors = verdict
        .violations
        .iter()
        .filter(|violation| violation.severity == "error");
    errors.map(|violation| violation.anomaly.clone()).collect()
}

/// Whether a run shows one of the same anomaly classes, or the same outcome if no guarantee was violated.
pub(crate) fn reproduces(verdict: &Verdict, first: &Verdict, wanted: &BTreeSet<String>) -> bool {
    if wanted.is_empty() {
        return verdict.outcome == first.outcome
            && verdict.has_leader_churn() == first.has_leader_churn();
    }
    !wanted.is_disjoint(&classes(verdict))
}
