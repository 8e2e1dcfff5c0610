//! Tracks the rate, remaining time and stalls of counted work. This module does not read the clock.

use std::time::Duration;

use super::{duration_ms, plural};

#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Singular name of the counted item.
    noun: &'static str,
    done: u64,
    total: u64,
    now: Duration,
    moved_on: Duration,
}

/// Time without progress after which work counts as stalled.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(10);

impl Tally {
    pub(crate) fn new(noun: &'static str) -> Tally {
        Tally {
            noun,
            done: 0,
            total: 0,
            now: Duration::ZERO,
            moved_on: Duration::ZERO,
        }
    }

    /// Records the progress at the given time since the start.
    pub(crate) fn note(&mut self, now: Duration, done: u64, total: u64) {
        if done != self.done {
            self.moved_on = now;
        }
        (self.now, self.done, self.total) = (now, done, total);
    }

    /// Returns one line with progress, rate and remaining time, or the cause of a stall.
    pub(crate) fn line(&self, cause: impl FnOnce() -> Option<String>) -> String {
        let mut line = format!("{} of {}", self.done, plural(self.total, self.noun));
        let silence = self.now.saturating_sub(self.moved_on);
        if silence >= STALLED_AFTER {
            return line + &stalled(silence, cause());
        }
        let rate = self.done as f64 / self.now.as_secs_f64();
        if self.done > 0 && rate.is_finite() {
            let left = self.total.saturating_sub(self.done) as f64 / rate;
            line.push_str(&format!(", {rate:.1}/s, about {left:.0}s left"));
        }
        line
    }
}

/// Returns the suffix for the progress line of stalled work.
pub(crate) fn stalled(silence: Duration, cause: Option<String>) -> String {
    let ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
    let cause = cause.unwrap_or_else(|| "no cause is known".to_owned());
    format!(", STALLED for {}: {cause}", duration_ms(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_counted_has_a_rate_an_end_and_a_cause_to_stand_still() {
        let at = Duration::from_secs;
        let cause = || Some("node 2 does not answer".to_owned());
        let mut tally = Tally::new("group");
        tally.note(at(1), 0, 10);
        assert_eq!(tally.line(cause), "0 of 10 groups");
        tally.note(at(4), 2, 10);
        assert_eq!(tally.line(cause), "2 of 10 groups, 0.5/s, about 16s left");
        tally.note(at(14), 2, 10);
        let expected = "2 of 10 groups, STALLED for 10.0s: node 2 does not answer";
        assert_eq!(tally.line(cause), expected);
        assert!(tally.line(|| None).ends_with("no cause is known"));
        tally.note(at(15), 3, 10);
        assert!(!tally.line(cause).contains("STALLED"));
    }
}
