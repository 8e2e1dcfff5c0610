//! The result of each test, and the summary of a run.

use std::fmt;
use std::time::Duration;

use xtask::{XtaskError, output};

use super::attempt::{Attempt, Failure, read_log};
use crate::Outcome;

/// Lines of each panic message that are repeated at the end of a run.
const PANIC_LINES: usize = 12;
/// Lines from the end of the log, if the test did not panic.
const LAST_LINES: usize = 20;
const LINE_CHARS_MAX: usize = 400;
const SLOWEST_TESTS: usize = 20;

pub(super) struct TestResult {
    id: String,
    first: Attempt,
    rerun: Option<Attempt>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Passed,
    /// The machine does not allow what the test needs.
    Skipped,
    /// It failed, and then passed alone.
    Flaky,
    Failed(Failure),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum FlakyTests {
    Tolerated,
    Refused,
}

impl TestResult {
    pub(super) fn new(id: String, first: Attempt) -> Self {
        Self {
            id,
            first,
            rerun: None,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.last_attempt().elapsed
    }

    pub(super) fn allows_rerun(&self) -> bool {
        self.rerun.is_none() && self.first.failure.is_some_and(Failure::allows_rerun)
    }

    pub(super) fn add_rerun(&mut self, rerun: Attempt) {
        self.rerun = Some(rerun);
    }

    pub(super) fn verdict(&self) -> Verdict {
        match self.last_attempt().failure {
            Some(failure) => Verdict::Failed(failure),
            None if self.rerun.is_some() => Verdict::Flaky,
            None if self.first.unmet_need.is_some() => Verdict::Skipped,
            None => Verdict::Passed,
        }
    }

    fn last_attempt(&self) -> &Attempt {
        self.rerun.as_ref().unwrap_or(&self.first)
    }

    fn print_failed_attempts(&self) {
        for attempt in [&self.first].into_iter().chain(&self.rerun) {
            let Some(failure) = attempt.failure else {
                continue;
            };
            output::heading(&format!("{} {failure}", self.id));
            for line in select_excerpt(&read_log(&attempt.log)) {
                output::line(&format!("{line:.LINE_CHARS_MAX$}"));
            }
            output::line(&format!("Its whole output is in {}", attempt.log.display()));
            if let Failure::Hang { .. } = failure {
                let threads = attempt.log.with_extension("threads");
                output::line(&format!(
                    "Its processes and threads are listed in {}. The directories named there stay until the next run.",
                    threads.display()
                ));
            }
        }
    }
}

impl fmt::Display for TestResult {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict() {
            Verdict::Passed => "ok".to_owned(),
            Verdict::Skipped => format!(
                "NOT TESTED: it needs {}",
                self.first.unmet_need.as_deref().unwrap_or_default()
            ),
            Verdict::Flaky => "FLAKY: it failed, and then passed alone".to_owned(),
            Verdict::Failed(failure) => failure.to_string(),
        };
        let seconds = self.elapsed().as_secs_f64();
        write!(formatter, "{} ... {verdict} ({seconds:.1} s)", self.id)
    }
}

pub(super) fn print_slowest(results: &[TestResult]) {
    if results.len() <= 1 {
        return;
    }

    output::heading("slowest tests");
    let mut slowest = Vec::from_iter(results);
    slowest.sort_by_key(|result| std::cmp::Reverse(result.elapsed()));
    for result in slowest.iter().take(SLOWEST_TESTS) {
        let seconds = result.elapsed().as_secs_f64();
        output::line(&format!("{seconds:>7.1} s  {}", result.id));
    }
}

pub(super) fn print_skipped(results: &[TestResult]) {
    let mut skipped = Vec::from_iter(results);
    skipped.retain(|result| result.verdict() == Verdict::Skipped);
    if !skipped.is_empty() {
        output::heading("tests that this machine does not allow");
    }
    for result in skipped {
        output::line(&result.to_string());
    }
}

/// Shows how each failed or flaky test has failed, and then lists them.
pub(super) fn print_failures(results: &[TestResult]) {
    let mut problems = Vec::from_iter(results);
    problems.retain(|result| matches!(result.verdict(), Verdict::Flaky | Verdict::Failed(_)));
    if problems.is_empty() {
        return;
    }

    for result in &problems {
        result.print_failed_attempts();
    }
    output::heading("failed and flaky tests");
    for result in &problems {
        output::line(&result.to_string());
    }
    output::line("A flaky test is a bug too. To run one test again: cargo xtask test NAME");
}

/// Prints the totals as Cargo does, so that tools that count tests find them.
pub(super) fn conclude(results: &[TestResult], not_run: usize, flaky_tests: FlakyTests) -> Outcome {
    let count = |verdict| {
        results
            .iter()
            .filter(|result| result.verdict() == verdict)
            .count()
    };
    let flaky = count(Verdict::Flaky);
    let mut passed = count(Verdict::Passed);
    if flaky_tests == FlakyTests::Tolerated {
        passed += flaky;
    }
    let skipped = count(Verdict::Skipped);
    let failed = results.len() - passed - skipped;
    let ignored = not_run + skipped;

    let word = if failed == 0 { "ok" } else { "FAILED" };
    output::line(&format!(
        "\ntest result: {word}. {passed} passed; {failed} failed; {ignored} ignored; {flaky} flaky"
    ));
    if failed > 0 {
        return Err(XtaskError::Refused(format!(
            "{failed} of {} tests failed",
            results.len()
        )));
    }
    Ok(())
}

/// Returns the beginning of each panic message, or the end of the log if there is none.
fn select_excerpt(printed: &str) -> Vec<&str> {
    const EXCERPT_LINES_MAX: usize = 4 * PANIC_LINES;

    let lines: Vec<&str> = printed.lines().collect();
    let mut excerpt = Vec::new();
    let mut lines_left = 0;
    for &line in &lines {
        if line.contains(" panicked at ") {
            lines_left = PANIC_LINES;
        } else if line == "stack backtrace:" {
            lines_left = 0;
        }
        if lines_left > 0 && excerpt.len() < EXCERPT_LINES_MAX {
            lines_left -= 1;
            excerpt.push(line);
        }
    }

    if excerpt.is_empty() {
        return lines[lines.len().saturating_sub(LAST_LINES)..].to_vec();
    }
    excerpt
}
