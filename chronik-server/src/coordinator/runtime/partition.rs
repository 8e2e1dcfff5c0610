//! One partition of an internal topic that this node leads: first it loads, then it serves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use chronik_core::catalog::Catalog;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::coordinator::{
    Action, AppendError, Event, Expiry, RawRecord, StateMachine, Ticket, Token,
};
use chronik_core::ids::GroupUid;
use chronik_core::partition::Admission;
use chronik_core::transaction::{End, Grant, ProducerEpoch};
use chronik_records::BatchHeader;
use chronik_records::batch::HEADER_LEN;
use tokio::sync::oneshot;

use super::MemoryGuard;
use super::load::Loaded;
use super::{RuntimeError, batch, pieces};
use crate::broker::{self, Acks, Appended, Appends, PendingAppend};

/// Maximum number of requests that wait while a partition loads.
const WAITING_MAX: usize = 1_024;
/// Maximum size up to which separate writes are merged into one batch.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Delay between a snapshot and its trim, so that a client that follows the topic has read the records by then.
pub(super) const TRIM_DELAY_MS: u64 = 2_000;

type ReplySender<M> = oneshot::Sender<Result<<M as StateMachine>::Reply, RuntimeError>>;

/// A request and the channel for its response.
pub(super) struct PendingRequest<M: StateMachine> {
    pub(super) request: M::Request,
    pub(super) reply: ReplySender<M>,
    /// Held until the state machine has taken the request, or it is rejected.
    pub(super) _memory: Option<MemoryGuard>,
}

pub(super) struct Partition<M: StateMachine> {
    group: GroupUid,
    /// This node's leader epoch. A different epoch invalidates all state here.
    epoch: i32,
    stage: Stage<M>,
}

enum Stage<M: StateMachine> {
    /// Each request with the time of its arrival.
    Loading {
        waiting: Vec<(u64, PendingRequest<M>)>,
    },
    Serving(Box<Serving<M>>),
}

/// A loaded state machine with its open requests and its writes.
pub(super) struct Serving<M: StateMachine> {
    group: GroupUid,
    epoch: i32,
    machine: M,
    config: LogConfig,
    open: BTreeMap<Ticket, ReplySender<M>>,
    tickets: u64,
    /// Writes requested by the state machine and not yet submitted to the log.
    to_write: Vec<(Token, Write)>,
    /// In-flight batches; their outcomes are reported in this order.
    submitted: VecDeque<SubmittedBatch>,
    batches: u64,
    /// The first offset that the image does not cover.
    next_offset: i64,
    /// Bytes that the state machine has written; records that a snapshot appends again do not count.
    bytes_since_snapshot: u64,
    snapshot_bytes: u64,
    lacks_records: bool,
    snapshot: Option<PendingSnapshot>,
    /// When the load ended, until the catalog is confirmed as of a later moment.
    unconfirmed_since: Option<Instant>,
}

type Transaction = (ProducerEpoch, Grant);

enum Write {
    /// With the transaction that they are part of, if any.
    Records(Vec<RawRecord>, Option<Transaction>),
    Marker(End),
}

/// A snapshot that is saved once the log has a record of every key at or after `offset`.
struct PendingSnapshot {
    offset: i64,
    state: Bytes,
    /// The batches up to this one hold those records.
    last_batch: u64,
    save_at_ms: u64,
}

/// One batch, the state machine's writes in it, and its outcome.
struct SubmittedBatch {
    batch: u64,
    tokens: Vec<Token>,
    records: usize,
    bytes: usize,
    outcome: Option<Result<Appended, AppendError>>,
}

/// An in-flight batch whose outcome must be awaited.
pub(super) struct InFlightBatch {
    pub(super) group: GroupUid,
    pub(super) epoch: i32,
    pub(super) batch: u64,
    pub(super) pending: PendingAppend,
}

/// The log may hold records that the image does not: an append has an unknown outcome, the leader epoch has ended, or
/// the partition has aborted a transaction by itself.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StaleImage;

impl<M: StateMachine> Partition<M> {
    pub(super) fn loading(group: GroupUid, epoch: i32) -> Self {
        Partition {
            group,
            epoch,
            stage: Stage::Loading {
                waiting: Vec::new(),
            },
        }
    }

    pub(super) fn submit(&mut self, now_ms: u64, pending: PendingRequest<M>) {
        match &mut self.stage {
            Stage::Loading { waiting } if waiting.len() < WAITING_MAX => {
                waiting.push((now_ms, pending))
            }
            Stage::Loading { .. } => pending.reject(RuntimeError::Loading),
            Stage::Serving(serving) => serving.submit(now_ms, pending),
        }
    }

    /// Fails the requests that have waited for the load since before this time. The load goes on.
    pub(super) fn reject_waiting(&mut self, before_ms: u64) {
        if let Stage::Loading { waiting } = &mut self.stage {
            let overdue = waiting.extract_if(.., |(at_ms, _)| *at_ms < before_ms);
            overdue.for_each(|(_, pending)| pending.reject(RuntimeError::Loading));
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Starts serving, first the requests that waited for the load.
    pub(super) fn activate(
        &mut self,
        now_ms: u64,
        machine_config: M::Config,
        config: LogConfig,
        catalog: &Catalog,
        loaded: Loaded<M>,
    ) {
        let mut serving = Serving {
            group: self.group,
            epoch: self.epoch,
            machine: M::load(machine_config, loaded.image, now_ms),
            config,
            open: BTreeMap::new(),
            tickets: 0,
            to_write: Vec::new(),
            submitted: VecDeque::new(),
            batches: 0,
            next_offset: loaded.next_offset,
            bytes_since_snapshot: loaded.bytes_since_snapshot,
            snapshot_bytes: loaded.snapshot_bytes,
            lacks_records: loaded.lacks_records,
            snapshot: None,
            unconfirmed_since: Some(Instant::now()),
        };
        serving.machine.observe_catalog(catalog);

        let before = std::mem::replace(&mut self.stage, Stage::Serving(Box::new(serving)));
        if let Stage::Loading { waiting } = before {
            waiting
                .into_iter()
                .for_each(|(_, pending)| self.submit(now_ms, pending));
        }
    }

    /// Fails all waiting requests with the reason for unloading the partition.
    pub(super) fn unload(self, error: RuntimeError) {
        match self.stage {
            Stage::Loading { waiting } => waiting
                .into_iter()
                .for_each(|(_, pending)| pending.reject(error)),
            Stage::Serving(serving) => serving.unload(),
        }
    }

    /// Takes the outcome of a batch. An error means that the partition must be unloaded and loaded again.
    pub(super) fn on_append_result(
        &mut self,
        now_ms: u64,
        batch: u64,
        outcome: Result<Appended, broker::AppendError>,
    ) -> Result<(), StaleImage> {
        use broker::AppendError::{NotLeader, Unknown};

        let Some(serving) = self.serving() else {
            return Ok(());
        };
        if matches!(outcome, Err(Unknown | NotLeader(_))) {
            return Err(StaleImage);
        }

        let outcome = match outcome {
            Ok(appended) if appended.base_offset == broker::NO_MARKER => {
                Err(AppendError::AlreadyMarked)
            }
            outcome => outcome.map_err(|error| append_error(&error)),
        };
        serving.on_append_result(now_ms, batch, outcome)
    }

    /// Whether the log has records below `high_watermark` that this node did not write. With appends in flight, their
    /// offsets will show that.
    pub(super) fn is_behind(&self, high_watermark: i64) -> bool {
        matches!(&self.stage, Stage::Serving(serving) if serving.submitted.is_empty() && serving.next_offset < high_watermark)
    }

    pub(super) fn serving(&mut self) -> Option<&mut Serving<M>> {
        match &mut self.stage {
            Stage::Serving(serving) => Some(serving),
            Stage::Loading { .. } => None,
        }
    }
}

impl<M: StateMachine> Serving<M> {
    pub(super) fn submit(&mut self, now_ms: u64, pending: PendingRequest<M>) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.open.insert(ticket, pending.reply);
        self.step(
            now_ms,
            Event::Request {
                ticket,
                request: pending.request,
            },
        );
    }

    /// Shows the state machine the node's current catalog.
    pub(super) fn refresh_catalog(&mut self, now_ms: u64, broker: &broker::Broker) {
        // A confirmation covers only the views that are taken after it was read.
        let confirmed = self
            .unconfirmed_since
            .take_if(|since| broker.deletion_guard().catalog_confirmed_at() >= Some(*since));
        self.machine.observe_catalog(&broker.view().catalog);

        if confirmed.is_some() {
            self.step(now_ms, Event::CatalogConfirmed);
        }
    }

    pub(super) fn on_topics_deleted(&mut self, now_ms: u64, topics: BTreeSet<String>) {
        self.step(now_ms, Event::TopicsDeleted { topics });
    }

    pub(super) fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    pub(super) fn key_count(&self) -> usize {
        self.machine.key_count()
    }

    pub(super) fn next_deadline_ms(&self) -> u64 {
        let save_at_ms = self.save_at_ms().unwrap_or(u64::MAX);
        self.machine.next_deadline_ms().min(save_at_ms)
    }

    pub(super) fn tick_if_due(&mut self, now_ms: u64, expiry: Expiry) {
        self.machine.observe_expiry(expiry);
        if self.machine.next_deadline_ms() <= now_ms {
            self.step(now_ms, Event::Tick);
        }
    }

    /// Records the outcome of a batch, and passes the state machine all outcomes that are next in order.
    fn on_append_result(
        &mut self,
        now_ms: u64,
        batch: u64,
        outcome: Result<Appended, AppendError>,
    ) -> Result<(), StaleImage> {
        if let Some(submitted) = self
            .submitted
            .iter_mut()
            .find(|submitted| submitted.batch == batch)
        {
            submitted.outcome = Some(outcome);
        }

        while let Some(outcome) = self
            .submitted
            .front()
            .and_then(|submitted| submitted.outcome)
        {
            let submitted = self.submitted.pop_front().expect("the queue is not empty");
            if let Ok(appended) = outcome {
                if appended.base_offset > self.next_offset {
                    return Err(StaleImage);
                }
                self.next_offset = appended.base_offset + submitted.records as i64;
                if !submitted.tokens.is_empty() {
                    self.bytes_since_snapshot += submitted.bytes as u64;
                }
            } else {
                // The trim would remove the only records of the keys in this batch.
                self.snapshot
                    .take_if(|snapshot| submitted.batch <= snapshot.last_batch);
            }

            for token in submitted.tokens {
                self.step(
                    now_ms,
                    Event::Appended {
                        token,
                        result: outcome.map(|_| ()),
                    },
                );
            }
        }

        Ok(())
    }

    /// Packs all pending writes into as few batches as possible, to be submitted to the log together.
    fn write(&mut self, now_ms: u64, appends: &mut Appends, in_flight: &mut Vec<InFlightBatch>) {
        let timestamp = i64::try_from(now_ms).unwrap_or(i64::MAX);
        let mut writes = std::mem::take(&mut self.to_write).into_iter().peekable();
        while let Some((token, write)) = writes.next() {
            let mut tokens = vec![token];
            let (mut records, transaction) = match write {
                Write::Records(records, transaction) => (records, transaction),
                Write::Marker(end) => {
                    appends.expect_epoch(self.epoch);
                    let pending = Ok(appends.push_marker(self.group, end, timestamp));
                    self.track(now_ms, (tokens, 1, HEADER_LEN), pending, in_flight);
                    continue;
                }
            };
            let mut bytes = payload_bytes(&records);

            while transaction.is_none()
                && let Some((token, Write::Records(more, _))) = writes.next_if(|(_, next)| {
                    matches!(next, Write::Records(more, None) if bytes + payload_bytes(more) <= BATCH_BYTES_MAX)
                })
            {
                bytes += payload_bytes(&more);
                tokens.push(token);
                records.extend(more);
            }

            let records = records.into_iter().map(|record| (timestamp, record));
            self.submit_batch(
                now_ms,
                tokens,
                (records.collect(), transaction),
                appends,
                in_flight,
            );
        }
    }

    /// A snapshot is due once enough was written since the last one. Large states are snapshotted less often, so that
    /// snapshots and their records stay a fraction of client writes.
    fn is_snapshot_due(&self, after_bytes: u64) -> bool {
        let due_bytes = after_bytes.max(self.snapshot_bytes.saturating_mul(4));
        let due_bytes = due_bytes.max(self.machine.omitted_bytes().saturating_mul(2));
        self.snapshot.is_none() && (self.lacks_records || self.bytes_since_snapshot >= due_bytes)
    }

    /// Submits the state machine's writes, after a snapshot if one is due.
    ///
    /// The snapshot waits until nothing is in flight, and new writes wait for it. So it depends on no write of a client,
    /// and a client cannot keep the log from being trimmed by having its writes rejected.
    pub(super) fn flush(
        &mut self,
        now_ms: u64,
        snapshot_after_bytes: u64,
        appends: &mut Appends,
        in_flight: &mut Vec<InFlightBatch>,
    ) {
        if self.is_snapshot_due(snapshot_after_bytes) {
            if !self.submitted.is_empty() {
                return;
            }
            self.begin_snapshot(now_ms, appends, in_flight);
        }

        // A batch that is rejected immediately lets the state machine request more writes.
        while !self.to_write.is_empty() {
            self.write(now_ms, appends, in_flight);
        }
    }

    /// Takes a snapshot, and appends again the live records that it will trim.
    fn begin_snapshot(
        &mut self,
        now_ms: u64,
        appends: &mut Appends,
        in_flight: &mut Vec<InFlightBatch>,
    ) {
        let state = self.machine.snapshot();
        self.snapshot_bytes = state.len() as u64;
        let (state, pieces) = pieces::split(self.next_offset, state);
        let pieces = pieces
            .into_iter()
            .map(|piece| (now_ms.cast_signed(), piece));

        let mut batches = Vec::<Vec<_>>::new();
        let mut bytes = 0;
        for (at_ms, record) in pieces.chain(self.machine.live_records()) {
            let size = payload_bytes(std::slice::from_ref(&record));
            bytes += size;
            match batches.last_mut() {
                Some(batch) if bytes <= BATCH_BYTES_MAX => batch.push((at_ms, record)),
                _ => {
                    batches.push(vec![(at_ms, record)]);
                    bytes = size;
                }
            }
        }

        self.bytes_since_snapshot = 0;
        self.lacks_records = false;
        self.snapshot = Some(PendingSnapshot {
            offset: self.next_offset,
            state,
            last_batch: self.batches + batches.len() as u64,
            save_at_ms: now_ms.saturating_add(TRIM_DELAY_MS),
        });
        for records in batches {
            self.submit_batch(now_ms, Vec::new(), (records, None), appends, in_flight);
        }
    }

    /// Returns the Raft group, the epoch, the offset and the state of a snapshot that may be saved now.
    pub(super) fn take_snapshot(&mut self, now_ms: u64) -> Option<(GroupUid, i32, i64, Bytes)> {
        let is_ready = self.save_at_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let snapshot = self.snapshot.take_if(|_| is_ready)?;
        Some((self.group, self.epoch, snapshot.offset, snapshot.state))
    }

    /// When the pending snapshot may be saved; unknown until its records are committed.
    fn save_at_ms(&self) -> Option<u64> {
        let snapshot = self.snapshot.as_ref()?;
        let oldest = self.submitted.front();
        let is_committed = oldest.is_none_or(|oldest| oldest.batch > snapshot.last_batch);
        if is_committed {
            Some(snapshot.save_at_ms)
        } else {
            None
        }
    }

    fn submit_batch(
        &mut self,
        now_ms: u64,
        tokens: Vec<Token>,
        (records, transaction): (Vec<(i64, RawRecord)>, Option<Transaction>),
        appends: &mut Appends,
        in_flight: &mut Vec<InFlightBatch>,
    ) {
        let encoded = batch::encode(&records, transaction.map(|(producer, _)| producer));
        let header = BatchHeader::read(&encoded).expect("the batch was just encoded");
        let contents = (tokens, records.len(), encoded.len());

        // This still means a majority has it. Requiring more would block the coordinator as soon as one replica is down.
        let acks = Acks::All { min_replicas: 1 };
        let timestamp = i64::try_from(now_ms).unwrap_or(i64::MAX);
        let group = self.group;
        let config = &self.config;
        appends.expect_epoch(self.epoch);

        let pending = match transaction {
            None => appends.push(group, config, header, encoded, acks, timestamp),
            Some((_, grant)) => {
                let admission = Admission::Granted {
                    grant,
                    now_ms: timestamp,
                };
                appends.push_transactional(
                    group,
                    config,
                    (header, encoded),
                    acks,
                    timestamp,
                    admission,
                )
            }
        };
        self.track(now_ms, contents, pending, in_flight);
    }

    /// Numbers a batch that was just pushed, so that its outcome is reported in order.
    fn track(
        &mut self,
        now_ms: u64,
        (tokens, records, bytes): (Vec<Token>, usize, usize),
        pending: Result<PendingAppend, broker::AppendError>,
        in_flight: &mut Vec<InFlightBatch>,
    ) {
        self.batches += 1;
        let group = self.group;
        let epoch = self.epoch;
        let batch = self.batches;
        self.submitted.push_back(SubmittedBatch {
            batch,
            tokens,
            records,
            bytes,
            outcome: None,
        });

        match pending {
            Ok(pending) => in_flight.push(InFlightBatch {
                group,
                epoch,
                batch,
                pending,
            }),
            // Only a batch that was appended can show a stale image.
            Err(error) => _ = self.on_append_result(now_ms, batch, Err(append_error(&error))),
        }
    }

    fn unload(mut self) {
        let mut actions = Vec::new();
        self.machine.stop(&mut actions);
        for action in actions {
            if let Action::Reply { ticket, reply } = action {
                send_reply(&mut self.open, ticket, reply);
            }
        }
    }

    fn step(&mut self, now_ms: u64, event: Event<M::Request>) {
        let mut actions = Vec::new();
        self.machine.step(now_ms, event, &mut actions);
        for action in actions {
            match action {
                Action::Reply { ticket, reply } => send_reply(&mut self.open, ticket, reply),
                Action::Append { token, records } => {
                    self.to_write.push((token, Write::Records(records, None)))
                }
                Action::AppendTransactional {
                    token,
                    producer,
                    grant,
                    records,
                } => {
                    let write = Write::Records(records, Some((producer, grant)));
                    self.to_write.push((token, write));
                }
                Action::AppendMarker { token, end } => {
                    self.to_write.push((token, Write::Marker(end)))
                }
            }
        }
    }
}

impl<M: StateMachine> PendingRequest<M> {
    pub(super) fn reject(self, error: RuntimeError) {
        _ = self.reply.send(Err(error));
    }
}

/// Sends the reply; it is dropped if the client has disconnected.
fn send_reply<T>(
    open: &mut BTreeMap<Ticket, oneshot::Sender<Result<T, RuntimeError>>>,
    ticket: Ticket,
    reply: T,
) {
    let sender = open.remove(&ticket).expect("each request gets one reply");
    _ = sender.send(Ok(reply));
}

fn append_error(error: &broker::AppendError) -> AppendError {
    use broker::AppendError as Error;
    match error {
        Error::NotLeader(_) | Error::UnknownGroup | Error::Stopping => AppendError::NotLeader,
        Error::TooLarge { .. } => AppendError::TooLarge,
        Error::Sequence(_)
        | Error::Transaction(_)
        | Error::NotEnoughReplicas
        | Error::Overloaded
        | Error::TooManyProducers
        | Error::DiskFull
        | Error::Unknown => AppendError::Unavailable,
    }
}

fn payload_bytes(records: &[RawRecord]) -> usize {
    records
        .iter()
        .map(|record| record.key.len() + record.value.as_ref().map_or(0, |value| value.len()))
        .sum()
}
