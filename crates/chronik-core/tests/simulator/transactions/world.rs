//! Runs the cluster in rounds: delivers messages and requests, injects faults, and does an operator's work.
//!
//! A network partition cuts only Raft's messages, so a deposed leader goes on getting requests. Requests and answers are
//! lost and delayed one by one.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::compaction::tombstones_below;
use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, Enlistment, MemberRef,
};
use chronik_core::consumer_group::{self, Reply as GroupReply, Request as GroupRequest};
use chronik_core::partition::control::{Eviction, Expiry};
use chronik_core::partition::{
    self, Action, Admission, Control, Outcome, Overdue, Rejected, Restore,
};
use chronik_core::plan::membership::{LeaderView, Step, Target, next_step};
use chronik_core::pool::Tenant;
use chronik_core::raft::eraftpb::Message;
use chronik_core::raft::{Members, RaftAction};
use chronik_core::transaction::{self, End, Enlist, EnlistError, Grant};
use chronik_core::transaction_coordinator::{
    self, Cause, Effect, Reply, Request, TransactionError,
};
use chronik_records::BatchBuilder;

use super::client::{Client, Dialect, KEYS, participants};
use super::history::History;
use super::host::{Host, NODES};
use super::runtime::Runtime;
use super::{
    Address, Answer, COMPACTED, Call, Caller, OFFSETS, RETAINED, ROUND_MS, TRANSACTIONS, Write,
};
use crate::rng::Rng;
use crate::world::group_index;

const FAULTY_ROUNDS: u64 = 1500;
/// Longer than a transaction's timeout and that of a lost marker together.
const ROUNDS_TO_HEAL: u64 = 600;
const MAX_DELAY_ROUNDS: u64 = 80;
const ENLIST_TIMEOUT_MS: u64 = 3000;
/// As in a real cluster, no request is delayed for as long as a partition remembers its producer.
const PRODUCER_EXPIRATION_MS: i64 = 30_000;
const UNAVAILABLE: Answer = Err(TransactionError::Unavailable);

enum Event {
    Call(Address, Caller, Call),
    Answer(Caller, Answer),
}

pub(super) struct World {
    rng: Rng,
    now_ms: u64,
    has_faults: bool,
    configs: (transaction_coordinator::Config, consumer_group::Config),
    hosts: BTreeMap<Address, Host>,
    /// By replica.
    coordinators: BTreeMap<u64, Runtime<transaction_coordinator::Coordinator>>,
    group_coordinators: BTreeMap<u64, Runtime<consumer_group::Coordinator>>,
    /// By Raft group: the newest committed membership with its index, and the voters that it should have.
    members: Vec<(u64, Members)>,
    wanted: Vec<Vec<u64>>,
    messages: Vec<(usize, Message)>,
    /// A replica is on the node that its id modulo [`NODES`] names.
    isolated: Option<u64>,
    /// The isolated node's replicas get no ticks, so its leaders do not step down.
    is_frozen: bool,
    /// By the time at which they happen.
    events: BTreeMap<u64, Vec<Event>>,
    clients: Vec<Client>,
    producer_ids: i64,
    /// The high watermarks that leaders of [`RETAINED`] have had, by time.
    high_watermarks: BTreeMap<i64, i64>,
    history: History,
    seen: BTreeSet<&'static str>,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let voters = vec![1, 2, 3];
        let addresses = (0..=COMPACTED).flat_map(|group| (1..=3).map(move |id| (group, id)));
        let host = |at| (at, Host::new(at, Restore::new_group(voters.clone())));

        let transactions = transaction_coordinator::Config {
            last_epoch: 6,
            id_expiration_ms: 7000,
            ..Default::default()
        };

        let groups = consumer_group::Config::default();
        World {
            rng: Rng::new(seed),
            now_ms: 0,
            has_faults: true,
            configs: (transactions, groups),
            hosts: addresses.map(host).collect(),
            coordinators: BTreeMap::new(),
            group_coordinators: BTreeMap::new(),
            members: vec![(0, Members::of_voters(voters.clone())); 4],
            wanted: vec![voters; 4],
            messages: Vec::new(),
            isolated: None,
            is_frozen: false,
            events: BTreeMap::new(),
            // The last two make each other zombies.
            clients: vec![
                Client::new("a", Dialect::Old),
                Client::new("b", Dialect::Old),
                Client::new("c", Dialect::New),
                Client::new("d", Dialect::New),
                Client::new("e", Dialect::Old),
                Client::new("e", Dialect::New),
            ],
            producer_ids: 0,
            high_watermarks: BTreeMap::new(),
            history: History::default(),
            seen: BTreeSet::new(),
        }
    }

    pub(super) fn run(mut self) -> BTreeSet<&'static str> {
        (0..FAULTY_ROUNDS).for_each(|_| self.run_round());
        (self.has_faults, self.isolated) = (false, None);
        let has_healed = (0..ROUNDS_TO_HEAL).any(|_| {
            self.run_round();
            self.has_healed()
        });
        assert!(has_healed, "a transaction hangs, or a replica lags");

        for at in self.addresses() {
            self.check_fetch(at, 0, i64::MAX);
        }
        self.seen
    }

    fn has_healed(&self) -> bool {
        self.events.is_empty()
            && !self.history.has_unfinished()
            && self.hosts.iter().all(|(at, host)| {
                self.history.is_current(at.0, host)
                    && host.replica.last_stable_offset() == host.replica.log().high_watermark()
            })
    }

    fn run_round(&mut self) {
        self.now_ms += ROUND_MS;
        self.deliver_messages();
        for event in self.events.remove(&self.now_ms).unwrap_or_default() {
            match event {
                Event::Call(at, caller, call) => self.serve(at, caller, call),
                Event::Answer(caller, answer) => self.on_answer(caller, answer),
            }
        }

        for at in self.addresses() {
            if !(self.is_frozen && self.isolated == Some(at.1 % NODES)) {
                self.host(at).replica.group_mut().tick();
            }
            match at.0 {
                TRANSACTIONS => self.run_coordinator(at),
                OFFSETS => self.run_group_coordinator(at),
                _ => {}
            }
            self.drain(at);
            self.maintain(at);
        }

        if self.has_faults {
            (0..self.clients.len()).for_each(|client| self.run_client(client));
            self.inject_fault();
        }
    }

    fn deliver_messages(&mut self) {
        for (group, message) in std::mem::take(&mut self.messages) {
            let at = (group, message.to);
            let is_cut = [message.from, message.to]
                .iter()
                .any(|id| self.isolated == Some(id % NODES));
            if !(is_cut || self.happens(5))
                && let Some(host) = self.hosts.get_mut(&at)
            {
                host.replica
                    .step(message)
                    .expect("a correct replica sends valid messages");
                self.drain(at);
            }
        }
    }

    fn drain(&mut self, at: Address) {
        let host = self.hosts.get_mut(&at).expect("the replica exists");
        let actions = host.drain(&mut self.seen);
        self.history.observe(at.0, host, &mut self.seen);
        self.execute(at, actions);
    }

    fn execute(&mut self, at: Address, actions: Vec<Action<Caller>>) {
        let (group, replica) = at;
        for action in actions {
            match action {
                Action::Raft(RaftAction::Send(messages)) => {
                    self.messages
                        .extend(messages.into_iter().map(|it| (group, it)));
                }
                Action::Raft(RaftAction::Members { as_of, members })
                    if as_of > self.members[group].0 =>
                {
                    self.members[group] = (as_of, members);
                }
                Action::Respond(Caller::Batch(number), outcome) => {
                    let outcomes = match group {
                        TRANSACTIONS => &mut self.coordinators.entry(replica).or_default().outcomes,
                        _ => &mut self.group_coordinators.entry(replica).or_default().outcomes,
                    };
                    outcomes.insert(number, outcome);
                }
                Action::Respond(caller, outcome) => self.answer(caller, to_answer(outcome)),
                Action::Enlist(question, enlist) => {
                    let caller = Caller::Leader(at, question);
                    self.after(
                        ENLIST_TIMEOUT_MS,
                        Event::Answer(caller.clone(), UNAVAILABLE),
                    );
                    self.enlist(caller, enlist);
                }
                _ => {}
            }
        }
    }

    fn run_client(&mut self, number: usize) {
        let group = self.clients[number].poll(self.now_ms, &mut self.rng, &mut self.history);
        if let Some(at) = group.and_then(|group| self.find_leader(group)) {
            let (request, call) = self.clients[number].send(self.now_ms, at.1, &mut self.history);
            self.transmit(Event::Call(at, Caller::Client(number, request), call));
        }
    }

    fn serve(&mut self, at: Address, caller: Caller, call: Call) {
        let now_ms = self.now_ms;
        let Some(host) = self.hosts.get_mut(&at) else {
            return self.answer(caller, UNAVAILABLE);
        };

        match call {
            Call::Coordinator(mut request) => {
                if let Request::End { connection, .. } = &mut request {
                    connection.age_ms = now_ms - connection.order;
                }
                if let Request::Init {
                    new_producer_id, ..
                }
                | Request::End {
                    new_producer_id, ..
                } = &mut request
                {
                    self.producer_ids += 1;
                    *new_producer_id = Some(self.producer_ids);
                }
                let runtime = self.coordinators.entry(at.1).or_default();
                runtime.requests.push((caller, request));
            }
            Call::Write(enlist, write) if at.0 == OFFSETS => {
                let commit = Box::new((caller, enlist.clone(), write));
                let caller = Caller::OffsetCommit(at.1, host.epoch(), commit);
                self.enlist(caller, enlist);
            }
            Call::Write(enlist, write) => {
                let id = enlist.producer.id;
                let epoch = enlist.producer.epoch;
                let builder = with_record(
                    BatchBuilder::transactional(id, epoch, write.sequence),
                    write,
                );
                host.produce(caller, &builder, None, Some(Admission::Ask(enlist)));
            }
            Call::Marker(end) if at.0 == OFFSETS => {
                let runtime = self.group_coordinators.entry(at.1).or_default();
                runtime
                    .requests
                    .push((caller, GroupRequest::EndTransaction(end)));
            }
            Call::Marker(end) => host
                .replica
                .end_transaction(caller, end, now_ms as i64, None),
        }
    }

    fn enlist(&mut self, caller: Caller, enlist: Enlist) {
        let id = enlist.transactional_id;
        let producer = enlist.producer;
        let group = enlist.partition;
        let request = if enlist.adds_partition {
            Request::Add {
                id,
                producer,
                participants: participants(group_index(group)),
                connection: None,
            }
        } else {
            Request::Verify {
                id,
                producer,
                group,
            }
        };
        self.call(TRANSACTIONS, caller, Call::Coordinator(request));
    }

    fn on_answer(&mut self, caller: Caller, answer: Answer) {
        match caller {
            Caller::Client(number, request) => {
                let is_stale = answer == Err(TransactionError::StaleConnection);
                self.seen.extend(is_stale.then_some("stale connection"));
                let client = &mut self.clients[number];
                client.on_answer(
                    self.now_ms,
                    (request, answer),
                    &mut self.rng,
                    &mut self.history,
                );
            }
            Caller::Leader(at, question) => {
                let mut actions = Vec::new();
                if let Some(host) = self.hosts.get_mut(&at) {
                    let now_ms = self.now_ms as i64;
                    host.replica
                        .enlisted(question, to_grant(&answer), now_ms, &mut actions);
                }
                self.execute(at, actions);
            }
            Caller::OffsetCommit(replica, epoch, commit) => {
                let (caller, Enlist { producer, .. }, write) = *commit;
                let runtime = self.group_coordinators.entry(replica).or_default();
                let leads = runtime.serving.as_ref().is_some_and(|it| it.epoch == epoch);
                match to_grant(&answer) {
                    Ok(grant) if leads => {
                        let enlistment = Enlistment { producer, grant };
                        let request =
                            GroupRequest::CommitTransactionalOffsets(to_commit(write), enlistment);
                        runtime.requests.push((caller, request));
                    }
                    _ => self.answer(caller, answer.and(UNAVAILABLE)),
                }
            }
            Caller::Marker(replica, id, serial, group) => {
                let groups = answer.iter().map(|_| super::uid(group)).collect();
                let marked = Call::Coordinator(Request::Marked { id, serial, groups });
                self.serve((TRANSACTIONS, replica), Caller::Operator, marked);
            }
            Caller::Inquiry(group, inquiry) if answer == Ok(Reply::Finished) => {
                self.seen.insert("inquiry");
                self.call(group, Caller::Operator, Call::Marker(inquiry.abort()));
            }
            Caller::Inquiry(..) | Caller::Batch(_) | Caller::Operator => {}
        }
    }

    fn run_coordinator(&mut self, at: Address) {
        let takes_snapshot = self.happens(15);
        let runtime = self.coordinators.entry(at.1).or_default();
        let host = self.hosts.get_mut(&at).expect("the replica exists");
        let replies = runtime.run_turn(self.now_ms, host, &self.configs.0, takes_snapshot);

        if let Some(serving) = &mut runtime.serving {
            self.history
                .check_ids(serving.machine.image(), serving.next_offset);
            let epoch = serving.epoch;
            for effect in serving.machine.take_effects() {
                self.carry_out(at.1, epoch, effect);
            }
        }

        for (caller, reply) in replies {
            self.answer(caller, reply.unwrap_or(UNAVAILABLE));
        }
    }

    fn carry_out(&mut self, replica: u64, coordinator_epoch: i32, effect: Effect) {
        match effect {
            Effect::Markers {
                id,
                producer,
                serial,
                outcome,
                groups,
            } => {
                self.history
                    .check_marker_sent((producer.id, serial), outcome);
                let is_last = producer.epoch > self.configs.0.last_epoch;
                self.seen.extend(is_last.then_some("rollover"));
                let end = End {
                    producer,
                    serial,
                    outcome,
                    coordinator: 0,
                    coordinator_epoch,
                };
                for group in groups.into_iter().map(group_index) {
                    let caller = Caller::Marker(replica, id.to_string(), serial, group);
                    self.call(group, caller, Call::Marker(end));
                }
            }
            Effect::Decided { outcome, cause, .. } => {
                self.seen.insert(match (cause, outcome) {
                    (Cause::Timeout, _) => "timeout",
                    (Cause::Fenced, _) => "fence",
                    (_, transaction::Outcome::Abort) => "abort",
                    (_, transaction::Outcome::Commit) => "commit",
                });
            }
            Effect::Completed { .. } | Effect::Full | Effect::Evicted => {}
        }
    }

    fn run_group_coordinator(&mut self, at: Address) {
        let takes_snapshot = self.happens(30);
        let runtime = self.group_coordinators.entry(at.1).or_default();
        let host = self.hosts.get_mut(&at).expect("the replica exists");
        let replies = runtime.run_turn(self.now_ms, host, &self.configs.1, takes_snapshot);
        if let Some(serving) = &runtime.serving {
            self.history
                .check_offsets(serving.machine.image(), serving.next_offset);
        }

        for (caller, reply) in replies {
            let answer = match reply {
                Some(GroupReply::CommitOffsets(Ok(_)) | GroupReply::EndTransaction(Ok(()))) => {
                    Ok(Reply::Done)
                }
                _ => UNAVAILABLE,
            };
            self.answer(caller, answer);
        }
    }

    /// Does a shard's background work on a replica, and checks it.
    fn maintain(&mut self, at: Address) {
        self.history.check_open(at.0, &self.hosts[&at]);
        if at.1.is_multiple_of(2) && self.host(at).replica.limit_aborted(4) > 0 {
            self.seen.insert("unlisted");
        }

        match self.rng.below(40) {
            0 => self.host(at).trim_locally(),
            1 if at.0 == COMPACTED => self.compact(at),
            2..=4 => {
                let end = self.hosts[&at].replica.log().high_watermark();
                let from = end - self.rng.below(60) as i64;
                let to = from + self.rng.within(1, 120) as i64;
                self.check_fetch(at, from, to);
            }
            5..=6 => self.inquire(at),
            7..=9 => self.advance_move(at),
            _ => {}
        }
    }

    fn check_fetch(&self, at: Address, from: i64, to: i64) {
        let host = &self.hosts[&at];
        let from = from.max(host.replica.log().start_offset());
        let to = to.min(host.replica.last_stable_offset());
        if at.0 >= RETAINED && from < to {
            self.history.check_fetch(at.0, host, from, to);
        }
    }

    fn compact(&mut self, at: Address) {
        let raft = self.hosts[&at].replica.group();
        let members = raft.members();
        let all = [members.voters, members.voters_outgoing, members.learners].concat();
        let reported = |id| self.hosts.get(&(at.0, id)).map(Host::clean_progress);
        let below = tombstones_below(all.into_iter(), raft.members_as_of(), reported);
        let host = self.hosts.get_mut(&at).expect("the replica exists");
        let has_erased_marker = host.compact(self.now_ms, below);
        self.seen
            .extend(has_erased_marker.then_some("marker erased"));
        if let Some(settled) = host.replica.log().plan_settled(below) {
            host.replica
                .propose_control(Caller::Operator, settled, None);
        }

        self.check_fetch(at, 0, i64::MAX);
    }

    fn inquire(&mut self, at: Address) {
        let now_ms = self.now_ms as i64;
        for overdue in self.host(at).replica.check_open(now_ms, 500) {
            let Overdue::Ask(inquiry) = overdue else {
                panic!("no transaction is abandoned without a recovery");
            };
            let query = Request::Query {
                producer_id: inquiry.producer.id,
                serial: inquiry.serial,
                aborts: self.happens(50),
            };
            self.call(
                TRANSACTIONS,
                Caller::Inquiry(at.0, inquiry),
                Call::Coordinator(query),
            );
        }
    }

    /// Takes the next step towards the wanted voters, or destroys a replica that has been removed.
    fn advance_move(&mut self, at: Address) {
        let wanted = &self.wanted[at.0];
        let members = &self.members[at.0].1;
        if !wanted.contains(&at.1) && !members.contains(at.1) {
            self.seen.insert("move");
            self.hosts.remove(&at);
            return;
        }

        let host = self.hosts.get_mut(&at).expect("the replica exists");
        let raft = host.replica.group_mut();
        if !raft.is_serving() {
            return;
        }

        // This world has no failure detector, and its entries are small.
        let view = LeaderView::new(raft, |_| true, |_| 0);
        let target = Target {
            voters: wanted.to_vec(),
            ..Target::default()
        };
        match next_step(&view, &target) {
            Some(Step::Propose(changes)) => _ = raft.change_members(&changes),
            Some(Step::TransferLeadership) => _ = raft.transfer_leadership(target.voters[0]),
            None => {}
        }
    }

    fn inject_fault(&mut self) {
        if self.rng.per_mille(12) {
            self.isolated = self.isolated.xor(Some(self.rng.below(NODES)));
            self.is_frozen = self.rng.per_mille(500);
        }

        let group = self.rng.below(4) as usize;
        let Some(at) = self.find_leader(group) else {
            return;
        };

        let now_ms = self.now_ms as i64;
        let high_watermark = self.hosts[&at].replica.log().high_watermark();
        let control = match self.rng.below(200) {
            0 => return self.crash(at.1 % NODES),
            1 => return self.begin_move(group),
            2..=4 => return self.stall(at),
            5..=12 => return self.transfer(at),
            13..=22 if group != TRANSACTIONS => return self.write_plain(at),
            23..=32 if group == RETAINED => self.plan_eviction(at),
            23..=32 => Control::ExpireProducers(Expiry {
                high_watermark,
                now_ms,
                cutoff_ms: now_ms - PRODUCER_EXPIRATION_MS,
            }),
            33..=38 if group == RETAINED => Control::Trim {
                offset: (high_watermark - self.rng.below(40) as i64).max(0),
            },
            _ => return,
        };
        self.host(at)
            .replica
            .propose_control(Caller::Operator, control, None);
    }

    /// Evicts the producers whose last transaction has ended long ago. No leader lasts that long here, so the idle times
    /// are measured across leaders.
    fn plan_eviction(&mut self, at: Address) -> Control {
        let now_ms = self.now_ms as i64;
        let log = self.hosts[&at].replica.log();
        self.high_watermarks.insert(now_ms, log.high_watermark());
        let old = self
            .high_watermarks
            .range(..=now_ms - PRODUCER_EXPIRATION_MS);
        let finished_below = old.map(|(_, offset)| *offset).max().unwrap_or(0);

        let mut markers = log
            .producers()
            .iter()
            .filter_map(|(_, producer)| producer.marker);
        if markers.any(|marker| marker.offset < finished_below) {
            self.seen.insert("eviction");
        }
        Control::EvictProducers(Eviction {
            owners: BTreeSet::from([Tenant::default()]),
            idle_below: 0,
            finished_below,
        })
    }

    fn crash(&mut self, node: u64) {
        for (_, host) in self.hosts.iter_mut().filter(|(at, _)| at.1 % NODES == node) {
            host.restart();
        }
        self.coordinators.retain(|id, _| id % NODES != node);
        self.group_coordinators.retain(|id, _| id % NODES != node);
    }

    /// Replaces the oldest replica with one on the fourth node.
    fn begin_move(&mut self, group: usize) {
        if self.members[group].1 == Members::of_voters(self.wanted[group].clone()) {
            self.wanted[group].iter_mut().for_each(|id| *id += 1);
            let at = (group, self.wanted[group][2]);
            self.hosts.insert(at, Host::new(at, Restore::joining()));
        }
    }

    /// A coordinator misses that it loses leadership.
    fn stall(&mut self, at: Address) {
        let until_ms = self.now_ms + 200 * ROUND_MS;
        match at.0 {
            TRANSACTIONS => self.coordinators.entry(at.1).or_default().stalled_until_ms = until_ms,
            OFFSETS => {
                self.group_coordinators
                    .entry(at.1)
                    .or_default()
                    .stalled_until_ms = until_ms
            }
            _ => {}
        }

        self.transfer(at);
    }

    fn transfer(&mut self, at: Address) {
        let others: Vec<u64> = self.wanted[at.0]
            .iter()
            .copied()
            .filter(|id| *id != at.1)
            .collect();
        let to = *self.rng.pick(&others).expect("there are three voters");
        _ = self.host(at).replica.group_mut().transfer_leadership(to);
    }

    fn write_plain(&mut self, at: Address) {
        let write = Write {
            key: self.rng.below(KEYS.into()) as u8,
            value: self.history.reserve_values(),
            sequence: -1,
        };
        if at.0 == OFFSETS {
            let request = GroupRequest::CommitOffsets(to_commit(write));
            let runtime = self.group_coordinators.entry(at.1).or_default();
            runtime.requests.push((Caller::Operator, request));
        } else {
            let builder = with_record(BatchBuilder::default(), write);
            self.host(at)
                .produce(Caller::Operator, &builder, None, None);
        }
    }

    /// Returns any replica that considers itself the leader.
    fn find_leader(&mut self, group: usize) -> Option<Address> {
        let hosts = self.hosts.range((group, 0)..(group + 1, 0));
        let leaders = hosts.filter(|(_, host)| host.replica.group().is_leader());
        let leaders: Vec<Address> = leaders.map(|(at, _)| *at).collect();
        self.rng.pick(&leaders).copied()
    }

    fn call(&mut self, group: usize, caller: Caller, call: Call) {
        match self.find_leader(group) {
            Some(at) => self.transmit(Event::Call(at, caller, call)),
            None => self.answer(caller, UNAVAILABLE),
        }
    }

    fn answer(&mut self, caller: Caller, answer: Answer) {
        if !matches!(caller, Caller::Operator) {
            self.transmit(Event::Answer(caller, answer));
        }
    }

    fn transmit(&mut self, event: Event) {
        let is_grant = matches!(event, Event::Answer(Caller::OffsetCommit(..), Ok(_)));
        if self.happens(if is_grant { 150 } else { 12 }) {
            let rounds = self.rng.within(2, MAX_DELAY_ROUNDS);
            self.after(rounds * ROUND_MS, event);
        } else if !self.happens(5) {
            self.after(ROUND_MS, event);
        }
    }

    fn after(&mut self, delay_ms: u64, event: Event) {
        self.events
            .entry(self.now_ms + delay_ms)
            .or_default()
            .push(event);
    }

    fn happens(&mut self, per_mille: u64) -> bool {
        self.has_faults && self.rng.per_mille(per_mille)
    }

    fn addresses(&self) -> Vec<Address> {
        self.hosts.keys().copied().collect()
    }

    fn host(&mut self, at: Address) -> &mut Host {
        self.hosts.get_mut(&at).expect("the replica exists")
    }
}

fn to_answer(outcome: Outcome) -> Answer {
    use partition::TransactionError::Enlist;
    match outcome {
        Outcome::Appended { .. } | Outcome::Done => Ok(Reply::Done),
        Outcome::Rejected(Rejected::Transaction(Enlist(EnlistError::Unavailable))) => UNAVAILABLE,
        Outcome::Rejected(_) => Err(TransactionError::Fenced),
        _ => UNAVAILABLE,
    }
}

fn to_grant(answer: &Answer) -> Result<Grant, EnlistError> {
    match *answer {
        Ok(Reply::Enlisted(serial)) => Ok(Grant {
            serial,
            coordinator: 0,
        }),
        Err(TransactionError::Fenced) => Err(EnlistError::Fenced),
        Err(TransactionError::UnknownProducer) => Err(EnlistError::WrongProducerId),
        Err(TransactionError::NotEnlisted) => Err(EnlistError::NotEnlisted),
        _ => Err(EnlistError::Unavailable),
    }
}

fn with_record(mut builder: BatchBuilder, write: Write) -> BatchBuilder {
    builder.push(0, Some(&[write.key]), Some(&write.value.to_be_bytes()), &[]);
    builder
}

fn to_commit(write: Write) -> CommitRequest {
    let partition = CommittedPartition {
        partition: write.key.into(),
        offset: write.value,
        leader_epoch: -1,
        metadata: String::new(),
    };
    CommitRequest {
        group: "g".to_owned(),
        tenant: Tenant::default(),
        member: MemberRef::default(),
        generation: -1,
        retention_ms: None,
        topics: vec![CommittedTopic {
            topic: "t".to_owned(),
            partitions: vec![partition],
        }],
    }
}
