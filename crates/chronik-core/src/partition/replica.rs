//! A partition replica on one node: a data group and the log built from its entries.
//!
//! Batches go in with a ticket and their offsets come back once a majority holds them durably. The leader assigns
//! offsets and epochs before it proposes, so that all replicas are byte-identical; every replica derives the rest,
//! producer state included, from the entries that its Raft group accepts, and rolls it back when entries are replaced.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use chronik_fault::{Fault, Planted};
use chronik_records::batch::{self, BatchHeader};
use raft::eraftpb::{Entry, Message};

use super::control::Control;
use super::log::{Appended, Log, Refused};
use super::validate::validate;
use crate::raft::{
    Change, ChangeRejected, Fetch, Install, InvalidMessage, Leadership, Persist, ProposeRejected,
    RaftAction, RaftGroup, Settings, TransferRejected, Trim,
};
use crate::wire::Writer;

/// When the producer of a batch is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// Once it is durable here; another leader may drop it.
    Leader,
    /// Once it is committed and the given number of replicas hold it durably.
    All { least_replicas: usize },
}

/// The result of a batch or a control entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It is committed.
    Appended { base_offset: i64 },
    /// It is durable on the leader, and nothing more is promised.
    Written { base_offset: i64 },
    /// The control entry is applied on this replica, and will be on all others.
    Done,
    /// It was not proposed: the ISR is smaller than the required number of replicas.
    NotEnoughReplicas,
    /// It is not in the log and never was proposed.
    Refused(Refused),
    /// It was not proposed: this replica does not lead, or not in the epoch that the sender expected.
    NotLeader(Leadership),
    /// It was proposed, but leadership changed: the new leader decides whether it commits.
    Unknown,
}

/// An action for the owner of the I/O, to be executed in order. A ticket is the owner's handle for a waiting client.
#[derive(Debug)]
pub enum Action<T> {
    /// Any action of the Raft group except commit notifications, which the replica handles itself.
    Raft(RaftAction),
    Answer(T, Answer),
    /// Consumers may see the records below this offset.
    HighWatermark(i64),
    /// Records below this offset are deleted on all replicas: storage that holds only such records may be trimmed.
    LogStart(i64),
}

/// A data group and its partition's log.
pub struct Replica<T> {
    group: RaftGroup,
    log: Log,
    /// Batches that have no offset yet. They wait here during a leadership transfer.
    arrived: VecDeque<Arrived<T>>,
    /// Proposals in log order, keyed by the number of replicas required, so that a request for more replicas than are
    /// available does not block requests that need fewer.
    proposed: BTreeMap<usize, VecDeque<Proposed<T>>>,
    /// The same, for requests that wait only for this replica's disk.
    written: VecDeque<Proposed<T>>,
    /// Duplicate batches whose original is not committed yet.
    repeated: Vec<Repeated<T>>,
    actions: Vec<RaftAction>,
    planted: Planted,
}

struct Arrived<T> {
    ticket: T,
    what: What,
    expected_epoch: Option<i32>,
}

enum What {
    Batch(BatchHeader, BytesMut, Acks),
    Control(Control),
}

struct Proposed<T> {
    ticket: T,
    index: u64,
    answer: Answer,
}

struct Repeated<T> {
    ticket: T,
    base_offset: i64,
    last_offset: i64,
}

impl<T> Replica<T> {
    pub(super) fn new(
        settings: &Settings,
        stored: crate::raft::Stored,
        mut log: Log,
    ) -> Replica<T> {
        let group = RaftGroup::new(settings, stored);
        log.committed(group.committed());
        Replica {
            group,
            log,
            arrived: VecDeque::new(),
            proposed: BTreeMap::new(),
            written: VecDeque::new(),
            repeated: Vec::new(),
            actions: Vec::new(),
            planted: settings.planted,
        }
    }

    pub fn group(&self) -> &RaftGroup {
        &self.group
    }

    /// Messages, proposals, trims and output must go through this replica instead, which keeps its log in step.
    pub fn group_mut(&mut self) -> &mut RaftGroup {
        &mut self.group
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the number of batches that wait for leadership to be transferred, lost or confirmed.
    pub fn parked(&self) -> usize {
        self.arrived.len()
    }

    /// Queues a validated batch; its offset is assigned when the replica is drained. With `expected_epoch`, it is
    /// proposed in that leader epoch or not at all.
    pub fn produce(
        &mut self,
        ticket: T,
        header: BatchHeader,
        bytes: BytesMut,
        acks: Acks,
        expected_epoch: Option<i32>,
    ) {
        let what = What::Batch(header, bytes, acks);
        self.arrived.push_back(Arrived {
            ticket,
            what,
            expected_epoch,
        });
    }

    /// Queues a control entry for all replicas; everything below its offset must be committed.
    pub fn order(&mut self, ticket: T, control: Control, expected_epoch: Option<i32>) {
        let what = What::Control(control);
        self.arrived.push_back(Arrived {
            ticket,
            what,
            expected_epoch,
        });
    }

    pub fn step(&mut self, message: Message) -> Result<(), InvalidMessage> {
        validate(&self.group, &self.log, &message)?;
        self.group.step(message)
    }

    pub fn tick(&mut self) {
        self.group.tick();
    }

    pub fn campaign(&mut self) {
        self.group.campaign();
    }

    pub fn assume_initial_leadership(&mut self) {
        self.group.assume_initial_leadership();
    }

    pub fn forget_leader(&mut self, leader: u64) {
        self.group.forget_leader(leader);
    }

    pub fn step_down_without_quorum(&mut self) {
        self.group.step_down_without_quorum();
    }

    pub fn transfer_leadership(&mut self, to: u64) -> Result<(), TransferRejected> {
        self.group.transfer_leadership(to)
    }

    pub fn change_members(&mut self, changes: &[Change]) -> Result<(), ChangeRejected> {
        self.group.change_members(changes)
    }

    pub fn read_index(&mut self) -> u64 {
        self.group.read_index()
    }

    pub fn announce_commit(&mut self, index: u64) {
        self.group.announce_commit(index);
    }

    pub fn report_unreachable(&mut self, peer: u64) {
        self.group.report_unreachable(peer);
    }

    pub fn on_peer_restart(&mut self, peer: u64) {
        self.group.on_peer_restart(peer);
    }

    pub fn on_peer_dead(&mut self, peer: u64) {
        self.group.on_peer_dead(peer);
    }

    pub fn snapshot_sent(&mut self, peer: u64, has_arrived: bool) {
        self.group.snapshot_sent(peer, has_arrived);
    }

    pub fn fetched(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        self.group.fetched(fetch.id, entries);
    }

    pub fn throttle_learners(&mut self, peers: &[u64]) {
        self.group.throttle_learners(peers);
    }

    pub fn release_throttled(&mut self) -> Option<Message> {
        self.group.release_throttled()
    }

    pub fn evict(&mut self, index: u64) {
        self.group.evict(index);
    }

    /// Entries up to `trim` are trimmed in storage; the next one begins at `offset`.
    pub fn trimmed(&mut self, trim: Trim, offset: i64) {
        self.group.trimmed(trim);
        self.log.trim_entries(offset);
    }

    pub fn persisted(&mut self, number: u64, out: &mut Vec<Action<T>>) {
        let mut actions = std::mem::take(&mut self.actions);
        self.group.persisted(number, &mut actions);
        self.actions = self.carry_out(actions, out);
        let durable = self.group.persisted_index();
        while let Some(written) = self
            .written
            .pop_front_if(|written| written.index <= durable)
        {
            out.push(Action::Answer(written.ticket, written.answer));
        }
    }

    /// Runs after every event: assigns offsets to batches, and turns Raft's pending output into actions.
    pub fn drain(&mut self, out: &mut Vec<Action<T>>) {
        self.propose_arrived(out);
        loop {
            let mut actions = std::mem::take(&mut self.actions);
            self.group.drain(&mut actions);
            let offers = actions
                .iter()
                .any(|action| matches!(action, RaftAction::SnapshotWanted));
            self.actions = self.carry_out(actions, out);
            if !offers {
                self.answer_proposed(out);
                return;
            }
        }
    }

    /// Encodes everything that storage must remember, as of all actions emitted so far.
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(super::restore::VERSION);
        self.group.stored().encode(&mut out);
        self.log.encode(&mut out);
        out.finish()
    }

    /// Returns a snapshot from which another replica can start; none while this replica has no state of the group.
    pub fn snapshot(&self) -> Option<Install> {
        let state = self.log.snapshot(self.group.committed());
        self.group.snapshot(self.group.trim().index, state)
    }

    fn propose_arrived(&mut self, out: &mut Vec<Action<T>>) {
        if self.arrived.is_empty() {
            return;
        }
        match self.group.check_can_propose() {
            Ok(()) => {}
            // This lasts at most one election timeout: then it has completed, or the transfer or the leadership is
            // given up.
            Err(ProposeRejected::Transferring | ProposeRejected::NotReady) => return,
            Err(ProposeRejected::NotLeader) => {
                let refused = Answer::NotLeader(self.group.leadership());
                let tickets = self.arrived.drain(..).map(|arrived| arrived.ticket);
                out.extend(tickets.map(|ticket| Action::Answer(ticket, refused)));
                return;
            }
        }
        let in_sync = self.group.in_sync_count();
        let first = self.group.last_index() + 1;
        let mut entries = Vec::with_capacity(self.arrived.len());
        while let Some(Arrived {
            ticket,
            what,
            expected_epoch,
        }) = self.arrived.pop_front()
        {
            // Checked here and not on arrival, because the term can change while an entry is parked.
            if expected_epoch.is_some_and(|expected| expected != epoch(self.group.term())) {
                out.push(Action::Answer(
                    ticket,
                    Answer::NotLeader(self.group.leadership()),
                ));
                continue;
            }
            let index = first + entries.len() as u64;
            match what {
                What::Batch(_, _, Acks::All { least_replicas }) if in_sync < least_replicas => {
                    out.push(Action::Answer(ticket, Answer::NotEnoughReplicas));
                }
                What::Batch(header, bytes, acks) => {
                    if let Some(bytes) = self.place(index, ticket, (header, bytes), acks, out) {
                        self.log.entry_appended(index, self.log.end_offset());
                        entries.push(bytes);
                    }
                }
                What::Control(control) => {
                    assert!(
                        control.offset() <= self.log.high_watermark(),
                        "only committed records are trimmed"
                    );
                    let proposed = Proposed {
                        ticket,
                        index,
                        answer: Answer::Done,
                    };
                    self.proposed.entry(1).or_default().push_back(proposed);
                    let bytes = control.encode();
                    self.log.entry(index, epoch(self.group.term()), &bytes);
                    entries.push(bytes);
                }
            }
        }
        if entries.is_empty() {
            return;
        }
        let proposed = self.group.propose(entries);
        assert_eq!(proposed, Ok(first), "a group that is ready proposes");
    }

    /// Duplicate detection and offset assignment are one step, so that a duplicate cannot slip in between.
    fn place(
        &mut self,
        index: u64,
        ticket: T,
        (mut header, mut bytes): (BatchHeader, BytesMut),
        acks: Acks,
        out: &mut Vec<Action<T>>,
    ) -> Option<Bytes> {
        let placed = match self.planted.is(Fault::NoDedup) {
            true => Ok(self.log.place_at_end()),
            false => self.log.place(&header),
        };
        match placed {
            Ok(Appended::At { base_offset }) => {
                header.base_offset = base_offset;
                header.leader_epoch = epoch(self.group.term());
                batch::assign_offset(&mut bytes, header.base_offset, header.leader_epoch);
                self.log.record(&header);
                let acks = match self.planted.is(Fault::AckBeforeQuorum) {
                    true => Acks::Leader,
                    false => acks,
                };
                let (waiting, answer) = match acks {
                    Acks::Leader => (&mut self.written, Answer::Written { base_offset }),
                    Acks::All { least_replicas } => {
                        let waiting = self.proposed.entry(least_replicas).or_default();
                        (waiting, Answer::Appended { base_offset })
                    }
                };
                waiting.push_back(Proposed {
                    ticket,
                    index,
                    answer,
                });
                Some(bytes.freeze())
            }
            Ok(Appended::Before(seen)) => {
                self.repeated.push(Repeated {
                    ticket,
                    base_offset: seen.base_offset,
                    last_offset: seen.last_offset,
                });
                self.answer_repeated(out);
                None
            }
            Err(refused) => {
                out.push(Action::Answer(ticket, Answer::Refused(refused)));
                None
            }
        }
    }

    fn carry_out(
        &mut self,
        mut actions: Vec<RaftAction>,
        out: &mut Vec<Action<T>>,
    ) -> Vec<RaftAction> {
        for action in actions.drain(..) {
            match action {
                RaftAction::Committed { index } => self.committed(index, out),
                RaftAction::SnapshotWanted => self.offer_snapshot(),
                RaftAction::Leadership(_) => {
                    self.leadership_changed(out);
                    out.push(Action::Raft(action));
                }
                RaftAction::Persist(persist) => {
                    self.accepted(&persist);
                    out.push(Action::Raft(RaftAction::Persist(persist)));
                }
                action => out.push(Action::Raft(action)),
            }
        }
        actions
    }

    /// Updates the log with the snapshot and entries that the Raft group accepted.
    fn accepted(&mut self, persist: &Persist) {
        if let Some(install) = &persist.install {
            self.log = Log::installed(&install.state)
                .expect("a leader of this version wrote this snapshot");
            if self.planted.is(Fault::DedupWindowLost) {
                self.log.forget_producers();
            }
        }
        for entry in &persist.entries {
            let epoch = epoch(entry.term);
            if self.planted.is(Fault::TruncationSkipped) && self.log.replaces(entry.index, epoch) {
                self.log.keep_producers(entry.index);
            }
            let batches: &[u8] = match crate::raft::changes_members(entry) {
                true => &[],
                false => &entry.data,
            };
            self.log.entry(entry.index, epoch, batches);
            if self.planted.is(Fault::NoopTakesOffset) && entry.data.is_empty() {
                self.log.lose_an_offset();
            }
        }
    }

    fn committed(&mut self, index: u64, out: &mut Vec<Action<T>>) {
        let start_offset = self.log.start_offset();
        if self.log.committed(index) {
            out.push(Action::HighWatermark(self.log.high_watermark()));
        }
        if self.log.start_offset() > start_offset {
            out.push(Action::LogStart(self.log.start_offset()));
        }
        self.answer_proposed(out);
        self.answer_repeated(out);
    }

    /// Acknowledges proposals that are committed and held by the number of replicas that their request requires.
    fn answer_proposed(&mut self, out: &mut Vec<Action<T>>) {
        let committed = self.group.committed();
        for (least_replicas, waiting) in &mut self.proposed {
            let first = waiting.front();
            if first.is_none_or(|first| first.index > committed) {
                continue;
            }
            let held = match *least_replicas {
                0 | 1 => committed,
                least_replicas => committed.min(self.group.replicated_index(least_replicas)),
            };
            while let Some(proposed) = waiting.pop_front_if(|proposed| proposed.index <= held) {
                out.push(Action::Answer(proposed.ticket, proposed.answer));
            }
        }
    }

    fn answer_repeated(&mut self, out: &mut Vec<Action<T>>) {
        let high_watermark = self.log.high_watermark();
        let answered = self
            .repeated
            .extract_if(.., |repeated| repeated.last_offset < high_watermark);
        out.extend(answered.map(Repeated::answer));
    }

    /// Handles a change of term or leader: another leader may still commit the proposed batches, so their outcome is
    /// unknown.
    fn leadership_changed(&mut self, out: &mut Vec<Action<T>>) {
        let proposed = std::mem::take(&mut self.proposed).into_values().flatten();
        let proposed = proposed.chain(self.written.drain(..));
        let tickets = proposed.map(|proposed| proposed.ticket);
        let tickets = tickets.chain(self.repeated.drain(..).map(|repeated| repeated.ticket));
        let answer = match self.planted.is(Fault::NotLeaderAfterPropose) {
            true => Answer::NotLeader(self.group.leadership()),
            false => Answer::Unknown,
        };
        out.extend(tickets.map(|ticket| Action::Answer(ticket, answer)));
        if self.planted.is(Fault::DedupLostOnFailover) && self.group.is_leader() {
            self.log.forget_producers();
        }
    }

    fn offer_snapshot(&mut self) {
        let state = self.log.snapshot(self.group.committed());
        self.group.offer_snapshot(self.group.trim().index, state);
    }
}

impl<T> Repeated<T> {
    fn answer(self) -> Action<T> {
        let base_offset = self.base_offset;
        Action::Answer(self.ticket, Answer::Appended { base_offset })
    }
}

fn epoch(term: u64) -> i32 {
    i32::try_from(term).expect("a term fits the epochs of Kafka")
}

#[cfg(test)]
mod tests;
