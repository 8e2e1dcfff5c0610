//! Reads an offset range of a topic after the load and reports its records to the verifier.

use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Message};

use super::end_offsets::EndOffsetTracker;
use super::reader::assigned;
use super::verifier::{READ_BATCH, ReadRecord, VerifierEvent, decode_header};
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::signals::Signals;
use crate::topic::Offsets;
use crate::workload::read_stamp;

const POLL_SLICE: Duration = Duration::from_millis(50);

/// The offset ranges to read, and the run to verify.
pub(crate) struct ReadBack<'a> {
    pub(crate) client: &'a ClientSettings,
    pub(crate) from: &'a Offsets,
    /// Exclusive.
    pub(crate) to: &'a Offsets,
    /// The run whose records count; `None` means all runs.
    pub(crate) run: Option<u64>,
    pub(crate) partition_indexes: &'a BTreeMap<String, u32>,
    /// Maximum time without a record.
    pub(crate) max_wait: Duration,
    pub(crate) signals: &'a Signals,
}

/// How far the read-back got.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) records: u64,
    /// Number of offsets not reached: an upper bound on the unread records. `None` if unknown.
    pub(crate) unread: Option<u64>,
    /// Why some offsets were not reached.
    pub(crate) problem: Option<String>,
}

impl Outcome {
    /// Combines the outcomes of two ranges.
    pub(crate) fn and(self, next: Self) -> Self {
        let unread = match (self.unread, next.unread) {
            (Some(first), Some(second)) => Some(first + second),
            _ => None,
        };
        Self {
            records: self.records + next.records,
            unread,
            problem: self.problem.or(next.problem),
        }
    }

    pub(crate) fn unknown(problem: String) -> Self {
        Self {
            records: 0,
            unread: None,
            problem: Some(problem),
        }
    }
}

impl ReadBack<'_> {
    /// Reads until the end offsets, the idle timeout or an interrupt.
    pub(crate) fn run(&self, verifier: &SyncSender<VerifierEvent>) -> Result<Outcome, BenchError> {
        let mut ends = EndOffsetTracker::new(self.from, self.to);
        if ends.are_reached() {
            return Ok(Outcome::default());
        }

        let (statistics, _unused) = sync_channel(1);
        let group = format!("chronik-bench-read-back-{:x}", self.run.unwrap_or(0));
        let client = self.client.clone().without_commits();
        let consumer = assigned(&client, &group, &ends.positions(), statistics)?;
        let mut batch = Vec::new();
        let mut records = 0;
        let mut last_record = Instant::now();
        let mut last_error = None;
        let mut problem = None;
        while !ends.are_reached() && problem.is_none() {
            let polled = consumer.poll(POLL_SLICE);
            let now = Instant::now();
            match polled {
                Some(Ok(message)) => {
                    last_record = now;
                    last_error = None;
                    let partition_key = (message.topic().to_owned(), message.partition());
                    if self
                        .to
                        .get(&partition_key)
                        .is_some_and(|end| message.offset() < *end)
                    {
                        records += 1;
                        batch.push(self.record(&message));
                    }
                    if batch.len() >= READ_BATCH {
                        let _ = verifier.send(VerifierEvent::Read(std::mem::take(&mut batch)));
                    }
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => ends.on_eof(partition, now),
                Some(Err(error)) => last_error = Some(error),
                None => {}
            }

            ends.poll_positions(&consumer, now);
            problem = self.reason_to_end(now - last_record, last_error.as_ref());
        }

        let _ = verifier.send(VerifierEvent::Read(batch));
        Ok(Outcome {
            records,
            unread: Some(ends.unread()),
            problem: if ends.are_reached() { None } else { problem },
        })
    }

    fn reason_to_end(&self, idle: Duration, error: Option<&KafkaError>) -> Option<String> {
        if self.signals.is_over() {
            return Some("reading was interrupted".to_owned());
        }
        if idle <= self.max_wait {
            return None;
        }
        let message = match error {
            Some(error) => format!("no record received for {:?}: {error}", self.max_wait),
            None => format!("no record received for {:?}", self.max_wait),
        };
        Some(message)
    }

    fn record(&self, message: &BorrowedMessage<'_>) -> ReadRecord {
        let first = self
            .partition_indexes
            .get(message.topic())
            .copied()
            .unwrap_or(0);
        let found = match self.run {
            Some(run) => decode_header(message, run),
            None => read_stamp(message),
        };

        ReadRecord {
            partition: first + message.partition() as u32,
            offset: message.offset() as u64,
            run: found.as_ref().map_or(0, |header| header.run),
            found: found.map(|header| header.value),
        }
    }
}
