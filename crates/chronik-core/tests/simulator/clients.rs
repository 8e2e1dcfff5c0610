//! Simulated producers: idempotent ones that retry until they know the outcome, and plain ones that try once.

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use chronik_core::partition::{Acks, Outcome};
use chronik_records::batch::{self, BatchHeader, HEADER_LEN};

/// Identifies the request that a response belongs to.
pub(crate) type Ticket = u64;

use crate::coverage::Coverage;
use crate::history::BatchName;
use crate::rng::Rng;

/// A producer of one partition.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) group: usize,
    /// Negative for a non-idempotent producer.
    producer: i64,
    acks: Acks,
    max_in_flight: usize,
    is_known: bool,
    next_sequence: i32,
    /// The batches from the oldest unacknowledged one on.
    window: VecDeque<Batch>,
    /// The node that the client believes to be the leader.
    target: usize,
    /// When in-flight requests time out.
    request_deadline: u64,
}

#[derive(Clone, Debug)]
struct Batch {
    sequence: i32,
    records: i32,
    payload: u64,
    is_sent: bool,
    is_acknowledged: bool,
    attempts: u32,
}

/// A batch in flight to a node.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) ticket: Ticket,
    pub(crate) group: usize,
    pub(crate) target: usize,
    pub(crate) header: BatchHeader,
    pub(crate) bytes: BytesMut,
    pub(crate) acks: Acks,
}

#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) all: Vec<Client>,
    /// The client and batch that each response belongs to.
    tickets: BTreeMap<Ticket, (usize, BatchName)>,
    /// Number of replicas required to hold each in-flight batch.
    pub(crate) required_replicas: BTreeMap<Ticket, usize>,
    next_ticket: Ticket,
    next_payload: u64,
    /// Clients create no new batches and only resend unacknowledged ones.
    pub(crate) is_closing: bool,
}

const REQUEST_TIMEOUT_US: u64 = 400_000;

impl Clients {
    pub(crate) fn add(
        &mut self,
        group: usize,
        is_idempotent: bool,
        max_in_flight: usize,
        acks: Acks,
    ) {
        let producer = if is_idempotent {
            1000 + self.all.len() as i64
        } else {
            -1
        };
        self.all.push(Client {
            group,
            producer,
            acks,
            max_in_flight,
            is_known: false,
            next_sequence: 0,
            window: VecDeque::new(),
            target: 0,
            request_deadline: 0,
        });
    }

    pub(crate) fn is_settled(&self) -> bool {
        !self
            .all
            .iter()
            .any(|client| client.producer >= 0 && !client.window.is_empty())
    }

    /// Runs one client step: it may create a new batch, and sends every batch that is not in flight.
    pub(crate) fn act(
        &mut self,
        client: usize,
        now: u64,
        nodes: usize,
        rng: &mut Rng,
        coverage: &mut Coverage,
    ) -> Vec<Sent> {
        let writes = !self.is_closing && rng.per_mille(700);
        let payload = self.next_payload;
        let state = &mut self.all[client];
        if state.request_deadline < now
            && state
                .window
                .iter()
                .any(|batch| batch.is_sent && !batch.is_acknowledged)
        {
            state.on_timeout(nodes, rng);
        }

        if writes && state.window.len() < state.window_size() {
            self.next_payload += 1;
            state.write(payload, rng);
        }

        let mut sent = Vec::new();
        for batch in state.window.iter_mut().filter(|batch| !batch.is_sent) {
            batch.is_sent = true;
            batch.attempts += 1;
            coverage.batches_repeated += u64::from(batch.attempts > 1);
            state.request_deadline = now + REQUEST_TIMEOUT_US;
            self.next_ticket += 1;

            let name = match state.producer {
                ..0 => BatchName::Plain {
                    payload: batch.payload,
                },
                producer => BatchName::Idempotent {
                    producer,
                    sequence: batch.sequence,
                },
            };
            self.tickets.insert(self.next_ticket, (client, name));

            let (header, bytes) = encode(state.producer, batch);
            sent.push(Sent {
                ticket: self.next_ticket,
                group: state.group,
                target: state.target,
                header,
                bytes,
                acks: state.acks,
            });
        }

        if state.producer < 0 {
            // It never retries, whatever happened to the batch.
            state.window.clear();
        }
        sent
    }

    /// Creates a single-record batch that is sent manually, from the only producer.
    pub(crate) fn manual_batch(&mut self, target: usize, sequence: i32) -> Sent {
        if self.all.is_empty() {
            self.add(0, true, 0, Acks::All { min_replicas: 1 });
        }
        let producer = self.all[0].producer;
        self.next_ticket += 1;
        self.next_payload += 1;

        let ticket = self.next_ticket;
        let name = BatchName::Idempotent { producer, sequence };
        self.tickets.insert(ticket, (0, name));
        let batch = Batch {
            sequence,
            records: 1,
            payload: self.next_payload,
            is_sent: true,
            is_acknowledged: false,
            attempts: 1,
        };
        let (header, bytes) = encode(producer, &batch);

        Sent {
            ticket,
            group: 0,
            target,
            header,
            bytes,
            acks: self.all[0].acks,
        }
    }

    /// Returns the batch that a ticket belongs to.
    pub(crate) fn name(&self, ticket: Ticket) -> BatchName {
        self.tickets[&ticket].1
    }

    /// Returns how many replicas must hold a batch before it is acknowledged, unless it may have been acknowledged
    /// before.
    pub(crate) fn min_replicas(&self, ticket: Ticket) -> Option<usize> {
        let (client, name) = self.tickets.get(&ticket)?;
        if self.all[*client].attempts(*name) != 1 {
            return None;
        }
        self.required_replicas.get(&ticket).copied()
    }

    pub(crate) fn on_response(
        &mut self,
        ticket: Ticket,
        answer: Outcome,
        leader: Option<usize>,
        nodes: usize,
        rng: &mut Rng,
        coverage: &mut Coverage,
    ) {
        self.required_replicas.remove(&ticket);
        let Some((client, name)) = self.tickets.remove(&ticket) else {
            return;
        };

        let state = &mut self.all[client];
        match answer {
            Outcome::Appended { .. } => state.acknowledged(name, coverage),
            Outcome::Written { .. } => coverage.batches_written += 1,
            Outcome::Done => unreachable!("clients send no control entries"),
            Outcome::NotEnoughReplicas => {
                coverage.not_enough_replicas += 1;
                state.send_again();
            }
            Outcome::Rejected(_) => {
                coverage.sequences_rejected += 1;
                state.send_again();
            }
            Outcome::NotLeader(_) => {
                state.target = leader.unwrap_or(rng.below(nodes as u64) as usize);
                state.send_again();
            }
            Outcome::Unknown => {
                coverage.outcomes_unknown += 1;
                state.send_again();
            }
        }
    }
}

impl Client {
    /// A partition that does not know the producer accepts any first sequence, so no batch may overtake the first one.
    fn window_size(&self) -> usize {
        if self.is_known { self.max_in_flight } else { 1 }
    }

    fn write(&mut self, payload: u64, rng: &mut Rng) {
        let records = rng.within(1, 3) as i32;
        self.window.push_back(Batch {
            sequence: self.next_sequence,
            records,
            payload,
            is_sent: false,
            is_acknowledged: false,
            attempts: 0,
        });
        self.next_sequence += records;
    }

    fn attempts(&self, name: BatchName) -> u32 {
        let BatchName::Idempotent { sequence, .. } = name else {
            return 0;
        };
        let batch = self.window.iter().find(|batch| batch.sequence == sequence);
        batch.map_or(0, |batch| batch.attempts)
    }

    fn on_timeout(&mut self, nodes: usize, rng: &mut Rng) {
        self.target = rng.below(nodes as u64) as usize;
        self.send_again();
    }

    fn send_again(&mut self) {
        for batch in &mut self.window {
            batch.is_sent = batch.is_acknowledged;
        }
    }

    fn acknowledged(&mut self, name: BatchName, coverage: &mut Coverage) {
        let BatchName::Idempotent { sequence, .. } = name else {
            coverage.plain_acknowledged += 1;
            return;
        };

        if let Some(batch) = self
            .window
            .iter_mut()
            .find(|batch| batch.sequence == sequence && !batch.is_acknowledged)
        {
            coverage.batches_acknowledged += 1;
            self.is_known = true;
            coverage.duplicates_acknowledged += u64::from(batch.attempts > 1);
            batch.is_acknowledged = true;
            batch.is_sent = true;
        }

        // At most as many batches as the log remembers may be outstanding, counted from the oldest unacknowledged one:
        // all later ones count too.
        while self
            .window
            .pop_front_if(|batch| batch.is_acknowledged)
            .is_some()
        {}
    }
}

fn encode(producer: i64, batch: &Batch) -> (BatchHeader, BytesMut) {
    let mut bytes = BytesMut::zeroed(HEADER_LEN + 8);
    let length = (bytes.len() - batch::LENGTH_PREFIX) as i32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[16] = 2;
    bytes[23..27].copy_from_slice(&(batch.records - 1).to_be_bytes());
    bytes[43..51].copy_from_slice(&producer.to_be_bytes());

    let (epoch, sequence) = if producer < 0 {
        (-1i16, -1)
    } else {
        (0, batch.sequence)
    };
    bytes[51..53].copy_from_slice(&epoch.to_be_bytes());
    bytes[53..57].copy_from_slice(&sequence.to_be_bytes());
    bytes[57..61].copy_from_slice(&batch.records.to_be_bytes());
    bytes[HEADER_LEN..].copy_from_slice(&batch.payload.to_be_bytes());
    let header = BatchHeader::read(&bytes).expect("it was just written");
    (header, bytes)
}
