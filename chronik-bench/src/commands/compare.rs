//! `compare`: compares two sets of stored results and gives a verdict.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::cli::CompareArguments;
use crate::comparable::{ResultSet, require_one_workload, workload_differences};
use crate::compare::{Comparison, Gates, Outcome, THROUGHPUT, compare};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::import::import;
use crate::model::BenchResult;
use crate::output;
use crate::store::read_result;
use crate::units::{grouped, latency};

pub(crate) fn run(arguments: &CompareArguments) -> Result<Exit, BenchError> {
    let gates: Gates = arguments.fail_on.parse()?;
    let gates = gates.below(arguments.maximum.map(|maximum| maximum as f64));
    let read = |paths: &String| read_group(&split(paths));
    let base = read(&arguments.base)?;
    let candidate = read(&arguments.candidate)?;
    let rerun = arguments.rerun.as_ref().map(read).transpose()?;
    let sets = [
        ("base", base.as_slice()),
        ("candidate", candidate.as_slice()),
        ("rerun", rerun.as_deref().unwrap_or_default()),
    ];
    let forced = check_comparable(&sets, arguments.force)?;
    let mut comparison = compare(&base, &candidate, rerun.as_deref(), &gates);
    comparison.remarks.extend(forced);

    if arguments.json {
        let text = serde_json::to_string_pretty(&comparison).expect("a comparison is data");
        output::line(&text);
    } else {
        print(&comparison);
    }
    Ok(comparison.exit)
}

fn split(paths: &str) -> Vec<PathBuf> {
    paths.split(',').map(PathBuf::from).collect()
}

/// Reads results from files, folders, and folders of folders.
pub(crate) fn read_group(paths: &[PathBuf]) -> Result<Vec<BenchResult>, BenchError> {
    let mut results = Vec::new();
    for path in paths {
        if path.is_file() {
            results.push(read_file(path)?);
            continue;
        }
        if path.join("result.json").is_file() {
            results.push(read_result(path)?);
            continue;
        }

        for dir in result_dirs(path)? {
            let result = read_result(&dir)?;
            if result.complete {
                results.push(result)
            } else {
                // An incomplete run's rates cover only a moment, or no time at all.
                output::note(&format!("skipping the incomplete result {}", dir.display()))
            }
        }
    }

    if results.is_empty() {
        return Err(BenchError::NoResults(
            paths.first().cloned().unwrap_or_default(),
        ));
    }
    Ok(results)
}

/// Reads a result written by this tool or by another one.
fn read_file(path: &Path) -> Result<BenchResult, BenchError> {
    let text = fs::read_to_string(path).map_err(BenchError::file("read", path))?;
    match import(&text) {
        Some(result) => Ok(result),
        None => read_result(path),
    }
}

/// Returns the subfolders that hold a result, sorted by name and so oldest first.
pub(crate) fn result_dirs(dir: &Path) -> Result<Vec<PathBuf>, BenchError> {
    let entries = fs::read_dir(dir).map_err(BenchError::file("read", dir))?;
    let mut dirs: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.join("result.json").is_file())
        .collect();
    dirs.sort();
    Ok(dirs)
}

/// Fails if the results are of different machines or workloads; with `force`, returns remarks that say so.
fn check_comparable(sets: &[ResultSet<'_>], force: bool) -> Result<Vec<String>, BenchError> {
    let results = sets.iter().flat_map(|(_, results)| results.iter());
    let classes: BTreeSet<&str> = results
        .map(|result| result.fingerprint.class.as_str())
        .collect();
    let machines = if classes.len() > 1 {
        let classes = Vec::from_iter(classes).join(", ");
        Some(format!("different machines ({classes})"))
    } else {
        None
    };

    if force {
        let differences = machines.into_iter().chain(workload_differences(sets));
        return Ok(differences
            .map(|text| format!("FORCED despite {text}"))
            .collect());
    }
    let or_force = "or pass --force, which marks the comparison";
    if let Some(machines) = machines {
        return Err(BenchError::Usage(format!(
            "the results are of {machines}; measure both on one machine, {or_force}"
        )));
    }

    require_one_workload(
        sets,
        &format!("select results that were measured with the same options, {or_force}"),
    )?;
    Ok(Vec::new())
}

pub(crate) fn print(comparison: &Comparison) {
    output::line(&format!(
        "{} base runs, {} candidate runs",
        comparison.base_runs, comparison.candidate_runs
    ));

    for finding in &comparison.findings {
        let word = match finding.outcome {
            Outcome::Pass => "pass",
            Outcome::Regressed => "REGRESSED",
            Outcome::Inconclusive => "inconclusive",
            Outcome::NotGated => "not gated",
        };
        output::line(&format!(
            "  {word:<13} {:<10} {} -> {}  x{:.3} [{:.3}, {:.3}], threshold x{:.2}: {}",
            finding.metric,
            format_median(&finding.metric, finding.base_median),
            format_median(&finding.metric, finding.candidate_median),
            finding.ratio.value,
            finding.ratio.low,
            finding.ratio.high,
            finding.threshold,
            finding.reason,
        ));
    }

    for remark in &comparison.remarks {
        output::line(&format!("  {remark}"));
    }
}

/// Every metric other than the throughput is a latency in microseconds.
fn format_median(metric: &str, median: f64) -> String {
    if metric == THROUGHPUT {
        format!("{}/s", grouped(median))
    } else {
        latency(median)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_has_its_unit() {
        assert_eq!(format_median(THROUGHPUT, 1_500.0), "1,500/s");
        assert_eq!(format_median("p99", 97_727.0), "97.73 ms");
    }
}
