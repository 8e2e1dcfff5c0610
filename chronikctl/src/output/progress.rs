//! Shows progress on standard error: one updating line on a terminal, and an occasional line otherwise.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::interval;

use super::{IS_MUTED, duration_ms, escape, note, plural};

/// A progress line, which is cleared when it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    /// When the count last changed.
    advanced_at: Instant,
    /// The last line printed without a terminal, where `indicatif` draws nothing.
    logged: Option<(Instant, String)>,
}

/// Tracks a multi-step task: how many steps are done, and which are pending.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    done: Cell<u64>,
    pending: RefCell<BTreeSet<String>>,
}

/// Progress is shown only for work that takes longer than this.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_secs(2);
/// Time without progress after which work counts as stalled.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between lines when not on a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

impl Progress {
    pub(crate) fn new() -> Progress {
        let style = ProgressStyle::with_template("{msg}").expect("the template is valid");
        Progress {
            bar: ProgressBar::no_length().with_style(style),
            advanced_at: Instant::now(),
            logged: None,
        }
    }

    pub(crate) fn show(&mut self, line: &str) {
        if IS_MUTED.load(Ordering::Relaxed) {
            return;
        }

        if !self.bar.is_hidden() {
            if self.bar.is_finished() {
                self.bar.reset();
            }
            self.bar.set_message(escape(line, &[]));
        } else if self
            .logged
            .as_ref()
            .is_none_or(|(at, last)| at.elapsed() >= LOG_INTERVAL && last != line)
        {
            note(line);
            self.logged = Some((Instant::now(), line.to_owned()));
        }
    }

    /// Shows counted work with its rate and remaining time, or with the cause of a stall.
    pub(crate) fn show_count(&mut self, done: u64, total: u64, noun: &str, cause: Option<&str>) {
        if done != self.bar.position() {
            self.advanced_at = Instant::now();
        }
        self.bar.set_length(total);
        self.bar.set_position(done);
        if self.bar.elapsed() >= PROGRESS_DELAY {
            let count = format!("{done} of {}", plural(total, noun));
            self.show(&(count + &self.outlook(self.advanced_at.elapsed(), cause)));
        }
    }

    fn outlook(&self, idle: Duration, cause: Option<&str>) -> String {
        let rate = self.bar.per_sec();
        let left = self.bar.eta().as_secs();
        match (idle >= STALLED_AFTER, self.bar.position()) {
            (true, _) => stalled(idle, cause),
            (false, 0) => String::new(),
            (false, _) => format!(", {rate:.1}/s, about {left}s left"),
        }
    }

    /// Clears the progress line so that further output starts on its own line.
    pub(crate) fn end(&mut self) {
        self.bar.finish_and_clear();
    }
}

impl Steps {
    /// Runs one step.
    pub(crate) async fn step<T>(&self, name: &str, work: impl Future<Output = T>) -> T {
        self.pending.borrow_mut().insert(name.to_owned());
        let outcome = work.await;
        self.pending.borrow_mut().remove(name);
        self.done.set(self.done.get() + 1);
        outcome
    }

    /// Runs all steps, and shows progress if they take a while.
    pub(crate) async fn with_progress<T>(&self, total: usize, work: impl Future<Output = T>) -> T {
        let mut progress = Progress::new();
        let mut ticks = interval(REFRESH_INTERVAL);
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                _ = ticks.tick() => {
                    let cause = self.pending.borrow().first().map(|name| format!("waiting for {name}"));
                    progress.show_count(self.done.get(), total as u64, "request", cause.as_deref());
                }
            }
        }
    }
}

/// Returns the suffix for the progress line of stalled work.
pub(crate) fn stalled(idle: Duration, cause: Option<&str>) -> String {
    let ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
    format!(
        ", STALLED for {}: {}",
        duration_ms(ms),
        cause.unwrap_or("cause unknown")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counted_work_shows_its_rate_or_the_cause_of_a_stall() {
        let cause = Some("node 2 is unreachable");
        let mut progress = Progress::new();
        progress.show_count(0, 10, "request", cause);
        assert_eq!(progress.outlook(Duration::ZERO, cause), "");

        progress.show_count(2, 10, "request", cause);
        assert!(progress.outlook(Duration::ZERO, cause).ends_with("s left"));
        let expected = ", STALLED for 10.0s: node 2 is unreachable";
        assert_eq!(progress.outlook(STALLED_AFTER, cause), expected);
        assert!(
            progress
                .outlook(STALLED_AFTER, None)
                .ends_with("cause unknown")
        );
    }
}
