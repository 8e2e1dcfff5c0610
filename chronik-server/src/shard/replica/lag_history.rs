//! Converts a follower's lag from entries to time.
//!
//! Entries carry no time of their own, so on its ticks the leader samples the last index of its log. A follower is as
//! far behind as the oldest sample that it has not reached.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Samples of the log's last index over time. Its size is bounded: older samples become sparser.
#[derive(Debug, Default)]
pub(super) struct LagHistory {
    samples: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    at: Instant,
    last_index: u64,
}

const MAX_SAMPLES: usize = 64;

impl LagHistory {
    /// Records the log's current last index.
    pub(super) fn record(&mut self, now: Instant, last: u64) {
        if self
            .samples
            .back()
            .is_some_and(|newest| newest.last_index >= last)
        {
            return;
        }

        // Drop every other sample, but never the oldest.
        if self.samples.len() == MAX_SAMPLES {
            let mut position = 0;
            self.samples.retain(|_| {
                position += 1;
                position % 2 == 1
            });
        }

        self.samples.push_back(Sample {
            at: now,
            last_index: last,
        });
    }

    pub(super) fn clear(&mut self) {
        self.samples.clear();
    }

    /// Returns the age of the oldest entry after `matched`.
    pub(super) fn lag(&self, now: Instant, matched: u64) -> Duration {
        let missed = self
            .samples
            .iter()
            .find(|sample| sample.last_index > matched);
        missed.map_or(Duration::ZERO, |sample| now - sample.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut history = LagHistory::default();
        history.record(at(0), 10);
        history.record(at(1), 10);
        history.record(at(2), 20);
        assert_eq!(history.lag(at(5), 20), Duration::ZERO);
        assert_eq!(history.lag(at(5), 19), Duration::from_secs(3));
        assert_eq!(history.lag(at(5), 3), Duration::from_secs(5));
        history.clear();
        assert_eq!(history.lag(at(5), 3), Duration::ZERO);
    }

    #[test]
    fn a_long_history_is_bounded_and_keeps_its_first_sample() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut history = LagHistory::default();
        for second in 0..10_000 {
            history.record(at(second), second + 1);
        }
        assert!(history.samples.len() <= MAX_SAMPLES);
        assert_eq!(history.lag(at(10_000), 0), Duration::from_secs(10_000));
    }
}
