//! The producer of a soak: one thread for each node sends the waiting records of the topics which that node leads.

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use chronik_check::Contract;
use chronik_check::classify::classify_result;
use chronik_check::header::{HEADER_LEN, Header, body_hash};
use chronik_check::history::{Action, Attempt, Outcome, SendEnd, SendInvoke, Value, Wire};
use chronik_client::ClientError;

use super::backlog::Batch;
use super::clients::{BACKOFF, CALL_TIMEOUT, Clients, NodeConnection};
use crate::kafka::{Produced, Sequence, encode_batch, produce_all};
use crate::seed::Rng;
use crate::workload::{attempt_result, is_final};

/// Minimum time between two requests to one node; it is part of the measured latency.
const LINGER: Duration = Duration::from_millis(20);
/// Shorter than the client's own timeout, so that the broker's response arrives first.
const BROKER_TIMEOUT: Duration = Duration::from_secs(8);
const ACKS_ALL: i16 = -1;

/// The identity of the record at an offset of any topic.
pub(super) fn value_at(offset: u64) -> Value {
    Value {
        producer: 1,
        incarnation: 0,
        seq: offset,
    }
}

pub(super) fn produce(clients: &Clients, mut node: NodeConnection, identity: (i64, i16)) {
    let producer = Producer {
        clients,
        node: node.node,
        proc: clients.journal.next_proc(),
        identity,
    };
    while !clients.is_stopped() {
        let begun = Instant::now();
        let is_led = |topic: usize| clients.topics[topic].is_led_by(producer.node);
        let batches = clients
            .backlog()
            .take(clients.journal.clock.elapsed(), is_led);
        if !batches.is_empty() && !producer.send(&mut node, batches) {
            clients.request_metadata();
            sleep(BACKOFF);
        }
        sleep(LINGER.saturating_sub(begun.elapsed()));
    }
}

struct Producer<'a> {
    clients: &'a Clients,
    node: u32,
    proc: u32,
    identity: (i64, i16),
}

impl Producer<'_> {
    /// Sends one request; returns whether all of its batches were acknowledged.
    fn send(&self, node: &mut NodeConnection, mut batches: Vec<Batch>) -> bool {
        let encoded = batches.iter_mut().map(|batch| {
            let topic = self.clients.topics[batch.topic].name.as_str();
            ((topic, 0), self.encode(batch))
        });
        let encoded: Vec<_> = encoded.collect();
        let timeouts = (BROKER_TIMEOUT, CALL_TIMEOUT);
        let response = produce_all(&mut node.connection, &encoded, ACKS_ALL, timeouts);
        let mut all_acked = true;
        for (index, batch) in batches.into_iter().enumerate() {
            all_acked &= self.complete(batch, response.as_ref().map(|results| &results[index]));
        }

        all_acked
    }

    /// Returns the same bytes for every attempt, and records the invocation before the first.
    fn encode(&self, batch: &mut Batch) -> Bytes {
        let sequence = Sequence {
            producer_id: self.identity.0,
            epoch: self.identity.1,
            // The sequence number on the wire has 31 bits and wraps around.
            base: (batch.first_seq & 0x7fff_ffff) as i32,
        };

        let (op, timestamp_ms) = match batch.invoked {
            Some(invoked) => invoked,
            None => (self.record_invocation(batch, sequence), wall_clock_ms()),
        };
        batch.invoked = Some((op, timestamp_ms));

        let partition_hash = self.clients.topics[batch.topic].hash;
        let mut rng = Rng::new(self.clients.run ^ op, "");
        let mean_body_bytes = u64::from(self.clients.spec.record_bytes) - HEADER_LEN as u64;
        let values = (batch.first_seq..batch.first_seq + batch.count).map(|seq| {
            let body = vec![rng.next() as u8; rng.below(2 * mean_body_bytes + 1) as usize];
            let header = Header {
                run: self.clients.run,
                partition_hash,
                value: value_at(seq),
                intended_ns: 0,
            };
            [&header.encode(body_hash(&body))[..], &body].concat()
        });
        encode_batch(&values.collect::<Vec<_>>(), sequence, timestamp_ms).into()
    }

    fn record_invocation(&self, batch: &Batch, sequence: Sequence) -> u64 {
        let op = self.clients.journal.next_operation();
        let invoke = SendInvoke {
            op,
            partition: self.clients.topics[batch.topic].partition.clone(),
            value: value_at(batch.first_seq),
            wire: Some(Wire {
                producer_id: sequence.producer_id,
                epoch: sequence.epoch,
                base_sequence: sequence.base,
            }),
            count: u32::try_from(batch.count).expect("a batch has few records"),
            acks: ACKS_ALL,
            transaction: None,
        };

        self.clients
            .journal
            .record(self.proc, Action::SendInvoke(invoke));
        op
    }

    /// Records the result of one attempt; returns whether it was an acknowledgement.
    fn complete(&self, mut batch: Batch, response: Result<&Produced, &ClientError>) -> bool {
        let clients = self.clients;
        let (result, offset) = attempt_result(response);
        let node = Some(self.node);
        batch.attempts.push(Attempt {
            node,
            result,
            wire: None,
        });

        let name = &clients.topics[batch.topic].partition;
        let seq = batch.first_seq;
        if classify_result(result, Contract::Chronik) != Outcome::Ok {
            if is_final(result) {
                let text = format!("{name} rejected sequence {seq} with {}", result.name());
                clients.report_violation(self.node, "rejected-batch", text);
            }
            clients.backlog().retry(batch);
            return false;
        }

        let end = SendEnd {
            op: batch
                .invoked
                .expect("a batch is invoked before it is sent")
                .0,
            outcome: Outcome::Ok,
            partition: None,
            offset,
            leader_epoch: None,
            node,
            attempts: std::mem::take(&mut batch.attempts),
        };
        clients.journal.record(self.proc, Action::SendEnd(end));
        if let Some(offset) = offset.filter(|offset| *offset != seq) {
            let text = format!("{name} acknowledged sequence {seq} at offset {offset}");
            clients.report_violation(self.node, "wrong-offset", text);
        }

        clients
            .backlog()
            .acknowledge(&batch, clients.journal.clock.elapsed());
        true
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "retention compares timestamps with the wall clock"
)]
fn wall_clock_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.map_or(0, |time| time.as_millis() as i64)
}
