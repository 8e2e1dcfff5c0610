//! Lets several shards take one checkpoint.
//!
//! A checkpoint holds the state of every Raft group as of one position of the WAL. So a shard that has contributed its
//! states submits no records until the last shard has done the same. It goes on with everything else meanwhile.

use std::time::Duration;

use chronik_fault::injected;

use crate::time::Time;

/// One attempt to take a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round(u64);

/// See the module documentation.
#[derive(Debug)]
pub struct CheckpointBarrier<T> {
    shards: usize,
    round: Round,
    /// The shards that have yet to contribute to the latest round, even if it was abandoned.
    missing: usize,
    /// `None` once the latest round has ended.
    deadline: Option<T>,
    timeout: Duration,
    has_failed: bool,
}

/// How long shards hold back their records for a slow one. It doubles with each round that is abandoned, so that an
/// overloaded node still takes checkpoints.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_TIMEOUT: Duration = Duration::from_secs(8);

impl<T: Time> CheckpointBarrier<T> {
    pub fn new(shards: usize) -> Self {
        CheckpointBarrier {
            shards,
            round: Round(0),
            missing: 0,
            deadline: None,
            timeout: MIN_TIMEOUT,
            has_failed: false,
        }
    }

    /// Begins no round until every shard has contributed to the last, so a frozen shard delays the others only once.
    pub fn begin(&mut self, now: T) -> Option<Round> {
        if self.missing > 0 {
            return None;
        }
        self.round.0 += 1;
        self.missing = self.shards;
        self.deadline = Some(now + self.timeout);
        self.has_failed = false;
        Some(self.round)
    }

    /// A shard has submitted all its records and contributed its states. Returns whether to take the checkpoint now,
    /// before any other call.
    pub fn arrive(&mut self) -> bool {
        self.missing -= 1;
        let is_last = self.missing == 0 || injected!(CheckpointByFastestShard);
        let is_complete = is_last && self.deadline.take().is_some();
        if is_complete {
            self.timeout = MIN_TIMEOUT;
        }
        is_complete
    }

    /// Whether a shard that contributed to `round` must still hold back its records. Abandons a round that is overdue.
    pub fn holds(&mut self, round: Round, now: T) -> bool {
        if self.deadline.take_if(|deadline| now >= *deadline).is_some() {
            self.timeout = (self.timeout * 2).min(MAX_TIMEOUT);
            self.has_failed = true;
        }
        round == self.round && self.deadline.is_some()
    }

    /// The WAL did not accept the checkpoint of the latest round.
    pub fn on_rejected(&mut self) {
        self.has_failed = true;
    }

    /// Whether the latest round has ended without a checkpoint.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }
}
