//! Runs the chosen tests, several at once, and reruns a failed integration test once, alone.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use xtask::{XtaskError, output};

use super::attempt::Attempt;
use super::build::{Kind, Test};
use super::results::TestResult;

/// A test that needs more time says so with `support::allow_time`.
pub(super) const SHORT_TEST_LIMIT: Duration = Duration::from_mins(2);
const LONG_TEST_LIMIT: Duration = Duration::from_mins(30);

pub(super) struct Runner {
    pub(super) log_dir: PathBuf,
    pub(super) short_test_limit: Duration,
    pub(super) environment: Vec<(&'static str, OsString)>,
}

impl Runner {
    /// Starts the tests in the given order, and runs all of them even if one fails.
    pub(super) fn run_all(
        &self,
        tests: &[&Test],
        threads: usize,
    ) -> Result<Vec<TestResult>, XtaskError> {
        let next = &AtomicUsize::new(0);
        let (sender, attempts) = mpsc::sync_channel(threads);

        thread::scope(|scope| {
            for _ in 0..threads {
                let sender = sender.clone();
                scope.spawn(move || {
                    while let Some(&test) = tests.get(next.fetch_add(1, Ordering::Relaxed)) {
                        if sender.send((test, self.run_once(test, "log"))).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);

            let mut results = Vec::new();
            for (test, attempt) in attempts {
                let result = TestResult::new(test.id(), attempt?);
                output::line(&format!("[{}/{}] {result}", results.len() + 1, tests.len()));
                results.push(result);
            }
            Ok(results)
        })
    }

    /// Gives each failed integration test a second attempt, unless its failure is of a kind that is never excused.
    pub(super) fn rerun_failed(
        &self,
        tests: &[&Test],
        results: &mut [TestResult],
    ) -> Result<(), XtaskError> {
        for test in tests.iter().filter(|test| test.kind() == Kind::Integration) {
            let id = test.id();
            let Some(result) = results.iter_mut().find(|result| result.id() == id) else {
                continue;
            };
            if result.allows_rerun() {
                output::heading(&format!("rerun {id}, alone"));
                result.add_rerun(self.run_once(test, "rerun.log")?);
                output::line(&result.to_string());
            }
        }
        Ok(())
    }

    fn run_once(&self, test: &Test, extension: &str) -> Result<Attempt, XtaskError> {
        // Each module is a directory, so that no file name is too long.
        let log = self
            .log_dir
            .join(test.id().replace([' ', ':'], "/"))
            .with_extension(extension);
        let log: PathBuf = log.components().collect();
        let dir = log.parent().expect("a log is in a directory");
        fs::create_dir_all(dir).map_err(XtaskError::file("create", dir))?;

        let limit = if test.is_long() {
            LONG_TEST_LIMIT
        } else {
            self.short_test_limit
        };
        let mut command = test.command();
        command.envs(self.environment.iter().cloned());
        Attempt::run(&mut command, limit, log)
    }
}
