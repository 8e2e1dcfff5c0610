//! One consuming thread: assigned partitions, explicit positions, every record counted and, where it can be, timed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::delivery::client_error_name;
use super::end_offsets::{EndOffsetTracker, positions};
use super::shared::Shared;
use super::verifier::{READ_BATCH, ReadRecord, VerifierEvent, decode_header};
use crate::client::ClientSettings;
use crate::clock::Clock;
use crate::error::BenchError;
use crate::recorder::{Recorder, Tag};
use crate::topic::Offsets;

const POLL_SLICE: Duration = Duration::from_millis(20);
const RATE_SLICE: Duration = Duration::from_millis(1);

/// Forwards statistics and suppresses librdkafka's log.
pub(crate) struct ReaderContext {
    pub(crate) statistics: SyncSender<Vec<u8>>,
}

/// A consumer and the state of its thread.
pub(crate) struct Reader {
    pub(crate) consumer: Arc<BaseConsumer<ReaderContext>>,
    pub(crate) from: Offsets,
    /// The end offsets at which reading stops, if any.
    pub(crate) ends: Option<EndOffsetTracker>,
    pub(crate) state: ReaderState,
}

/// State for processing received records.
pub(crate) struct ReaderState {
    pub(crate) shared: Arc<Shared>,
    pub(crate) recorder: Recorder,
    pub(crate) verifier: Option<SyncSender<VerifierEvent>>,
    /// The verifier's index of each topic's first partition.
    pub(crate) partition_indexes: BTreeMap<String, u32>,
    /// Whether records of this run are timed.
    pub(crate) times: bool,
    /// Messages per second, if it is limited.
    pub(crate) rate: Option<f64>,
    pub(crate) status: Arc<ReaderStatus>,
    pub(crate) batch: Vec<ReadRecord>,
}

/// Status of a reader, which the main thread may read at any time.
#[derive(Debug, Default)]
pub(crate) struct ReaderStatus {
    pub(crate) group: u32,
    pub(crate) consumed: AtomicU64,
    /// Records of this run.
    pub(crate) own: AtomicU64,
    /// All records that existed when the load began have been read.
    pub(crate) is_at_end: AtomicBool,
    /// The offsets at which the reader stopped.
    pub(crate) stopped_at: OnceLock<Offsets>,
}

/// Makes a consumer that reads these partitions from these offsets.
pub(crate) fn assigned(
    client: &ClientSettings,
    group: &str,
    from: &Offsets,
    statistics: SyncSender<Vec<u8>>,
) -> Result<Arc<BaseConsumer<ReaderContext>>, BenchError> {
    let consumer: Arc<BaseConsumer<ReaderContext>> =
        client.create(&client.consumer(group), ReaderContext { statistics })?;
    let mut list = TopicPartitionList::new();
    for ((topic, partition), offset) in from {
        list.add_partition_offset(topic, *partition, Offset::Offset(*offset))
            .map_err(BenchError::client)?;
    }

    consumer.assign(&list).map_err(BenchError::client)?;
    Ok(consumer)
}

impl ClientContext for ReaderContext {
    fn log(&self, _level: RDKafkaLogLevel, _facility: &str, _message: &str) {
        // Errors come out of `poll` and are counted.
    }

    fn stats_raw(&self, statistics: &[u8]) {
        // If the channel is full, this report is dropped and another follows.
        let _ = self.statistics.try_send(statistics.to_vec());
    }

    fn error(&self, _error: KafkaError, _reason: &str) {
        // The same errors come out of `poll`.
    }
}

impl ConsumerContext for ReaderContext {}

impl Reader {
    /// Reads until the load is finished.
    pub(crate) fn run(mut self) {
        let clock = self.state.shared.clock();
        let mut taken = 0u64;
        while !self.state.shared.is_finished() {
            if let Some(rate) = self.state.rate
                && taken as f64 > rate * clock.now_ns() as f64 / 1e9
            {
                thread::sleep(RATE_SLICE);
                self.state.recorder.rotate(clock.now_ns());
                continue;
            }

            match self.consumer.poll(POLL_SLICE) {
                Some(Ok(message)) => {
                    taken += 1;
                    self.state.take(&message, &clock);
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    if let Some(ends) = &mut self.ends {
                        ends.on_eof(partition, Instant::now());
                    }
                    self.state.idle(&clock);
                }
                Some(Err(error)) => {
                    self.state.recorder.error(client_error_name(&error));
                    self.state.idle(&clock);
                }
                None => self.state.idle(&clock),
            }

            self.check_end_offsets();
        }

        self.state.flush_batch(true);
        let mut stopped_at = self.from;
        stopped_at.extend(positions(&self.consumer));
        let _ = self.state.status.stopped_at.set(stopped_at);
    }

    fn check_end_offsets(&mut self) {
        if let Some(ends) = &mut self.ends {
            ends.poll_positions(&self.consumer, Instant::now());
            let status = &self.state.status;
            status
                .is_at_end
                .store(ends.are_reached(), Ordering::Relaxed);
        }
    }
}

impl ReaderState {
    fn take(&mut self, message: &BorrowedMessage<'_>, clock: &Clock) {
        let now_ns = clock.now_ns();
        self.recorder.rotate(now_ns);
        self.recorder.consumed(now_ns, message.payload_len() as u64);
        self.status.consumed.fetch_add(1, Ordering::Relaxed);
        if !self.times && self.verifier.is_none() {
            return;
        }

        let found = decode_header(message, self.shared.run);
        if let Ok(header) = &found {
            self.status.own.fetch_add(1, Ordering::Relaxed);
            if self.times {
                let phase = self.recorder.window().phase_of(header.intended_ns);
                let latency_us = now_ns.saturating_sub(header.intended_ns) / 1_000;
                self.recorder.record(Tag::EndToEnd, phase, latency_us);
            }
        }

        if self.verifier.is_some() {
            let first = self
                .partition_indexes
                .get(message.topic())
                .copied()
                .unwrap_or(0);
            self.batch.push(ReadRecord {
                partition: first + message.partition() as u32,
                offset: message.offset() as u64,
                found: found.map(|header| header.value),
                run: self.shared.run,
            });
            self.flush_batch(false);
        }
    }

    fn idle(&mut self, clock: &Clock) {
        self.recorder.rotate(clock.now_ns());
        self.flush_batch(true);
    }

    fn flush_batch(&mut self, is_last: bool) {
        let is_due = self.batch.len() >= READ_BATCH || is_last;
        if is_due
            && !self.batch.is_empty()
            && let Some(verifier) = &self.verifier
        {
            // If the verifier is behind, this blocks the reader.
            let _ = verifier.send(VerifierEvent::Read(std::mem::take(&mut self.batch)));
        }
    }
}
