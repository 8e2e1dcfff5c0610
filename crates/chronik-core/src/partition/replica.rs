//! A partition replica on one node: a data group and the log built from its entries.
//!
//! Batches go in with a ticket and their offsets come back once a majority holds them durably. The leader assigns
//! offsets and epochs before it proposes, so that all replicas are byte-identical; every replica derives the rest,
//! producer state included, from the entries that its Raft group accepts, and rolls it back when entries are replaced.

mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use chronik_fault::{injected, without_faults};
use chronik_records::batch::{self, BatchHeader};
use raft::eraftpb::{Entry, Message};

use super::control::Control;
use super::enlistments::{Enlistments, Question};
use super::log::{Appended, LocalStart, Log, Rejected};
use super::producer_ages::ProducerAges;
use super::producers::Verdict;
use super::validate::validate;
use crate::buffers::shrink_if_sparse;
use crate::pool::Tenant;
use crate::raft::{
    HardState, Install, InvalidMessage, Leadership, Members, Persist, ProposeRejected, RaftAction,
    RaftGroup, Settings, Trim,
};
use crate::transaction::{End, Enlist};
use crate::wire::Writer;
pub use transactions::{Admission, TransactionError};

/// When the producer of a batch is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// Once it is durable here; another leader may drop it.
    Leader,
    /// Once it is committed and the given number of replicas hold it durably.
    All { min_replicas: usize },
}

/// A validated batch, with what the leader needs to place it.
#[derive(Debug)]
pub struct ProducedBatch {
    pub header: BatchHeader,
    pub bytes: BytesMut,
    pub acks: Acks,
    /// If it is set, the batch is proposed in that leader epoch or not at all.
    pub expected_epoch: Option<i32>,
    /// Only a transactional batch has one.
    pub admission: Option<Box<Admission>>,
    /// The user that sent the batch. It becomes the owner of a new producer, which needs feature level 2.
    pub user: Option<Tenant>,
}

/// The result of a batch or a control entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is committed.
    Appended { base_offset: i64 },
    /// It is durable on the leader, and nothing more is promised.
    Written { base_offset: i64 },
    /// The control entry is applied on this replica, and will be on all others.
    Done,
    /// It was not proposed: the ISR is smaller than the required number of replicas.
    NotEnoughReplicas,
    /// It is not in the log and never was proposed.
    Rejected(Rejected),
    /// It was not proposed: this replica does not lead, or not in the epoch that the sender expected.
    NotLeader(Leadership),
    /// It was proposed, but leadership changed, so the new leader decides whether it commits. Or it is a duplicate while the
    /// ISR is too small.
    Unknown,
}

/// An action for the owner of the I/O, to be executed in order. A ticket is the owner's handle for a waiting client.
#[derive(Debug)]
pub enum Action<T> {
    /// Any action of the Raft group except commit notifications, which the replica handles itself.
    Raft(RaftAction),
    Respond(T, Outcome),
    /// Consumers may see the records below this offset.
    HighWatermark(i64),
    /// Records below this offset are deleted on all replicas: storage that holds only such records may be trimmed.
    LogStart(i64),
    /// A client has deleted the records below this offset, so their bytes must leave the disk. A new replica gets this for
    /// deletions from before its snapshot too, because it may have copied some of those records.
    Erase(i64),
    /// Ask the producer's coordinator, and call [`Replica::enlisted`] within a bounded time, whatever happens.
    Enlist(Question, Enlist),
}

/// A data group and its partition's log.
pub struct Replica<T> {
    group: RaftGroup,
    log: Log,
    /// Batches that have no offset yet. They wait here during a leadership transfer.
    queued: VecDeque<Queued<T>>,
    /// Proposals in log order, keyed by the number of replicas required, so that a request for more replicas than are
    /// available does not block requests that need fewer.
    proposed: BTreeMap<usize, VecDeque<Proposed<T>>>,
    /// Proposals in log order that wait only for this replica's disk.
    written: VecDeque<Proposed<T>>,
    /// Duplicate batches whose original is not committed yet.
    duplicates: Vec<Duplicate<T>>,
    enlistments: Enlistments<Queued<T>>,
    /// Only a leader that has producers measures their idle times.
    producer_ages: Option<Box<ProducerAges>>,
    /// This and the next are empty between calls, and are kept only for their capacity.
    actions: Vec<RaftAction>,
    cycle_entries: Vec<Bytes>,
    is_tiered: bool,
    waits_for_own_disk: bool,
    /// See [`Replica::take_replayed_deletion`].
    replayed_deletion: Option<i64>,
}

struct Queued<T> {
    ticket: T,
    payload: Payload,
    expected_epoch: Option<i32>,
    /// See [`ProducedBatch::user`].
    user: Option<Tenant>,
}

enum Payload {
    Batch(BatchHeader, BytesMut, Acks, Option<Box<Admission>>),
    Control(Control),
    /// With the timestamp for its marker.
    End(End, i64),
}

/// The entries that one drain proposes together.
struct Cycle {
    first_index: u64,
    entries: Vec<Bytes>,
}

struct Proposed<T> {
    ticket: T,
    index: u64,
    outcome: Outcome,
}

struct Duplicate<T> {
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
        let replayed_deletion = log.deletion_through(group.committed());
        // The injected bug of the manifest affects new commits only, not replayed ones.
        without_faults(|| log.committed(group.committed()));
        Replica {
            group,
            log,
            queued: VecDeque::new(),
            proposed: BTreeMap::new(),
            written: VecDeque::new(),
            duplicates: Vec::new(),
            enlistments: Enlistments::new(),
            producer_ages: None,
            actions: Vec::new(),
            cycle_entries: Vec::new(),
            is_tiered: false,
            waits_for_own_disk: false,
            replayed_deletion,
        }
    }

    /// Returns the offset of an [`Action::Erase`] for the entries that the restart found to be committed. The previous
    /// process may have stopped before it had executed that action.
    pub fn take_replayed_deletion(&mut self) -> Option<i64> {
        self.replayed_deletion.take()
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

    /// While this is set, a peer that needs a snapshot copies only the entries after the manifest's end.
    pub fn set_tiered(&mut self, is_tiered: bool) {
        self.is_tiered = is_tiered;
    }

    /// While this is set, a committed proposal is acknowledged only once it is durable on this replica too. Otherwise fast
    /// followers would let producers fill the memory of a leader whose disk cannot keep up.
    pub fn set_waits_for_own_disk(&mut self, waits: bool) {
        self.waits_for_own_disk = waits;
    }

    /// Returns the number of batches that wait for leadership to be transferred, lost or confirmed.
    pub fn parked(&self) -> usize {
        self.queued.len()
    }

    /// Returns the tickets of the unanswered proposals after `index`, and those of all unanswered duplicates.
    pub fn tickets_placed_after(&mut self, index: u64) -> impl Iterator<Item = &mut T> {
        let queues = self.proposed.values_mut().chain([&mut self.written]);
        let proposals = queues.flat_map(move |queue| {
            let newest_first = queue.iter_mut().rev();
            newest_first.take_while(move |proposed| proposed.index > index)
        });
        let duplicates = self.duplicates.iter_mut();

        proposals
            .map(|proposed| &mut proposed.ticket)
            .chain(duplicates.map(|duplicate| &mut duplicate.ticket))
    }

    /// Queues a batch; its offset is assigned when the replica is drained.
    pub fn submit(&mut self, ticket: T, batch: ProducedBatch) {
        self.queued.push_back(Queued {
            ticket,
            payload: Payload::Batch(batch.header, batch.bytes, batch.acks, batch.admission),
            expected_epoch: batch.expected_epoch,
            user: batch.user,
        });
    }

    /// Like [`Replica::submit`], for a batch that has neither a transaction nor a user.
    pub fn produce(
        &mut self,
        ticket: T,
        header: BatchHeader,
        bytes: BytesMut,
        acks: Acks,
        expected_epoch: Option<i32>,
    ) {
        let batch = ProducedBatch {
            header,
            bytes,
            acks,
            expected_epoch,
            admission: None,
            user: None,
        };
        self.submit(ticket, batch);
    }

    /// Queues a control entry for all replicas; everything below its offset must be committed.
    pub fn propose_control(&mut self, ticket: T, control: Control, expected_epoch: Option<i32>) {
        let payload = Payload::Control(control);
        self.queued.push_back(Queued {
            ticket,
            payload,
            expected_epoch,
            user: None,
        });
    }

    /// On a leader, queues an entry that evicts the oldest producers of these owners, if some of them no longer retry.
    /// Returns how many. The default tenant stands for the producers without an owner.
    ///
    /// These calls also measure the idle times, so they must be made regularly even without owners. `now_ms` is
    /// monotonic, and `expiration_ms` is the time after which an idle producer expires.
    pub fn evict_producers(
        &mut self,
        ticket: T,
        owners: BTreeSet<Tenant>,
        now_ms: u64,
        expiration_ms: u64,
    ) -> usize {
        if !self.group.is_serving() || self.log.producers().is_empty() {
            return 0;
        }

        let ages = self.producer_ages.get_or_insert_default();
        let Some(planned) = ages.plan_eviction(&self.log, owners, now_ms, expiration_ms) else {
            return 0;
        };
        let control = Control::EvictProducers(planned.eviction);
        self.propose_control(ticket, control, Some(epoch(self.group.term())));
        planned.producers
    }

    /// Begins to measure idle times anew, because the partition refuses batches. A producer that is refused keeps
    /// retrying, perhaps a batch that is already in the log.
    pub fn restart_idle_times(&mut self) {
        self.producer_ages = None;
    }

    pub fn step(&mut self, mut message: Message) -> Result<(), InvalidMessage> {
        self.group.restore_omitted(&mut message)?;
        validate(&self.group, &self.log, &message)?;
        self.group.step(message)
    }

    /// Makes this replica the only voter after the loss of a majority, commits its whole log, and starts an election
    /// after `term`. Membership changes in the log that have not taken effect never will.
    ///
    /// The group must have no pending writes. Before it is drained again, the owner writes atomically the group's hard
    /// state for `term`, the returned entry, and the group's members as of that entry.
    pub fn force_leadership(
        &mut self,
        settings: &Settings,
        term: u64,
        out: &mut Vec<Action<T>>,
    ) -> (HardState, Entry) {
        assert!(
            !self.group.has_pending_writes() && term > self.group.term(),
            "a recovery starts from a durable log, in a later term"
        );

        let mut stored = self.group.stored();
        self.log.end_history(stored.last_index);
        let entry = Entry {
            index: stored.last_index + 1,
            term,
            ..Entry::default()
        };
        let hard_state = HardState {
            term,
            vote: 0,
            commit: entry.index,
        };
        stored.hard_state = hard_state;
        stored.entry(&entry);
        stored.members(entry.index, Members::of_voters(vec![settings.replica]));
        self.log.entry(entry.index, epoch(term), &[]);
        self.group = RaftGroup::new(settings, stored);
        self.leadership_changed(out);
        self.committed(entry.index, out);
        self.group.campaign();
        (hard_state, entry)
    }

    /// Entries up to `trim` are trimmed in storage; the next one begins at `offset`.
    pub fn trimmed(&mut self, trim: Trim, offset: i64) {
        let index = trim.index + 1;
        if self.local_start().index < index && index <= self.group.trim().index {
            // Some of the backfilled entries remain.
            self.log.set_backfilled(LocalStart { index, offset });
            return;
        }

        self.group.trimmed(trim);
        self.log.trim_entries(offset);
    }

    /// Storage now begins before Raft's trim point, which stays where it is: see `tier::backfill`.
    pub fn backfilled(&mut self, start: LocalStart) {
        if start.index < self.local_start().index {
            self.log.set_backfilled(start);
        }
    }

    pub fn local_start(&self) -> LocalStart {
        self.log.local_start(self.group.trim())
    }

    /// Replaces the log with one that ends at `end`, just before [`Replica::force_leadership`]. `state` comes from
    /// [`Log::snapshot`]. The owner writes the returned snapshot atomically with the records of that call.
    pub fn replace_log(&mut self, settings: &Settings, end: Trim, state: Bytes) -> Install {
        self.log = Log::installed(&state).expect("this process wrote the snapshot");
        let install = Install {
            trim: end,
            members: Members::of_voters(vec![settings.replica]),
            members_as_of: end.index,
            state,
        };

        let mut stored = self.group.stored();
        stored.install(&install);
        stored.hard_state.term = stored.hard_state.term.max(end.term);
        self.group = RaftGroup::new(settings, stored);
        install
    }

    pub fn persisted(&mut self, number: u64, out: &mut Vec<Action<T>>) {
        let mut actions = std::mem::take(&mut self.actions);
        self.group.persisted(number, &mut actions);
        self.actions = self.forward_actions(actions, out);
        let durable = self.group.persisted_index();
        while let Some(written) = self
            .written
            .pop_front_if(|written| written.index <= durable)
        {
            out.push(Action::Respond(written.ticket, written.outcome));
        }
    }

    /// Runs after every event: assigns offsets to batches, and turns Raft's pending output into actions.
    pub fn drain(&mut self, out: &mut Vec<Action<T>>) {
        self.propose_queued(out);
        loop {
            let mut actions = std::mem::take(&mut self.actions);
            let was_unconfirmed = self.group.awaits_confirmation();
            self.group.drain(&mut actions);
            let offers_snapshot = actions
                .iter()
                .any(|action| matches!(action, RaftAction::SnapshotWanted));
            self.actions = self.forward_actions(actions, out);
            if was_unconfirmed && !self.group.awaits_confirmation() {
                self.propose_queued(out);
            } else if !offers_snapshot {
                self.log.debug_assert_consistent(self.group.committed());
                self.complete_proposed(out);
                return;
            }
        }
    }

    /// Encodes everything that storage must remember, as of all actions emitted so far.
    pub fn encode(&self) -> Bytes {
        self.encode_parts().concat().into()
    }

    /// Returns the same encoding in consecutive parts. The producers are neither encoded nor copied for it.
    pub fn encode_parts(&self) -> Vec<Bytes> {
        const USUAL_BYTES: usize = 512;

        let mut out = Writer::with_capacity(USUAL_BYTES);
        out.u8(super::restore::VERSION);
        self.group.stored().encode(&mut out);
        let mut parts = self.log.encode_shared(&mut out);
        parts.insert(0, out.finish_exact());
        parts
    }

    /// Frees the memory that only speeds up a replica which is written often.
    pub fn release_buffers(&mut self) {
        self.group.release_buffers();
        self.log.release_buffers();
        shrink_if_sparse(&mut self.queued);
        shrink_if_sparse(&mut self.written);
        if self.proposed.values().all(VecDeque::is_empty) {
            self.proposed = BTreeMap::new();
        }
        self.duplicates.shrink_to_fit();
        self.actions = Vec::new();
        self.cycle_entries = Vec::new();
    }

    /// Returns a snapshot from which another replica can start; none while this replica has no state of the group.
    pub fn snapshot(&self) -> Option<Install> {
        let (index, state) = self.snapshot_state();
        self.group.snapshot(index, state)
    }

    fn propose_queued(&mut self, out: &mut Vec<Action<T>>) {
        if self.queued.is_empty() {
            return;
        }

        match self.group.check_can_propose() {
            Ok(()) => {}
            // This lasts one election timeout, or a few fsyncs of a slow disk: then it has completed, or the transfer or the
            // leadership is given up.
            Err(ProposeRejected::Transferring | ProposeRejected::NotReady) => return,
            Err(ProposeRejected::NotLeader) => {
                let rejected = Outcome::NotLeader(self.group.leadership());
                let tickets = self.queued.drain(..).map(|queued| queued.ticket);
                out.extend(tickets.map(|ticket| Action::Respond(ticket, rejected)));
                return;
            }
        }

        let in_sync = self.group.in_sync_count();
        let mut cycle = Cycle {
            first_index: self.group.last_index() + 1,
            entries: std::mem::take(&mut self.cycle_entries),
        };
        while let Some(queued) = self.queued.pop_front() {
            // Checked here and not on arrival, because the term can change while an entry is parked.
            if queued
                .expected_epoch
                .is_some_and(|expected| expected != epoch(self.group.term()))
                && !injected!(StaleCoordinatorAppends)
            {
                self.reject(queued, Outcome::NotLeader(self.group.leadership()), out);
            } else if let Payload::Batch(header, _, Acks::All { min_replicas }, _) = &queued.payload
                && (in_sync < *min_replicas || self.follows_refused_batch(header))
            {
                self.restart_idle_times();
                let outcome = self.outcome_without_replicas(&queued);
                self.reject(queued, outcome, out);
            } else if let Some(queued) = self.admit(queued, &mut cycle, out) {
                self.append(queued, &mut cycle, out);
            }
        }

        if cycle.entries.is_empty() {
            return;
        }

        let proposed = self.group.propose(cycle.entries.drain(..));
        self.cycle_entries = cycle.entries;
        assert_eq!(
            proposed,
            Ok(cycle.first_index),
            "a group that is ready proposes"
        );
    }

    /// A retry of a batch that is in the log must not be told that it was not stored. The producer could otherwise send
    /// the records again in a new epoch.
    fn outcome_without_replicas(&self, queued: &Queued<T>) -> Outcome {
        let producers = self.log.producers();
        match queued
            .header()
            .map(|header| producers.check_sequence(header))
        {
            Some(Ok(Verdict::Duplicate(_))) => Outcome::Unknown,
            _ => Outcome::NotEnoughReplicas,
        }
    }

    fn append(&mut self, queued: Queued<T>, cycle: &mut Cycle, out: &mut Vec<Action<T>>) {
        let Queued {
            ticket,
            payload,
            user,
            ..
        } = queued;
        let outcome = match payload {
            Payload::Batch(header, bytes, acks, _) => {
                self.name_owner_if_needed(&header, user, cycle);
                let index = cycle.next_index();
                if let Some(bytes) = self.place(index, ticket, header, bytes, acks, out) {
                    self.log.entry_appended(index, self.log.end_offset());
                    cycle.entries.push(bytes);
                }
                return;
            }
            Payload::Control(control) => {
                assert!(
                    control.offset() <= self.log.high_watermark(),
                    "only committed records are trimmed"
                );
                self.append_entry(control.encode(), cycle);
                Outcome::Done
            }
            Payload::End(end, now_ms) => self.mark(end, now_ms, cycle),
        };

        // A repeated marker request adds no entry, and waits for the newest one.
        let index = cycle.next_index() - 1;
        let proposed = Proposed {
            ticket,
            index,
            outcome,
        };
        self.proposed.entry(1).or_default().push_back(proposed);
    }

    /// Precedes the first batch of a producer with the name of its user, unless that is the log's current owner.
    fn name_owner_if_needed(
        &mut self,
        batch: &BatchHeader,
        user: Option<Tenant>,
        cycle: &mut Cycle,
    ) {
        let producers = self.log.producers();
        if batch.is_idempotent()
            && producers.current_owner() != user.as_ref()
            && producers.takes_current_owner(batch.producer_id)
        {
            let control = Control::ProducerOwner(user.unwrap_or_default());
            self.append_entry(control.encode(), cycle);
        }
    }

    /// Appends an entry that the leader itself has made.
    fn append_entry(&mut self, bytes: Bytes, cycle: &mut Cycle) {
        let epoch = epoch(self.group.term());
        self.log.entry(cycle.next_index(), epoch, &bytes);
        cycle.entries.push(bytes);
    }

    /// Duplicate detection and offset assignment are one step, so that a duplicate cannot slip in between.
    fn place(
        &mut self,
        index: u64,
        ticket: T,
        mut header: BatchHeader,
        mut bytes: BytesMut,
        acks: Acks,
        out: &mut Vec<Action<T>>,
    ) -> Option<Bytes> {
        let placed = if injected!(NoDedup) {
            Ok(self.log.place_at_end())
        } else {
            self.log.place(&header)
        };
        match placed {
            Ok(Appended::At { base_offset }) => {
                header.base_offset = base_offset;
                header.leader_epoch = epoch(self.group.term());
                batch::assign_offset(&mut bytes, header.base_offset, header.leader_epoch);
                self.log.record(&header);
                self.enlistments.on_admitted(header.producer_id);

                let acks = if injected!(AckBeforeQuorum) {
                    Acks::Leader
                } else {
                    acks
                };
                let (waiting, outcome) = match acks {
                    Acks::Leader => (&mut self.written, Outcome::Written { base_offset }),
                    Acks::All { min_replicas } => {
                        let waiting = self.proposed.entry(min_replicas).or_default();
                        (waiting, Outcome::Appended { base_offset })
                    }
                };

                debug_assert!(
                    waiting.back().is_none_or(|last| last.index < index),
                    "proposals are acknowledged in log order"
                );
                waiting.push_back(Proposed {
                    ticket,
                    index,
                    outcome,
                });
                Some(bytes.freeze())
            }
            Ok(Appended::Duplicate(seen)) => {
                self.duplicates.push(Duplicate {
                    ticket,
                    base_offset: seen.base_offset,
                    last_offset: seen.last_offset,
                });
                self.complete_duplicates(out);
                None
            }
            Err(rejected) => {
                out.push(Action::Respond(ticket, Outcome::Rejected(rejected)));
                None
            }
        }
    }

    fn forward_actions(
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
            if injected!(DedupWindowLost) {
                self.log.forget_producers();
            }
            if injected!(AbortedLostInSnapshot) {
                self.log.transactions_mut().forget_aborted();
            }
        }
        for entry in &persist.entries {
            let epoch = epoch(entry.term);
            if injected!(TruncationSkipped) && self.log.replaces(entry.index, epoch) {
                self.log.keep_producers(entry.index);
            }

            if injected!(OpenKeptAfterTruncation) && self.log.replaces(entry.index, epoch) {
                self.log.transactions_mut().pin_open();
            }

            if injected!(OpenEvicted)
                && matches!(
                    Control::decode(&entry.data),
                    Ok(Control::ExpireProducers(_))
                )
            {
                self.log.transactions_mut().retain_open(|_| false);
            }

            let batches: &[u8] = if crate::raft::changes_members(entry) {
                &[]
            } else {
                &entry.data
            };
            self.log.entry(entry.index, epoch, batches);
            if injected!(NoopTakesOffset) && entry.data.is_empty() {
                self.log.lose_an_offset();
            }
        }
    }

    fn committed(&mut self, index: u64, out: &mut Vec<Action<T>>) {
        let start_offset = self.log.start_offset();
        let deletion = self.log.deletion_through(index);
        if self.log.committed(index) {
            out.push(Action::HighWatermark(self.log.high_watermark()));
        }
        if self.log.start_offset() > start_offset {
            out.push(Action::LogStart(self.log.start_offset()));
        }
        if let Some(offset) = deletion {
            out.push(Action::Erase(offset));
        }
        self.complete_proposed(out);
        self.complete_duplicates(out);
    }

    /// Acknowledges proposals that are committed and held by the number of replicas that their request requires.
    fn complete_proposed(&mut self, out: &mut Vec<Action<T>>) {
        let mut committed = self.group.committed();
        if self.waits_for_own_disk {
            committed = committed.min(self.group.persisted_index());
        }

        for (min_replicas, waiting) in &mut self.proposed {
            let first = waiting.front();
            if first.is_none_or(|first| first.index > committed) {
                continue;
            }
            let held = match *min_replicas {
                0 | 1 => committed,
                min_replicas => committed.min(self.group.replicated_index(min_replicas)),
            };
            while let Some(proposed) = waiting.pop_front_if(|proposed| proposed.index <= held) {
                out.push(Action::Respond(proposed.ticket, proposed.outcome));
            }
        }
    }

    fn complete_duplicates(&mut self, out: &mut Vec<Action<T>>) {
        let high_watermark = self.log.high_watermark();
        let committed = self
            .duplicates
            .extract_if(.., |duplicate| duplicate.last_offset < high_watermark);
        out.extend(committed.map(Duplicate::into_action));
    }

    /// Handles a change of term or leader: another leader may still commit the proposed batches, so their outcome is
    /// unknown.
    fn leadership_changed(&mut self, out: &mut Vec<Action<T>>) {
        let proposed = std::mem::take(&mut self.proposed).into_values().flatten();
        let proposed = proposed.chain(self.written.drain(..));
        let tickets = proposed.map(|proposed| proposed.ticket);
        let tickets = tickets.chain(self.duplicates.drain(..).map(|duplicate| duplicate.ticket));
        let outcome = if injected!(NotLeaderAfterPropose) {
            Outcome::NotLeader(self.group.leadership())
        } else {
            Outcome::Unknown
        };
        out.extend(tickets.map(|ticket| Action::Respond(ticket, outcome)));

        self.restart_idle_times();
        let not_leader = Outcome::NotLeader(self.group.leadership());
        let waiting = self.enlistments.clear();
        out.extend(waiting.map(|queued| Action::Respond(queued.ticket, not_leader)));
        if injected!(DedupLostOnFailover) && self.group.is_leader() {
            self.log.forget_producers();
        }
    }

    fn offer_snapshot(&mut self) {
        let (index, state) = self.snapshot_state();
        self.group.offer_snapshot(index, state);
    }

    /// Returns the index after which a new replica's log begins, and its state.
    fn snapshot_state(&self) -> (u64, Bytes) {
        let trimmed = self.group.trim().index;
        let as_of = self.group.committed();
        let end = self.log.manifest().end();
        // After a forced recovery, the local start may have moved to the manifest's end before any entry is trimmed.
        let skips_uploaded = self.is_tiered || end.offset == self.log.first_entry_offset();
        if skips_uploaded && trimmed < end.index && end.index <= self.group.trimmable() {
            (end.index, self.log.snapshot_from(end.offset, as_of))
        } else {
            (trimmed, self.log.snapshot(as_of))
        }
    }
}

impl<T> Queued<T> {
    fn header(&self) -> Option<&BatchHeader> {
        match &self.payload {
            Payload::Batch(header, ..) => Some(header),
            Payload::Control(_) | Payload::End(..) => None,
        }
    }
}

impl Cycle {
    fn next_index(&self) -> u64 {
        self.first_index + self.entries.len() as u64
    }
}

impl<T> Duplicate<T> {
    fn into_action(self) -> Action<T> {
        Action::Respond(
            self.ticket,
            Outcome::Appended {
                base_offset: self.base_offset,
            },
        )
    }
}

fn epoch(term: u64) -> i32 {
    i32::try_from(term).expect("a term fits the epochs of Kafka")
}

#[cfg(test)]
mod tests;
