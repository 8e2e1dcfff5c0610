//! The sending half of a producer: one thread, one schedule, no allocation of its own and no random number.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::{Duration, Instant};

use chronik_check::header::{ANY_PARTITION, Header};
use chronik_check::history::Value;

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, Producer};

use super::delivery::{Deliveries, SendTimes, client_error_name};
use super::in_flight::InFlightLimit;
use super::shared::Shared;
use super::transaction::OpenTransaction;
use super::verifier::VerifierEvent;
use crate::clock::Clock;
use crate::measurement_window::Phase;
use crate::pacer::{Pacing, Schedule};
use crate::recorder::{Recorder, Tag};
use crate::workload::{Keys, RecordSource};

const QUEUE_FULL_WAIT: Duration = Duration::from_millis(1);
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Everything one sending thread owns.
pub(crate) struct Sender {
    pub(crate) producer: Arc<BaseProducer<Deliveries>>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) in_flight: Arc<InFlightLimit>,
    pub(crate) recorder: Recorder,
    /// `None` is the closed loop: the next message is sent as soon as a slot is free.
    pub(crate) schedule: Option<Schedule>,
    pub(crate) pacing: Pacing,
    pub(crate) topics: Vec<String>,
    pub(crate) keys: Keys,
    /// For each of `topics`, the number of partitions to write in turn; `None` leaves the choice to the client library.
    pub(crate) round_robin: Option<Vec<u32>>,
    pub(crate) records: RecordSource,
    pub(crate) producer_id: u32,
    /// Stop after this many messages inside the window.
    pub(crate) messages: Option<u64>,
    pub(crate) transaction: Option<TransactionState>,
}

/// Messages per transaction, the writes of the open transaction, and the verifier to notify on commit.
pub(crate) struct TransactionState {
    pub(crate) messages: u64,
    pub(crate) open: Arc<OpenTransaction>,
    pub(crate) verifier: Option<SyncSender<VerifierEvent>>,
}

/// The state of the send loop.
struct Progress {
    clock: Clock,
    seq: u64,
    counted: u64,
    transaction: Transaction,
    /// Messages due before this instant are late because of backpressure from the cluster.
    backpressure_until_ns: u64,
}

/// State of a sender's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transaction {
    None,
    /// Number of messages in the transaction.
    Open(u64),
    /// The client rejects further sends until the transaction is aborted.
    Broken,
}

/// The intended and the actual send time of a message.
struct SendSlot {
    intended_ns: u64,
    actual_ns: u64,
}

impl Sender {
    /// Sends until the window, the count or the user ends it.
    pub(crate) fn run(mut self) {
        let mut progress = Progress {
            clock: self.shared.clock(),
            seq: 0,
            counted: 0,
            transaction: Transaction::None,
            backpressure_until_ns: 0,
        };

        while let Some(slot) = self.next_slot(&mut progress) {
            match self.begin_transaction(&mut progress) {
                Ok(()) => self.send(&mut progress, &slot),
                Err(error) => self.record_rejected(&mut progress, &error, slot.intended_ns),
            }
            self.end_transaction(&mut progress, false);
            if self.messages.is_some_and(|limit| progress.counted >= limit) {
                break;
            }
        }

        self.end_transaction(&mut progress, true);
    }

    /// Waits for the next send time and a free slot; `None` when the load is over.
    fn next_slot(&mut self, progress: &mut Progress) -> Option<SendSlot> {
        let intended_ns = self.schedule.as_mut().map(Schedule::next_ns);
        let mut was_blocked = false;
        loop {
            let now_ns = progress.clock.now_ns();
            self.recorder.rotate(now_ns);
            let due_ns = intended_ns.unwrap_or(now_ns);
            if self.shared.is_stopped() || due_ns >= self.shared.window.end_ns() {
                if let Some(schedule) = &mut self.schedule
                    && (was_blocked || due_ns < progress.backpressure_until_ns)
                {
                    let tags = [Tag::AckResponse, Tag::AckAdjusted];
                    self.recorder.record_unsent(&tags, schedule, due_ns, now_ns);
                }
                return None;
            }
            if now_ns < due_ns {
                self.pacing.spend(due_ns - now_ns);
                continue;
            }

            if self.in_flight.has_capacity() {
                if was_blocked {
                    progress.backpressure_until_ns = now_ns;
                }
                return Some(SendSlot {
                    intended_ns: due_ns,
                    actual_ns: now_ns,
                });
            }

            // A closed loop always waits for a slot, so that does not count as blocked.
            if !was_blocked && intended_ns.is_some() {
                self.recorder.counters().blocked += 1;
            }

            was_blocked = true;
            self.in_flight.wait_for_capacity();
        }
    }

    fn send(&mut self, progress: &mut Progress, slot: &SendSlot) {
        let phase = self.shared.window.phase_of(slot.intended_ns);
        let mut actual_ns = slot.actual_ns;
        let header = Header {
            run: self.shared.run,
            partition_hash: ANY_PARTITION,
            value: Value {
                producer: self.producer_id,
                incarnation: 0,
                seq: progress.seq,
            },
            intended_ns: slot.intended_ns,
        };

        let topic_index = progress.seq as usize % self.topics.len();
        let topic = &self.topics[topic_index];
        let mut record = self.records.next_record(topic, &header);
        record.key = record.key.or(self.keys.next_key());
        let turn = progress.seq / self.topics.len() as u64;
        record.partition = self
            .round_robin
            .as_ref()
            .map(|partitions| (turn % u64::from(partitions[topic_index])) as i32);
        self.in_flight.acquire();

        loop {
            let lateness_us = actual_ns.saturating_sub(slot.intended_ns) / 1_000;
            let times = SendTimes {
                intended_us: slot.intended_ns / 1_000,
                lateness_us,
                had_backpressure: slot.intended_ns < progress.backpressure_until_ns,
            };
            record.delivery_opaque = times.pack();

            match self.producer.send(record) {
                Ok(()) => break,
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), unsent))
                    if !self.shared.is_purged() =>
                {
                    record = unsent;
                    self.recorder.counters().blocked += 1;
                    thread::sleep(QUEUE_FULL_WAIT);
                    actual_ns = progress.clock.now_ns();
                    progress.backpressure_until_ns = actual_ns;
                    self.recorder.rotate(actual_ns);
                }
                Err((error, _)) => {
                    self.in_flight.release();
                    self.record_rejected(progress, &error, slot.intended_ns);
                    return;
                }
            }
        }

        progress.seq += 1;
        if let Transaction::Open(messages) = &mut progress.transaction {
            *messages += 1;
        }

        let counters = self.recorder.counters();
        counters.sent += 1;
        if phase == Phase::Window {
            counters.intended += 1;
            progress.counted += 1;
        }

        if self.schedule.is_some() && slot.intended_ns >= progress.backpressure_until_ns {
            let lateness_us = actual_ns.saturating_sub(slot.intended_ns) / 1_000;
            self.recorder.record(Tag::Lateness, phase, lateness_us);

            let is_sent_inside = self.shared.window.contains(actual_ns);
            self.recorder.counters().shifted_into_window +=
                i64::from(is_sent_inside) - i64::from(phase == Phase::Window);
        }
    }

    /// Counts a message that the client rejected.
    fn record_rejected(&mut self, progress: &mut Progress, error: &KafkaError, intended_ns: u64) {
        let is_counted = self.shared.window.contains(intended_ns);
        let counters = self.recorder.counters();
        counters.sent += 1;
        counters.failed += 1;
        counters.intended += u64::from(is_counted);
        counters.intended_failed += u64::from(is_counted);
        progress.counted += u64::from(is_counted);
        self.recorder.error(client_error_name(error));
        if progress.transaction != Transaction::None {
            progress.transaction = Transaction::Broken;
        }

        // Do not spin if the producer rejects every message.
        thread::sleep(QUEUE_FULL_WAIT);
    }

    fn begin_transaction(&mut self, progress: &mut Progress) -> Result<(), KafkaError> {
        if self.transaction.is_some() && progress.transaction == Transaction::None {
            self.producer.begin_transaction()?;
            progress.transaction = Transaction::Open(0);
        }
        Ok(())
    }

    fn end_transaction(&mut self, progress: &mut Progress, is_last: bool) {
        let Some(transaction) = &self.transaction else {
            return;
        };

        let is_due = match progress.transaction {
            Transaction::None => false,
            Transaction::Open(messages) => messages >= transaction.messages || is_last,
            Transaction::Broken => true,
        };
        if !is_due {
            return;
        }

        let begin_ns = progress.clock.now_ns();
        // A commit flushes first, and a flush only wakes every 100 ms: drain beforehand so that it has nothing to wait
        // for.
        let max_wait = Instant::now();
        while self.in_flight.outstanding() > 0 && max_wait.elapsed() < TRANSACTION_TIMEOUT {
            thread::sleep(Duration::from_micros(200));
            self.recorder.rotate(progress.clock.now_ns());
        }

        let is_committed = progress.transaction != Transaction::Broken
            && self.record_outcome(self.producer.commit_transaction(TRANSACTION_TIMEOUT));
        if !is_committed {
            self.record_outcome(self.producer.abort_transaction(TRANSACTION_TIMEOUT));
        }

        progress.transaction = Transaction::None;
        let end_ns = progress.clock.now_ns();
        // Nothing can be sent between two transactions; that delay is attributed to the cluster.
        progress.backpressure_until_ns = end_ns;

        let phase = self.shared.window.phase_of(begin_ns);
        self.recorder
            .record(Tag::Commit, phase, (end_ns - begin_ns) / 1_000);
        self.record_transaction(is_committed);
    }

    /// Accounts for a transaction once none of its messages is outstanding.
    fn record_transaction(&mut self, is_committed: bool) {
        let Some(transaction) = &self.transaction else {
            return;
        };

        let written = transaction.open.take();
        let counters = self.recorder.counters();
        counters.transactions += 1;
        counters.markers += written.last.len() as u64;
        self.shared.wrote(written.last);

        if is_committed {
            counters.owed += written.records;
            self.shared
                .acked
                .fetch_add(written.records, Ordering::Relaxed);
            if let Some(verifier) = &transaction.verifier {
                let _ = verifier.send(VerifierEvent::Acked(written.values));
            }
        }
    }

    fn record_outcome(&mut self, outcome: Result<(), KafkaError>) -> bool {
        if let Err(error) = &outcome {
            self.recorder.error(client_error_name(error));
        }
        outcome.is_ok()
    }
}
