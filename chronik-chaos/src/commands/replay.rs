//! `replay`: injects the same faults with the same times and targets, and counts how often the same guarantee is
//! violated.

use std::collections::BTreeSet;
use std::path::Path;

use super::launch::{launch, plan, show, worst};
use super::{CommandFault, Done};
use crate::cli::{Place, TargetName};
use crate::output;
use crate::run::{NetChoice, Plan};
use crate::schedule::Injection;
use crate::verdict::{Facts, Verdict, judge};

pub(crate) fn replay(run_dir: &Path, times: u32, place: &Place) -> Done {
    let before = Plan::read(run_dir)?;
    let injections = Facts::read(run_dir)?.injections;
    let (first, _) = judge(run_dir, before.target.contract(), &before.scenario.expect)?;
    let wanted = classes(&first);
    let mut outcomes = Vec::new();
    let mut hits = 0;
    for _ in 0..times {
        let again = again(&before, injections.clone(), place)?;
        let (verdict, run_dir) = launch(&again, &place.out)?;
        show(&verdict, &run_dir);
        hits += u32::from(is_hit(&verdict, &first, &wanted));
        outcomes.push(verdict.outcome);
    }
    if times == 0 {
        return Err(CommandFault::Usage("a replay happens at least once".into()));
    }
    output::line(format!(
        "{hits} of {times} runs ended as the first one did: {}",
        first.outcome.word()
    ));
    Ok(worst(outcomes))
}

/// The same run with these faults, on the same server and network unless others are named.
pub(crate) fn again(
    before: &Plan,
    injections: Vec<Injection>,
    place: &Place,
) -> Result<Plan, CommandFault> {
    let names_target = place.server.is_some() || place.target != TargetName::Chronik;
    let same = match names_target {
        true => plan(&before.scenario, Some(before.seed), None, place)?,
        false => before.clone(),
    };
    Ok(Plan {
        schedule: Some(injections),
        net: match place.net {
            NetChoice::Auto => before.net,
            named => named,
        },
        mutant: place.mutant.or(before.mutant),
        holds: false,
        is_quiet: place.quiet,
        ..same
    })
}

/// The classes of errors that were found.
pub(crate) fn classes(verdict: &Verdict) -> BTreeSet<String> {
    let errors = verdict
        .broken
        .iter()
        .filter(|broken| broken.severity == "error");
    errors.map(|broken| broken.anomaly.clone()).collect()
}

/// Whether a run shows one of the same anomaly classes, or the same outcome if no guarantee was violated.
pub(crate) fn is_hit(verdict: &Verdict, first: &Verdict, wanted: &BTreeSet<String>) -> bool {
    if wanted.is_empty() {
        return verdict.outcome == first.outcome && verdict.has_unrest() == first.has_unrest();
    }
    !wanted.is_disjoint(&classes(verdict))
}
