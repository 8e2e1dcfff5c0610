//! The state machine of the transaction coordinator: writes in flight, markers, timers and waiting requests.
//!
//! Every record holds the whole entry of its id, so the writes of an id are pipelined: a request sees the newest one,
//! and its response waits for that write.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use chronik_fault::injected;

use super::accounts::Accounts;
use super::entry::{Entry, Phase};
use super::image::Image;
use super::message::{
    Cause, Connection, Description, Effect, Filter, Reply, Request, TransactionError,
};
use super::record;
use super::rules::{Rules, Step};
use crate::coordinator::{self, AppendError, Expiry, RawRecord, StateMachine, Ticket, Token};
use crate::ids::GroupUid;
use crate::pool::PoolUsage;
use crate::transaction::{Outcome, Serial};
use crate::wire::{Reader, WireError};

/// How long a request waits for the markers of the previous transaction, and how many may wait per id.
const WAIT_MS: u64 = 1_000;
const WAITING_MAX: usize = 1_024;
/// Delay before a rejected write, or a marker that was not confirmed, is tried again.
const RETRY_MS: u64 = 100;
/// Markers are sent again if the driver does not report on them within this time.
const MARKERS_TIMEOUT_MS: u64 = 10_000;
/// Delay of the record that completes a transaction. The id's next record usually comes first and makes it unnecessary.
const COMPLETE_DELAY_MS: u64 = 500;
/// At most this many ids expire per interval.
const EXPIRY_BATCH: usize = 1_000;
const EXPIRY_INTERVAL_MS: u64 = 1_000;
/// At most this many ids are evicted for one request. More are needed only after the limit was lowered.
const EVICTION_BATCH: usize = 1_000;
/// Serials follow the clock, so that they keep rising even after a recovery that lost the end of the log.
const SERIALS_PER_MS: i64 = 1_024;
const SNAPSHOT_VERSION: u8 = 1;

#[derive(Clone, Debug)]
pub struct Config {
    pub max_timeout_ms: i32,
    pub id_expiration_ms: u64,
    /// The last epoch that a producer id gets; at most 32766.
    pub last_epoch: i16,
    /// Memory for the ids of all tenants. The participants of their transactions get as much again.
    pub state_bytes_max: usize,
}

type Response = Result<Reply, TransactionError>;
type Event = coordinator::Event<Request>;
type Action = coordinator::Action<Response>;

/// The transactional ids of one partition of `__transaction_state`.
#[derive(Debug)]
pub struct Coordinator {
    config: Config,
    image: Image,
    active: BTreeMap<Arc<str>, Active>,
    timers: BTreeSet<(u64, Arc<str>)>,
    writes: BTreeMap<Token, Write>,
    /// Follows the newest entry of each id, committed or not.
    accounts: Accounts,
    tokens: u64,
    last_serial: Serial,
    loaded_ms: u64,
    next_expiry_ms: u64,
    expiry: Expiry,
    effects: Vec<Effect>,
}

/// What is in memory only, for an id with an unfinished transaction or a write in flight.
#[derive(Debug, Default)]
struct Active {
    newest_write: Option<Token>,
    /// The participants that have not confirmed their marker, while the committed record is a decision.
    unmarked: Option<BTreeSet<GroupUid>>,
    /// When the unfinished transaction times out, gets its markers again, or is completed.
    due_ms: u64,
    /// The key in `timers`.
    timer_ms: Option<u64>,
    /// The youngest connection on which the client has added partitions.
    connection: Option<u64>,
    waiting: Vec<Pending>,
}

#[derive(Debug)]
struct Pending {
    ticket: Ticket,
    request: Request,
    wait_until_ms: u64,
}

#[derive(Debug)]
struct Write {
    id: Arc<str>,
    entry: Option<Entry>,
    /// Set for a decision.
    cause: Option<Cause>,
    /// Set for the tombstone of an id that has not expired.
    is_eviction: bool,
    responses: Vec<(Ticket, Response)>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            // Flink's default timeout, which Kafka's 15 minutes refuse.
            max_timeout_ms: 3_600_000,
            id_expiration_ms: 7 * 24 * 3_600_000,
            last_epoch: i16::MAX - 1,
            state_bytes_max: 64 << 20,
        }
    }
}

impl StateMachine for Coordinator {
    type Config = Config;
    type Image = Image;
    type Request = Request;
    type Reply = Response;

    fn restore(snapshot: &[u8]) -> Result<Image, impl Error + Send + Sync + 'static> {
        let mut input = Reader::new(snapshot);
        match input.u8()? {
            SNAPSHOT_VERSION => input.end()?,
            other => return Err(input.unknown("snapshot version", other.into())),
        }
        Ok::<_, WireError>(Image::default())
    }

    fn replay(image: &mut Image, key: &[u8], value: Option<&[u8]>) -> Result<(), impl Error> {
        image.replay(key, value)
    }

    /// Resumes from the log: ongoing transactions keep their deadlines, and decided ones get all their markers again.
    fn load(config: Config, image: Image, now_ms: u64) -> Coordinator {
        let serials = image.entries().map(|(_, entry)| entry.serial);
        let unfinished: Vec<_> = image.unfinished().map(|(id, _)| id.clone()).collect();

        let mut accounts = Accounts::new(config.state_bytes_max);
        for (_, id) in image.by_update() {
            let entry = image.get(id).expect("the index has only stored ids");
            accounts.charge(id, entry, false);
        }

        let mut coordinator = Coordinator {
            last_serial: serials.max().unwrap_or(Serial(0)),
            config,
            image,
            active: BTreeMap::new(),
            timers: BTreeSet::new(),
            writes: BTreeMap::new(),
            accounts,
            tokens: 0,
            loaded_ms: now_ms,
            next_expiry_ms: now_ms,
            expiry: Expiry::default(),
            effects: Vec::new(),
        };

        for id in unfinished {
            coordinator.correct_future_start(now_ms, &id);
            coordinator.follow_committed(now_ms, &id);
            if injected!(MarkersNotResent) {
                coordinator.effects.clear();
                let active = coordinator.active.entry(id.clone()).or_default();
                active.unmarked.iter_mut().for_each(BTreeSet::clear);
            }
            coordinator.schedule(&id);
        }

        coordinator
    }

    fn observe_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    fn step(&mut self, now_ms: u64, event: Event, out: &mut Vec<Action>) {
        match event {
            Event::Request { ticket, request } => {
                let pending = Pending {
                    ticket,
                    request,
                    wait_until_ms: now_ms.saturating_add(WAIT_MS),
                };
                self.serve(now_ms, pending, out);
            }
            Event::Appended { token, result } => self.finish_write(now_ms, token, result, out),
            Event::Tick => self.tick(now_ms, out),
            // A deleted partition counts as marked, which the driver finds out.
            _ => {}
        }
    }

    fn next_deadline_ms(&self) -> u64 {
        let timer_ms = self.timers.first().map_or(u64::MAX, |(at_ms, _)| *at_ms);
        timer_ms.min(self.expiry_due_ms())
    }

    /// Holds no state: millions of ids do not fit into one entry, and the live records have them all.
    fn snapshot(&self) -> Bytes {
        Bytes::from_static(&[SNAPSHOT_VERSION])
    }

    fn omitted_bytes(&self) -> u64 {
        self.image.memory_bytes() as u64
    }

    fn live_records(&self) -> impl Iterator<Item = (i64, RawRecord)> {
        let mut eviction = None;
        if self.image.has_evicted() {
            eviction = Some((0, record::encode_eviction()));
        }

        let entries = self.image.entries().map(|(id, entry)| {
            let at_ms = i64::try_from(entry.updated_ms).unwrap_or(0);
            (at_ms, record::encode(id, Some(entry)))
        });
        eviction.into_iter().chain(entries)
    }

    fn key_count(&self) -> usize {
        self.image.entries().len()
    }

    fn stop(self, out: &mut Vec<Action>) {
        let writing = self.writes.into_values().flat_map(|write| write.responses);
        let waiting = self.active.into_values().flat_map(|active| active.waiting);
        let tickets = writing.map(|(ticket, _)| ticket);
        for ticket in tickets.chain(waiting.map(|pending| pending.ticket)) {
            respond(ticket, Err(TransactionError::NotCoordinator), out);
        }
    }
}

impl Coordinator {
    /// Returns the state whose appends have completed.
    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn usage(&self) -> PoolUsage {
        self.accounts.usage()
    }

    /// Returns what the driver has to do since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// A transaction that began in the future was stamped by a clock that was ahead. Its timeout counts from now, or it
    /// would block `read_committed` consumers until this clock gets there.
    fn correct_future_start(&mut self, now_ms: u64, id: &Arc<str>) {
        if let Some(entry) = self.image.get(id)
            && entry.started_ms > Some(now_ms)
        {
            let mut entry = entry.clone();
            entry.started_ms = Some(now_ms);
            self.image.apply(id.clone(), Some(entry));
        }
    }

    fn serve(&mut self, now_ms: u64, pending: Pending, out: &mut Vec<Action>) {
        let ticket = pending.ticket;
        let id: Arc<str> = match &pending.request {
            Request::Init { id, .. }
            | Request::Add { id, .. }
            | Request::Verify { id, .. }
            | Request::End { id, .. }
            | Request::Abort { id } => id.as_str().into(),
            Request::Query {
                producer_id,
                serial,
                ..
            } => match self.image.find_unfinished(*producer_id) {
                Some((id, entry)) if entry.serial == *serial => id.clone(),
                _ => return self.respond_as_leader(ticket, Ok(Reply::Finished), out),
            },
            Request::Marked { id, serial, groups } => {
                self.confirm_markers(now_ms, &id.as_str().into(), *serial, groups, out);
                return respond(ticket, Ok(Reply::Done), out);
            }
            Request::Describe { id } => return respond(ticket, self.describe(id), out),
            Request::List(filter) => return respond(ticket, Ok(self.list(now_ms, filter)), out),
        };
        let step = self.plan(now_ms, &id, &pending.request);
        if let Ok(Step::Write(entry, _)) = &step {
            self.evict_for(&id, entry, out);
        }

        let confirms = matches!(step, Ok(Step::Reply(_))) && may_mean_next(&pending.request);
        let response = match step {
            // A write from before the request does not show that this coordinator still leads.
            Ok(Step::Reply(_)) if confirms && self.newest_write(&id).is_some() => None,
            Ok(Step::Reply(reply)) => Some(Ok(reply)),
            Ok(Step::Write(entry, _)) if !self.has_room(&id, &entry) => {
                self.effects.push(Effect::Full);
                Some(Err(TransactionError::Unavailable))
            }
            Ok(Step::Write(entry, reply)) => {
                self.write(now_ms, &id, Some(entry), None, out);
                Some(Ok(reply))
            }
            Ok(Step::Decide(entry, cause, reply)) => {
                self.write(now_ms, &id, Some(entry), Some(cause), out);
                if injected!(EndAnsweredEarly)
                    && let Some(reply) = reply
                {
                    return respond(ticket, Ok(reply), out);
                }
                reply.map(Ok)
            }
            Ok(Step::Wait) => None,
            Err(error) => Some(Err(error)),
        };

        if let Request::Add { connection, .. } = &pending.request
            && matches!(response, Some(Ok(_)))
            && let Some(active) = self.active.get_mut(&id)
        {
            active.connection = active.connection.max(connection.map(|from| from.order));
        }

        match response {
            Some(response) if confirms => self.respond_as_leader(ticket, response, out),
            Some(response) => self.respond_when_committed(&id, ticket, response, out),
            None => self.hold(now_ms, &id, pending, out),
        }
    }

    /// Applies the rules to the newest entry of an id.
    fn plan(&self, now_ms: u64, id: &str, request: &Request) -> Result<Step, TransactionError> {
        check_id(id)?;
        let rules = Rules {
            config: &self.config,
            now_ms,
        };
        let abort = |entry: &Entry, reply| {
            Step::Decide(rules.abort(entry, Cause::Operator), Cause::Operator, reply)
        };
        match (request, self.newest(id)) {
            // The producer of an evicted id may have been fenced, or may have missed the response to its last commit.
            // After `UnknownProducer` it would ask for a new epoch and repeat its transaction, which duplicates records.
            (
                Request::Init {
                    expected: Some(_), ..
                }
                | Request::Add { .. }
                | Request::Verify { .. }
                | Request::End { .. },
                None,
            ) if self.may_be_evicted(id) => Err(TransactionError::Fenced),
            (
                Request::Init {
                    tenant,
                    timeout_ms,
                    expected,
                    new_producer_id,
                    ..
                },
                entry,
            ) => rules.init(entry, tenant, *timeout_ms, *expected, *new_producer_id),
            (
                Request::Add {
                    producer,
                    participants,
                    ..
                },
                Some(entry),
            ) => rules.add(entry, *producer, participants, self.next_serial(now_ms)),
            (
                &Request::Verify {
                    producer, group, ..
                },
                Some(entry),
            ) => Rules::verify(&entry, producer, group),
            (
                &Request::End {
                    producer,
                    outcome,
                    raises_epoch,
                    connection,
                    new_producer_id,
                    ..
                },
                Some(entry),
            ) => match rules.end(entry, producer, outcome, raises_epoch, new_producer_id)? {
                Step::Decide(..) if !raises_epoch && self.is_stale(now_ms, id, connection) => {
                    Err(TransactionError::StaleConnection)
                }
                step => Ok(step),
            },
            (&Request::Query { serial, aborts, .. }, Some(entry))
                if aborts && entry.serial == serial && entry.phase == Phase::Ongoing =>
            {
                Ok(abort(&entry, Some(Reply::Running)))
            }
            (Request::Query { .. }, _) => Ok(Step::Reply(Reply::Running)),
            (Request::Abort { .. }, Some(entry)) => match entry.phase {
                Phase::Ongoing => Ok(abort(&entry, Some(Reply::Done))),
                Phase::Prepare(Outcome::Abort) => Ok(Step::Reply(Reply::Done)),
                _ => Err(TransactionError::InvalidState),
            },
            (Request::Abort { .. }, None) => Err(TransactionError::NotFound),
            _ => Err(TransactionError::UnknownProducer),
        }
    }

    /// Without a raised epoch, an EndTxn that the client gave up on would end its next transaction (KAFKA-17754). The
    /// client has then moved on to a younger connection or to another coordinator.
    fn is_stale(&self, now_ms: u64, id: &str, connection: Connection) -> bool {
        match self.active.get(id).and_then(|active| active.connection) {
            Some(youngest) if connection.order <= youngest => connection.order < youngest,
            _ => now_ms.saturating_sub(connection.age_ms) < self.loaded_ms,
        }
    }

    fn next_serial(&self, now_ms: u64) -> Serial {
        let by_clock = now_ms.cast_signed().saturating_mul(SERIALS_PER_MS);
        Serial(by_clock.max(self.last_serial.0.saturating_add(1)))
    }

    fn has_room(&self, id: &str, entry: &Entry) -> bool {
        if self.accounts.contains(id) {
            self.accounts.has_room_for_participants(entry)
        } else {
            self.accounts.has_room_for_id(id, entry)
        }
    }

    /// If this id is new, evicts idle ids until it fits or no more may be evicted for it.
    fn evict_for(&mut self, id: &str, entry: &Entry, out: &mut Vec<Action>) {
        if self.accounts.contains(id) {
            return;
        }

        for _ in 0..EVICTION_BATCH {
            if self.accounts.has_room_for_id(id, entry) {
                return;
            }
            let Some(victim) = self.accounts.choose_eviction(id, entry) else {
                return;
            };

            self.assert_legal_change(&victim, None);
            let write = Write {
                id: victim,
                entry: None,
                cause: None,
                is_eviction: true,
                responses: Vec::new(),
            };
            self.append_as_newest(write, out);
        }
    }

    /// Whether an id that does not exist may have been evicted. Remembering which ones were would take the memory that
    /// eviction frees.
    fn may_be_evicted(&self, id: &str) -> bool {
        self.image.has_evicted()
            || self
                .newest_write(id)
                .is_some_and(|token| self.writes[&token].is_eviction)
    }

    fn update_account(&mut self, id: &Arc<str>) {
        self.accounts.release(id);
        let Some(entry) = self.newest(id) else {
            return;
        };

        let is_busy = self
            .active
            .get(id)
            .is_some_and(|active| active.newest_write.is_some() || !active.waiting.is_empty());
        self.accounts.charge(id, &entry, is_busy);
    }

    /// The entry as of the id's newest write, committed or not.
    fn newest(&self, id: &str) -> Option<Entry> {
        match self.newest_write(id) {
            Some(token) => self.writes[&token].entry.clone(),
            None => self.committed(id),
        }
    }

    fn newest_write(&self, id: &str) -> Option<Token> {
        self.active.get(id)?.newest_write
    }

    /// A transaction is complete with its last marker, before a record says so.
    fn committed(&self, id: &str) -> Option<Entry> {
        let entry = self.image.get(id)?;
        Some(if self.unmarked(id).is_some_and(BTreeSet::is_empty) {
            entry.complete()
        } else {
            entry.clone()
        })
    }

    fn unmarked(&self, id: &str) -> Option<&BTreeSet<GroupUid>> {
        self.active.get(id)?.unmarked.as_ref()
    }

    fn describe(&self, id: &str) -> Response {
        check_id(id)?;
        let entry = self.committed(id).ok_or(TransactionError::NotFound)?;
        let unmarked = self.unmarked(id);
        let participants = entry.participants.values().filter(|participant| {
            unmarked.is_none_or(|unmarked| unmarked.contains(&participant.group))
        });
        let participants = participants.cloned().collect();
        Ok(Reply::Described(Description::new(id, &entry, participants)))
    }

    fn list(&self, now_ms: u64, filter: &Filter) -> Reply {
        let mut listed = Vec::new();
        for (id, stored) in self.image.entries() {
            // A decided transaction may be complete although no record says so yet.
            let committed = match stored.phase {
                Phase::Prepare(_) => self.committed(id),
                _ => None,
            };
            let entry = committed.as_ref().unwrap_or(stored);
            if filter.matches(entry, now_ms) {
                listed.push(Description::new(id, entry, Vec::new()));
            }
        }

        Reply::Listed(listed)
    }

    /// Holds a response back until the state that it was derived from is committed.
    fn respond_when_committed(
        &mut self,
        id: &str,
        ticket: Ticket,
        response: Response,
        out: &mut Vec<Action>,
    ) {
        use TransactionError::{Fenced, InvalidState, NotEnlisted, UnknownProducer};

        let newest = self.newest_write(id);
        match (
            newest.and_then(|token| self.writes.get_mut(&token)),
            response,
        ) {
            (Some(write), response) => write.responses.push((ticket, response)),
            (None, refusal @ Err(Fenced | InvalidState | NotEnlisted | UnknownProducer)) => {
                self.respond_as_leader(ticket, refusal, out);
            }
            (None, response) => respond(ticket, response, out),
        }
    }

    /// Responds once a write has shown that this coordinator is not deposed, and so misses no record. The write is a
    /// tombstone of the empty id, which never exists.
    fn respond_as_leader(&mut self, ticket: Ticket, response: Response, out: &mut Vec<Action>) {
        let write = Write {
            id: Arc::default(),
            entry: None,
            cause: None,
            is_eviction: false,
            responses: vec![(ticket, response)],
        };
        self.append(write, out);
    }

    fn hold(&mut self, now_ms: u64, id: &Arc<str>, pending: Pending, out: &mut Vec<Action>) {
        let waiting = &mut self.active.entry(id.clone()).or_default().waiting;
        if now_ms < pending.wait_until_ms && waiting.len() < WAITING_MAX {
            waiting.push(pending);
        } else {
            respond(pending.ticket, Err(TransactionError::Concurrent), out);
        }
        self.schedule(id);
    }

    fn write(
        &mut self,
        now_ms: u64,
        id: &Arc<str>,
        mut entry: Option<Entry>,
        cause: Option<Cause>,
        out: &mut Vec<Action>,
    ) {
        if cfg!(debug_assertions) {
            self.assert_legal_change(id, entry.as_ref());
        }

        if let Some(entry) = &mut entry {
            entry.updated_ms = now_ms;
            self.last_serial = self.last_serial.max(entry.serial);
            if entry.phase == Phase::Ongoing {
                self.accounts.charge_write(entry);
            }
            if injected!(MarkerBeforeDecision) {
                let groups = entry.participants.keys();
                self.effects.extend(markers(id, entry, groups));
            }
        }

        let write = Write {
            id: id.clone(),
            entry,
            cause,
            is_eviction: false,
            responses: Vec::new(),
        };
        self.append_as_newest(write, out);
    }

    fn append_as_newest(&mut self, write: Write, out: &mut Vec<Action>) {
        let id = write.id.clone();
        let token = self.append(write, out);
        self.active.entry(id.clone()).or_default().newest_write = Some(token);
        self.update_account(&id);
    }

    /// Checks an entry that is about to be written, or a tombstone, against the newest entry of its id.
    fn assert_legal_change(&self, id: &str, new: Option<&Entry>) {
        let Some(old) = self.newest(id) else {
            return;
        };
        let Some(new) = new else {
            assert!(
                !old.phase.is_unfinished(),
                "an id with an unfinished transaction does not expire"
            );
            return;
        };

        assert!(
            old.phase.may_become(new.phase),
            "a transaction does not go from {:?} to {:?}",
            old.phase,
            new.phase
        );
        assert!(new.serial >= old.serial, "a serial never decreases");

        // A producer id whose epochs are used up is replaced by one that starts at epoch 0.
        let before = old.current();
        let after = new.current();
        if before.id == after.id && before.epoch < self.config.last_epoch {
            assert!(
                after.epoch >= before.epoch,
                "a producer epoch never decreases"
            );
        }
    }

    fn append(&mut self, write: Write, out: &mut Vec<Action>) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        let mut records = vec![record::encode(&write.id, write.entry.as_ref())];
        // Both records are in one batch, so no later coordinator sees the tombstone alone.
        if write.is_eviction && !self.image.has_evicted() {
            records.push(record::encode_eviction());
        }

        out.push(Action::Append { token, records });
        self.writes.insert(token, write);
        token
    }

    /// A write that fails is not in the log. A later one of the same id may be, and then includes its changes.
    fn finish_write(
        &mut self,
        now_ms: u64,
        token: Token,
        result: Result<(), AppendError>,
        out: &mut Vec<Action>,
    ) {
        let write = self
            .writes
            .remove(&token)
            .expect("an append completes once");
        let id = write.id;
        let entry = write.entry;
        if let Some(entry) = &entry
            && entry.phase == Phase::Ongoing
        {
            self.accounts.release_write(entry);
        }
        if let Some(active) = self.active.get_mut(&id) {
            active.newest_write.take_if(|newest| *newest == token);
        }

        let failure = result.err().map(|error| match error {
            AppendError::NotLeader => TransactionError::NotCoordinator,
            _ => TransactionError::Unavailable,
        });
        for (ticket, response) in write.responses {
            respond(ticket, failure.map_or(response, Err), out);
        }

        if let Some(error) = failure {
            // Served again at once, an InitProducerId would repeat the rejected write without a pause.
            for pending in self.take_waiting(&id) {
                respond(pending.ticket, Err(error), out);
            }
            return self.schedule(&id);
        }

        if let (Some(cause), Some(entry)) = (write.cause, &entry)
            && let Some(outcome) = entry.phase.outcome()
        {
            self.effects.push(Effect::Decided {
                id: id.clone(),
                outcome,
                cause,
                took_ms: now_ms.saturating_sub(entry.updated_ms),
            });
        }

        if write.is_eviction {
            self.image.note_eviction();
            self.effects.push(Effect::Evicted);
        }

        self.image.apply(id.clone(), entry);
        self.follow_committed(now_ms, &id);
        self.resume(now_ms, &id, out);
    }

    /// Starts what the id's committed record asks for.
    fn follow_committed(&mut self, now_ms: u64, id: &Arc<str>) {
        let Some(entry) = self.image.get(id) else {
            return;
        };
        let active = self.active.entry(id.clone()).or_default();
        active.unmarked = match entry.phase {
            Phase::Prepare(_) => Some(entry.participants.keys().copied().collect()),
            _ => None,
        };
        active.due_ms = entry.deadline_ms();
        self.send_markers(now_ms, id);
    }

    /// Does nothing unless the committed record is a decision.
    fn send_markers(&mut self, now_ms: u64, id: &Arc<str>) {
        let (Some(entry), Some(active)) = (self.image.get(id), self.active.get_mut(id)) else {
            return;
        };
        match &active.unmarked {
            None => {}
            Some(unmarked) if unmarked.is_empty() => active.due_ms = now_ms + COMPLETE_DELAY_MS,
            Some(unmarked) => {
                self.effects.extend(markers(id, entry, unmarked.iter()));
                active.due_ms = now_ms + MARKERS_TIMEOUT_MS;
            }
        }
    }

    fn confirm_markers(
        &mut self,
        now_ms: u64,
        id: &Arc<str>,
        serial: Serial,
        groups: &[GroupUid],
        out: &mut Vec<Action>,
    ) {
        let (Some(entry), Some(active)) = (self.image.get(id), self.active.get_mut(id)) else {
            return;
        };
        let unmarked = active.unmarked.as_mut();
        let Some(unmarked) = unmarked.filter(|left| entry.serial == serial && !left.is_empty())
        else {
            return;
        };

        for group in groups {
            unmarked.remove(group);
        }
        active.due_ms = now_ms + RETRY_MS;
        if unmarked.is_empty() {
            active.due_ms = now_ms + COMPLETE_DELAY_MS;
            let took_ms = now_ms.saturating_sub(entry.updated_ms);
            self.effects.push(Effect::Completed { took_ms });
        }

        self.resume(now_ms, id, out);
    }

    fn tick(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let due = self.timers.iter().take_while(|(at_ms, _)| *at_ms <= now_ms);
        for id in due.map(|(_, id)| id.clone()).collect::<Vec<_>>() {
            self.advance(now_ms, &id, out);
            self.resume(now_ms, &id, out);
        }
        if self.expiry_due_ms() <= now_ms {
            self.expire_ids(now_ms, out);
        }
    }

    /// Takes the next step of an unfinished transaction, if it is due.
    fn advance(&mut self, now_ms: u64, id: &Arc<str>, out: &mut Vec<Action>) {
        let active = self.active.get_mut(id);
        let Some(active) = active.filter(|active| active.due_ms <= now_ms) else {
            return;
        };

        // Applies if the write below is rejected, or another one is in flight.
        active.due_ms = now_ms + RETRY_MS;
        let is_writing = active.newest_write.is_some();
        let is_marked = active.unmarked.as_ref().map(BTreeSet::is_empty);
        let Some(entry) = self.newest(id) else { return };

        if entry.phase == Phase::Ongoing && entry.deadline_ms() <= now_ms {
            let aborted = Rules {
                config: &self.config,
                now_ms,
            }
            .abort(&entry, Cause::Timeout);
            self.write(now_ms, id, Some(aborted), Some(Cause::Timeout), out);
        } else if is_marked == Some(false) {
            self.send_markers(now_ms, id);
        } else if is_marked == Some(true) && !is_writing {
            self.write(now_ms, id, Some(entry), None, out);
        }
    }

    /// Serves the waiting requests of an id again.
    fn resume(&mut self, now_ms: u64, id: &Arc<str>, out: &mut Vec<Action>) {
        for pending in self.take_waiting(id) {
            self.serve(now_ms, pending, out);
        }
        self.schedule(id);
    }

    fn take_waiting(&mut self, id: &str) -> Vec<Pending> {
        let active = self.active.get_mut(id);
        active.map_or_else(Vec::new, |active| std::mem::take(&mut active.waiting))
    }

    /// Updates the account and the timer of an id, or forgets the id if it is idle.
    fn schedule(&mut self, id: &Arc<str>) {
        self.update_account(id);
        let Some(active) = self.active.get_mut(id) else {
            return;
        };

        if let Some(at_ms) = active.timer_ms {
            self.timers.remove(&(at_ms, id.clone()));
        }
        let unfinished = self
            .image
            .get(id)
            .filter(|entry| entry.phase.is_unfinished());
        let waiting = active.waiting.first().map(|first| first.wait_until_ms);
        let due = unfinished.map(|_| active.due_ms);
        active.timer_ms = due.into_iter().chain(waiting).min();
        if let Some(at_ms) = active.timer_ms {
            self.timers.insert((at_ms, id.clone()));
        } else if active.newest_write.is_none() {
            self.active.remove(id);
        }

        debug_assert!(
            self.timers.len() <= self.active.len(),
            "an id has at most one timer, and an idle id has none"
        );
    }

    fn expiry_due_ms(&self) -> u64 {
        let oldest = self.image.by_update().next();
        let oldest_ms = oldest.map_or(u64::MAX, |(at_ms, _)| *at_ms);
        let unused_since_ms = oldest_ms.max(self.expiry.clock_set_at_ms);
        let due_ms = unused_since_ms.saturating_add(self.config.id_expiration_ms);
        due_ms.max(self.next_expiry_ms)
    }

    fn expire_ids(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        self.next_expiry_ms = now_ms + EXPIRY_INTERVAL_MS;
        if self.expiry.is_paused {
            return;
        }

        let expired: Vec<Arc<str>> = self
            .image
            .by_update()
            .take_while(|(at_ms, _)| at_ms.saturating_add(self.config.id_expiration_ms) <= now_ms)
            .filter(|(_, id)| !self.active.contains_key(id))
            .take(EXPIRY_BATCH)
            .map(|(_, id)| id.clone())
            .collect();
        for id in expired {
            self.write(now_ms, &id, None, None, out);
        }
    }
}

fn markers<'a>(
    id: &Arc<str>,
    entry: &Entry,
    groups: impl Iterator<Item = &'a GroupUid>,
) -> Option<Effect> {
    let Phase::Prepare(outcome) = entry.phase else {
        return None;
    };
    Some(Effect::Markers {
        id: id.clone(),
        producer: entry.producer,
        serial: entry.serial,
        outcome,
        groups: groups.copied().collect(),
    })
}

/// Whether a request that looks like a repeat may belong to the producer's next transaction, which a deposed
/// coordinator does not know and which can have the same epoch.
fn may_mean_next(request: &Request) -> bool {
    match request {
        Request::Add { connection, .. } => connection.is_some(),
        request => matches!(request, Request::End { .. }),
    }
}

fn check_id(id: &str) -> Result<(), TransactionError> {
    if !(1..=record::ID_BYTES_MAX).contains(&id.len()) {
        return Err(TransactionError::InvalidId);
    }
    Ok(())
}

fn respond(ticket: Ticket, reply: Response, out: &mut Vec<Action>) {
    out.push(Action::Reply { ticket, reply });
}
