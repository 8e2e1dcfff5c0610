//! The results of a suite, keyed by workload, target and round; the folder is the only persistent state.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::commands::compare::result_dirs;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::model::BenchResult;
use crate::report::RunData;
use crate::store::read_result;

/// Identifies a result; the result's name in the folder holds the same fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) workload: String,
    pub(super) target: String,
    pub(super) round: u32,
}

/// All complete results.
#[derive(Debug, Default)]
pub(super) struct Results {
    found: BTreeMap<String, StoredResult>,
}

#[derive(Debug)]
struct StoredResult {
    result: BenchResult,
    dir: PathBuf,
}

impl Key {
    pub(super) fn new(workload: &str, target: &str, round: u32) -> Self {
        Self {
            workload: workload.to_owned(),
            target: target.to_owned(),
            round,
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}, {}", self.workload, self.target, self.round + 1)
    }
}

impl Results {
    /// Reads the complete results of an earlier invocation of the suite.
    pub(super) fn read(dir: &Path) -> Result<Self, BenchError> {
        let mut results = Self::default();
        for dir in result_dirs(dir)? {
            results.add(read_result(&dir)?, dir);
        }
        Ok(results)
    }

    pub(super) fn has(&self, key: &Key) -> bool {
        self.found.contains_key(&key.to_string())
    }

    /// Adds a result, unless it is incomplete.
    pub(super) fn add(&mut self, result: BenchResult, dir: PathBuf) {
        if result.complete {
            self.found
                .insert(result.name.clone(), StoredResult { result, dir });
        }
    }

    /// The results of all rounds.
    pub(super) fn of(&self, workload: &str, target: &str, rounds: u32) -> Vec<&BenchResult> {
        let results = self.rounds_of(workload, target, rounds).into_iter();
        results.map(|stored| &stored.result).collect()
    }

    /// Returns the plot data of the round with the median rate.
    pub(super) fn median_run(&self, workload: &str, target: &str, rounds: u32) -> Option<RunData> {
        let mut results = self.rounds_of(workload, target, rounds);
        let rate = |stored: &&StoredResult| stored.result.throughput.headline_per_second;
        results.sort_by(|left, right| rate(left).total_cmp(&rate(right)));
        RunData::read(&results.get(results.len() / 2)?.dir).ok()
    }

    fn rounds_of(&self, workload: &str, target: &str, rounds: u32) -> Vec<&StoredResult> {
        let names = (0..rounds).map(|round| Key::new(workload, target, round).to_string());
        names.filter_map(|name| self.found.get(&name)).collect()
    }

    /// Returns the worst verdict of all runs.
    pub(super) fn exit(&self) -> Exit {
        let verdicts = self.found.values();
        verdicts
            .filter_map(|stored| stored.result.verdict.exit)
            .fold(Exit::Pass, Exit::worst)
    }

    /// Returns the verdict reasons of all results.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, stored) in &self.found {
            let reasons = stored.result.verdict.reasons.iter();
            problems.extend(reasons.map(|reason| format!("{name}: {reason}")));
        }
        problems
    }

    /// Returns the highest steal time of any result, as a share of all CPU time.
    pub(super) fn max_steal(&self) -> Option<f64> {
        let shares = self
            .found
            .values()
            .filter_map(|stored| stored.result.time.processors_taken);
        shares.reduce(f64::max)
    }

    pub(super) fn any(&self) -> Option<&BenchResult> {
        let results = self.found.values().map(|stored| &stored.result);
        // Results of Kafka's tools name no librdkafka version.
        results.max_by_key(|result| !result.tool.librdkafka.is_empty())
    }
}
