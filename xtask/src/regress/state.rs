//! What a run has done so far, kept in `state.jsonl`, and the outcome of a step that follows from it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use serde::{Deserialize, Serialize};
use xtask::XtaskError;

use super::steps::Tier;
use super::{digest, json_lines};

const FILE: &str = "state.jsonl";
/// The exit codes of `chronik-chaos` and `chronik-bench` for a run that proves nothing.
const INCONCLUSIVE: [i32; 2] = [4, 6];
/// Their exit code for a violated guarantee, which a rerun with other seeds cannot excuse.
const VIOLATION: i32 = 5;

/// What was asked for, and where.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) id: String,
    pub(super) tier: Tier,
    pub(super) only: Option<String>,
    pub(super) scale: f64,
    /// Replaces the release build of the server.
    pub(super) server: Option<PathBuf>,
    pub(super) checkout: String,
    pub(super) machine: String,
}

/// One finished execution of a step.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) step: String,
    pub(super) command: String,
    pub(super) exit: Exit,
    pub(super) seconds: u64,
    /// Relative to the result directory.
    pub(super) dir: String,
    /// The lines of the log that explain a failure.
    pub(super) excerpt: String,
    /// Digests of the binaries that the step built.
    pub(super) binaries: BTreeMap<PathBuf, String>,
    pub(super) figures: Figures,
}

/// The measurements that a step left in its `figures.json`.
pub(super) type Figures = BTreeMap<String, f64>;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Exit {
    Code(i32),
    Signal(i32),
    Timeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Passed,
    Failed,
    Flaky,
    Inconclusive,
    NotRun,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Plan(Plan),
    Attempt(Attempt),
}

/// A result directory, locked against other runners.
pub(super) struct State {
    dir: PathBuf,
    plan: Plan,
    attempts: Vec<Attempt>,
    _lock: Lock,
}

struct Lock(File);

impl State {
    pub(super) fn create(dir: &Path, plan: Plan) -> Result<Self, XtaskError> {
        let create = || {
            dir.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::create_dir(dir)
        };
        create().map_err(XtaskError::file("create", dir))?;

        let lock = Lock::acquire(dir)?;
        json_lines::append(&dir.join(FILE), &Record::Plan(plan.clone()))?;
        Ok(Self {
            dir: dir.to_owned(),
            plan,
            attempts: Vec::new(),
            _lock: lock,
        })
    }

    /// Refuses if the remaining steps would test something else than the finished ones did.
    pub(super) fn resume(dir: &Path, checkout: &str) -> Result<Self, XtaskError> {
        let lock = Lock::acquire(dir)?;
        let refuse = |reason: String| {
            XtaskError::Refused(format!(
                "cannot resume {}: {reason}; start a new run",
                dir.display()
            ))
        };

        let mut plan = None;
        let mut attempts = Vec::new();
        for record in json_lines::read(&dir.join(FILE))? {
            match record {
                Record::Plan(found) => plan = Some(found),
                Record::Attempt(attempt) => attempts.push(attempt),
            }
        }

        let plan = plan.ok_or_else(|| refuse(format!("{FILE} is missing or empty")))?;
        if plan.checkout != checkout {
            return Err(refuse(format!(
                "it tests {}, and the checkout is at {checkout}",
                plan.checkout
            )));
        }

        for (path, built) in attempts.iter().flat_map(|attempt| &attempt.binaries) {
            if digest_file(path) != *built {
                return Err(refuse(format!("{} has changed", path.display())));
            }
        }

        Ok(Self {
            dir: dir.to_owned(),
            plan,
            attempts,
            _lock: lock,
        })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.plan
    }

    pub(super) fn attempts_of(&self, step: &str) -> Vec<Attempt> {
        let attempts = self.attempts.iter().filter(|attempt| attempt.step == step);
        attempts.cloned().collect()
    }

    pub(super) fn record(&mut self, attempt: Attempt) -> Result<(), XtaskError> {
        json_lines::append(&self.dir.join(FILE), &Record::Attempt(attempt.clone()))?;
        self.attempts.push(attempt);
        Ok(())
    }
}

pub(super) fn digest_file(path: &Path) -> String {
    fs::read(path).map_or_else(|error| error.kind().to_string(), |bytes| digest(&bytes))
}

impl Lock {
    fn acquire(dir: &Path) -> Result<Self, XtaskError> {
        let file = File::open(dir).map_err(XtaskError::file("open", dir))?;
        file.try_lock().map_err(|error| {
            XtaskError::Refused(format!(
                "cannot lock {} ({error}); stop the runner that uses it",
                dir.display()
            ))
        })?;
        Ok(Self(file))
    }
}

impl Drop for Lock {
    /// Closing is not enough while a child that another thread forked still has the descriptor.
    fn drop(&mut self) {
        _ = self.0.unlock();
    }
}

impl Exit {
    /// A command without a status is still running.
    pub(super) fn of(status: Option<ExitStatus>) -> Self {
        let Some(status) = status else {
            return Self::Timeout;
        };
        match status.code() {
            Some(code) => Self::Code(code),
            None => Self::Signal(status.signal().unwrap_or(0)),
        }
    }

    /// A hang is not rerun, because it would take its whole time limit again.
    pub(super) fn deserves_rerun(self) -> bool {
        self.verdict() == Verdict::Failed && !matches!(self, Self::Timeout | Self::Code(VIOLATION))
    }

    fn verdict(self) -> Verdict {
        match self {
            Self::Code(0) => Verdict::Passed,
            Self::Code(code) if INCONCLUSIVE.contains(&code) => Verdict::Inconclusive,
            _ => Verdict::Failed,
        }
    }

    pub(super) fn describe(self) -> String {
        match self {
            Self::Code(code) => format!("exit code {code}"),
            Self::Signal(signal) => format!("killed by signal {signal}"),
            Self::Timeout => {
                "exceeded its time limit; see hang.txt and the support bundles next to it"
                    .to_owned()
            }
        }
    }
}

impl Verdict {
    pub(super) fn of(attempts: &[Attempt]) -> Self {
        match attempts {
            [] => Self::NotRun,
            [only] => only.exit.verdict(),
            [.., rerun] if rerun.exit.verdict() == Self::Passed => Self::Flaky,
            _ => Self::Failed,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Flaky => "flaky",
            Self::Inconclusive => "inconclusive",
            Self::NotRun => "not run",
        }
    }
}
