//! One producer for one partition: one batch at a time, every attempt recorded, no hidden retries.

use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::classify::{classify, classify_result};
use chronik_check::header::{Header, body_hash};
use chronik_check::history::{
    Action, Attempt, AttemptResult, KafkaError, Name, Outcome, SendEnd, SendInvoke, Value, Wire,
};
use chronik_client::ClientError;

use super::router::Router;
use super::{Clients, TOPIC, sleep_until};
use crate::kafka::{Produced, Sequence, error_code, init_producer_id, produce};
use crate::seed::Rng;

/// A batch that is not acknowledged within this time stays indeterminate; the producer continues under a new identity.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for an unreachable node, short enough that the measured gap is the cluster's and not the client's.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The timeout sent to the broker: shorter than the client's own, so that the broker's response arrives first.
const BROKER_TIMEOUT: Duration = Duration::from_millis(1_200);
const BACKOFF: Duration = Duration::from_millis(40);

/// A producer and its current sequence number.
#[derive(Debug)]
pub(super) struct Producer {
    clients: Clients,
    proc: u32,
    producer: u32,
    partition: i32,
    name: Name,
    rng: Rng,
    router: Router,
    incarnation: u32,
    next_seq: u64,
    identity: Option<(i64, i16)>,
}

/// A batch before it is sent.
struct Batch {
    op: u64,
    first: Value,
    values: Vec<Vec<u8>>,
    sequence: Sequence,
}

impl Producer {
    pub(super) fn new(clients: Clients, producer: u32, partition: i32) -> Producer {
        let stream = |name: &str| Rng::new(clients.seed, &format!("{name} {producer}"));
        Producer {
            proc: clients.journal.next_proc(),
            producer,
            partition,
            name: clients.name_of(partition),
            rng: stream("producer"),
            router: Router::new(
                clients.bootstrap.clone(),
                partition,
                stream("producer route"),
            ),
            incarnation: 0,
            next_seq: 0,
            identity: None,
            clients,
        }
    }

    pub(super) fn run(mut self) {
        let workload = &self.clients.workload;
        let lanes = workload.producers * self.clients.partitions;
        let every = Duration::from_secs_f64(f64::from(lanes) / f64::from(workload.rate));
        // Stagger the producers so that they do not send in lockstep.
        let mut due = Instant::now() + every.mul_f64(self.rng.fraction());
        while !self.clients.progress.producers_stop() {
            sleep_until(due, || self.clients.progress.producers_stop());
            if self.ensure_producer_id() {
                self.send_one(due);
            } else {
                sleep(BACKOFF);
            }
            // After a stall, resume at the normal rate without catching up on missed sends.
            due = (due + every).max(Instant::now());
        }
    }

    /// An idempotent producer needs a producer id from the broker before its first batch.
    fn ensure_producer_id(&mut self) -> bool {
        if !self.clients.workload.idempotent || self.identity.is_some() {
            return true;
        }

        let response = match self.router.connect() {
            Some(Ok((_, connection))) => init_producer_id(connection, REQUEST_TIMEOUT),
            _ => return false,
        };
        if let Ok(Ok(identity)) = response {
            self.identity = Some(identity);
            return true;
        }
        self.router.reset();
        false
    }

    fn send_one(&mut self, due: Instant) {
        let batch = self.next_batch(due);
        let wire = self.identity.map(|_| Wire {
            producer_id: batch.sequence.producer_id,
            epoch: batch.sequence.epoch,
            base_sequence: batch.sequence.base,
        });
        self.record(Action::SendInvoke(SendInvoke {
            op: batch.op,
            partition: self.name.clone(),
            value: batch.first,
            wire,
            count: u32::try_from(batch.values.len()).expect("a batch has few records"),
            acks: self.clients.workload.acks,
            transaction: None,
        }));

        let invoked_ns = self.clients.journal.clock.now_ns();
        let mut end = self.deliver(&batch);
        end.outcome = classify(&end, self.clients.contract);
        if end.outcome == Outcome::Ok {
            self.count(&end, invoked_ns, batch.values.len() as u64);
        } else {
            // The outcome of the batch may never be known, so its sequence cannot continue.
            self.incarnation += 1;
            self.next_seq = 0;
            self.identity = None;
        }

        self.record(Action::SendEnd(end));
    }

    fn next_batch(&mut self, due: Instant) -> Batch {
        let workload = &self.clients.workload;
        let count = 1 + self.rng.below(u64::from(workload.batch));
        let first = Value {
            producer: self.producer,
            incarnation: self.incarnation,
            seq: self.next_seq,
        };
        self.next_seq += count;

        let late_ns = u64::try_from(due.elapsed().as_nanos()).unwrap_or(0);
        let intended_ns = self.clients.journal.clock.now_ns().saturating_sub(late_ns);
        let values = (0..count).map(|step| {
            let value = first.plus(step);
            let rng = &mut self.rng;
            payload(&self.clients, self.partition, value, intended_ns, rng)
        });
        let values = values.collect();
        let sequence = self
            .identity
            .map_or(Sequence::NONE, |(producer_id, epoch)| Sequence {
                producer_id,
                epoch,
                // The sequence number on the wire has 31 bits and wraps around.
                base: i32::try_from(first.seq & 0x7fff_ffff).expect("31 bits fit"),
            });

        Batch {
            op: self.clients.journal.next_operation(),
            first,
            values,
            sequence,
        }
    }

    /// Retries until the batch is acknowledged, permanently rejected, or times out.
    fn deliver(&mut self, batch: &Batch) -> SendEnd {
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let mut end = SendEnd {
            op: batch.op,
            outcome: Outcome::Info,
            partition: None,
            offset: None,
            leader_epoch: None,
            node: None,
            attempts: Vec::new(),
        };

        while Instant::now() < deadline {
            let Some((node, response)) = self.attempt(batch) else {
                // No leader is known, so this does not count as an attempt.
                if self.clients.progress.producers_stop() {
                    break;
                }
                sleep(BACKOFF);
                continue;
            };

            let (result, offset) = attempt_result(response.as_ref());
            end.node = u32::try_from(node).ok();
            end.attempts.push(Attempt {
                node: end.node,
                result,
                wire: None,
            });
            if classify_result(result, self.clients.contract) == Outcome::Ok {
                end.offset = offset;
                return end;
            }

            let attempts_max = self.clients.workload.attempts as usize;
            let gives_up = attempts_max > 0 && end.attempts.len() >= attempts_max;
            if is_final(result) || gives_up || self.clients.progress.producers_stop() {
                break;
            }
            self.router.reset();
            sleep(BACKOFF);
        }

        if end.attempts.is_empty() {
            end.attempts.push(Attempt {
                node: None,
                result: AttemptResult::NotSent,
                wire: None,
            });
        }

        self.router.reset();
        end
    }

    fn attempt(&mut self, batch: &Batch) -> Option<(i32, Result<Produced, ClientError>)> {
        let acks = self.clients.workload.acks;
        let partition = self.partition;
        let (node, connection) = match self.router.connect()? {
            Ok(found) => found,
            Err((node, failed)) => return Some((node, Err(failed))),
        };
        let response = produce(
            connection,
            (TOPIC, partition),
            &batch.values,
            batch.sequence,
            acks,
            (BROKER_TIMEOUT, REQUEST_TIMEOUT),
            TIMESTAMP_MS,
        );
        Some((node, response))
    }

    fn count(&self, end: &SendEnd, invoked_ns: u64, records: u64) {
        let acked_end = end.offset.map_or(0, |offset| offset + records);
        let progress = self.clients.progress.of(self.partition);
        progress.acked(invoked_ns, acked_end);
    }

    fn record(&self, action: Action) {
        self.clients.journal.record(self.proc, action);
    }
}

/// Builds one record's payload: an identifying header, and a body of identical bytes whose size the workload sets.
pub(super) fn payload(
    clients: &Clients,
    partition: i32,
    value: Value,
    intended_ns: u64,
    rng: &mut Rng,
) -> Vec<u8> {
    let body = vec![rng.next() as u8; clients.workload.body_bytes as usize];
    let header = Header {
        run: clients.run,
        partition_hash: clients.hash_of(partition),
        value,
        intended_ns,
    };
    let mut payload = header.encode(body_hash(&body)).to_vec();
    payload.extend_from_slice(&body);
    payload
}

/// Records carry a fixed timestamp: nothing here uses time-based retention, and runs are more reproducible this way.
pub(super) const TIMESTAMP_MS: i64 = 1_700_000_000_000;

pub(crate) fn attempt_result(
    response: Result<&Produced, &ClientError>,
) -> (AttemptResult, Option<u64>) {
    match response {
        Ok(Produced {
            error: error_code::NONE,
            base_offset,
        }) => (AttemptResult::Ok, u64::try_from(*base_offset).ok()),
        Ok(Produced { error, .. }) => (AttemptResult::Error(KafkaError::from_code(*error)), None),
        Err(
            ClientError::NotSent(_)
            | ClientError::InvalidRequest(_)
            | ClientError::Authentication(_)
            | ClientError::WrongCluster { .. }
            | ClientError::Unsupported(_),
        ) => (AttemptResult::NotSent, None),
        Err(ClientError::Timeout) => (AttemptResult::Timeout, None),
        // An undecodable response is as indeterminate as none.
        Err(
            ClientError::Disconnected(_) | ClientError::InvalidResponse(_) | ClientError::Tls(_),
        ) => (AttemptResult::Disconnected, None),
    }
}

/// Whether the error is not retriable.
pub(crate) fn is_final(result: AttemptResult) -> bool {
    use KafkaError as Kafka;
    matches!(
        result,
        AttemptResult::Error(
            Kafka::MessageTooLarge
                | Kafka::InvalidTopic
                | Kafka::InvalidRecord
                | Kafka::OutOfOrderSequence
                | Kafka::InvalidProducerEpoch
                | Kafka::ProducerFenced
                | Kafka::UnsupportedVersion
        )
    )
}
