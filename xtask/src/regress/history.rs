//! One line per finished run in `history.jsonl`, and the trend of a step over comparable runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xtask::XtaskError;

use super::json_lines;
use super::state::{Figures, Plan, Verdict};
use crate::Outcome;

const TREND_RUNS: usize = 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) run: Plan,
    pub(super) steps: BTreeMap<String, Sample>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) outcome: Verdict,
    pub(super) seconds: u64,
    pub(super) figures: Figures,
}

pub(super) struct History {
    path: PathBuf,
    entries: Vec<Entry>,
}

impl History {
    pub(super) fn read(path: &Path) -> Result<Self, XtaskError> {
        Ok(Self {
            path: path.to_owned(),
            entries: json_lines::read(path)?,
        })
    }

    /// Resuming a finished run adds no second line.
    pub(super) fn append(&self, entry: Entry) -> Outcome {
        if self
            .entries
            .iter()
            .any(|known| known.run.id == entry.run.id)
        {
            return Ok(());
        }
        json_lines::append(&self.path, &entry)
    }

    /// Returns the last results of a step before this run, with the same options on the same kind of machine, oldest first.
    pub(super) fn list_samples(&self, plan: &Plan, step: &str) -> Vec<Sample> {
        let earlier = self
            .entries
            .iter()
            .take_while(|entry| entry.run.id != plan.id);
        let mut samples: Vec<Sample> = earlier
            .filter(|entry| entry.run.machine == plan.machine && entry.run.scale == plan.scale)
            .filter(|entry| entry.run.server == plan.server)
            .filter_map(|entry| entry.steps.get(step).cloned())
            .filter(|sample| sample.outcome != Verdict::NotRun)
            .collect();
        samples.split_off(samples.len().saturating_sub(TREND_RUNS))
    }
}
