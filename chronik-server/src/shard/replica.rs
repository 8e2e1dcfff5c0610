//! The local replica of one Raft group: the metadata group or a partition.
//!
//! A [`Replica`] wraps the group's state machine from `chronik_core`, and adds what the shard has to remember about it.
//! It does no I/O. The event loop feeds it messages ([`Replica::step`]) and proposals, and at the end of the cycle
//! collects the resulting actions ([`Replica::drain`]). When a write that it asked for is durable, the loop calls
//! [`Replica::persisted`].
//!
//! [`ReplicaTable`] holds all replicas of a shard, and tracks which of them need attention.

mod cached_batches;
mod changes;
mod creation;
mod lag_history;
mod metadata;
mod name;
mod partition;
mod restored_state;
mod table;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::buffers::shrink_if_sparse;
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::{Assignment, Completion, Leader};
use chronik_core::partition::{Action, LocalStart};
use chronik_core::raft::eraftpb::Message;
use chronik_core::raft::{InvalidMessage, Peer, RaftGroup, Trim};
use chronik_wal::StateParts;

use super::history::Change;
use super::request::{FrameGuard, Hint, Ticket};
use crate::metadata::{FollowerLag, GroupStatus};
use crate::telemetry::produce_times::ProduceTimes;
pub(crate) use cached_batches::CachedBatches;
use changes::ChangeFlag;
pub(crate) use creation::{InitialState, ReplicaCreation};
use lag_history::LagHistory;
pub(crate) use metadata::{Applied, MetadataReplica, MetadataState};
pub(crate) use name::GroupName;
pub(crate) use partition::{PartitionReplica, batches_of, header_of};
pub(crate) use restored_state::{RestoredState, RestoredStateError};
pub(crate) use table::ReplicaTable;

/// A Raft group and the state built from its log.
pub(crate) struct Replica {
    state: State,
    /// The leader and ISR, shared with the published views.
    status: Arc<GroupStatus>,
    assignment: Assignment,
    completion: Completion,
    /// Set if the replica's state has changed since the last checkpoint, so that the next one must encode it.
    dirty: ChangeFlag,
    /// Set if its ISR, members or size may have changed since the event loop last reviewed it.
    changed: ChangeFlag,
    /// The role under which the table has counted this replica.
    role: Role,
    /// Listed among the groups to drain in this cycle. Only the table uses it.
    is_touched: bool,
    /// Whether it served as leader at the last [`Replica::poll_started_serving`].
    was_serving: bool,
    /// Since when its current term and leader have been known.
    leader_since: Instant,
    /// The most recent election of a leader since the process started.
    last_election: Option<Change>,
    lag_history: LagHistory,
    /// The leader's uncommitted proposals, oldest first, for measuring the commit latency.
    proposed: VecDeque<Proposed>,
    /// The produce requests that wait for this replica's fsync, oldest first.
    unsynced: VecDeque<Unsynced>,
    /// The memory of the batches that wait for this replica's fsync, oldest first.
    held_frames: VecDeque<HeldFrame>,
    /// How often it has appended entries since its last pause; see [`Replica::on_slow_tick`].
    recent_writes: u8,
    has_written_since_turn: bool,
}

/// A replica counts as busy from this many writes on. An election followed by a single batch stays below it.
const BUSY_WRITES: u8 = 3;

struct Proposed {
    last_index: u64,
    at: Instant,
}

struct Unsynced {
    /// The end of the log after the batch was proposed; `None` until the next drain.
    last_index: Option<u64>,
    times: Arc<ProduceTimes>,
}

struct HeldFrame {
    /// The end of the log after the batch was proposed.
    last_index: u64,
    _frame: FrameGuard,
}

#[derive(Clone, Copy)]
enum Role {
    Leader,
    Follower,
    Leaderless,
}

/// A Raft group together with the state that is built from its log.
pub(crate) enum State {
    Metadata(Box<MetadataReplica>),
    Partition(Box<PartitionReplica>),
}

impl State {
    pub(crate) fn group(&self) -> &RaftGroup {
        match self {
            State::Metadata(replica) => replica.group(),
            State::Partition(replica) => replica.core().group(),
        }
    }
}

/// Identifies the replica that wrote records. While they are in flight, it may be destroyed and another replica of the
/// same group created, which must not mistake them for its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaKey {
    pub(crate) group: GroupUid,
    replica: u64,
}

impl Replica {
    /// Creates a replica. `nodes` is the order in which nodes are preferred as leader, until the catalog provides one.
    pub(crate) fn new(state: State, nodes: Vec<NodeId>, status: Arc<GroupStatus>) -> Replica {
        let mut replica = Replica {
            state,
            status,
            assignment: Assignment::initial(nodes),
            completion: Completion::default(),
            dirty: ChangeFlag::detached(),
            changed: ChangeFlag::detached(),
            role: Role::Leaderless,
            is_touched: false,
            was_serving: false,
            leader_since: Instant::now(),
            last_election: None,
            lag_history: LagHistory::default(),
            proposed: VecDeque::new(),
            unsynced: VecDeque::new(),
            held_frames: VecDeque::new(),
            recent_writes: 0,
            has_written_since_turn: false,
        };
        // The election policy decides when a replica campaigns, not Raft's own timeout.
        replica.group_mut().defer_campaigns();
        replica
    }

    pub(crate) fn group(&self) -> &RaftGroup {
        self.state.group()
    }

    /// Returns the Raft group. Do not step, trim or drain it directly: the methods of this replica do that, and keep
    /// the state that is built from the log in step.
    pub(crate) fn group_mut(&mut self) -> &mut RaftGroup {
        match &mut self.state {
            State::Metadata(metadata) => metadata.group_mut(),
            State::Partition(partition) => partition.core_mut().group_mut(),
        }
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn partition(&self) -> Option<&PartitionReplica> {
        match &self.state {
            State::Partition(partition) => Some(partition),
            State::Metadata(_) => None,
        }
    }

    pub(crate) fn partition_mut(&mut self) -> Option<&mut PartitionReplica> {
        match &mut self.state {
            State::Partition(partition) => Some(partition),
            State::Metadata(_) => None,
        }
    }

    pub(crate) fn metadata(&self) -> Option<&MetadataReplica> {
        match &self.state {
            State::Metadata(metadata) => Some(metadata),
            State::Partition(_) => None,
        }
    }

    pub(crate) fn metadata_mut(&mut self) -> Option<&mut MetadataReplica> {
        match &mut self.state {
            State::Metadata(metadata) => Some(metadata),
            State::Partition(_) => None,
        }
    }

    pub(crate) fn uid(&self) -> GroupUid {
        self.group().uid()
    }

    pub(crate) fn key(&self) -> ReplicaKey {
        ReplicaKey {
            group: self.uid(),
            replica: self.group().replica(),
        }
    }

    pub(crate) fn name(&self) -> GroupName {
        match self.assignment.partition() {
            Some((topic, number)) => GroupName::Partition(topic.clone(), number),
            None => GroupName::from_uid(self.uid()),
        }
    }

    pub(crate) fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    /// Returns what the decisions about the members of a group that this replica leads are based on.
    pub(crate) fn as_leader<'a>(&'a self, catalog: &'a Catalog) -> Leader<'a> {
        Leader {
            raft: self.group(),
            assignment: &self.assignment,
            catalog,
        }
    }

    pub(crate) fn completion(&self) -> &Completion {
        &self.completion
    }

    /// Proposes the entry that proves this reassignment complete.
    pub(crate) fn propose_proof(&mut self, reassignment: u64) {
        if let State::Partition(partition) = &mut self.state {
            let raft = partition.core_mut().group_mut();
            self.completion.propose(reassignment, raft);
        }
    }

    /// Updates the assignment from the catalog entry of a topic's partition.
    pub(crate) fn assign(&mut self, topic: &Topic, number: usize) {
        self.assignment.update(topic, number);
        self.mark_changed();
    }

    /// Whether this replica is an observer: a permanent learner, usually in a remote zone, which serves reads but never
    /// votes.
    pub(crate) fn is_observer(&self) -> bool {
        self.assignment.is_observer(self.group().replica())
    }

    /// On a leader, returns the observers that are not members yet, or are further behind than their topic allows.
    pub(crate) fn lagging_observers(&self, catalog: &Catalog) -> Vec<NodeId> {
        let mut lagging = self.assignment.observers().to_vec();
        if lagging.is_empty() {
            return lagging;
        }

        let name = self.name();
        let topic = name
            .topic_partition()
            .and_then(|(topic, _)| catalog.topic(topic));
        let max_lag = Duration::from_millis(topic.map_or(0, |topic| topic.observer_max_lag_ms()));
        let now = Instant::now();
        for peer in self.group().peers() {
            let lag = self.follower_lag(now, &peer);
            let is_current = peer.replica == self.assignment.replica_on(lag.node, catalog).0;
            if is_current && peer.matched > 0 && lag.age <= max_lag {
                lagging.retain(|node| *node != lag.node);
            }
        }

        lagging
    }

    pub(crate) fn status(&self) -> &GroupStatus {
        &self.status
    }

    /// Whether this is the metadata log or an internal topic, whose contents are included in snapshots.
    pub(crate) fn is_stateful(&self) -> bool {
        self.assignment.is_internal() || self.metadata().is_some()
    }

    /// Returns the Kafka leader epoch, which is the Raft term.
    pub(crate) fn epoch(&self) -> i32 {
        leader_epoch(self.group())
    }

    /// The node of the leader that Raft knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.group().leadership().leader;
        if leader == 0 {
            None
        } else {
            Some(ReplicaId(leader).node())
        }
    }

    pub(crate) fn leader_hint(&self) -> Hint {
        let leader = self.status.leader();
        Hint {
            leader: leader.node,
            epoch: leader.epoch,
        }
    }

    pub(crate) fn leader_since(&self) -> Instant {
        self.leader_since
    }

    pub(crate) fn last_election(&self) -> Option<&Change> {
        self.last_election.as_ref()
    }

    /// On a leader, returns how far a peer is known to be behind, in entries and in time.
    pub(crate) fn follower_lag(&self, now: Instant, peer: &Peer) -> FollowerLag {
        let start = self.group().lag_start(peer);
        let entries = self.group().last_index().saturating_sub(start);
        FollowerLag {
            node: ReplicaId(peer.replica).node(),
            entries,
            age: match entries {
                0 => Duration::ZERO,
                _ => self.lag_history.lag(now, start),
            },
        }
    }

    /// Has the replica encoded in the next checkpoint, and reviewed in the next round.
    pub(crate) fn mark_dirty(&mut self) {
        self.dirty.set(self.uid());
        self.mark_changed();
    }

    fn mark_changed(&mut self) {
        self.changed.set(self.uid());
    }

    /// Encodes the group's state for a checkpoint, if it changed since the last one.
    fn take_dirty_state(&mut self) -> Option<StateParts> {
        let was_dirty = self.dirty.clear();
        if was_dirty {
            Some(self.encode_parts())
        } else {
            None
        }
    }

    /// Encodes the replica's state for a checkpoint. It reflects every entry that was appended, committed or not.
    fn encode_parts(&self) -> StateParts {
        match &self.state {
            State::Metadata(metadata) => [metadata.encode()].into(),
            State::Partition(partition) => partition.core().encode_parts().into(),
        }
    }

    /// Returns the state as it is read back from a checkpoint.
    pub(crate) fn encode(&self) -> Bytes {
        self.encode_parts().concat().into()
    }

    /// A replica stops being busy when it has written nothing between two of its turns in the clock's slow rotation.
    fn on_slow_tick(&mut self) {
        if !std::mem::take(&mut self.has_written_since_turn) {
            self.recent_writes = 0;
            self.release_buffers_unless_busy();
        }
    }

    /// A busy replica keeps its empty queues, which saves allocations. Any other frees them after each drain: if it waited
    /// for a tick, a wave of elections would leave all replicas with buffers at once, and the allocator would keep that
    /// memory.
    fn release_buffers_unless_busy(&mut self) {
        if self.recent_writes >= BUSY_WRITES {
            return;
        }

        shrink_if_sparse(&mut self.proposed);
        shrink_if_sparse(&mut self.unsynced);
        shrink_if_sparse(&mut self.held_frames);
        if let Some(partition) = self.partition_mut() {
            partition.core_mut().release_buffers();
        }
    }

    /// Passes another replica's message to Raft.
    pub(crate) fn step(&mut self, message: Message) -> Result<(), InvalidMessage> {
        match &mut self.state {
            State::Metadata(metadata) => metadata.step(message),
            State::Partition(partition) => partition.core_mut().step(message),
        }
    }

    fn record_lag(&mut self) {
        if self.group().is_leader() {
            self.lag_history
                .record(Instant::now(), self.group().last_index())
        } else {
            self.lag_history.clear()
        }
    }

    /// Proposes what is queued, and turns Raft's pending output into actions.
    pub(crate) fn drain(&mut self, out: &mut Vec<Action<Ticket>>) {
        let before = self.group().last_index();
        let stored_before = self.group().stored_last_index();
        match &mut self.state {
            State::Metadata(metadata) => metadata.drain(out),
            State::Partition(partition) => partition.core_mut().drain(out),
        }

        let last_index = self.group().last_index();
        if last_index != stored_before {
            self.recent_writes = self.recent_writes.saturating_add(1);
            self.has_written_since_turn = true;
        }

        if !self.group().is_leader() {
            // Otherwise a follower would keep these timestamps forever.
            self.proposed.clear();
            self.unsynced.clear();
        } else if last_index > before {
            self.proposed.push_back(Proposed {
                last_index,
                at: Instant::now(),
            });
        }

        for unsynced in self.unsynced.iter_mut().rev() {
            if unsynced.last_index.is_some() {
                break;
            }
            unsynced.last_index = Some(last_index);
        }
        self.hold_frames(before);

        // A batch that has added nothing to the log, such as a duplicate, has no fsync to wait for.
        self.note_fsyncs();
    }

    /// Takes the frames from the tickets of the batches that were placed after `index`. A frame must not wait for the
    /// commit: one partition whose followers hang would then keep all request memory of its producers' user.
    fn hold_frames(&mut self, index: u64) {
        let last_index = self.group().last_index();
        let State::Partition(partition) = &mut self.state else {
            return;
        };

        for ticket in partition.core_mut().tickets_placed_after(index) {
            if let Ticket::Append { frame, .. } = ticket
                && let Some(frame) = frame.take()
            {
                self.held_frames.push_back(HeldFrame {
                    last_index,
                    _frame: frame,
                });
            }
        }
    }

    /// Notes in `times` when the batches that the next drain proposes have become durable on this node.
    pub(crate) fn watch_fsync(&mut self, times: Arc<ProduceTimes>) {
        self.unsynced.push_back(Unsynced {
            last_index: None,
            times,
        });
    }

    fn note_fsyncs(&mut self) {
        let persisted = self.group().persisted_index();
        while let Some(synced) = self
            .unsynced
            .pop_front_if(|oldest| oldest.last_index.is_some_and(|index| index <= persisted))
        {
            synced.times.note_fsync();
        }

        if self.group().has_pending_writes() {
            let frames = self.held_frames.iter();
            let durable = frames
                .take_while(|held| held.last_index <= persisted)
                .count();
            self.held_frames.drain(..durable);
        } else {
            // This includes the batches that another leader has replaced with a shorter log.
            self.held_frames.clear();
        }
    }

    /// Tells Raft that the ready with this number is durable.
    pub(crate) fn persisted(&mut self, number: u64, out: &mut Vec<Action<Ticket>>) {
        self.mark_changed();
        match &mut self.state {
            State::Metadata(metadata) => metadata.persisted(number, out),
            State::Partition(partition) => partition.core_mut().persisted(number, out),
        }
        self.note_fsyncs();
    }

    /// The first entry on this node's disk. It is before Raft's trim point if the replica has backfilled entries.
    pub(crate) fn local_start(&self) -> LocalStart {
        match self.partition() {
            Some(partition) => partition.core().local_start(),
            None => LocalStart {
                index: self.group().trim().index + 1,
                offset: 0,
            },
        }
    }

    /// Applies a trim that has become durable. Returns false if it is obsolete, because a snapshot with a later start
    /// was installed meanwhile.
    pub(crate) fn on_trimmed(&mut self, trim: Trim, offset: i64) -> bool {
        if trim.index < self.local_start().index {
            return false;
        }
        self.mark_dirty();
        match &mut self.state {
            State::Metadata(metadata) => metadata.group_mut().trimmed(trim),
            State::Partition(partition) => partition.core_mut().trimmed(trim, offset),
        }
        true
    }

    /// Publishes a new term or leader, and wakes the waiting fetches so that they retry here or on another node.
    pub(crate) fn on_leader_change(&mut self, change: Change) {
        self.status.publish(self.epoch(), change.leader);
        self.mark_dirty();
        self.leader_since = Instant::now();
        if change.leader.is_some() {
            self.last_election = Some(change);
        }
        if let Some(partition) = self.partition_mut() {
            partition.wake_all_fetches();
        }
    }

    /// Whether it has started to serve as leader since the last call.
    pub(crate) fn poll_started_serving(&mut self) -> bool {
        let is_serving = self.group().is_serving();
        let has_started = is_serving && !self.was_serving;
        self.was_serving = is_serving;

        if has_started {
            self.mark_changed();
        }
        has_started
    }

    /// Returns the commit latency of each newly committed proposal.
    pub(crate) fn take_commit_latencies(&mut self) -> impl Iterator<Item = Duration> {
        let committed = self.group().committed();
        let count = self
            .proposed
            .partition_point(|proposed| proposed.last_index <= committed);
        self.proposed
            .drain(..count)
            .map(|proposed| proposed.at.elapsed())
    }

    /// Frees Raft's copy of the committed entries if the partition has no followers to send them to. Consumers are
    /// served from the tail cache.
    pub(crate) fn evict_if_unreplicated(&mut self) {
        if self.partition().is_some() && self.group().is_sole_member() {
            let committed = self.group().committed();
            self.group_mut().evict(committed);
        }
    }
}

fn leader_epoch(group: &RaftGroup) -> i32 {
    i32::try_from(group.term()).expect("a term fits a Kafka leader epoch")
}
