//! Shows progress on standard error: one updating line on a terminal, and an occasional line otherwise.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use tokio::time::interval;

use super::{Tally, note};

#[derive(Debug)]
pub(crate) struct Progress {
    is_terminal: bool,
    shown: Option<(Instant, String)>,
}

/// Tracks a multi-step task: how many steps are done, and which are pending.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    done: RefCell<u64>,
    awaited: RefCell<BTreeSet<String>>,
}

/// Progress is shown only for work that takes longer than this.
pub(crate) const QUIET: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Minimum interval between lines when not on a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);
/// Moves the cursor to the start of the line and erases the line.
const AGAIN: &str = "\r\x1b[K";

impl Progress {
    pub(crate) fn new(is_terminal: bool) -> Progress {
        Progress {
            is_terminal,
            shown: None,
        }
    }

    pub(crate) fn show(&mut self, line: &str) {
        let is_same = self.shown.as_ref().is_some_and(|(_, shown)| shown == line);
        if is_same {
            return;
        }
        if self.is_terminal {
            // A closed standard error cannot be reported anywhere.
            _ = write!(io::stderr(), "{AGAIN}{line}");
        } else if let Some((at, _)) = &self.shown
            && at.elapsed() < LINE_EVERY
        {
            return;
        } else {
            note(line);
        }
        self.shown = Some((Instant::now(), line.to_owned()));
    }

    /// Clears the progress line so that further output starts on its own line.
    pub(crate) fn end(&mut self) {
        if self.is_terminal && self.shown.take().is_some() {
            _ = write!(io::stderr(), "{AGAIN}");
        }
    }
}

impl Steps {
    /// Runs one step.
    pub(crate) async fn step<T>(&self, name: &str, work: impl Future<Output = T>) -> T {
        self.awaited.borrow_mut().insert(name.to_owned());
        let outcome = work.await;
        self.awaited.borrow_mut().remove(name);
        *self.done.borrow_mut() += 1;
        outcome
    }

    /// Runs all steps, and shows progress if they take a while.
    pub(crate) async fn watched<T>(
        &self,
        noun: &'static str,
        total: usize,
        work: impl Future<Output = T>,
    ) -> T {
        let begun = Instant::now();
        let mut progress = Progress::new(io::stderr().is_terminal());
        let mut tally = Tally::new(noun);
        let mut looks = interval(LOOK_EVERY);
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                _ = looks.tick() => {
                    tally.note(begun.elapsed(), *self.done.borrow(), total as u64);
                    if begun.elapsed() >= QUIET {
                        progress.show(&tally.line(|| self.cause()));
                    }
                }
            }
        }
    }

    fn cause(&self) -> Option<String> {
        let awaited = self.awaited.borrow();
        awaited.first().map(|name| format!("{name} is awaited"))
    }
}

/// Also clears the line on an interruption.
impl Drop for Progress {
    fn drop(&mut self) {
        self.end();
    }
}
