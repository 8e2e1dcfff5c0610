//! One partition of `__consumer_offsets` that this node leads: first it loads, then it serves.

use std::collections::{BTreeMap, VecDeque};

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::consumer_group::{
    Action, AppendError, Coordinator, Event, GroupError, RawRecord, Reply, Request, Ticket, Token,
};
use chronik_core::ids::GroupUid;
use chronik_records::BatchHeader;
use tokio::sync::oneshot;

use super::load::Loaded;
use super::{Options, batch};
use crate::broker::{Acks, Appended, Appends, Broker, PendingAppend};

/// Maximum number of requests that wait while a partition loads.
const WAITING_MAX: usize = 1_024;
/// Maximum size up to which separate writes are merged into one batch.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A request and the channel for its response.
pub(super) struct Ask {
    pub(super) request: Request,
    pub(super) reply: oneshot::Sender<Result<Reply, GroupError>>,
}

pub(super) struct Partition {
    pub(super) group: GroupUid,
    /// This node's leader epoch. A different epoch invalidates all state here.
    pub(super) epoch: i32,
    pub(super) stage: Stage,
}

pub(super) enum Stage {
    Loading { waiting: Vec<Ask> },
    Serving(Box<Serving>),
}

pub(super) struct Serving {
    coordinator: Coordinator,
    config: LogConfig,
    open: BTreeMap<Ticket, oneshot::Sender<Result<Reply, GroupError>>>,
    tickets: u64,
    /// Writes requested by the state machine and not yet submitted to the log.
    to_write: Vec<(Token, Vec<RawRecord>)>,
    /// In-flight batches; their outcomes are reported in this order.
    written: VecDeque<Written>,
    batches: u64,
    /// The first offset that the image does not cover.
    next_offset: i64,
    bytes_since_kept: u64,
    kept_bytes: u64,
}

/// One batch, the state machine's writes in it, and its outcome.
struct Written {
    batch: u64,
    tokens: Vec<Token>,
    records: usize,
    bytes: usize,
    outcome: Option<Result<Appended, AppendError>>,
}

/// An in-flight batch whose outcome must be awaited.
pub(super) struct OnItsWay {
    pub(super) group: GroupUid,
    pub(super) epoch: i32,
    pub(super) batch: u64,
    pub(super) pending: PendingAppend,
}

/// The log may hold records that the image lacks: an append has an unknown outcome, or the leader epoch has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StaleImage;

impl Partition {
    pub(super) fn loading(group: GroupUid, epoch: i32) -> Partition {
        Partition {
            group,
            epoch,
            stage: Stage::Loading {
                waiting: Vec::new(),
            },
        }
    }

    pub(super) fn ask(&mut self, now_ms: u64, ask: Ask) {
        match &mut self.stage {
            Stage::Loading { waiting } if waiting.len() < WAITING_MAX => waiting.push(ask),
            Stage::Loading { .. } => refuse(ask, GroupError::CoordinatorLoadInProgress),
            Stage::Serving(serving) => serving.ask(now_ms, ask),
        }
    }

    pub(super) fn begin(
        &mut self,
        now_ms: u64,
        options: &Options,
        config: LogConfig,
        loaded: Loaded,
    ) {
        let serving = Serving::new(now_ms, options, config, loaded);
        let before = std::mem::replace(&mut self.stage, Stage::Serving(Box::new(serving)));
        if let Stage::Loading { waiting } = before {
            waiting.into_iter().for_each(|ask| self.ask(now_ms, ask));
        }
    }

    /// Fails all waiting requests with the reason for unloading the partition.
    pub(super) fn end(self, error: GroupError) {
        match self.stage {
            Stage::Loading { waiting } => waiting.into_iter().for_each(|ask| refuse(ask, error)),
            Stage::Serving(serving) => serving.end(),
        }
    }

    /// Takes the outcome of a batch. An error means that the partition must be ended and loaded again.
    pub(super) fn settle(
        &mut self,
        now_ms: u64,
        batch: u64,
        outcome: Result<Appended, crate::broker::AppendError>,
    ) -> Result<(), StaleImage> {
        use crate::broker::AppendError::{NotLeader, Unknown};
        let Some(serving) = self.serving() else {
            return Ok(());
        };
        if matches!(outcome, Err(Unknown | NotLeader(_))) {
            return Err(StaleImage);
        }
        serving.settle(now_ms, batch, outcome.map_err(|error| refusal(&error)));
        Ok(())
    }

    pub(super) fn serving(&mut self) -> Option<&mut Serving> {
        match &mut self.stage {
            Stage::Serving(serving) => Some(serving),
            Stage::Loading { .. } => None,
        }
    }
}

impl Serving {
    fn new(now_ms: u64, options: &Options, config: LogConfig, loaded: Loaded) -> Serving {
        Serving {
            coordinator: Coordinator::load(options.groups.clone(), loaded.image, now_ms),
            config,
            open: BTreeMap::new(),
            tickets: 0,
            to_write: Vec::new(),
            written: VecDeque::new(),
            batches: 0,
            next_offset: loaded.next_offset,
            bytes_since_kept: 0,
            kept_bytes: 0,
        }
    }

    pub(super) fn ask(&mut self, now_ms: u64, ask: Ask) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.open.insert(ticket, ask.reply);
        self.step(
            now_ms,
            Event::Request {
                ticket,
                request: ask.request,
            },
        );
    }

    pub(super) fn forget_topic(&mut self, now_ms: u64, topic: &str) {
        self.step(
            now_ms,
            Event::TopicDeleted {
                topic: topic.to_owned(),
            },
        );
    }

    pub(super) fn group_count(&self) -> usize {
        self.coordinator.image().groups().count()
    }

    pub(super) fn next_deadline_ms(&self) -> u64 {
        self.coordinator.next_deadline_ms()
    }

    pub(super) fn tick_if_due(&mut self, now_ms: u64) {
        if self.coordinator.next_deadline_ms() <= now_ms {
            self.step(now_ms, Event::Tick);
        }
    }

    /// Records the outcome of a batch, and passes the state machine all outcomes that are next in order.
    fn settle(&mut self, now_ms: u64, batch: u64, outcome: Result<Appended, AppendError>) {
        if let Some(written) = self
            .written
            .iter_mut()
            .find(|written| written.batch == batch)
        {
            written.outcome = Some(outcome);
        }
        while let Some(outcome) = self.written.front().and_then(|written| written.outcome) {
            let written = self.written.pop_front().expect("there is a front");
            if let Ok(appended) = outcome {
                self.next_offset = appended.base_offset + written.records as i64;
                self.bytes_since_kept += written.bytes as u64;
            }
            for token in written.tokens {
                self.step(
                    now_ms,
                    Event::Appended {
                        token,
                        result: outcome.map(|_| ()),
                    },
                );
            }
        }
    }

    /// Packs all pending writes into as few batches as possible, to be submitted to the log together.
    pub(super) fn write(
        &mut self,
        group: GroupUid,
        epoch: i32,
        now_ms: u64,
        appends: &mut Appends,
        on_their_way: &mut Vec<OnItsWay>,
    ) {
        appends.expect_epoch(epoch);
        let mut orders = std::mem::take(&mut self.to_write).into_iter().peekable();
        while let Some((token, mut records)) = orders.next() {
            let mut tokens = vec![token];
            let mut bytes = size(&records);
            while let Some((token, more)) =
                orders.next_if(|(_, more)| bytes + size(more) <= BATCH_BYTES_MAX)
            {
                bytes += size(&more);
                tokens.push(token);
                records.extend(more);
            }
            let encoded = batch::encode(&records, i64::try_from(now_ms).unwrap_or(i64::MAX));
            let header = BatchHeader::read(&encoded).expect("a batch of our own");
            self.batches += 1;
            let (batch, bytes) = (self.batches, encoded.len());
            self.written.push_back(Written {
                batch,
                tokens,
                records: records.len(),
                bytes,
                outcome: None,
            });
            // This still means a majority has it. Requiring more would block every consumer group as soon as one
            // replica is down.
            let acks = Acks::All { least_replicas: 1 };
            match appends.push(
                group,
                &self.config,
                header,
                encoded,
                acks,
                header.max_timestamp,
            ) {
                Ok(pending) => on_their_way.push(OnItsWay {
                    group,
                    epoch,
                    batch,
                    pending,
                }),
                Err(error) => self.settle(now_ms, batch, Err(refusal(&error))),
            }
        }
    }

    /// Takes a state snapshot once enough was written since the last one, so that the records it covers can be deleted.
    /// Large states are snapshotted less often, so that snapshot writes stay a fraction of client writes.
    pub(super) fn keep_state(
        &mut self,
        broker: &Broker,
        group: GroupUid,
        epoch: i32,
        after_bytes: u64,
    ) {
        if self.bytes_since_kept < after_bytes.max(self.kept_bytes.saturating_mul(4)) {
            return;
        }
        let state = self.coordinator.image().snapshot();
        self.kept_bytes = state.len() as u64;
        self.bytes_since_kept = 0;
        broker
            .offsets()
            .save_snapshot(group, epoch, self.next_offset, state);
    }

    pub(super) fn has_work(&self) -> bool {
        !self.to_write.is_empty()
    }

    fn end(mut self) {
        let mut actions = Vec::new();
        self.coordinator.stop(&mut actions);
        for action in actions {
            if let Action::Reply { ticket, reply } = action {
                answer(&mut self.open, ticket, reply);
            }
        }
    }

    fn step(&mut self, now_ms: u64, event: Event) {
        let mut actions = Vec::new();
        self.coordinator.step(now_ms, event, &mut actions);
        for action in actions {
            match action {
                Action::Reply { ticket, reply } => answer(&mut self.open, ticket, reply),
                Action::Append { token, records } => self.to_write.push((token, records)),
            }
        }
    }
}

type Open = BTreeMap<Ticket, oneshot::Sender<Result<Reply, GroupError>>>;

/// Sends the reply; it is dropped if the client has disconnected.
fn answer(open: &mut Open, ticket: Ticket, reply: Reply) {
    let sender = open.remove(&ticket).expect("each ticket is answered once");
    _ = sender.send(Ok(reply));
}

pub(super) fn refuse(ask: Ask, error: GroupError) {
    _ = ask.reply.send(Err(error));
}

fn refusal(error: &crate::broker::AppendError) -> AppendError {
    use crate::broker::AppendError as Refused;
    match error {
        Refused::NotLeader(_) | Refused::UnknownGroup | Refused::Stopping => AppendError::NotLeader,
        Refused::TooLarge { .. } => AppendError::TooLarge,
        Refused::Sequence(_)
        | Refused::NotEnoughReplicas
        | Refused::Overloaded
        | Refused::DiskFull
        | Refused::Unknown => AppendError::Unavailable,
    }
}

fn size(records: &[RawRecord]) -> usize {
    records
        .iter()
        .map(|record| record.key.len() + record.value.as_ref().map_or(0, |value| value.len()))
        .sum()
}
