//! The only place that prints.
#![expect(
    clippy::print_stderr,
    reason = "this module is the program's only output"
)]

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Reports the progress of a run.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    is_quiet: bool,
    last_second: AtomicU64,
}

impl Progress {
    pub(crate) fn new(is_quiet: bool) -> Progress {
        Progress {
            is_quiet,
            last_second: AtomicU64::new(0),
        }
    }

    pub(crate) fn log(&self, text: &str) {
        if !self.is_quiet {
            eprintln!("  {text}");
        }
    }

    /// A line every five seconds.
    pub(crate) fn tick(&self, elapsed: Duration, acked: u64, faults: usize) {
        let second = elapsed.as_secs();
        let last = self.last_second.load(Ordering::Relaxed);
        if second >= last + 5 {
            self.last_second.store(second, Ordering::Relaxed);
            self.log(&format!(
                "{second:>4} s  {} acknowledged, {}",
                count_noun(acked, "batch"),
                count_noun(faults as u64, "active fault")
            ));
        }
    }
}

pub(crate) fn line(text: impl Display) {
    // The reader may have closed the pipe; the exit code and the files still count.
    _ = writeln!(io::stdout(), "{text}");
}

pub(crate) fn stderr_line(text: impl Display) {
    eprintln!("chronik-chaos: {text}");
}

/// An error with all its causes.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

/// Formats a count with its noun, such as `1 batch` or `2 batches`.
pub(crate) fn count_noun(count: u64, noun: &str) -> String {
    if count == 1 {
        return format!("1 {noun}");
    }

    let ending = if noun.ends_with("tch") { "es" } else { "s" };
    format!("{count} {noun}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noun_agrees_with_its_count() {
        assert_eq!(count_noun(0, "record"), "0 records");
        assert_eq!(count_noun(1, "fetch"), "1 fetch");
        assert_eq!(count_noun(2, "fetch"), "2 fetches");
    }
}
