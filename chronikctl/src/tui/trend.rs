//! Tracks a consumer group's consumption rate and whether its lag is growing.

use std::collections::VecDeque;

/// Recent samples of one consumer group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trend {
    /// Timestamp, total consumed, and lag.
    samples: VecDeque<(u64, i64, i64)>,
    pub(crate) consumed_per_s: f64,
    pub(crate) growth_per_s: f64,
}

const WINDOW_MS: u64 = 30_000;
/// Time without consumption after which a group with lag counts as stalled.
const STALLED_AFTER_MS: u64 = 15_000;

impl Trend {
    pub(crate) fn record(&mut self, at_ms: u64, committed: i64, lag: i64) {
        self.samples.push_back((at_ms, committed, lag));
        while self.samples.len() > 2 && self.samples[0].0 + WINDOW_MS < at_ms {
            self.samples.pop_front();
        }
        let (begin, first, before) = self.samples[0];
        let seconds = at_ms.saturating_sub(begin) as f64 / 1000.0;
        if seconds > 0.0 {
            self.consumed_per_s = (committed - first).max(0) as f64 / seconds;
            self.growth_per_s = (lag - before) as f64 / seconds;
        }
    }

    /// Whether the group was observed for long enough and consumed nothing.
    pub(crate) fn is_stalled(&self) -> bool {
        let (Some(first), Some(last)) = (self.samples.front(), self.samples.back()) else {
            return false;
        };
        last.0.saturating_sub(first.0) >= STALLED_AFTER_MS && last.1 == first.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_grows_when_consumption_is_slower_than_production() {
        let mut trend = Trend::default();
        trend.record(1_000, 100, 50);
        assert!((trend.consumed_per_s - 0.0).abs() < f64::EPSILON);
        trend.record(11_000, 200, 150);
        assert!((trend.consumed_per_s - 10.0).abs() < 1e-9);
        assert!((trend.growth_per_s - 10.0).abs() < 1e-9);
        assert!(!trend.is_stalled());
    }

    #[test]
    fn a_group_that_consumes_nothing_is_stalled() {
        let mut trend = Trend::default();
        (0..4).for_each(|second| trend.record(second * 5_000, 100, 50));
        assert!(trend.is_stalled());
        (4..12).for_each(|second| trend.record(second * 5_000, 100 + second as i64, 50));
        assert!(!trend.is_stalled());
    }
}
