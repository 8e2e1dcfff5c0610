//! The uncleanable head of a log: its newest batches, which a pass leaves alone so that consumers see every update.
//!
//! Kafka never compacts its active segment. It rolls that segment when a new batch would take it beyond `segment.bytes`,
//! or has a timestamp more than `segment.ms` after that of its first batch. A partition here has no segments of its own,
//! so the head is the longest active segment that those rules allow: it begins at the first batch at which a segment
//! could have begun without being rolled since. That follows from the log alone, so it needs no state on disk, and a
//! restart or another leader does not change it.

use crate::catalog::topic_config::CompactionConfig;

/// Decides where the head begins, for one pass.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub(super) config: CompactionConfig,
    /// Whether a dirty record has waited for `max.compaction.lag.ms`.
    pub(super) is_late: bool,
    pub(super) now_ms: i64,
}

impl Head {
    /// Whether the head begins at a batch, given that it begins at no earlier one. `bytes_to_end` is the size of the
    /// batch and of everything after it.
    ///
    /// `later_timestamp` is the newest one that is known among the batches after it. An earlier batch must not count:
    /// one record from a clock that is ahead would otherwise leave the log without a head.
    pub fn begins_at(&self, timestamp: i64, later_timestamp: i64, bytes_to_end: u64) -> bool {
        let config = &self.config;
        if bytes_to_end > config.segment_bytes {
            return false;
        }
        if elapsed_ms(timestamp, later_timestamp) > config.segment_ms {
            return false;
        }
        if !self.is_late {
            return true;
        }

        // The maximum lag goes by the clock, so that it holds on an idle log too. If the pass took only the records that
        // are late, the next ones would be late at once, and a busy log would be rewritten at every check. A timestamp
        // far in the future must not postpone the pass either.
        timestamp.abs_diff(self.now_ms) <= config.max_lag_ms / 2
    }
}

/// The time from one timestamp to another; 0 if they are in the wrong order.
pub(super) fn elapsed_ms(from: i64, to: i64) -> u64 {
    to.saturating_sub(from).max(0).unsigned_abs()
}
