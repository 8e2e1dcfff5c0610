//! The interface of the group coordinator: its settings, its events, its actions, and the step function that connects
//! them.

use std::collections::BTreeSet;
use std::error::Error;

use bytes::Bytes;
use chronik_fault::injected;

use super::append::{Appends, Pending, Purpose};
use super::error::GroupError;
use super::groups::Groups;
use super::image::Image;
use super::message::{Enlistment, Reply, Request};
use super::open_transactions::OpenTransactions;
use super::records::{Record, RecordError};
use super::transaction::Waiting;
use super::{
    commit, delete, deleted_topics, describe, expire, fetch, heartbeat, join, leave, modern, sync,
};
use crate::catalog::Catalog;
use crate::coordinator::{self, AppendError, Expiry, RawRecord, StateMachine, Ticket, Token};
use crate::pool::PoolUsage;
use crate::transaction::Outcome;

/// The settings of a coordinator; Kafka's defaults unless a comment says why not.
#[derive(Clone, Debug)]
pub struct Config {
    /// How long the first rebalance of an empty group waits for more members.
    pub initial_rebalance_delay_ms: u64,
    pub session_timeout_min_ms: i32,
    pub session_timeout_max_ms: i32,
    /// How long a client may wait for the response to its first JoinGroup.
    pub new_member_join_timeout_ms: u64,
    /// For members with the consumer protocol, unless their group has configs of its own.
    pub consumer_session_timeout_ms: u64,
    pub consumer_heartbeat_interval_ms: u64,
    /// Minimum time between two computations of a group's target assignment.
    pub consumer_assignment_interval_ms: u64,
    /// Maximum members of one group, including pending members that were only given an id.
    pub group_size_max: usize,
    /// Maximum memory for all members together; a join beyond its tenant's share gets a retriable error.
    pub members_bytes_max: usize,
    /// The same for the groups themselves and their offsets.
    pub offsets_bytes_max: usize,
    pub offset_metadata_bytes_max: usize,
    pub offsets_retention_ms: u64,
    pub offsets_check_interval_ms: u64,
}

pub(super) type Event = coordinator::Event<Request>;
pub(super) type Action = coordinator::Action<Reply>;

/// The groups of one partition of `__consumer_offsets`.
///
/// `now_ms` is in milliseconds since 1970 and must never run backwards; it drives the timeouts and is written into the
/// records.
#[derive(Debug)]
pub struct Coordinator {
    config: Config,
    catalog: Catalog,
    /// See [`deleted_topics`].
    topics_in_doubt: BTreeSet<String>,
    image: Image,
    pub(super) groups: Groups,
    appends: Appends,
    waiting: Waiting,
    open_transactions: OpenTransactions,
    next_check_ms: u64,
    expiry: Expiry,
}

/// The context of a request handler: the time, the state in the log, and the output buffer for actions.
pub(super) struct Context<'a> {
    pub(super) now_ms: u64,
    pub(super) config: &'a Config,
    pub(super) catalog: &'a Catalog,
    pub(super) topics_in_doubt: &'a BTreeSet<String>,
    pub(super) image: &'a Image,
    pub(super) open_transactions: &'a mut OpenTransactions,
    appends: &'a mut Appends,
    out: &'a mut Vec<Action>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            initial_rebalance_delay_ms: 500,
            // Kafka requires 6 s to keep heartbeats rare; ours are cheap, and a lower minimum detects failures sooner.
            session_timeout_min_ms: 1_000,
            session_timeout_max_ms: 1_800_000,
            new_member_join_timeout_ms: 300_000,
            consumer_session_timeout_ms: 45_000,
            // Kafka uses 5 s. A member learns of a rebalance only from a heartbeat.
            consumer_heartbeat_interval_ms: 500,
            // One heartbeat interval: members would not learn of more frequent assignments.
            consumer_assignment_interval_ms: 500,
            group_size_max: 10_000,
            members_bytes_max: 64 << 20,
            offsets_bytes_max: 128 << 20,
            offset_metadata_bytes_max: 4_096,
            offsets_retention_ms: 7 * 24 * 3_600_000,
            offsets_check_interval_ms: 600_000,
        }
    }
}

impl StateMachine for Coordinator {
    type Config = Config;
    type Image = Image;
    type Request = Request;
    type Reply = Reply;

    fn restore(snapshot: &[u8]) -> Result<Image, impl Error + Send + Sync + 'static> {
        Image::restore(snapshot)
    }

    fn replay(image: &mut Image, key: &[u8], value: Option<&[u8]>) -> Result<(), impl Error> {
        image.replay(key, value)
    }

    fn replay_transactional(
        image: &mut Image,
        producer_id: i64,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), impl Error> {
        image.apply_transactional(producer_id, Record::decode(key, value)?);
        Ok::<(), RecordError>(())
    }

    fn replay_marker(image: &mut Image, producer_id: i64, outcome: Outcome) {
        image.apply_marker(producer_id, outcome);
    }

    /// Resumes from the log: stored generations continue, and their members have one session timeout to reconnect.
    fn load(config: Config, image: Image, now_ms: u64) -> Coordinator {
        let image = if injected!(CoordinatorForgets) {
            Image::default()
        } else {
            image
        };
        let groups = Groups::load(&config, &image, now_ms);
        let next_check_ms = now_ms.saturating_add(config.offsets_check_interval_ms);

        let mut open_transactions = OpenTransactions::default();
        for (producer_id, key, _) in image.pending.iter() {
            let owner = groups.owner_of(&key.group).cloned().unwrap_or_default();
            open_transactions.start_append(producer_id, &owner);
            open_transactions.finish_append(producer_id, true);
        }

        Coordinator {
            config,
            catalog: Catalog::default(),
            topics_in_doubt: BTreeSet::new(),
            image,
            groups,
            appends: Appends::default(),
            waiting: Waiting::default(),
            open_transactions,
            next_check_ms,
            expiry: Expiry::default(),
        }
    }

    fn observe_catalog(&mut self, catalog: &Catalog) {
        let is_first = self.catalog.version == 0;
        if is_first {
            self.topics_in_doubt = deleted_topics::find_stale_topics(&self.image, catalog);
        }

        if catalog.version != self.catalog.version {
            self.catalog = catalog.clone();
        }
    }

    fn observe_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    fn step(&mut self, now_ms: u64, event: Event, out: &mut Vec<Action>) {
        match event {
            Event::Request { ticket, request } => self.serve(now_ms, ticket, request, out),
            Event::Appended { token, result } => {
                self.appended(now_ms, token, result, out);
                while let Some((ticket, request)) = self.waiting.pop_fetch(token) {
                    fetch::fetch(&mut self.context(now_ms, out).0, ticket, request);
                }
            }
            Event::TopicsDeleted { topics } => {
                let (mut context, groups) = self.context(now_ms, out);
                deleted_topics::delete_offsets(groups, &mut context, &topics);
            }
            Event::CatalogConfirmed => {
                let topics = std::mem::take(&mut self.topics_in_doubt);
                let (mut context, groups) = self.context(now_ms, out);
                deleted_topics::delete_offsets(groups, &mut context, &topics);
            }
            Event::Tick => self.tick(now_ms, out),
        }
    }

    fn next_deadline_ms(&self) -> u64 {
        self.groups
            .next_deadline_ms()
            .map_or(self.next_check_ms, |due_ms| due_ms.min(self.next_check_ms))
    }

    fn snapshot(&self) -> Bytes {
        if injected!(PendingOffsetsNotKept) {
            let mut image = self.image.clone();
            image.drop_pending();
            return image.snapshot();
        }
        self.image.snapshot()
    }

    fn live_records(&self) -> impl Iterator<Item = (i64, RawRecord)> {
        // Appended again, a committed offset would supersede the pending one of its key.
        let records = self.image.records().filter(|record| {
            !matches!(record, Record::Offset { key, .. } if self.image.pending.contains(&key.group, &key.topic, key.partition))
        });
        records.map(|record| (record.timestamp_ms().unwrap_or(0), record.encode()))
    }

    fn key_count(&self) -> usize {
        self.image.groups().count()
    }

    /// Stops the coordinator: every waiting request fails with NOT_COORDINATOR.
    fn stop(mut self, out: &mut Vec<Action>) {
        for pending in self.appends.take_all() {
            if let Some((ticket, reply)) = pending.purpose.rejection(GroupError::NotCoordinator) {
                out.push(Action::Reply { ticket, reply });
            }
        }
        self.waiting.reject_all(GroupError::NotCoordinator, out);
        self.groups.reject_all(GroupError::NotCoordinator, out);
    }
}

impl Coordinator {
    /// Returns the state whose appends have completed.
    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn members_usage(&self) -> PoolUsage {
        self.groups.accounts().members_usage()
    }

    pub fn offsets_usage(&self) -> PoolUsage {
        self.groups.accounts().offsets_usage()
    }

    pub fn open_transactions_usage(&self) -> PoolUsage {
        self.open_transactions.usage()
    }

    /// Returns the groups that get no assignment for new partitions, because their owner has no memory left.
    pub fn stalled_groups(&self) -> impl Iterator<Item = &str> {
        self.groups.stalled_ids()
    }

    fn serve(&mut self, now_ms: u64, ticket: Ticket, request: Request, out: &mut Vec<Action>) {
        let (mut context, groups) = self.context(now_ms, out);
        let context = &mut context;
        match request {
            Request::Join(request) => join::join(groups, context, ticket, request),
            Request::Sync(request) => sync::sync(groups, context, ticket, request),
            Request::Heartbeat(request) => heartbeat::heartbeat(groups, context, ticket, request),
            Request::Leave(request) => leave::leave(groups, context, ticket, request),
            Request::ConsumerHeartbeat(request) => {
                modern::heartbeat::heartbeat(groups, context, ticket, &request)
            }
            Request::CommitOffsets(request) => {
                commit::commit(groups, context, ticket, request, None)
            }
            Request::CommitTransactionalOffsets(request, enlistment) => {
                if !context
                    .open_transactions
                    .admits(enlistment.producer.id, &request.tenant)
                {
                    let reply = Reply::CommitOffsets(Err(GroupError::NoRoomForTransaction));
                    return context.reply(ticket, reply);
                }
                commit::commit(groups, context, ticket, request, Some(enlistment))
            }
            Request::RestoreOffsets(request) => commit::restore(groups, context, ticket, request),
            Request::EndTransaction(end) => {
                self.waiting
                    .append_marker(self.appends.next_token(), ticket, end, out)
            }
            Request::FetchOffsets(request) => match fetch::check_member(groups, &request) {
                Err(error) => context.reply(ticket, Reply::FetchOffsets(Err(error))),
                Ok(()) if fetch::awaits_restore(context, &request) => {
                    let error = GroupError::CoordinatorLoadInProgress;
                    context.reply(ticket, Reply::FetchOffsets(Err(error)))
                }
                Ok(()) if fetch::must_wait(groups, &request) => {
                    self.waiting
                        .delay_fetch(self.appends.last_token(), ticket, request)
                }
                Ok(()) => fetch::fetch(context, ticket, request),
            },
            Request::DeleteOffsets(request) => {
                delete::delete_offsets(groups, context, ticket, request)
            }
            Request::DeleteGroup { group } => delete::delete_group(groups, context, ticket, &group),
            Request::Describe { group } => describe::describe(groups, context, ticket, &group),
            Request::List => describe::list(groups, context, ticket),
        }
    }

    fn appended(
        &mut self,
        now_ms: u64,
        token: Token,
        result: Result<(), AppendError>,
        out: &mut Vec<Action>,
    ) {
        if let Some(changed) = self.waiting.finish_marker(
            token,
            result,
            &mut self.image,
            &mut self.open_transactions,
            out,
        ) {
            let (mut context, groups) = self.context(now_ms, out);
            return changed
                .iter()
                .for_each(|group| groups.advance(&mut context, group));
        }

        let pending = self.appends.take(token);
        if let Some(producer_id) = pending.producer_id {
            self.open_transactions
                .finish_append(producer_id, result.is_ok());
        }
        if result.is_ok() {
            let is_visible = injected!(PendingOffsetsVisible);
            for record in pending.records {
                match pending.producer_id {
                    Some(producer_id) if !is_visible => {
                        self.image.apply_transactional(producer_id, record)
                    }
                    _ => self.image.apply(record),
                }
            }
        }

        let (mut context, groups) = self.context(now_ms, out);
        pending.purpose.finish(groups, &mut context, result);
    }

    fn tick(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let check_is_due = now_ms >= self.next_check_ms;
        if check_is_due {
            self.next_check_ms = now_ms.saturating_add(self.config.offsets_check_interval_ms);
        }

        let expiry = self.expiry;
        let (mut context, groups) = self.context(now_ms, out);
        for group in groups.due(now_ms) {
            groups.advance(&mut context, &group);
        }
        if check_is_due && !expiry.is_paused {
            expire::expire(groups, &mut context, expiry.clock_set_at_ms);
            groups.remove_stale_owners(&mut context);

            let topics = deleted_topics::find_stale_topics(context.image, context.catalog);
            deleted_topics::delete_offsets(groups, &mut context, &topics);
        }
    }

    fn context<'a>(
        &'a mut self,
        now_ms: u64,
        out: &'a mut Vec<Action>,
    ) -> (Context<'a>, &'a mut Groups) {
        let Coordinator {
            config,
            catalog,
            topics_in_doubt,
            image,
            groups,
            appends,
            open_transactions,
            ..
        } = self;
        (
            Context {
                now_ms,
                config,
                catalog,
                topics_in_doubt,
                image,
                open_transactions,
                appends,
                out,
            },
            groups,
        )
    }
}

impl Context<'_> {
    pub(super) fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.out.push(Action::Reply { ticket, reply });
    }

    /// Requests an append; `purpose` determines how its outcome is handled.
    pub(super) fn append(&mut self, records: Vec<Record>, purpose: Purpose) {
        self.append_in(None, records, purpose);
    }

    /// Like [`Self::append`], as part of a transaction if there is one.
    pub(super) fn append_in(
        &mut self,
        transaction: Option<Enlistment>,
        records: Vec<Record>,
        purpose: Purpose,
    ) {
        let raw = records.iter().map(Record::encode).collect();
        let producer_id = transaction.map(|enlistment| enlistment.producer.id);
        let token = self.appends.register(Pending {
            records,
            purpose,
            producer_id,
        });

        self.out.push(match transaction {
            None => Action::Append {
                token,
                records: raw,
            },
            Some(Enlistment { producer, grant }) => Action::AppendTransactional {
                token,
                producer,
                grant,
                records: raw,
            },
        });
    }
}
