//! One Raft group: it takes messages and proposals, emits actions, and acknowledges nothing before it is durable.
//!
//! raft-rs makes the decisions; this module drives it asynchronously: a ready is *accepted* within one call, and
//! *persisted* when [`RaftGroup::persisted`] reports its number. Between the two, no message that promises durability is
//! sent. [`RaftGroup`] has its queries and events in this file, and turns readies into actions in `ready`.

mod backlog;
mod backpressure;
mod catch_up;
mod erased_runs;
mod hibernation;
mod in_sync;
mod initial_leader;
mod install;
mod members;
mod reads;
mod ready;
mod storage;
mod stored;
mod transfer;
mod validate;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::LazyLock;

use bytes::Bytes;
use chronik_fault::injected;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, ProgressState, RawNode, SnapshotStatus, StateRole};

use crate::buffers::shrink_if_sparse;
use crate::ids::GroupUid;
use crate::wire::{Reader, WireError, Writer};
pub use backlog::Backlog;
use catch_up::CatchUp;
pub use catch_up::payload_bytes;
pub use erased_runs::count_omitted;
pub use hibernation::PeerHealth;
use in_sync::InSync;
pub use in_sync::Lag;
pub use initial_leader::announces_initial_leader;
pub use install::Install;
pub use members::{Change, ChangeRejected, Members};
pub use raft::eraftpb;
use reads::Reads;
use storage::RaftStorage;
pub use storage::{TermStart, Trim};
pub use stored::{HardState, Stored, changes_members};
use transfer::Abdication;
pub use transfer::TransferRejected;
pub use validate::InvalidMessage;
pub(crate) use validate::{MAX_POSITION, MAX_TERM};

/// The state machine of raft-rs. The parts of a [`RaftGroup`] take it as an argument.
type Raft = raft::Raft<RaftStorage>;

/// The settings of a Raft group: its identity in the cluster and the kind of its owner.
#[derive(Clone, Debug)]
pub struct Settings {
    pub uid: GroupUid,
    /// This replica, in one incarnation: never a plain node id.
    pub replica: u64,
    /// Different for every run of the process.
    pub boot: u64,
    /// Ticks without a leader before this replica campaigns; different on every voter of the group, because equal
    /// values collide for ever.
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    /// A state group applies its entries; a data group's entries are records, which are never applied.
    pub applies_entries: bool,
    pub lag: Lag,
}

/// The leader, as far as this replica knows. `term` and `leader` change as a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// 0 when no leader is known.
    pub leader: u64,
}

/// An action for the owner of the I/O, to be executed in order.
#[derive(Debug)]
pub enum RaftAction {
    /// The known term or leader changed.
    Leadership(Leadership),
    /// Send now: these messages promise nothing that is not durable.
    Send(Vec<Message>),
    /// Make this durable, then report `number`.
    Persist(Persist),
    /// Write the membership to the log, after everything that was to be persisted so far. Nothing waits for this write.
    Members { as_of: u64, members: Members },
    /// The commit index moved.
    Committed { index: u64 },
    /// Entries of a state group to apply, in order.
    Apply(Vec<Entry>),
    /// Read these entries from the log for a peer and hand them to [`RaftGroup::fetched`].
    Fetch(Fetch),
    /// A peer needs a snapshot: hand one to [`RaftGroup::offer_snapshot`].
    SnapshotWanted,
    /// All reads of this round and before may be answered as of `index`, which is committed here.
    ReadConfirmed { round: u64, index: u64 },
}

#[derive(Debug)]
pub struct Persist {
    pub number: u64,
    /// Written before everything else, and invalidates all earlier entries.
    pub install: Option<Install>,
    /// Written before the entries, in the same frame.
    pub hard_state: Option<HardState>,
    pub entries: Vec<Entry>,
}

/// Entries that a peer needs and that are no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub id: u64,
    /// The first index wanted, and the one after the last.
    pub low: u64,
    pub high: u64,
    /// Size limit: fewer entries may be returned, but at least one.
    pub max_bytes: u64,
}

/// A peer's replication progress, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub replica: u64,
    /// Its log is known to match the leader's durably up to this index.
    pub matched: u64,
    /// Whether it has responded within the current election timeout.
    pub is_active: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeRejected {
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("the leader has not been confirmed by a majority yet")]
    NotReady,
    #[error("a leadership transfer is in progress; retry when it has finished")]
    Transferring,
}

/// One replica of one Raft group.
pub struct RaftGroup {
    uid: GroupUid,
    node: RawNode<RaftStorage>,
    applies_entries: bool,
    leadership: Leadership,
    committed: u64,
    /// The commit index last broadcast to all peers.
    announced_commit: u64,
    /// The highest commit index that a leader's append has carried.
    leader_commit: u64,
    /// Membership changes up to this index are in effect.
    members_as_of: u64,
    /// Readies that are being written, with the messages that wait for them.
    unpersisted: VecDeque<Unpersisted>,
    /// A commit index that is not worth a write of its own: it goes with the next one.
    unwritten: Option<HardState>,
    /// The ready that installs a snapshot, until it is durable.
    installing: Option<u64>,
    reads: Reads,
    /// The first commit index that a current leader confirmed since this replica was built.
    confirmed_commit: Option<u64>,
    /// The read round that has to show that this replica is still the leader.
    awaited_confirmation: Option<u64>,
    /// The owner starts the campaign after an election timeout.
    defers_campaigns: bool,
    in_sync: InSync,
    catch_up: CatchUp,
    /// This follower has asked its leader to send no entries.
    are_appends_paused: bool,
    abdication: Option<Abdication>,
    /// It is ticked by the slow clock.
    is_hibernating: bool,
    /// It was built from a stored log, and has known no leader since.
    is_cold: bool,
    /// The end of the last run of erased entries that a leader has sent, until it is durable.
    erased_through: Option<u64>,
}

struct Unpersisted {
    number: u64,
    messages: Vec<Message>,
}

const MAX_MESSAGE_BYTES: u64 = 1024 * 1024;
const MAX_IN_FLIGHT: usize = 64;
/// More elections than a Raft group holds while snapshots of the volumes of its nodes are taken.
const COLD_START_TERMS: u64 = 16;
const STATE_VERSION: u8 = 1;

/// raft-rs needs a logger. All groups share this one, which discards everything.
static LOGGER: LazyLock<slog::Logger> =
    LazyLock::new(|| slog::Logger::root(slog::Discard, slog::o!()));

impl RaftGroup {
    /// Builds a replica from its stored state alone.
    pub fn new(settings: &Settings, stored: Stored) -> RaftGroup {
        let applied = if settings.applies_entries {
            stored.applied.max(stored.trim.index)
        } else {
            applied_records(&stored)
        };
        let commit = stored.commit(applied);
        let config = Config {
            id: settings.replica,
            election_tick: settings.election_ticks,
            heartbeat_tick: settings.heartbeat_ticks,
            // raft-rs draws a random number in between: this leaves it one choice.
            min_election_tick: settings.election_ticks,
            max_election_tick: settings.election_ticks + 1,
            applied,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: MAX_IN_FLIGHT,
            check_quorum: true,
            pre_vote: !injected!(NoPreVote),
            max_uncommitted_size: raft::NO_LIMIT,
            max_committed_size_per_ready: raft::NO_LIMIT,
            // The next proposal or heartbeat carries the commit index, or `announce_commit` sends it.
            skip_bcast_commit: !settings.applies_entries,
            ..Config::default()
        };

        let members_as_of = stored.members_as_of;
        let storage = RaftStorage::new(stored, commit, settings.applies_entries);
        let node = RawNode::new(&config, storage, &LOGGER)
            .expect("the configuration is valid by construction");
        let term = node.raft.term;
        // A new group begins with one entry, and a replica that joins with none.
        let is_cold = node.raft.raft_log.last_index() > 1;

        RaftGroup {
            uid: settings.uid,
            node,
            applies_entries: settings.applies_entries,
            leadership: Leadership { term, leader: 0 },
            committed: commit,
            announced_commit: 0,
            leader_commit: 0,
            members_as_of,
            unpersisted: VecDeque::new(),
            unwritten: None,
            installing: None,
            reads: Reads::new(settings.boot),
            confirmed_commit: None,
            awaited_confirmation: None,
            defers_campaigns: false,
            in_sync: InSync::new(settings.lag),
            catch_up: CatchUp::default(),
            are_appends_paused: false,
            abdication: None,
            is_hibernating: false,
            is_cold,
            erased_through: None,
        }
    }

    pub fn uid(&self) -> GroupUid {
        self.uid
    }

    pub fn replica(&self) -> u64 {
        self.node.raft.id
    }

    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Returns whether this replica has requested votes in its own term; campaigning again would start another term.
    pub fn is_candidate(&self) -> bool {
        self.node.raft.state == StateRole::Candidate
    }

    /// Returns whether this replica voted for another replica in this term.
    pub fn voted_for_other(&self) -> bool {
        let vote = self.node.raft.vote;
        vote != 0 && vote != self.replica()
    }

    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Returns the index of the last entry submitted for writing.
    pub fn stored_last_index(&self) -> u64 {
        self.node.store().stored_last_index()
    }

    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Returns the highest commit index that a leader has sent. It is beyond this log if this replica is behind.
    pub fn leader_commit(&self) -> u64 {
        self.leader_commit
    }

    /// On the leader, returns the index of its first entry in this term.
    pub fn term_start(&self) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }

        match self.terms().last() {
            Some(start) if start.term == self.term() => Some(start.index),
            // The entry has not been drained yet.
            _ => Some(self.last_index()),
        }
    }

    /// Returns the term, vote and commit index as of all actions emitted so far. A caller that writes it makes the
    /// commit index as durable as whatever follows it in the log.
    pub fn hard_state(&self) -> HardState {
        HardState {
            commit: self.committed,
            ..self.node.store().hard_state()
        }
    }

    pub fn trim(&self) -> Trim {
        self.node.store().trim()
    }

    pub fn members(&self) -> Members {
        Members::from_raft(self.node.store().conf_state())
    }

    /// Returns the voters after each membership change that is in the log, but not in effect yet.
    pub fn pending_voters(&self) -> Vec<Vec<u64>> {
        let as_of = self.members_as_of;
        let entries: Vec<&Entry> = if self.applies_entries {
            self.unapplied().collect()
        } else {
            self.node.store().changes_after(as_of).collect()
        };

        let mut members = self.members();
        let mut pending = Vec::new();
        for entry in entries {
            if entry.index > as_of && changes_members(entry) {
                members.voters = members.voters_after(&members::changes_in(&entry.data));
                pending.push(members.voters.clone());
            }
        }

        pending
    }

    /// Returns the index up to which membership changes are in effect.
    pub fn members_as_of(&self) -> u64 {
        self.members_as_of
    }

    /// Returns whether a peer is a member that does not vote.
    pub fn is_learner(&self, peer: u64) -> bool {
        is_learner(&self.node.raft, peer)
    }

    /// Returns whether this replica is the only member and voter; such a group needs no ticks and has a leader as soon
    /// as it exists.
    pub fn is_sole_member(&self) -> bool {
        self.node.raft.prs().iter().len() == 1 && self.is_sole_voter()
    }

    /// Returns each peer's progress, sorted by replica; empty unless this replica is the leader.
    pub fn peers(&self) -> Vec<Peer> {
        if !self.is_leader() {
            return Vec::new();
        }

        let progress = self.node.raft.prs().iter();
        let mut peers: Vec<Peer> = progress
            .map(|(replica, progress)| Peer {
                replica: *replica,
                matched: progress.matched,
                is_active: progress.recent_active || *replica == self.replica(),
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.replica);
        peers
    }

    /// Returns the index after which a peer is known to lack the leader's entries.
    ///
    /// A new leader's match index for every peer is 0, which says nothing about the peer's log. Until a voter accepts an
    /// append, the probed index is the best estimate: the last one before this term, lowered by each rejection.
    pub fn lag_start(&self, peer: &Peer) -> u64 {
        if peer.replica == self.replica() {
            return self.last_index();
        }

        let tracker = self.node.raft.prs();
        let is_unconfirmed = peer.matched == 0 && tracker.conf().voters().contains(peer.replica);
        match tracker.get(peer.replica) {
            Some(progress) if is_unconfirmed => progress.next_idx.saturating_sub(1),
            _ => peer.matched,
        }
    }

    /// Returns whether this replica may serve requests for the group: it is the leader, and its owner has been notified
    /// of everything ever committed. Raft itself knows this a moment earlier, when the state visible to readers is
    /// still stale.
    pub fn is_serving(&self) -> bool {
        self.is_leader() && self.term_of(self.committed) == Some(self.term())
    }

    /// Whether the commit index is at least what it was anywhere when this replica started. The stored one may be far
    /// lower. A follower learns it through [`RaftGroup::read_index`].
    pub fn has_current_commit(&self) -> bool {
        self.confirmed_commit.is_some()
    }

    /// Whether everything that was committed when this replica started is durable and applied here.
    pub fn is_caught_up(&self) -> bool {
        let applied = self.node.raft.raft_log.applied;
        self.confirmed_commit.is_some_and(|index| index <= applied)
    }

    /// Whether a [`RaftAction::Persist`] has not been reported as durable yet.
    pub fn has_pending_writes(&self) -> bool {
        !self.unpersisted.is_empty()
    }

    /// The last entry that is durable here.
    pub fn persisted_index(&self) -> u64 {
        self.node.raft.raft_log.persisted
    }

    /// Returns the number of in-sync voters, this one included; meaningful only on the leader.
    pub fn in_sync_count(&self) -> usize {
        self.node
            .store()
            .voters()
            .filter(|voter| self.is_in_sync(*voter))
            .count()
    }

    /// Returns whether a voter is in the ISR, as seen by the leader.
    pub fn is_in_sync(&self, replica: u64) -> bool {
        self.in_sync.contains(self.term(), replica)
    }

    /// The last entry that at least `count` voters hold durably, as far as the leader knows.
    pub fn replicated_index(&self, count: usize) -> u64 {
        // The commit index cannot answer this: the majority that committed an entry may have had fewer voters than
        // there are now.
        let tracker = self.node.raft.prs();
        let matched = self
            .node
            .store()
            .voters()
            .map(|voter| tracker.get(voter).map_or(0, |progress| progress.matched));

        // There are so few voters that counting for each is cheaper than allocating a list to sort.
        let mut highest = 0;
        for index in matched.clone() {
            if index > highest && matched.clone().filter(|other| *other >= index).count() >= count {
                highest = index;
            }
        }
        highest
    }

    /// Returns whether a proposal would be accepted now.
    pub fn check_can_propose(&self) -> Result<(), ProposeRejected> {
        if !self.is_leader() {
            return Err(ProposeRejected::NotLeader);
        }
        if self.node.raft.lead_transferee.is_some() {
            return Err(ProposeRejected::Transferring);
        }

        if self.node.raft.commit_to_current_term() && !self.awaits_confirmation() {
            Ok(())
        } else {
            Err(ProposeRejected::NotReady)
        }
    }

    /// Proposes all of `entries` at once and returns the index of the first.
    pub fn propose(
        &mut self,
        entries: impl IntoIterator<Item = Bytes>,
    ) -> Result<u64, ProposeRejected> {
        self.check_can_propose()?;

        let entries = entries.into_iter().map(|data| Entry {
            data,
            ..Entry::default()
        });
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_from(self.node.raft.id);
        message.set_entries(entries.collect::<Vec<_>>().into());

        let first = self.last_index() + 1;
        self.node
            .raft
            .step(message)
            .expect("a ready leader accepts proposals of any size");
        self.announced_commit = self.node.raft.raft_log.committed;
        Ok(first)
    }

    /// Returns the commit index, if this replica is the leader and has neither broadcast it nor heard from all peers
    /// that they know it.
    pub fn unannounced_commit(&self) -> Option<u64> {
        let committed = self.node.raft.raft_log.committed;
        if !self.is_leader() || self.applies_entries || committed <= self.announced_commit {
            return None;
        }

        let mut peers = self.node.raft.prs().iter();
        if peers
            .any(|(peer, progress)| *peer != self.replica() && progress.committed_index < committed)
        {
            Some(committed)
        } else {
            None
        }
    }

    /// Broadcasts the commit index, unless a proposal already carried this index.
    pub fn announce_commit(&mut self, index: u64) {
        if self.announced_commit < index
            && let Some(committed) = self.unannounced_commit()
        {
            self.announced_commit = committed;
            self.node.raft.bcast_append();
        }
    }

    /// Proposes a membership change: a single change directly, several through a joint state.
    pub fn change_members(&mut self, changes: &[Change]) -> Result<(), ChangeRejected> {
        match self.check_can_propose() {
            Ok(()) => {}
            Err(ProposeRejected::NotLeader) => return Err(ChangeRejected::NotLeader),
            Err(ProposeRejected::NotReady) => return Err(ChangeRejected::Unfinished),
            Err(ProposeRejected::Transferring) => return Err(ChangeRejected::Transferring),
        }

        let members = self.members();
        if members.is_joint() || self.node.raft.has_pending_conf() {
            return Err(ChangeRejected::Unfinished);
        }
        if changes.is_empty() {
            return Err(ChangeRejected::Nothing);
        }
        if members.voters_after(changes).is_empty() {
            return Err(ChangeRejected::NoVoters);
        }

        self.node
            .propose_conf_change(Vec::new(), members::proposal(changes))
            .expect("a ready leader accepts changes of any size");
        Ok(())
    }

    /// Puts back the erased entries that the leader of a data group has left out. It comes before [`RaftGroup::step`].
    pub(crate) fn restore_omitted(&mut self, message: &mut Message) -> Result<(), InvalidMessage> {
        if let Some(index) = erased_runs::restore_entries(message)? {
            self.erased_through = Some(index);
        }
        Ok(())
    }

    /// Takes a peer's message. An invalid one is dropped without any effect.
    pub fn step(&mut self, mut message: Message) -> Result<(), InvalidMessage> {
        // Routine: a message for an earlier replica on this node, or its own ReadIndex request forwarded back.
        if message.to != self.replica() || message.from == self.replica() {
            return Ok(());
        }

        validate::validate_message(&self.node.raft, &message)?;

        if self
            .catch_up
            .is_redundant_response(&self.node.raft, &message)
        {
            // The response is dropped, but it still shows that the peer is alive.
            if let Some(progress) = self.node.raft.mut_prs().get_mut(message.from) {
                progress.recent_active = true;
            }
            return Ok(());
        }

        if backpressure::has_signal(&self.node.raft, &message) {
            backpressure::step_heartbeat_response(&mut self.node.raft, message);
            return Ok(());
        }

        let cannot_take_over =
            message.get_msg_type() == MessageType::MsgTimeoutNow && !self.may_campaign();
        if cannot_take_over || self.is_stale_rejection(&message) {
            return Ok(());
        }

        if injected!(StaleTermAccepted) && message.term != 0 {
            message.term = message.term.max(self.term());
        }

        if message.get_msg_type() == MessageType::MsgAppend && message.term >= self.term() {
            self.leader_commit = self.leader_commit.max(message.commit);
        }

        let from = message.from;
        if is_vote_request(message.get_msg_type()) && message.term > self.term() {
            // A replica that requests votes is no longer the leader, so its own lease must not block it.
            self.forget_leader(from);
        }

        if self.is_hibernating && is_vote_request(message.get_msg_type()) {
            // A leader ignores the request, and its next heartbeat is far away.
            self.announce_leadership();
        }

        if self
            .abdication
            .is_some_and(|abdication| abdication.allows_vote(&self.node.raft, &message))
        {
            // raft-rs votes only for a log that is as long as this one.
            message.index = self.last_index();
        }

        let was_pre_candidate = self.node.raft.state == StateRole::PreCandidate;
        // An error means that the sender is not a member, or that there is no leader to forward to.
        let _ = self.node.step(message);
        if self.node.raft.leader_id != 0 {
            self.is_cold = false;
        } else if self.is_cold && was_pre_candidate && self.is_candidate() {
            self.skip_terms();
        }

        self.clamp_progress(from);
        self.plant_observer_commit(from);
        Ok(())
    }

    /// Moves the election that has just begun to a much later term.
    ///
    /// After a cold start, the voters may run from volume snapshots of slightly different moments, and an absent one
    /// may know terms that this majority has forgotten. If such a term were used again, two different entries would
    /// have the same index and term, which Raft cannot detect. And with a higher term, the absent voter could later win
    /// an election and drop what this majority has acknowledged. The pre-vote is won, so no leader is disturbed.
    fn skip_terms(&mut self) {
        let raft = &mut self.node.raft;
        raft.msgs
            .retain(|message| message.get_msg_type() != MessageType::MsgRequestVote);
        // The campaign adds the last of the terms.
        raft.become_follower(raft.term + COLD_START_TERMS - 1, 0);
        raft.campaign(raft::CAMPAIGN_ELECTION);
    }

    /// Returns the entries of a message that this replica would append to its log.
    pub fn new_entries<'message>(&self, message: &'message Message) -> &'message [Entry] {
        let log = &self.node.raft.raft_log;
        let is_accepted = message.get_msg_type() == MessageType::MsgAppend
            && message.term >= self.term()
            && message.index >= log.committed
            && log.match_term(message.index, message.log_term);
        if !is_accepted {
            return &[];
        }

        let is_known = |entry: &&Entry| log.match_term(entry.index, entry.term);
        let entries = message.get_entries();
        &entries[entries.iter().take_while(is_known).count()..]
    }

    /// Returns whether this is a vote request from a candidate whose log is behind this one, which is therefore
    /// rejected.
    pub fn is_stale_candidate(&self, message: &Message) -> bool {
        // This replica has asked for that campaign, and must not answer it with one of its own.
        if self
            .abdication
            .is_some_and(|abdication| abdication.is_its_vote_request(message))
        {
            return false;
        }

        let log = &self.node.raft.raft_log;
        is_vote_request(message.get_msg_type())
            && !log.is_up_to_date(message.index, message.log_term)
    }

    /// Advances the election and heartbeat timers by one tick.
    pub fn tick(&mut self) {
        if self.defers_campaigns && !self.is_leader() && self.node.raft.promotable() {
            // Only count the time. A tick of raft-rs would start the campaign itself.
            if self.may_campaign() {
                self.node.raft.election_elapsed += 1;
            }
        } else if self.is_leader() || self.may_campaign() {
            self.node.tick();
        }

        self.reads.tick();
        if injected!(ObserverCampaigns)
            && self.is_learner(self.replica())
            && self.node.raft.pass_election_timeout()
            && self.installing.is_none()
        {
            let _ = self.node.campaign();
        }

        let raft = &mut self.node.raft;
        // A learner never campaigns, so raft-rs would let it report a lost leader forever.
        if !raft.promotable() && raft.pass_election_timeout() {
            raft.leader_id = 0;
        }
        if self.is_leader() {
            self.update_isr();
        }
    }

    /// Returns whether ticks have nothing to do until a message, a proposal or a change in `health` arrives, so that
    /// the group may hibernate. That holds for a leader whose live members have every entry, for a follower of a live
    /// leader, and for a replica that cannot be elected.
    pub fn is_idle(&self, health: impl Fn(u64) -> PeerHealth) -> bool {
        let raft = &self.node.raft;
        if raft.leader_id == 0 {
            return !raft.promotable() || !hibernation::has_live_quorum(raft, health);
        }
        if !self.reads.is_idle() {
            return false;
        }

        if self.is_leader() {
            hibernation::is_leader_idle(raft, &self.in_sync, health)
        } else {
            health(raft.leader_id) == PeerHealth::Alive
        }
    }

    pub(crate) fn set_hibernating(&mut self, is_hibernating: bool) {
        self.is_hibernating = is_hibernating;
    }

    /// Runs the ticks of one heartbeat interval at once.
    pub(crate) fn tick_hibernating(&mut self) {
        debug_assert!(
            self.is_hibernating,
            "a group that is awake gets one tick at a time"
        );
        for _ in 0..self.node.raft.heartbeat_timeout() {
            self.tick();
        }
    }

    /// Frees empty buffers, and Raft's copy of the committed entries that no peer is known to lack.
    pub(crate) fn release_buffers(&mut self) {
        let mut unneeded = self.committed;
        if self.is_leader() {
            for (_, progress) in self.node.raft.prs().iter() {
                unneeded = unneeded.min(progress.matched);
            }
        }
        self.evict(unneeded);
        self.node.mut_store().shrink_tail();

        let raft = &mut self.node.raft;
        raft.maybe_free_inflight_buffers();
        raft.raft_log.unstable.entries.shrink_to_fit();
        shrink_if_sparse(&mut self.unpersisted);
    }

    /// Removes lost peers from the ISR, which the slow ticks of a hibernating group would do far too late. Returns
    /// whether the ISR has changed.
    pub(crate) fn remove_from_isr(&mut self, is_lost: impl Fn(u64) -> bool) -> bool {
        if !self.is_leader() {
            return false;
        }

        let own_replica = self.replica();
        let mut has_removed = false;
        for (&replica, progress) in self.node.raft.mut_prs().iter_mut() {
            if replica != own_replica && is_lost(replica) {
                progress.recent_active = false;
                has_removed |= self.in_sync.remove(replica);
            }
        }

        has_removed
    }

    /// From now on a tick starts no election. The owner polls [`RaftGroup::is_timed_out`], and campaigns when it can.
    pub fn defer_campaigns(&mut self) {
        self.defers_campaigns = true;
    }

    /// Whether this voter has neither heard from a leader nor campaigned for an election timeout.
    pub fn is_timed_out(&self) -> bool {
        let raft = &self.node.raft;
        raft.pass_election_timeout() && raft.promotable() && !self.is_leader()
    }

    /// This leader may have been deposed without knowing it. It accepts no proposal until a majority has confirmed it in
    /// a read round, which begins with the next drain.
    pub fn require_confirmation(&mut self) {
        if self.is_leader() && !self.is_sole_voter() {
            self.awaited_confirmation = Some(self.reads.request());
        }
    }

    /// Whether reads have to wait too; see [`RaftGroup::require_confirmation`].
    pub fn awaits_confirmation(&self) -> bool {
        self.awaited_confirmation.is_some()
    }

    /// Starts an election if this replica is eligible.
    pub fn campaign(&mut self) {
        if self.is_timed_out() {
            self.node.raft.election_elapsed = 0;
        }
        if self.node.raft.promotable() && !self.is_leader() && self.may_campaign() {
            // An error means that this replica cannot become leader now, which the next tick also detects.
            let _ = self.node.campaign();
        }
    }

    /// Becomes leader of a newly created group, without an election and without waiting for a write.
    ///
    /// Only one replica of a group may do so, and only once: if it forgot that it led, it would write different entries
    /// in the same term. A replica that is not sure must campaign instead.
    pub fn assume_initial_leadership(&mut self) {
        if self.leadership.leader == 0 {
            initial_leader::become_initial_leader(&mut self.node.raft);
        }
    }

    /// Starts a leadership transfer. Proposals are rejected until it has finished or timed out.
    pub fn transfer_leadership(&mut self, to: u64) -> Result<(), TransferRejected> {
        self.check_transfer(to)?;
        self.node.transfer_leader(to);
        Ok(())
    }

    /// Gives the target of the transfer in progress another election timeout to catch up.
    pub fn extend_transfer(&mut self) {
        if self.node.raft.lead_transferee.is_some() {
            self.node.raft.election_elapsed = 0;
        }
    }

    /// Hands the leadership to a voter that cannot catch up. The uncommitted entries that it lacks are lost if it wins.
    pub fn abdicate(&mut self, successor: u64) {
        if self.is_leader() {
            self.abdication = Some(Abdication::begin(&mut self.node.raft, successor));
        }
    }

    /// Sends a peer a snapshot, although the log still has the entries that it lacks.
    pub fn send_snapshot(&mut self, peer: u64) {
        if self.is_leader()
            && let Some(progress) = self.node.raft.mut_prs().get_mut(peer)
            && progress.state != ProgressState::Snapshot
        {
            progress.pending_request_snapshot = progress.matched + 1;
            self.node.raft.send_append(peer);
        }
    }

    /// Returns whether a transfer to this replica would be started now.
    pub fn check_transfer(&self, to: u64) -> Result<(), TransferRejected> {
        transfer::check_transfer(&self.node.raft, to)
    }

    /// Sends a heartbeat now, if this replica is the leader.
    pub fn announce_leadership(&mut self) {
        self.node.raft.ping();
    }

    /// The failure detector reports this leader's node dead: its lease no longer blocks an election.
    pub fn forget_leader(&mut self, leader: u64) {
        if !self.is_leader() && self.node.raft.leader_id == leader {
            self.node.raft.leader_id = 0;
        }
    }

    /// Steps down because the failure detector sees too few live peers to commit anything. Waiting requests learn it
    /// now instead of at Raft's next quorum check.
    pub fn step_down_without_quorum(&mut self) {
        if self.is_leader() && !self.is_sole_voter() {
            let term = self.term();
            self.node.raft.become_follower(term, 0);
        }
    }

    /// Requests a linearizable read; [`RaftAction::ReadConfirmed`] of this round or a later one completes it.
    pub fn read_index(&mut self) -> u64 {
        self.reads.request()
    }

    /// Whether [`RaftAction::ReadConfirmed`] has been emitted for this round or a later one.
    fn is_read_confirmed(&self, round: u64) -> bool {
        self.reads.is_completed(round)
    }

    /// Messages to this peer may have been lost.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
    }

    /// The failure detector reports this peer reachable again: if messages were lost, it gets the missing entries and
    /// learns the leader now instead of at the next heartbeat.
    pub fn on_peer_restart(&mut self, peer: u64) {
        if !self.is_leader() {
            return;
        }

        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer)
            && progress.state == ProgressState::Probe
        {
            progress.resume();
            self.node.raft.send_append(peer);
        }
    }

    /// The failure detector reports this peer's node dead: a leadership transfer to it is aborted, so that proposals no
    /// longer wait for it.
    pub fn on_peer_dead(&mut self, peer: u64) {
        if self.node.raft.lead_transferee == Some(peer) {
            self.node.raft.abort_leader_transfer();
        }
        self.report_unreachable(peer);
    }

    /// Asks the leader to send no entries until [`RaftGroup::resume_appends`], which the owner must call in the end.
    /// Returns false if they are paused already.
    pub fn pause_appends(&mut self) -> bool {
        if std::mem::replace(&mut self.are_appends_paused, true) {
            return false;
        }

        backpressure::notify_leader(&mut self.node.raft);
        true
    }

    pub fn are_appends_paused(&self) -> bool {
        self.are_appends_paused
    }

    /// Asks the leader for one append, and for more once that one is durable. Returns whether there was a leader to ask.
    pub fn resume_appends(&mut self) -> bool {
        std::mem::take(&mut self.are_appends_paused)
            && backpressure::notify_leader(&mut self.node.raft)
    }

    /// Throttles these peers while they are learners: their catch-up messages wait for
    /// [`RaftGroup::release_throttled`].
    pub fn throttle_learners(&mut self, peers: &[u64]) {
        self.catch_up.set_throttled(&mut self.node.raft, peers);
    }

    /// Returns whether a message is waiting to be released.
    pub fn has_throttled_messages(&self) -> bool {
        self.catch_up.has_waiting()
    }

    /// Returns whether a catch-up message for this peer is waiting to be released.
    pub fn has_throttled_message_for(&self, peer: u64) -> bool {
        self.catch_up.has_waiting_for(peer)
    }

    /// Returns the message that has waited longest, to be sent now.
    pub fn release_throttled(&mut self) -> Option<Message> {
        self.catch_up.take_oldest()
    }

    /// Returns whether the node's limit for catch-up may delay this read from disk.
    ///
    /// It may not if a commit could be waiting for the read, if the read is for an in-sync follower, or if it is for a
    /// learner whose messages are throttled already.
    pub fn may_throttle_fetch(&self, fetch: &Fetch) -> bool {
        if self.uid == GroupUid::META {
            return false;
        }

        let raft = &self.node.raft;
        for (&peer, progress) in raft.prs().iter() {
            let is_exempt = if self.is_learner(peer) {
                self.catch_up.is_throttled(raft, peer)
            } else {
                self.is_in_sync(peer)
            };
            if progress.next_idx == fetch.low && is_exempt {
                return false;
            }
        }

        let members = self.members();
        let is_majority_in_sync = |voters: &[u64]| {
            let in_sync = voters.iter().filter(|voter| self.is_in_sync(**voter));
            voters.is_empty() || 2 * in_sync.count() > voters.len()
        };
        is_majority_in_sync(&members.voters) && is_majority_in_sync(&members.voters_outgoing)
    }

    /// Reports the outcome of sending a snapshot; nothing else is sent to that peer until then.
    pub fn snapshot_sent(&mut self, peer: u64, has_arrived: bool) {
        // The peer has responded before this report, and has paused its appends since.
        let progress = self.node.raft.prs().get(peer);
        if progress.is_some_and(backpressure::is_paused) {
            return;
        }

        let status = if has_arrived {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.node.report_snapshot(peer, status);

        // raft-rs keeps the request of `send_snapshot` if the peer's response has overtaken this report.
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer) {
            progress.pending_request_snapshot = raft::INVALID_INDEX;
        }
        self.clamp_progress(peer);
    }

    /// Builds a snapshot after which the log continues with the entry after `index`: a data group's trim point, or the
    /// index of a state group's state. Returns none if the log was trimmed since that state was captured, or while
    /// another snapshot is being installed, because that one is not applied until it is durable.
    pub fn snapshot(&self, index: u64, state: Bytes) -> Option<Install> {
        if self.installing.is_some() {
            return None;
        }

        let applied = self.node.raft.raft_log.applied;
        assert!(index <= applied, "a snapshot covers only applied entries");
        if index < self.trim().index {
            return None;
        }

        let term = self.term_of(index)?;
        let trim = Trim { index, term };
        Some(Install {
            trim,
            members: self.members(),
            members_as_of: self.members_as_of.max(trim.index),
            state,
        })
    }

    /// Offers a [snapshot](RaftGroup::snapshot) to one peer that needs it.
    pub fn offer_snapshot(&mut self, index: u64, state: Bytes) {
        let Some(install) = self.snapshot(index, state) else {
            // The peer will ask again.
            return;
        };

        self.node.mut_store().offer(install);

        let trim_index = self.trim().index;
        for peer in self.peers() {
            let progress = self.node.raft.prs().get(peer.replica);
            let needs_snapshot = progress.is_some_and(|progress| {
                progress.next_idx <= trim_index
                    || progress.pending_request_snapshot != raft::INVALID_INDEX
            });
            if peer.replica != self.replica() && needs_snapshot {
                self.node.raft.send_append(peer.replica);
            }
        }
    }

    /// Takes the entries of a [`Fetch`], from its lowest index on. `entries` is empty if they could not be read.
    pub fn fetched(&mut self, id: u64, entries: Vec<Entry>) {
        let Some(contexts) = self.node.mut_store().provide_fetched(id, entries) else {
            return;
        };

        for context in contexts {
            self.node.on_entries_fetched(context);
        }
        self.node.mut_store().clear_fetched();
    }

    /// The owner reports that entries are applied, so that they need not be kept in memory.
    pub fn applied(&mut self, index: u64) {
        self.node.advance_apply_to(index);
    }

    /// Forgets entries up to `trim`, which are trimmed in storage.
    pub fn trimmed(&mut self, trim: Trim) {
        assert!(
            trim.index <= self.node.raft.raft_log.applied,
            "only applied entries are trimmed"
        );
        self.node.mut_store().trim_to(trim);
    }

    /// Returns the highest index up to which entries may be trimmed.
    pub fn trimmable(&self) -> u64 {
        self.node.raft.raft_log.applied
    }

    /// The term of an entry that is kept, or of the trim point.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.node
            .raft
            .raft_log
            .term(index)
            .ok()
            .filter(|term| *term > 0)
    }

    /// The entries of a state group that are not applied yet: no state covers them.
    pub fn unapplied(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.node.store().after(self.node.raft.raft_log.applied)
    }

    /// Drops cached entries up to `index`; durable ones only, and of a state group applied ones.
    pub fn evict(&mut self, index: u64) {
        let log = &self.node.raft.raft_log;
        let evictable = if self.applies_entries {
            log.persisted.min(log.applied)
        } else {
            log.persisted
        };
        self.node.mut_store().evict(index.min(evictable));
    }

    /// Lets a cached entry refer to `copy` of its payload, so that the buffer of the original can be freed.
    pub fn relocate_payload(&mut self, index: u64, copy: &Bytes) {
        self.node.mut_store().relocate_payload(index, copy);
    }

    /// Returns everything that storage must remember, as of all actions emitted so far.
    pub fn stored(&self) -> Stored {
        let storage = self.node.store();
        let tail = if self.applies_entries {
            self.unapplied().cloned().collect()
        } else {
            Vec::new()
        };

        Stored {
            hard_state: storage.hard_state(),
            members: self.members(),
            members_as_of: self.members_as_of,
            trim: storage.trim(),
            last_index: storage.stored_last_index(),
            terms: storage.terms().to_vec(),
            applied: self.node.raft.raft_log.applied,
            tail,
            changes: storage.changes_after(self.members_as_of).cloned().collect(),
        }
    }

    /// Where each term of the stored log begins, oldest first.
    pub fn terms(&self) -> &[TermStart] {
        self.node.store().terms()
    }

    /// The terms of the log, for the checkpoint.
    pub fn encode(&self, out: &mut Writer) {
        out.u8(STATE_VERSION);
        let terms = self.node.store().terms();
        out.count(terms.len());
        for start in terms {
            out.u64(start.index).u64(start.term);
        }
    }

    /// Decodes what [`RaftGroup::encode`] wrote.
    pub fn decode_terms(input: &mut Reader<'_>) -> Result<Vec<TermStart>, WireError> {
        match input.u8()? {
            STATE_VERSION => {}
            other => return Err(input.unknown("group state version", other.into())),
        }

        let count = input.count(16)?;
        (0..count)
            .map(|_| {
                Ok(TermStart {
                    index: input.u64()?,
                    term: input.u64()?,
                })
            })
            .collect()
    }

    fn update_isr(&mut self) {
        let raft = &self.node.raft;
        let last_index = raft.raft_log.last_index();
        let voters = raft.store().voters().map(|replica| {
            if replica == raft.id {
                return Peer {
                    replica,
                    matched: last_index,
                    is_active: true,
                };
            }

            let progress = raft.prs().get(replica);
            Peer {
                replica,
                matched: progress.map_or(0, |progress| progress.matched),
                is_active: progress.is_some_and(|progress| progress.recent_active),
            }
        });

        // If all disks are slow, a follower must not count as lagging for entries that the leader has not stored either.
        let stored_index = raft.raft_log.persisted.max(raft.raft_log.committed);
        self.in_sync.tick(raft.term, stored_index, voters);
    }

    /// The injected faults that commit an entry because a learner has it.
    fn plant_observer_commit(&mut self, from: u64) {
        let index = if injected!(ObserverCountsForQuorum) && self.is_learner(from) {
            match self.node.raft.prs().get(from) {
                Some(progress) if self.is_leader() => progress.matched.min(self.persisted_index()),
                _ => 0,
            }
        } else if injected!(ObserverServesUncommitted) && self.is_learner(self.replica()) {
            self.persisted_index()
        } else {
            return;
        };
        let term = self.term();
        self.node.raft.raft_log.maybe_commit(index, term);
    }

    /// Returns whether this replica's own vote is a majority.
    pub fn is_sole_voter(&self) -> bool {
        let tracker = self.node.raft.prs();
        let voters = tracker.conf().voters();
        let has_other_voter = tracker
            .iter()
            .any(|(member, _)| *member != self.replica() && voters.contains(*member));
        !has_other_voter && voters.contains(self.replica())
    }

    /// Returns whether raft-rs can safely start an election now.
    ///
    /// A sole voter wins without a message, and raft-rs then expects every entry to be durable. A campaign also reads the
    /// log below a snapshot, so it must wait while one is being written to disk.
    fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;

        // A snapshot can bring a membership from beyond the end of this log, and changes up to there are ignored. As the
        // leader of a joint state, this replica would append the entry that leaves it, ignore it, and append it again.
        // It lacks committed entries, so only a false snapshot could let it win.
        if self.members_as_of > log.last_index() && self.node.store().conf_state().auto_leave {
            return false;
        }

        self.installing.is_none() && (!self.is_sole_voter() || log.persisted == log.last_index())
    }

    /// A follower rejects an entry that it has acknowledged: the message was delayed, or the follower lost data. Sending
    /// the same append again at once would make a busy loop.
    fn is_stale_rejection(&self, message: &Message) -> bool {
        let is_rejection =
            message.get_msg_type() == MessageType::MsgAppendResponse && message.reject;
        let progress = self.node.raft.prs().get(message.from);
        is_rejection
            && self.is_leader()
            && message.term == self.term()
            && progress.is_some_and(|progress| message.index <= progress.matched)
    }

    /// raft-rs 0.7 may set the next index to what is matched or below, after a rejection that was delayed (#557).
    fn clamp_progress(&mut self, peer: u64) {
        if !self.is_leader() {
            return;
        }
        if let Some(progress) = self.node.raft.mut_prs().get_mut(peer) {
            progress.next_idx = progress.next_idx.max(progress.matched + 1);
        }
    }
}

/// Returns whether this is a vote or pre-vote request.
pub fn is_vote_request(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
    )
}

fn is_learner(raft: &Raft, peer: u64) -> bool {
    let tracker = raft.prs();
    tracker.get(peer).is_some() && !tracker.conf().voters().contains(peer)
}

/// Records are never applied, so committed entries count as applied, up to the next membership change.
fn applied_records(stored: &Stored) -> u64 {
    let commit = stored.commit(0);
    let next_change = stored
        .changes
        .iter()
        .find(|change| change.index > stored.members_as_of.max(stored.trim.index));
    next_change.map_or(commit, |change| commit.min(change.index - 1))
}
