//! Runs one test once, in a process of its own and within a time limit, and says how it ended.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_report::format_duration;
use xtask::{XtaskError, test_log};

use crate::process::ProcessTree;

/// How the test harness reports that it has run the test. A test that calls `exit(0)` has not passed. The harness writes
/// the rest of this line in other pieces, between which the test's threads may still print.
const ONE_PASSED: &str = ". 1 passed; 0 failed;";

pub(super) struct Attempt {
    pub(super) failure: Option<Failure>,
    /// What the test has found that this machine does not allow.
    pub(super) unmet_need: Option<String>,
    pub(super) elapsed: Duration,
    pub(super) log: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Failure {
    Hang { limit: Duration },
    WrongRecords,
    NodePanicked,
    Other,
}

impl Attempt {
    /// `command` comes from [`ProcessTree::command`]. When this returns, no process of the test is left.
    pub(super) fn run(
        command: &mut Command,
        mut limit: Duration,
        log: PathBuf,
    ) -> Result<Self, XtaskError> {
        fs::write(&log, "").map_err(XtaskError::file("write", &log))?;
        let started = Instant::now();
        let mut processes = ProcessTree::spawn(command, &log)?;

        let failure = loop {
            let status = processes.wait(limit.saturating_sub(started.elapsed()))?;
            let printed = read_log(&log);
            match status {
                Some(status) if status.success() && printed.contains(ONE_PASSED) => break None,
                Some(_) => break Some(Failure::classify(&printed)),
                None => {}
            }

            let stated_limit = find_stated_limit(&printed);
            if stated_limit <= limit {
                let threads = log.with_extension("threads");
                fs::write(&threads, processes.describe_threads())
                    .map_err(XtaskError::file("write", threads))?;
                break Some(Failure::Hang { limit });
            }
            limit = stated_limit;
        };

        let elapsed = started.elapsed();
        drop(processes);
        Ok(Self {
            failure,
            unmet_need: find_unmet_need(&read_log(&log)),
            elapsed,
            log,
        })
    }
}

impl Failure {
    fn classify(printed: &str) -> Self {
        if printed.contains(test_log::WRONG_RECORDS)
            || panic_messages(printed).any(names_wrong_records)
        {
            Self::WrongRecords
        } else if printed.contains(test_log::NODE_PANICKED) {
            Self::NodePanicked
        } else {
            Self::Other
        }
    }

    /// The other failures are defects of Chronik even if they happen only once.
    pub(super) fn allows_rerun(self) -> bool {
        self == Self::Other
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hang { limit } => write!(
                formatter,
                "FAILED: it did not end within {}",
                format_duration(*limit)
            ),
            Self::WrongRecords => write!(formatter, "FAILED: {}", test_log::WRONG_RECORDS),
            Self::NodePanicked => write!(formatter, "FAILED: {}", test_log::NODE_PANICKED),
            Self::Other => formatter.write_str("FAILED"),
        }
    }
}

pub(super) fn read_log(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}

/// Returns the first line of each panic's message. The later lines are often the output of a program.
fn panic_messages(printed: &str) -> impl Iterator<Item = &str> {
    printed
        .split(" panicked at ")
        .skip(1)
        .filter_map(|rest| rest.lines().nth(1))
}

/// Recognises an assertion that reports a loss in its own words, and not through `assert_records!`.
fn names_wrong_records(message: &str) -> bool {
    let message = message.to_lowercase();
    let words: Vec<&str> = message
        .split(|letter: char| !letter.is_alphanumeric())
        .collect();
    let has_any = |wanted: &[&str]| words.iter().any(|word| wanted.contains(word));

    has_any(&["record", "records"])
        && has_any(&["lost", "missing", "duplicate", "duplicated", "twice"])
}

fn find_unmet_need(printed: &str) -> Option<String> {
    let (_, rest) = printed.split_once(test_log::SKIPPED)?;
    rest.lines().next().map(str::to_owned)
}

/// Returns the longest time limit that the test has printed, or zero.
fn find_stated_limit(printed: &str) -> Duration {
    let limits = printed
        .split(test_log::TIME_LIMIT)
        .skip(1)
        .filter_map(|rest| rest.lines().next()?.parse().ok());
    Duration::from_secs(limits.max().unwrap_or(0))
}
