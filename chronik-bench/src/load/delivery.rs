//! The receiving half of a producer: its poll thread classifies and times every message exactly once.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;

use chronik_check::history::Value;

use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, DeliveryResult};
use rdkafka::producer::{BaseProducer, Producer, ProducerContext, PurgeConfig};

use super::in_flight::InFlightLimit;
use super::pauses::{POLL_SLICE, Pauses};
use super::shared::Shared;
use super::transaction::OpenTransaction;
use super::verifier::VerifierEvent;
use crate::measurement_window::Phase;
use crate::native::{self, PersistedStatus};
use crate::recorder::{Recorder, Tag};
use crate::workload::read_stamp;

/// Maximum number of polls after the load ends; purged messages are reported within them.
const LAST_POLLS: u32 = 500;
/// Acknowledgements are sent to the verifier in batches of this size.
const ACKED_BATCH: usize = 512;
const LATENESS_BITS: u32 = 24;
/// The lowest bit of the lateness is used as a flag, so the lateness is rounded down to an even number.
const BACKPRESSURE_BIT: u64 = 1;
const LATENESS_MAX_US: u64 = (1 << LATENESS_BITS) - 1 - BACKPRESSURE_BIT;

/// Intended send time and lateness, packed into a message's delivery opaque: 40 bits of microseconds are twelve days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SendTimes {
    pub(crate) intended_us: u64,
    pub(crate) lateness_us: u64,
    /// The message was late because of the cluster, and not because of the generator.
    pub(crate) had_backpressure: bool,
}

/// The librdkafka callback context; it runs only on the poll thread.
pub(crate) struct Deliveries {
    pub(crate) shared: Arc<Shared>,
    pub(crate) in_flight: Arc<InFlightLimit>,
    pub(crate) statistics: SyncSender<Vec<u8>>,
    pub(crate) transaction: Option<Arc<OpenTransaction>>,
}

/// State owned by the poll thread.
struct PollerState {
    recorder: Recorder,
    verifier: Option<SyncSender<VerifierEvent>>,
    acked: Vec<Value>,
    is_open_loop: bool,
    pauses: Pauses,
}

thread_local! {
    /// Thread-local, because the callback has no mutable access to its context.
    static POLLER_STATE: RefCell<Option<PollerState>> = const { RefCell::new(None) };
}

/// Polls until the load is finished and every message has a delivery report.
pub(crate) fn poll_loop(
    producer: &BaseProducer<Deliveries>,
    recorder: Recorder,
    verifier: Option<SyncSender<VerifierEvent>>,
    is_open_loop: bool,
) {
    let context = Arc::clone(producer.client().context());
    let state = PollerState {
        recorder,
        verifier,
        acked: Vec::new(),
        is_open_loop,
        pauses: Pauses::default(),
    };
    POLLER_STATE.set(Some(state));

    let clock = context.shared.clock();
    let mut was_purged = false;
    let mut polls_left = LAST_POLLS;
    loop {
        producer.poll(POLL_SLICE);
        with_poller_state(|state| {
            state.advance_to(clock.now_ns());
            state.flush_acked(false);
        });
        if context.shared.is_purged() && !was_purged {
            was_purged = true;
            producer.purge(PurgeConfig::default().queue().inflight());
        }

        let is_decided = context.in_flight.outstanding() == 0;
        if context.shared.is_finished() {
            polls_left -= 1;
            if is_decided || polls_left == 0 {
                break;
            }
        }
    }

    with_poller_state(|state| state.flush_acked(true));
    POLLER_STATE.set(None);
}

impl SendTimes {
    pub(crate) fn pack(self) -> usize {
        let lateness = self.lateness_us.min(LATENESS_MAX_US) & !BACKPRESSURE_BIT;
        ((self.intended_us << LATENESS_BITS) | lateness | u64::from(self.had_backpressure)) as usize
    }

    pub(crate) fn unpack(word: usize) -> Self {
        let word = word as u64;
        Self {
            intended_us: word >> LATENESS_BITS,
            lateness_us: word & LATENESS_MAX_US,
            had_backpressure: word & BACKPRESSURE_BIT != 0,
        }
    }

    pub(crate) fn is_saturated(self) -> bool {
        self.lateness_us >= LATENESS_MAX_US
    }
}

impl ClientContext for Deliveries {
    fn log(&self, _level: RDKafkaLogLevel, _facility: &str, _message: &str) {
        // Errors arrive through `error` and are counted; the log would only repeat them without a count.
    }

    fn stats_raw(&self, statistics: &[u8]) {
        // Parsed on another thread; if the channel is full, this report is dropped and another follows.
        let _ = self.statistics.try_send(statistics.to_vec());
    }

    fn error(&self, error: KafkaError, _reason: &str) {
        with_poller_state(|state| state.recorder.error(client_error_name(&error)));
    }
}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, word: usize) {
        let now_ns = self.shared.clock().now_ns();
        let times = SendTimes::unpack(word);
        with_poller_state(|state| {
            state.advance_to(now_ns);
            match result {
                Ok(message) => {
                    state.acknowledge(message, times, now_ns);
                    let value = state.value_of(message);
                    match &self.transaction {
                        Some(transaction) => transaction.wrote(message, value),
                        None => {
                            self.shared.acked.fetch_add(1, Ordering::Relaxed);
                            state.record_durable(value);
                        }
                    }
                }
                Err((error, message)) => state.fail(error, message, times, now_ns),
            }
        });
        self.in_flight.release();
    }
}

impl PollerState {
    fn advance_to(&mut self, now_ns: u64) {
        self.recorder.rotate(now_ns);
        self.pauses.observe(now_ns / 1_000);
    }

    fn acknowledge(&mut self, message: &BorrowedMessage<'_>, times: SendTimes, now_ns: u64) {
        let intended_ns = times.intended_us * 1_000;
        let bytes = message.payload_len() as u64;
        let phase = self.recorder.acknowledged(intended_ns, now_ns, bytes);
        self.time(phase, times, now_ns);
        let broker = native::broker_id(message);
        if broker >= 0 {
            let response_us = (now_ns / 1_000).saturating_sub(times.intended_us);
            self.recorder
                .record(Tag::Broker(broker), phase, response_us);
        }
    }

    /// Returns the message's header value, only if records are verified.
    fn value_of(&self, message: &BorrowedMessage<'_>) -> Option<Value> {
        self.verifier.as_ref()?;
        let header = read_stamp(message).ok()?;
        Some(header.value)
    }

    /// From now on the cluster must retain this record.
    fn record_durable(&mut self, value: Option<Value>) {
        self.recorder.counters().owed += 1;
        self.acked.extend(value);
        self.flush_acked(false);
    }

    fn fail(
        &mut self,
        error: &KafkaError,
        message: &BorrowedMessage<'_>,
        times: SendTimes,
        now_ns: u64,
    ) {
        let intended_ns = times.intended_us * 1_000;
        let phase = self.recorder.window().phase_of(intended_ns);
        let is_inside = self.recorder.window().contains(now_ns);
        let is_open = matches!(
            error,
            KafkaError::MessageProduction(
                RDKafkaErrorCode::PurgeQueue | RDKafkaErrorCode::PurgeInflight
            )
        );

        let is_undecided = native::persisted_status(message) != PersistedStatus::NotPersisted;
        let flight_us = self.flight_within_us(times, now_ns);
        let counters = self.recorder.counters();
        counters.undecided += u64::from(is_undecided);
        if is_open {
            counters.censored += u64::from(phase == Phase::Window);
            self.time(phase, times, now_ns);
            return;
        }

        counters.flight_untimed_us += flight_us;
        counters.failed += 1;
        counters.window_failed += u64::from(is_inside);
        counters.intended_failed += u64::from(phase == Phase::Window);
        self.recorder.error(client_error_name(error));
    }

    /// Records the latency; for a message that is still outstanding it is a lower bound.
    fn time(&mut self, phase: Phase, times: SendTimes, now_ns: u64) {
        let response_us = (now_ns / 1_000).saturating_sub(times.intended_us);
        let service_us = response_us.saturating_sub(times.lateness_us);
        if self.is_open_loop {
            self.recorder.record(Tag::AckResponse, phase, response_us);
            let adjusted_us = self.adjusted_latency_us(times, now_ns / 1_000);
            self.recorder.record(Tag::AckAdjusted, phase, adjusted_us);
        }

        self.recorder.record(Tag::AckService, phase, service_us);
        let timed_us = match phase {
            Phase::Window => service_us as i64,
            Phase::Outside => 0,
        };
        let untimed_us = self.flight_within_us(times, now_ns) - timed_us;
        self.recorder.counters().flight_untimed_us += untimed_us;
        if times.is_saturated() {
            self.recorder.counters().saturated += 1;
        }
    }

    /// Returns the latency without the generator's delays in sending the message and in seeing its acknowledgement.
    fn adjusted_latency_us(&self, times: SendTimes, now_us: u64) -> u64 {
        let start_us = if times.had_backpressure {
            times.intended_us
        } else {
            times.intended_us + times.lateness_us
        };
        now_us.saturating_sub(start_us) - self.pauses.delay_us(&(start_us..now_us))
    }

    /// Returns how much of the window a message that completes now spent in flight.
    fn flight_within_us(&self, times: SendTimes, now_ns: u64) -> i64 {
        let window = self.recorder.window();
        let sent_us = times.intended_us + times.lateness_us;
        let from_us = sent_us.max(window.start_ns() / 1_000);
        let to_us = now_ns.min(window.end_ns()) / 1_000;
        to_us.saturating_sub(from_us) as i64
    }

    fn flush_acked(&mut self, is_last: bool) {
        let is_due = self.acked.len() >= ACKED_BATCH || is_last;
        if is_due
            && !self.acked.is_empty()
            && let Some(verifier) = &self.verifier
        {
            // Block if the verifier is behind: dropping acknowledgements would falsify the verification.
            let _ = verifier.send(VerifierEvent::Acked(std::mem::take(&mut self.acked)));
        }
    }
}

/// A short, stable name for the table of errors.
pub(crate) fn client_error_name(error: &KafkaError) -> String {
    match error.rdkafka_error_code() {
        Some(code) => format!("{code:?}"),
        None => error.to_string(),
    }
}

fn with_poller_state(act: impl FnOnce(&mut PollerState)) {
    POLLER_STATE.with_borrow_mut(|state| {
        if let Some(state) = state {
            act(state);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_times_pack_into_one_word() {
        let times = SendTimes {
            intended_us: 24 * 3_600 * 1_000_000,
            lateness_us: 16_000_000,
            had_backpressure: true,
        };
        assert_eq!(SendTimes::unpack(times.pack()), times);

        let late = SendTimes {
            lateness_us: 99_000_000,
            ..times
        };
        assert!(SendTimes::unpack(late.pack()).is_saturated());
        assert_eq!(
            SendTimes::unpack(late.pack()).intended_us,
            times.intended_us
        );
    }
}
