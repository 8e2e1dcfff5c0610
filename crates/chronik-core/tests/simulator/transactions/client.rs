//! A transactional producer. It has one request in flight, and repeats it on a new connection after a timeout.

use std::collections::VecDeque;

use chronik_core::pool::Tenant;
use chronik_core::transaction::{Enlist, Outcome, ProducerEpoch};
use chronik_core::transaction_coordinator::{
    Connection, Participant, Reply, Request, TransactionError,
};

use super::history::{History, VALUES_PER_TRANSACTION};
use super::{Answer, COMPACTED, Call, OFFSETS, ROUND_MS, TRANSACTIONS, Write, uid};
use crate::rng::Rng;

const REQUEST_TIMEOUT_MS: u64 = 20 * ROUND_MS;
const TRANSACTION_TIMEOUT_MS: u64 = 80 * ROUND_MS;
pub(super) const KEYS: u8 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Old,
    /// KIP-890.
    New,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Init,
    Add(usize),
    Write { group: usize, key: u8, value: i64 },
    End(Outcome, Dialect),
}

pub(super) struct Client {
    id: &'static str,
    dialect: Dialect,
    producer: Option<ProducerEpoch>,
    /// By Raft group.
    sequences: [i32; 4],
    steps: VecDeque<Step>,
    /// The values that its transaction writes.
    values: std::ops::Range<i64>,
    requests: u64,
    is_waiting: bool,
    commit_attempts: u32,
    due_ms: u64,
    /// The coordinator's replica, and when the connection to it was opened.
    connection: Option<(u64, u64)>,
}

impl Client {
    pub(super) fn new(id: &'static str, dialect: Dialect) -> Client {
        Client {
            id,
            dialect,
            producer: None,
            sequences: [0; 4],
            steps: VecDeque::from([Step::Init]),
            values: 0..0,
            requests: 0,
            is_waiting: false,
            commit_attempts: 0,
            due_ms: 0,
            connection: None,
        }
    }

    /// Returns the Raft group that gets a request now, if any.
    pub(super) fn poll(
        &mut self,
        now_ms: u64,
        rng: &mut Rng,
        history: &mut History,
    ) -> Option<usize> {
        if now_ms < self.due_ms {
            return None;
        }

        if std::mem::take(&mut self.is_waiting) {
            self.connection = None;
            if rng.per_mille(150) {
                self.give_up();
            }
        } else if rng.per_mille(3) {
            // The process is restarted.
            (self.producer, self.steps) = (None, VecDeque::from([Step::Init]));
        }

        if self.steps.is_empty() {
            self.begin(rng, history);
        }
        Some(match self.steps[0] {
            Step::Write { group, .. } => group,
            _ => TRANSACTIONS,
        })
    }

    /// Returns the request's number and the request. Its connection has the time of its opening as its order.
    pub(super) fn send(&mut self, now_ms: u64, replica: u64, history: &mut History) -> (u64, Call) {
        (self.is_waiting, self.due_ms) = (true, now_ms + REQUEST_TIMEOUT_MS);
        self.requests += 1;
        let id = self.id.to_owned();
        let producer = || self.producer.expect("InitProducerId comes first");
        let mut connect = || {
            self.connection.take_if(|(to, _)| *to != replica);
            let (_, order) = *self.connection.get_or_insert((replica, now_ms));
            Connection { order, age_ms: 0 }
        };
        let call = match self.steps[0] {
            Step::Init => Call::Coordinator(Request::Init {
                id,
                tenant: Tenant::default(),
                timeout_ms: TRANSACTION_TIMEOUT_MS as i32,
                expected: self.producer,
                new_producer_id: None,
            }),
            Step::Add(group) => Call::Coordinator(Request::Add {
                id,
                producer: producer(),
                participants: participants(group),
                connection: Some(connect()),
            }),
            Step::Write { group, key, value } => {
                let enlist = Enlist {
                    transactional_id: id,
                    producer: producer(),
                    partition: uid(group),
                    adds_partition: self.dialect == Dialect::New,
                };
                let write = Write {
                    key,
                    value,
                    sequence: self.sequences[group],
                };
                Call::Write(enlist, write)
            }
            Step::End(outcome, dialect) => {
                if outcome == Outcome::Commit {
                    self.commit_attempts += 1;
                    history.request_commit(self.values.clone());
                }
                Call::Coordinator(Request::End {
                    id,
                    producer: producer(),
                    outcome,
                    raises_epoch: dialect == Dialect::New,
                    connection: connect(),
                    new_producer_id: None,
                })
            }
        };
        (self.requests, call)
    }

    pub(super) fn on_answer(
        &mut self,
        now_ms: u64,
        (request, answer): (u64, Answer),
        rng: &mut Rng,
        history: &mut History,
    ) {
        use TransactionError::{Fenced, InvalidState, NotEnlisted, UnknownProducer};

        if request != self.requests || !std::mem::take(&mut self.is_waiting) {
            return;
        }

        self.due_ms = now_ms + 2 * ROUND_MS;
        let reply = match answer {
            Ok(reply) => reply,
            Err(Fenced | InvalidState | NotEnlisted | UnknownProducer) => {
                match self.steps[0] {
                    // Another instance has the id, and gets time to use it.
                    Step::Init => {
                        self.producer = None;
                        self.due_ms += rng.below(3 * TRANSACTION_TIMEOUT_MS);
                    }
                    Step::End(..) if self.commit_attempts == 1 => {
                        history.refuse_commit(self.values.clone())
                    }
                    _ => {}
                }
                return self.give_up();
            }
            Err(_) => return self.connection = None,
        };

        match self.steps.pop_front() {
            Some(Step::Write { group, .. }) => self.sequences[group] += 1,
            Some(Step::End(outcome, _)) => history.check_answer(self.values.clone(), outcome),
            _ => {}
        }

        if let Reply::Producer(producer) = reply
            && self.producer.replace(producer) != Some(producer)
        {
            self.sequences = [0; 4];
        }
        self.due_ms = now_ms + u64::from(rng.per_mille(15)) * 2 * TRANSACTION_TIMEOUT_MS;
    }

    fn begin(&mut self, rng: &mut Rng, history: &mut History) {
        let first = history.reserve_values();
        self.commit_attempts = 0;
        self.values = first..first + rng.within(1, VALUES_PER_TRANSACTION as u64) as i64;
        for value in self.values.clone() {
            let group = rng.within(OFFSETS as u64, COMPACTED as u64) as usize;
            if self.dialect == Dialect::Old {
                self.steps.push_back(Step::Add(group));
            }
            let key = rng.below(KEYS.into()) as u8;
            self.steps.push_back(Step::Write { group, key, value });
        }

        self.steps.extend(match rng.below(10) {
            // As Flink does after a restart.
            0 => vec![Step::End(Outcome::Commit, Dialect::Old), Step::Init],
            1..=3 => vec![Step::End(Outcome::Abort, self.dialect)],
            _ => vec![Step::End(Outcome::Commit, self.dialect)],
        });
    }

    /// Only a new epoch keeps a write that is still on its way out of the next transaction.
    fn give_up(&mut self) {
        self.steps = VecDeque::from([match (self.steps[0], self.dialect) {
            (Step::Write { .. }, Dialect::New) => Step::End(Outcome::Abort, Dialect::New),
            _ => Step::Init,
        }]);
    }
}

pub(super) fn participants(group: usize) -> Vec<Participant> {
    vec![Participant {
        group: uid(group),
        topic: "t".into(),
        partition: group as i32,
    }]
}
