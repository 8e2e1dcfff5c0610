//! Estimates how many freed segments are worth keeping as spares.
//!
//! Retention frees the segments of a whole interval at once. If they were deleted, each of their successors would have to
//! be written with zeros first, which nearly doubles the writes. The log will need about as many as it has used lately.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::limits::IDLE_AFTER;

/// The log is idle once it has not rolled for this many of its usual gaps, and for this fraction of the period.
const IDLE_GAPS: u32 = 4;
const IDLE_PERIOD_DIVISOR: u32 = 20;

#[derive(Debug)]
pub(super) struct SpareDemand {
    period: Duration,
    /// When the log has begun new segments within the period, oldest first.
    rolls: VecDeque<Instant>,
}

impl SpareDemand {
    /// The spares that an earlier process has left stand for what it used.
    pub(super) fn new(period: Duration, spares: usize, now: Instant) -> Self {
        Self {
            period,
            rolls: vec![now; spares].into(),
        }
    }

    pub(super) fn note_roll(&mut self, now: Instant) {
        self.rolls.push_back(now);
        self.rolls.retain(|at| *at + self.period >= now);
    }

    /// When the log will count as idle unless it rolls before then; `None` if it is idle already.
    pub(super) fn idle_at(&self) -> Option<Instant> {
        let first = *self.rolls.front()?;
        let last = *self.rolls.back()?;
        let usual_gap = (last - first) / u32::try_from(self.rolls.len()).unwrap_or(u32::MAX);
        let pause = (usual_gap * IDLE_GAPS).max(self.period / IDLE_PERIOD_DIVISOR);
        Some(last + pause.max(IDLE_AFTER))
    }

    /// Forgets the demand if the log has become idle, and returns whether it has.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let is_idle = self.idle_at().is_some_and(|at| at <= now);
        if is_idle {
            self.rolls.clear();
        }
        is_idle
    }

    pub(super) fn segments(&self) -> usize {
        self.rolls.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demand_is_that_of_one_period_until_the_log_is_idle() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut demand = SpareDemand::new(Duration::from_secs(600), 7, start);
        assert_eq!(demand.segments(), 7);

        for roll in 1..=100 {
            assert!(!demand.expire(at(roll * 20)));
            demand.note_roll(at(roll * 20));
        }
        assert_eq!(demand.segments(), 31);

        assert!(!demand.expire(at(2060)));
        assert!(demand.expire(at(2100)));
        assert_eq!(demand.segments(), 0);
    }
}
