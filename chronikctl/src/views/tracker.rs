//! Tracks an operation's rate, remaining time and stalls. This module does not read the clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use chronik_admin::v1::Operation;

use crate::output::{STALLED_AFTER, bytes, duration_ms, plural, stalled};

/// Bytes copied over time; times are relative to an arbitrary origin.
#[derive(Clone, Debug, Default)]
pub(crate) struct RateTracker {
    /// Partitions that were seen being reassigned.
    seen: BTreeMap<String, Copied>,
    samples: VecDeque<(Duration, u64)>,
    entries: u64,
    advanced_at: Option<Duration>,
    done_partitions: u64,
}

/// Copy progress of one partition. Entries are counted; bytes are estimated proportionally.
#[derive(Clone, Copy, Debug)]
struct Copied {
    entries: u64,
    entries_total: u64,
    bytes: u64,
    bytes_total: u64,
}

/// Sliding window over which the rate is measured.
const WINDOW: Duration = Duration::from_secs(10);

impl RateTracker {
    /// Records the operation's current progress.
    pub(crate) fn record(&mut self, now: Duration, operation: &Operation) {
        // A reassignment that is no longer listed is complete.
        let listed: BTreeSet<&String> = operation
            .reassignments
            .iter()
            .map(|reassignment| &reassignment.group)
            .collect();
        for (name, copied) in &mut self.seen {
            if !listed.contains(name) {
                copied.entries = copied.entries_total;
                copied.bytes = copied.bytes_total;
            }
        }

        // If a partition's leader is unreachable, keep the last known progress. Kafka tells only bytes.
        for reassignment in &operation.reassignments {
            if let Some(entries) = reassignment.entries_done.or(reassignment.bytes_done)
                && let Some(entries_total) = reassignment.entries_total.or(reassignment.bytes_total)
            {
                let copied = Copied {
                    entries,
                    entries_total,
                    bytes: reassignment.bytes_done.unwrap_or(0),
                    bytes_total: reassignment.bytes_total.unwrap_or(0),
                };
                self.seen.insert(reassignment.group.clone(), copied);
            }
        }

        let entries = self.sum(|copied| copied.entries);
        let is_further = entries > self.entries || operation.done > self.done_partitions;
        // A paused operation does not count as stalled.
        if is_further || operation.paused || self.advanced_at.is_none() {
            self.advanced_at = Some(now);
        }

        self.entries = entries;
        self.done_partitions = operation.done;
        self.samples
            .push_back((now, self.sum(|copied| copied.bytes)));

        while self.samples.len() > 2
            && self
                .samples
                .front()
                .is_some_and(|(at, _)| now.saturating_sub(*at) > WINDOW)
        {
            self.samples.pop_front();
        }
    }

    /// Bytes per second.
    pub(crate) fn rate(&self) -> u64 {
        let (Some((begin, first)), Some((end, last))) = (self.samples.front(), self.samples.back())
        else {
            return 0;
        };
        let seconds = end.saturating_sub(*begin).as_secs_f64();
        if seconds > 0.0 {
            (last.saturating_sub(*first) as f64 / seconds) as u64
        } else {
            0
        }
    }

    /// Estimated time remaining at the current rate.
    pub(crate) fn eta(&self) -> Option<Duration> {
        let total = self.sum(|copied| copied.bytes_total);
        let missing = total.saturating_sub(self.sum(|copied| copied.bytes));
        match (self.rate(), missing) {
            (_, 0) | (0, _) => None,
            (rate, missing) => Some(Duration::from_secs(missing.div_ceil(rate))),
        }
    }

    /// Returns the time without progress, if it has reached the stall threshold.
    pub(crate) fn stalled(&self) -> Option<Duration> {
        let (now, _) = self.samples.back()?;
        let idle = now.saturating_sub(self.advanced_at?);
        if idle >= STALLED_AFTER {
            Some(idle)
        } else {
            None
        }
    }

    /// Returns one line with progress, rate, remaining time and any blocker.
    pub(crate) fn line(&self, operation: &Operation) -> String {
        let id = operation.operation_id;
        let done = operation.done;
        let partitions = operation.partitions;
        let mut line = format!("operation {id}: {done}/{}", plural(partitions, "partition"));
        if operation.reassignments.is_empty() {
            return line;
        }

        let copied = bytes(self.sum(|copied| copied.bytes));
        let total = bytes(self.sum(|copied| copied.bytes_total));
        line.push_str(&format!(", {copied} of {total}"));
        if operation.paused {
            line.push_str(", paused");
            return line;
        }

        if let Some(left) = self.eta() {
            let ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
            let rate = bytes(self.rate());
            line.push_str(&format!(", {rate}/s, {} left", duration_ms(ms)));
        }

        if let Some(idle) = self.stalled() {
            let causes = operation
                .reassignments
                .iter()
                .filter(|reassignment| !reassignment.waiting_for.is_empty());
            let cause = causes
                .map(|reassignment| format!("{}: {}", reassignment.group, reassignment.waiting_for))
                .next();
            line.push_str(&stalled(idle, cause.as_deref()));
        }

        line
    }

    fn sum(&self, field: impl Fn(&Copied) -> u64) -> u64 {
        self.seen.values().map(field).sum()
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::ReassignmentProgress;

    use super::*;

    fn operation(done: u64, entries_done: u64, waiting_for: &str) -> Operation {
        let reassignment = ReassignmentProgress {
            group: "orders/0".to_owned(),
            entries_total: Some(1000),
            entries_done: Some(entries_done),
            bytes_total: Some(10 << 20),
            bytes_done: Some((entries_done << 20) / 100),
            waiting_for: waiting_for.to_owned(),
            ..ReassignmentProgress::default()
        };
        Operation {
            operation_id: 7,
            partitions: 2,
            done,
            reassignments: vec![reassignment],
            ..Operation::default()
        }
    }

    #[test]
    fn rate_and_eta_use_the_recent_window() {
        let at = Duration::from_secs;
        let mut tracker = RateTracker::default();
        tracker.record(at(0), &operation(0, 100, ""));
        assert_eq!((tracker.rate(), tracker.eta()), (0, None));
        tracker.record(at(4), &operation(0, 500, ""));
        assert_eq!(tracker.rate(), 1 << 20);
        assert_eq!(
            tracker.line(&operation(0, 500, "")),
            "operation 7: 0/2 partitions, 5.0 MiB of 10.0 MiB, 1.0 MiB/s, 5.0s left"
        );
    }

    #[test]
    fn a_stalled_operation_shows_its_cause() {
        let mut tracker = RateTracker::default();
        let blocked = operation(1, 500, "node 4 is unreachable");
        for second in 0..=12 {
            tracker.record(Duration::from_secs(second), &blocked);
        }

        let line = tracker.line(&blocked);
        assert!(
            line.ends_with("STALLED for 12.0s: orders/0: node 4 is unreachable"),
            "{line}"
        );

        tracker.record(Duration::from_secs(13), &operation(1, 501, ""));
        assert_eq!(tracker.stalled(), None);
        let over = Operation {
            done: 2,
            reassignments: Vec::new(),
            ..blocked
        };
        tracker.record(Duration::from_secs(14), &over);
        assert_eq!(tracker.line(&over), "operation 7: 2/2 partitions");
    }
}
