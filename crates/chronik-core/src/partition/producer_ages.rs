//! Decides which producers of a partition no longer retry, so that they may be evicted before they expire.
//!
//! A producer that could not reach a leader is not idle, however long ago it wrote. So only a leader measures idle times,
//! on its monotonic clock, and only while it accepts batches. The entry that it proposes has offsets instead of times.

use std::collections::{BTreeSet, VecDeque};

use super::control::Eviction;
use super::log::Log;
use super::producers::PlannedEviction;
use crate::pool::Tenant;

/// Clients give up a batch after two to five minutes by default.
const IDLE_MS: u64 = 15 * 60_000;
/// A client retries no batch once its transaction has ended. This is the time for requests that were already under way:
/// a copy of a batch on an abandoned connection, or a grant of the coordinator.
const FINISHED_MS: u64 = 60_000;
/// A producer becomes evictable at most one part in this many of its idle time late.
const MARKS_PER_AGE: u64 = 4;
/// A search that finds no producer is repeated this many times in the idle time of a finished producer.
const SEARCHES_PER_AGE: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct ProducerAges {
    idle: Horizon,
    finished: Horizon,
    next_search_ms: u64,
}

/// Follows the offset below which all records have reached a certain age.
#[derive(Debug, Default)]
struct Horizon {
    below: i64,
    /// Oldest first. None of them has reached the age.
    marks: VecDeque<Mark>,
}

#[derive(Debug)]
struct Mark {
    high_watermark: i64,
    at_ms: u64,
}

impl ProducerAges {
    /// Notes how far the log has come, and returns the eviction that is due for these owners, if any. No producer needs
    /// to be idle for longer than `expiration_ms`, after which it would expire anyway.
    pub(super) fn plan_eviction(
        &mut self,
        log: &Log,
        owners: BTreeSet<Tenant>,
        now_ms: u64,
        expiration_ms: u64,
    ) -> Option<PlannedEviction> {
        let finished_ms = FINISHED_MS.min(expiration_ms);
        self.idle
            .advance(log.high_watermark(), now_ms, IDLE_MS.min(expiration_ms));
        self.finished
            .advance(log.high_watermark(), now_ms, finished_ms);
        if owners.is_empty() || now_ms < self.next_search_ms {
            return None;
        }

        let widest = Eviction {
            owners,
            idle_below: self.idle.below,
            finished_below: self.finished.below,
        };
        let planned = log.producers().plan_eviction(&widest, log.transactions());
        if planned.is_none() {
            self.next_search_ms = now_ms + finished_ms / SEARCHES_PER_AGE;
        }
        planned
    }
}

impl Horizon {
    fn advance(&mut self, high_watermark: i64, now_ms: u64, age_ms: u64) {
        while let Some(mark) = self
            .marks
            .pop_front_if(|mark| mark.at_ms + age_ms <= now_ms)
        {
            self.below = mark.high_watermark;
        }

        let needs_mark = match self.marks.back() {
            Some(newest) => {
                high_watermark > newest.high_watermark
                    && now_ms >= newest.at_ms + age_ms / MARKS_PER_AGE
            }
            None => high_watermark > self.below,
        };
        if needs_mark {
            self.marks.push_back(Mark {
                high_watermark,
                at_ms: now_ms,
            });
        }
    }
}

#[cfg(test)]
mod tests;
