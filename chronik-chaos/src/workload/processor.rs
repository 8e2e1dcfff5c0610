//! A consume-transform-produce loop over one partition of the run's topic, with aborts, zombies and timeouts.
//!
//! A transaction writes one record for each input record, half to each of two output partitions; then its own number
//! under a key of the compacted topic; then the input's offset. Even partitions use the old dialect, odd ones the new.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_check::classify::{classify, classify_end_txn, refuses_transaction};
use chronik_check::header::{Header, body_hash, partition_hash};
use chronik_check::history::{
    Action, Attempt, AttemptResult, FetchCommittedEnd, Name, Outcome, SendEnd, SendInvoke,
    Transaction, Transform, Value, Wire,
};
use chronik_records::BatchBuilder;

use super::auditor::{FETCH_TIMEOUT, FETCH_WAIT, runs_of};
use super::producer::{TIMESTAMP_MS, attempt_result};
use super::router::{Destination, Router};
use super::{Clients, GROUP, TOPIC, sleep_until};
use crate::kafka::{
    Answer, Connection, CoordinatorKey, Dialect, Produced, Session, error_code, fetch,
    stable_offset,
};
use crate::scenario::Transactions;
use crate::seed::Rng;

pub(crate) const OUTPUT_TOPIC: &str = "chaos-output";
/// The compacted topic.
pub(crate) const STATE_TOPIC: &str = "chaos-state";
pub(crate) const TRANSACTIONAL_ID_PREFIX: &str = "chaos-processor-";

const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Long enough for the coordinator to have aborted the transaction.
const STALL: Duration = Duration::from_millis(3_800);
/// The share of transactions whose first batch has one record. A fetch returns only whole batches, so a larger batch
/// would hide a last stable offset that is too high by one.
const SINGLE_RECORD_PERCENT: u32 = 25;
/// Maximum time for all attempts of a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(40);
/// The pause before a request is repeated that only has to wait for markers.
const MARKER_BACKOFF: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(60);
const INPUT_BYTES: i32 = 16 << 10;
/// Keys of each processor: so many that a compaction pass usually comes between two writes of one.
const KEYS: u64 = 64;

pub(crate) fn transactional_id(partition: i32) -> String {
    format!("{TRANSACTIONAL_ID_PREFIX}{partition}")
}

pub(super) fn output_name(partition: i32) -> Name {
    Name::from(format!("{OUTPUT_TOPIC}/{partition}").as_str())
}

#[derive(Debug)]
pub(super) struct Processor {
    clients: Clients,
    settings: Transactions,
    proc: u32,
    partition: i32,
    dialect: Dialect,
    rng: Rng,
    input: Router,
    coordinator: Router,
    group: Router,
    outputs: BTreeMap<(&'static str, i32), Router>,
    /// `None` after a failure: InitProducerId then ends whatever is open.
    session: Option<Session>,
    /// The next sequence of this session in each partition.
    sequences: BTreeMap<(&'static str, i32), i32>,
    /// `None` unless the last transaction is known to have committed.
    position: Option<u64>,
    /// Numbers the transactions, so that the records of a repeated input differ.
    incarnation: u32,
    /// The connection of the last commit, on which a copy of that request is still to be sent.
    delayed_commit: Option<Connection>,
}

impl Processor {
    pub(super) fn new(clients: Clients, partition: i32) -> Processor {
        let id = CoordinatorKey::TransactionalId(transactional_id(partition));
        Processor {
            settings: clients.workload.transactions.clone().unwrap_or_default(),
            proc: clients.journal.next_proc(),
            partition,
            dialect: if partition % 2 == 0 {
                Dialect::Old
            } else {
                Dialect::New
            },
            rng: Rng::new(clients.seed, &format!("processor {partition}")),
            input: clients.router(Destination::Leader(TOPIC, partition)),
            coordinator: clients.router(Destination::Coordinator(id)),
            group: clients.router(Destination::Coordinator(CoordinatorKey::Group(GROUP))),
            outputs: BTreeMap::new(),
            session: None,
            sequences: BTreeMap::new(),
            position: None,
            incarnation: 0,
            delayed_commit: None,
            clients,
        }
    }

    /// A transaction that is open when the load ends is left to time out.
    pub(super) fn run(mut self) {
        while !self.clients.progress.producers_stop() {
            if let Some((session, input)) = self.prepare() {
                let next = self.transform(&session, input);
                if next.as_ref() != Some(&session) {
                    self.sequences.clear();
                    self.delayed_commit = None;
                }
                self.session = next;
            }
            sleep(MAX_PAUSE.mul_f64(self.rng.fraction()));
        }
    }

    /// Returns the session and the input offsets of the next transaction.
    fn prepare(&mut self) -> Option<(Session, Range<u64>)> {
        if self.session.is_none() {
            self.session = Some(self.init()?);
        }
        if self.position.is_none() {
            self.position = fetch_offset(&self.clients, &mut self.group, self.proc, self.partition);
        }

        let start = self.position?;
        let input = (TOPIC, self.partition);
        let fetched = accepted(retry(&self.clients, &mut self.input, |connection| {
            let fetched = fetch(
                connection,
                input,
                start,
                INPUT_BYTES,
                FETCH_WAIT,
                FETCH_TIMEOUT,
            )?;
            Ok((fetched.error, fetched))
        }))?;

        let (_, end) = runs_of(
            &fetched,
            start,
            self.clients.run,
            self.clients.hash_of(self.partition),
        )?;
        (start < end).then_some((self.session.clone()?, start..end))
    }

    fn init(&mut self) -> Option<Session> {
        let id = transactional_id(self.partition);
        let dialect = self.dialect;
        accepted(retry(&self.clients, &mut self.coordinator, |connection| {
            Session::init(connection, &id, dialect, TRANSACTION_TIMEOUT)
        }))
    }

    /// Runs one transaction, and returns the session for the next one.
    fn transform(
        &mut self,
        session: &Session,
        Range { start, end }: Range<u64>,
    ) -> Option<Session> {
        let began_ns = self.clients.journal.clock.now_ns();
        let transaction = self.clients.journal.next_operation();
        let key = u64::from(self.partition.cast_unsigned()) * KEYS + self.rng.below(KEYS);
        let input = self.clients.name_of(self.partition);
        self.record(Action::Transform(Transform {
            transaction,
            input,
            start,
            end,
            key,
        }));
        self.position = None;
        self.incarnation += 1;

        let middle = if self.happens(SINGLE_RECORD_PERCENT) {
            start + 1
        } else {
            start + (end - start).div_ceil(2)
        };
        self.write_output(session, transaction, self.partition, start..middle)?;
        if let Some(mut connection) = self.delayed_commit.take() {
            // KAFKA-17754. The history has this commit already, under the previous transaction.
            let _ = session.end(&mut connection, true);
        }

        let mut successor = None;
        if self.happens(self.settings.zombie_percent) {
            successor = Some(self.init()?);
            self.record(Action::Fenced { transaction });
        } else if self.happens(self.settings.timeout_percent) {
            sleep_until(Instant::now() + STALL, || {
                self.clients.progress.producers_stop()
            });
        }

        // A zombie ignores every error: none of its requests may have an effect.
        let goes_on = |step: Option<()>| step.or(successor.as_ref().map(drop));
        let neighbour = (self.partition + 1) % self.clients.partitions.cast_signed();
        if middle < end {
            goes_on(self.write_output(session, transaction, neighbour, middle..end))?;
        }

        goes_on(self.write_state(session, transaction, key))?;
        goes_on(self.write_offset(session, end))?;
        let commits = successor.is_some() || !self.happens(self.settings.abort_percent);
        let next = self.end(session, transaction, commits);
        if commits && next.is_some() {
            self.position = Some(end);
            let progress = self.clients.progress.of(self.partition);
            progress.transformed_ns.store(began_ns, Ordering::Relaxed);
            if self.dialect == Dialect::Old && self.happens(self.settings.delayed_commit_percent) {
                self.delayed_commit = self.coordinator.take_connection();
            }
        }

        successor.or(next)
    }

    /// Writes one record for each of these input offsets, with that offset as its sequence in the history.
    fn write_output(
        &mut self,
        session: &Session,
        transaction: u64,
        partition: i32,
        input: Range<u64>,
    ) -> Option<()> {
        let output = (OUTPUT_TOPIC, partition);
        let first = Value {
            producer: self.partition.cast_unsigned(),
            incarnation: self.incarnation,
            seq: input.start,
        };
        let count = u32::try_from(input.end - input.start).expect("a fetch has few records");
        let base_sequence = self.take_sequences(output, count);
        let mut batch =
            BatchBuilder::transactional(session.producer_id, session.epoch, base_sequence);

        for seq in input {
            let header = Header {
                run: self.clients.run,
                partition_hash: partition_hash(OUTPUT_TOPIC, partition.cast_unsigned()),
                value: Value { seq, ..first },
                intended_ns: self.clients.journal.clock.now_ns(),
            };
            batch.push(
                TIMESTAMP_MS,
                None,
                Some(&header.encode(body_hash(&[]))),
                &[],
            );
        }

        let op = self.clients.journal.next_operation();
        self.record(Action::SendInvoke(SendInvoke {
            op,
            partition: output_name(partition),
            value: first,
            wire: Some(Wire {
                producer_id: session.producer_id,
                epoch: session.epoch,
                base_sequence,
            }),
            count,
            acks: -1,
            transaction: Some(transaction),
        }));

        let answers = self.produce(session, output, &batch);
        let mut end = send_end(op, &answers);
        end.outcome = classify(&end, self.clients.contract);
        self.record(Action::SendEnd(end));
        accepted(answers).map(drop)
    }

    fn write_state(&mut self, session: &Session, transaction: u64, key: u64) -> Option<()> {
        let state = (STATE_TOPIC, self.partition);
        let base_sequence = self.take_sequences(state, 1);
        let mut batch =
            BatchBuilder::transactional(session.producer_id, session.epoch, base_sequence);
        batch.push(
            TIMESTAMP_MS,
            Some(&key.to_be_bytes()),
            Some(&transaction.to_be_bytes()),
            &[],
        );
        accepted(self.produce(session, state, &batch)).map(drop)
    }

    fn take_sequences(&mut self, output: (&'static str, i32), count: u32) -> i32 {
        let next = self.sequences.entry(output).or_default();
        std::mem::replace(next, *next + count.cast_signed())
    }

    fn produce(
        &mut self,
        session: &Session,
        output: (&'static str, i32),
        batch: &BatchBuilder,
    ) -> Vec<Answer<i64>> {
        let clients = &self.clients;
        if self.dialect == Dialect::Old {
            // If this fails, the leader must refuse the batch.
            retry(clients, &mut self.coordinator, |connection| {
                session.add_partition(connection, output)
            });
        }

        let router = self
            .outputs
            .entry(output)
            .or_insert_with(|| clients.router(Destination::Leader(output.0, output.1)));
        let batch = Bytes::from(batch.build());
        retry(clients, router, |connection| {
            session.produce(connection, output, &batch)
        })
    }

    fn write_offset(&mut self, session: &Session, offset: u64) -> Option<()> {
        if self.dialect == Dialect::Old {
            retry(&self.clients, &mut self.coordinator, |connection| {
                session.add_offsets(connection, GROUP)
            });
        }

        let input = (TOPIC, self.partition);
        let answers = retry(&self.clients, &mut self.group, |connection| {
            session.commit_offset(connection, GROUP, input, offset)
        });

        // The request has no sequence, so in the old dialect a delayed copy could join the next transaction, on any
        // broker. A new epoch rules that out.
        let may_be_delayed = self.dialect == Dialect::Old && answers.iter().any(Result::is_err);
        accepted(answers).filter(|()| !may_be_delayed)
    }

    fn end(&mut self, session: &Session, transaction: u64, commit: bool) -> Option<Session> {
        let op = self.clients.journal.next_operation();
        self.record(Action::TransactionInvoke(Transaction {
            op,
            transaction,
            commit,
        }));

        let answers = retry(&self.clients, &mut self.coordinator, |connection| {
            session.end(connection, commit)
        });
        let outcome = classify_end_txn(&Vec::from_iter(answers.iter().map(code_of)));
        self.record(Action::TransactionEnd { op, outcome });
        accepted(answers)
    }

    fn happens(&mut self, percent: u32) -> bool {
        self.rng.below(100) < u64::from(percent)
    }

    fn record(&self, action: Action) {
        self.clients.journal.record(self.proc, action);
    }
}

/// Fetches and records the stable committed offset of an input partition.
pub(super) fn fetch_offset(
    clients: &Clients,
    coordinator: &mut Router,
    proc: u32,
    partition: i32,
) -> Option<u64> {
    let op = clients.journal.next_operation();
    let group = Name::from(GROUP);
    clients
        .journal
        .record(proc, Action::FetchCommittedInvoke { op, group });

    let offset = accepted(retry(clients, coordinator, |connection| {
        stable_offset(connection, GROUP, (TOPIC, partition))
    }));
    let offsets = Vec::from_iter(offset.map(|offset| (clients.name_of(partition), offset)));
    clients.journal.record(
        proc,
        Action::FetchCommittedEnd(FetchCommittedEnd { op, offsets }),
    );
    offset.map(Option::unwrap_or_default)
}

/// Repeats a request until it is accepted or refused for good, the time is up, or the load ends. Returns the answer to
/// each attempt that had a connection.
fn retry<T>(
    clients: &Clients,
    router: &mut Router,
    mut call: impl FnMut(&mut Connection) -> Answer<T>,
) -> Vec<Answer<T>> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut answers = Vec::new();
    loop {
        let mut code = None;
        if let Some(Ok((_, connection))) = router.connect() {
            let answer = call(connection);
            code = code_of(&answer);
            answers.push(answer);
        }

        match code {
            Some(error_code::NONE | error_code::OUT_OF_ORDER_SEQUENCE) => return answers,
            Some(code) if refuses_transaction(code) => return answers,
            Some(error_code::CONCURRENT_TRANSACTIONS | error_code::UNSTABLE_OFFSET_COMMIT) => {
                sleep(MARKER_BACKOFF)
            }
            _ => {
                router.reset();
                sleep(BACKOFF);
            }
        }

        if Instant::now() >= deadline || clients.progress.producers_stop() {
            return answers;
        }
    }
}

fn code_of<T>(answer: &Answer<T>) -> Option<i16> {
    answer.as_ref().ok().map(|(code, _)| *code)
}

fn accepted<T>(mut answers: Vec<Answer<T>>) -> Option<T> {
    let (code, value) = answers.pop()?.ok()?;
    (code == error_code::NONE).then_some(value)
}

fn send_end(op: u64, answers: &[Answer<i64>]) -> SendEnd {
    let mut results = Vec::from_iter(answers.iter().map(|answer| match answer {
        Ok((error, base_offset)) => attempt_result(Ok(&Produced {
            error: *error,
            base_offset: *base_offset,
        })),
        Err(failed) => attempt_result(Err(failed)),
    }));

    if results.is_empty() {
        results.push((AttemptResult::NotSent, None));
    }
    let attempts = results.iter().map(|(result, _)| Attempt {
        node: None,
        result: *result,
        wire: None,
    });

    SendEnd {
        op,
        outcome: Outcome::Info,
        partition: None,
        offset: results.last().and_then(|(_, offset)| *offset),
        leader_epoch: None,
        node: None,
        attempts: attempts.collect(),
    }
}
