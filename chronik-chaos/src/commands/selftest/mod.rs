//! `selftest`: checks that the tool detects anomalies planted in a history, and optionally bugs planted in a real
//! server.

mod anomalies;
mod killed;
mod mutant_matrix;
mod page;

use super::campaign::{Campaign, RunResult};
use super::launch::plan;
use super::{CommandError, CommandResult};
use crate::cli::{RunOptions, SelftestArguments};
use crate::cluster::Mutant;
use crate::output;
use crate::run::Plan;
use crate::scenario::Scenario;

pub(crate) use mutant_matrix::{MUTANT_CASES, MutantCase};

/// Scenarios are randomized, so each gets this many tries before the mutant counts as undetected by it.
const TRIES: u32 = 3;

pub(crate) fn selftest(arguments: &SelftestArguments, options: &RunOptions) -> CommandResult {
    let mut is_good = anomalies::are_found(arguments.run.as_deref())?;
    if let Some(faults) = &arguments.killed {
        is_good &= killed::leave_nothing(faults, options)?;
    }

    let Some(wanted) = &arguments.mutants else {
        return Ok(exit_code(is_good));
    };

    let cases = chosen(wanted)?;
    if options.server.is_none() {
        return Err(CommandError::Usage(
            "--mutants needs a server with bug injection; build it with `cargo build --profile chaos -p chronik-server --features chaos` and pass it with --server".into(),
        ));
    }

    let campaign = Campaign::open("selftest", options)?;
    let mut rows = Vec::new();
    for case in campaign.sample(cases, arguments.sample) {
        let row = test_mutant(&campaign, case, options)?;
        output::line(row.summary());
        is_good &= row.is_caught();
        rows.push(row);
        write(arguments, &campaign, &rows, &[])?;
    }

    let clean = clean_runs(&campaign, &rows, arguments.clean, options)?;
    is_good &= clean.iter().all(page::Clean::is_good);
    write(arguments, &campaign, &rows, &clean)?;
    Ok(exit_code(is_good))
}

/// Writes the results so far, since the whole selftest takes an hour.
fn write(
    arguments: &SelftestArguments,
    campaign: &Campaign,
    rows: &[page::Row],
    clean: &[page::Clean],
) -> Result<(), CommandError> {
    let Some(path) = &arguments.write else {
        return Ok(());
    };
    let text = page::page(campaign.commit(), rows, clean);
    std::fs::write(path, text).map_err(CommandError::file("write", path))
}

fn exit_code(is_good: bool) -> u8 {
    if is_good { 0 } else { 5 }
}

/// Returns the matrix entries for these mutants; `all` selects every one.
fn chosen(wanted: &[String]) -> Result<Vec<&'static MutantCase>, CommandError> {
    if wanted.iter().any(|name| name == "all") {
        return Ok(MUTANT_CASES.iter().collect());
    }

    let find = |name: &String| {
        MUTANT_CASES
            .iter()
            .find(|case| case.mutant.to_string() == *name || case.number == name)
            .ok_or_else(|| {
                CommandError::Usage(format!(
                    "no scenario targets `{name}`; see `chronik-chaos list --mutants`"
                ))
            })
    };
    wanted.iter().map(find).collect()
}

/// Runs a mutant under its scenarios until one detects it.
fn test_mutant(
    campaign: &Campaign,
    case: &'static MutantCase,
    options: &RunOptions,
) -> Result<page::Row, CommandError> {
    let mut runs = Vec::new();
    for scenario in case.scenarios {
        for number in 1..=TRIES {
            let key = format!("{}-{scenario}-{number}", case.mutant);
            let plan = || planted(scenario, Some(case.mutant), options);
            let Some(ended) = campaign.attempt(&key, plan)? else {
                continue;
            };
            let is_caught = case.is_detected(&ended.verdict);
            runs.push(ended);
            if is_caught {
                return Ok(page::Row { case, runs });
            }
        }
    }

    Ok(page::Row { case, runs })
}

/// Reruns the scenarios that detected a bug with nothing planted; they must not report anything.
fn clean_runs(
    campaign: &Campaign,
    rows: &[page::Row],
    times: u32,
    options: &RunOptions,
) -> Result<Vec<page::Clean>, CommandError> {
    let mut all: Vec<page::Clean> = Vec::new();
    for scenario in rows.iter().filter_map(page::Row::scenario) {
        if times == 0 || all.iter().any(|clean| clean.scenario == scenario) {
            continue;
        }
        let runs = (1..=times).map(|number| {
            let key = format!("clean-{scenario}-{number}");
            campaign.attempt(&key, || planted(scenario, None, options))
        });
        let runs: Vec<Option<RunResult>> = runs.collect::<Result<_, _>>()?;
        let clean = page::Clean {
            scenario: scenario.to_owned(),
            runs: runs.into_iter().flatten().collect(),
        };
        output::line(clean.summary());
        all.push(clean);
    }

    Ok(all)
}

fn planted(
    scenario: &str,
    mutant: Option<Mutant>,
    options: &RunOptions,
) -> Result<Plan, CommandError> {
    let options = RunOptions {
        mutant,
        ..options.clone()
    };
    plan(&Scenario::find(scenario)?, None, None, &options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn every_mutant_has_scenarios_that_exist() {
        for case in MUTANT_CASES {
            assert!(!case.scenarios.is_empty(), "{}", case.mutant);
            for scenario in case.scenarios {
                Scenario::find(scenario).unwrap();
            }
        }

        assert_eq!(
            chosen(&["all".to_owned()]).unwrap().len(),
            MUTANT_CASES.len()
        );
        assert_eq!(chosen(&["M4".to_owned()]).unwrap()[0].number, "M4");
        assert!(chosen(&["M99".to_owned()]).is_err());
    }
}
