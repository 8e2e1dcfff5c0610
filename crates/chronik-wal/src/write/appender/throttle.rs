//! Decides from the mover's backlog when the mover has to hurry, and when producers are slowed.
//!
//! The size of the backlog alone says little: a deletion or a lowered setting makes it huge at once, and the mover works it
//! off without any help. Only a backlog that grows shows that the disk cannot keep up.

use crate::limits::RATE_LIMIT_MIN_BYTES_PER_S;

/// The mover's rate until a round has measured it.
const ASSUMED_BYTES_PER_S: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct Throttle {
    /// A smaller backlog slows no producer, unless the disk is short.
    large_bytes: u64,
    /// A smaller backlog never does.
    min_bytes: u64,
    backlog_bytes: u64,
    /// The newest round, unless the mover has been idle since.
    round: Option<RoundStart>,
    moved_bytes_per_s: u64,
}

/// The backlog rises during a round and drops at its end, so its trend is measured from one round to the next.
#[derive(Debug, Clone, Copy)]
struct RoundStart {
    backlog_bytes: u64,
    round_bytes: u64,
    /// The backlog was smaller at the start of the previous round.
    has_grown: bool,
}

impl Throttle {
    pub(super) fn new(keep_bytes: u64, segment_bytes: u64) -> Self {
        let min_bytes = 2 * segment_bytes;
        Self {
            large_bytes: keep_bytes.max(min_bytes),
            min_bytes,
            backlog_bytes: 0,
            round: None,
            moved_bytes_per_s: ASSUMED_BYTES_PER_S,
        }
    }

    pub(super) fn backlog_bytes(&self) -> u64 {
        self.backlog_bytes
    }

    /// Sets the bytes that are due to move, including those of a running round.
    pub(super) fn set_backlog(&mut self, bytes: u64) {
        self.backlog_bytes = bytes;
    }

    pub(super) fn set_mover_rate(&mut self, bytes_per_s: u64) {
        self.moved_bytes_per_s = bytes_per_s;
    }

    pub(super) fn note_round(&mut self, round_bytes: u64) {
        let backlog_bytes = self.backlog_bytes;
        self.round = Some(RoundStart {
            backlog_bytes,
            round_bytes,
            has_grown: self
                .round
                .is_some_and(|last| backlog_bytes > last.backlog_bytes),
        });
    }

    /// Notes that nothing can move.
    pub(super) fn note_idle(&mut self) {
        self.round = None;
        self.backlog_bytes = 0;
    }

    pub(super) fn is_mover_behind(&self) -> bool {
        self.is_growing() && self.backlog_bytes > self.large_bytes / 2
    }

    /// The bytes per second to which producers are slowed.
    pub(super) fn rate_limit(&self, is_disk_short: bool) -> Option<u64> {
        let is_needed = if is_disk_short {
            self.backlog_bytes > self.min_bytes
        } else {
            self.backlog_bytes > self.large_bytes && self.is_growing()
        };
        if !is_needed {
            return None;
        }

        Some(self.moved_bytes_per_s.max(RATE_LIMIT_MIN_BYTES_PER_S))
    }

    fn is_growing(&self) -> bool {
        let Some(round) = self.round else {
            return false;
        };

        // A slow round need not be waited for, once more has become due than it will take away.
        round.has_grown || self.backlog_bytes > round.backlog_bytes + round.round_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 100 << 20;

    /// A throttle with a window of 100 bytes, after rounds of 50 bytes that began with these backlogs.
    fn after_rounds(backlogs: &[u64]) -> Throttle {
        let mut throttle = Throttle::new(100, 10);
        throttle.set_mover_rate(RATE);
        for backlog in backlogs {
            throttle.set_backlog(*backlog);
            throttle.note_round(50);
        }
        throttle
    }

    #[test]
    fn a_shrinking_backlog_slows_no_producer_unless_the_disk_is_short() {
        let mut throttle = after_rounds(&[]);
        for backlog in (1000..=100_000).rev().step_by(10) {
            throttle.set_backlog(backlog);
            throttle.note_round(50);
            assert_eq!(throttle.rate_limit(false), None);

            // Producers add less during the round than it moves.
            throttle.set_backlog(backlog + 40);
            assert_eq!(throttle.rate_limit(false), None);
            assert!(!throttle.is_mover_behind());
            assert_eq!(throttle.rate_limit(true), Some(RATE));
        }

        throttle.note_idle();
        assert_eq!(throttle.rate_limit(true), None);
    }

    #[test]
    fn a_growing_backlog_hurries_the_mover_and_then_slows_producers_to_its_rate() {
        let early = after_rounds(&[50, 80]);
        assert!(early.is_mover_behind());
        assert_eq!(early.rate_limit(false), None);

        assert_eq!(after_rounds(&[80, 110]).rate_limit(false), Some(RATE));
        assert_eq!(after_rounds(&[80, 9000]).rate_limit(false), Some(RATE));
        assert_eq!(after_rounds(&[80, 9000, 8990]).rate_limit(false), None);
    }

    #[test]
    fn growth_shows_before_a_slow_round_ends() {
        let mut throttle = after_rounds(&[500]);
        throttle.set_backlog(551);
        assert_eq!(throttle.rate_limit(false), Some(RATE));
    }
}
