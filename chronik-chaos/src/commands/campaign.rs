//! A set of related runs, each stored when it ends, so that an interrupted command can resume.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use chronik_check::header::body_hash;
use chronik_local::Store;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::CommandError;
use super::launch::{launch, target};
use crate::cli::{RunOptions, TargetName};
use crate::cluster::TargetKind;
use crate::output;
use crate::run::Plan;
use crate::seed::Rng;
use crate::verdict::Verdict;

/// Directory of stored results, next to the directories of runs.
const RESULTS: &str = "results";

/// One command, run by one version of this tool against one server program.
#[derive(Debug)]
pub(crate) struct Campaign {
    store: Store,
    out: PathBuf,
}

/// The stored outcome of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunResult {
    pub(crate) verdict: Verdict,
    pub(crate) run_dir: PathBuf,
    pub(crate) took_ms: u64,
}

impl Campaign {
    pub(crate) fn open(name: &str, options: &RunOptions) -> Result<Campaign, CommandError> {
        let commit = chronik_cli::COMMIT.to_owned();
        let mut name = name.to_owned();
        if options.secure {
            name.push_str("-secure");
        }
        // The commit is this tool's, and says nothing about the server. A resumed command must not count the results
        // of another server as its own.
        if let Some(hash) = hash_target(options)? {
            name.push_str(&format!("-{hash:016x}"));
        }

        let store = Store::open(&options.out.join(RESULTS), &name, commit, options.resume)?;
        Ok(Campaign {
            store,
            out: options.out.clone(),
        })
    }

    pub(crate) fn commit(&self) -> &str {
        self.store.commit()
    }

    /// Returns a share of the items in their order, at least one; the same ones when the command is resumed.
    pub(crate) fn sample<T>(&self, items: Vec<T>, share: f64) -> Vec<T> {
        let count = (items.len() as f64 * share).ceil() as usize;
        let mut is_chosen: Vec<bool> = (0..items.len()).map(|index| index < count).collect();
        Rng::new(0, self.commit()).shuffle(&mut is_chosen);
        if count < items.len() {
            output::stderr_line(format!("running a sample: {count} of {}", items.len()));
        }
        let pairs = items.into_iter().zip(is_chosen);
        pairs
            .filter_map(|(item, is_chosen)| is_chosen.then_some(item))
            .collect()
    }

    /// Returns the result stored by an earlier attempt at this command, or executes the run now.
    pub(crate) fn run(
        &self,
        key: &str,
        plan: impl FnOnce() -> Result<Plan, CommandError>,
    ) -> Result<RunResult, CommandError> {
        self.cached(key, || {
            let start = Instant::now();
            let (verdict, run_dir) = launch(&plan()?, &self.out)?;
            Ok(RunResult {
                verdict,
                run_dir,
                took_ms: u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX),
            })
        })
    }

    /// The same for one of many runs: a run without a result proves nothing, and the others continue.
    pub(crate) fn attempt(
        &self,
        key: &str,
        plan: impl FnOnce() -> Result<Plan, CommandError>,
    ) -> Result<Option<RunResult>, CommandError> {
        match self.run(key, plan) {
            Err(fault @ (CommandError::NoResult(_) | CommandError::Verdict(_))) => {
                output::stderr_line(output::chain(&fault));
                Ok(None)
            }
            ended => ended.map(Some),
        }
    }

    /// Returns the value stored by an earlier attempt at this command, or computes and stores it.
    pub(crate) fn cached<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        compute: impl FnOnce() -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        if let Some(stored) = self.store.read(key)? {
            return Ok(stored);
        }
        let value = compute()?;
        self.store.write(key, &value)?;
        Ok(value)
    }

    /// Prints a one-line summary of all runs and the location of their results.
    pub(crate) fn print_summary<'a>(&self, ended: impl IntoIterator<Item = &'a RunResult>) {
        let mut passed = 0;
        let mut count = 0;
        let mut took = Duration::ZERO;
        for ended in ended {
            count += 1;
            passed += u32::from(ended.verdict.outcome.exit_code() == 0);
            took += Duration::from_millis(ended.took_ms);
        }

        output::line(format!(
            "{passed} of {count} runs passed in {} s at {}; results in {}",
            took.as_secs(),
            self.commit(),
            self.store.dir().display()
        ));
    }
}

/// Returns a hash of the `chronik-server` program that the runs start, or of the id of their deployed cluster.
pub(super) fn hash_target(options: &RunOptions) -> Result<Option<u64>, CommandError> {
    if options.target == TargetName::Kafka {
        return Ok(None);
    }

    let identity = match target(options)? {
        TargetKind::Chronik { server } => {
            fs::read(&server).map_err(CommandError::file("read", &server))?
        }
        TargetKind::Attached(attachment) => attachment.cluster_id.into_bytes(),
        TargetKind::Kafka { .. } => return Ok(None),
    };
    Ok(Some(body_hash(&identity)))
}
