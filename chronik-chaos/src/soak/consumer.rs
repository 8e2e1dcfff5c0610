//! The consumer of a soak: reads every record once for the checker, and checks that retention deletes only old ones.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::history::{Action, Isolation, Name, Poll, PollMode, Record};

use super::clients::{CALL_TIMEOUT, Clients, NodeConnection};
use crate::kafka::{EARLIEST, Fetched, error_code, fetch_all, list_offsets};
use crate::workload::runs_of;

/// Minimum time between two fetches from one node.
const ROUND: Duration = Duration::from_millis(250);
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(50);
/// For one partition, and for the whole response.
pub(super) const FETCH_BYTES: (i32, i32) = (64 << 10, 16 << 20);

pub(super) fn consume(clients: &Clients) {
    let mut consumer = Consumer {
        clients,
        proc: clients.journal.next_proc(),
        unexpired: Unexpired::new(clients.spec.retention.0, clients.topics.len()),
    };
    let starts = clients
        .topics
        .iter()
        .map(|topic| (topic.partition.clone(), Some(0)));
    consumer.record(Action::Assign(starts.collect()));

    let mut nodes = clients.connections();
    while !clients.is_stopped() {
        let begun = Instant::now();
        consumer
            .unexpired
            .note(clients.journal.clock.elapsed(), || {
                clients.backlog().due_ends()
            });
        for node in &mut nodes {
            consumer.fetch_from(node);
        }
        sleep(ROUND.saturating_sub(begun.elapsed()));
    }
}

struct Consumer<'a> {
    clients: &'a Clients,
    proc: u32,
    unexpired: Unexpired,
}

impl Consumer<'_> {
    fn fetch_from(&self, node: &mut NodeConnection) {
        let topics = &self.clients.topics;
        let led: Vec<usize> = (0..topics.len())
            .filter(|index| topics[*index].is_led_by(node.node))
            .collect();
        if led.is_empty() {
            return;
        }

        let positions = led.iter().map(|index| &topics[*index]);
        let positions =
            positions.map(|topic| ((topic.name.as_str(), 0), topic.read_end.load(Relaxed)));
        let positions: Vec<_> = positions.collect();
        let Ok(results) = fetch_all(
            &mut node.connection,
            &positions,
            FETCH_BYTES,
            FETCH_WAIT,
            CALL_TIMEOUT,
        ) else {
            return self.clients.request_metadata();
        };

        let mut records = Vec::new();
        for (index, fetched) in led.into_iter().zip(results) {
            match fetched.error {
                error_code::NONE => records.extend(self.read(node.node, index, &fetched)),
                error_code::OFFSET_OUT_OF_RANGE => self.skip_deleted(node, index),
                _ => self.clients.request_metadata(),
            }
        }

        if !records.is_empty() {
            self.record(Action::Poll(Poll {
                op: self.clients.journal.next_operation(),
                mode: PollMode::Assign,
                group: None,
                generation: None,
                isolation: Isolation::Uncommitted,
                transaction: None,
                records,
                high_watermarks: Vec::new(),
            }));
        }
    }

    fn read(&self, node: u32, index: usize, fetched: &Fetched) -> Option<(Name, Vec<Record>)> {
        let topic = &self.clients.topics[index];
        self.check_log_start(node, index, u64::try_from(fetched.log_start).unwrap_or(0));
        let position = topic.read_end.load(Relaxed);
        let Some((records, next)) = runs_of(fetched, position, self.clients.run, topic.hash) else {
            let text = format!(
                "{} has a damaged batch after offset {position}",
                topic.partition
            );
            self.clients.report_violation(node, "damaged-batch", text);
            return None;
        };
        topic.read_end.store(next, Relaxed);
        if records.is_empty() {
            return None;
        }
        Some((topic.partition.clone(), records))
    }

    /// Continues at the log start offset, if that has overtaken the consumer.
    fn skip_deleted(&self, node: &mut NodeConnection, index: usize) {
        let topic = &self.clients.topics[index];
        let Ok(Ok(start)) = list_offsets(
            &mut node.connection,
            (&topic.name, 0),
            EARLIEST,
            CALL_TIMEOUT,
        ) else {
            return self.clients.request_metadata();
        };

        self.check_log_start(node.node, index, start);
        let position = topic.read_end.fetch_max(start, Relaxed);
        if start > position {
            self.clients
                .unread_records
                .fetch_add(start - position, Relaxed);
            self.record(Action::Seek(vec![(topic.partition.clone(), Some(start))]));
        }
    }

    fn check_log_start(&self, node: u32, index: usize, start: u64) {
        let topic = &self.clients.topics[index];
        if start <= topic.log_start.fetch_max(start, Relaxed) {
            return;
        }

        let now = self.clients.journal.clock.elapsed();
        if let Some(first) = self
            .unexpired
            .first_offset(index, now)
            .filter(|first| start > *first)
        {
            let text = format!(
                "{} begins at offset {start}, although the records from {first} on have not expired",
                topic.partition
            );
            self.clients.report_violation(node, "lost-start", text);
        }
    }

    fn record(&self, action: Action) {
        self.clients.journal.record(self.proc, action);
    }
}

/// Knows which records retention must not have deleted yet.
struct Unexpired {
    retention: Duration,
    /// The time between two marks, and the tolerance for adjustments of the wall clock.
    step: Duration,
    /// A time, and for each topic an offset from which all records have a later timestamp.
    marks: VecDeque<(Duration, Vec<u64>)>,
}

impl Unexpired {
    fn new(retention: Duration, topics: usize) -> Unexpired {
        Unexpired {
            retention,
            step: retention / 20,
            marks: VecDeque::from([(Duration::ZERO, vec![0; topics])]),
        }
    }

    /// `due_ends` is called after `now`, and a record gets its timestamp after it is due.
    fn note(&mut self, now: Duration, due_ends: impl FnOnce() -> Vec<u64>) {
        self.marks.retain(|(at, _)| *at + self.retention > now);
        if self
            .marks
            .back()
            .is_none_or(|(at, _)| *at + self.step <= now)
        {
            self.marks.push_back((now, due_ends()));
        }
    }

    fn first_offset(&self, topic: usize, now: Duration) -> Option<u64> {
        let mut marks = self.marks.iter();
        let (_, offsets) = marks.find(|(at, _)| *at + self.retention > now + self.step)?;
        Some(offsets[topic])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_near_or_past_their_retention_may_be_deleted() {
        let mut unexpired = Unexpired::new(Duration::from_secs(600), 1);
        // One record a second, whose offset is its time.
        for second in 0..5_000u64 {
            let now = Duration::from_secs(second);
            unexpired.note(now, || vec![second]);
            let first = unexpired.first_offset(0, now).unwrap();
            let allowed = second.saturating_sub(600)..=second.saturating_sub(540);
            assert!(allowed.contains(&first), "{first} at {second}");
            assert!(unexpired.marks.len() <= 21);
        }
    }
}
