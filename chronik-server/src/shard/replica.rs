//! The local replica of one Raft group: the metadata group or a partition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::{Catalog, Partition, Topic};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::Action;
use chronik_core::raft::eraftpb::{Entry, Message};
use chronik_core::raft::{Change, ChangeRejected, Fetch, InvalidMessage, RaftGroup, Trim};

use super::catch_up::Flow;
use super::event::{Bounds, Hint};
use super::history;
use super::inspect::LagHistory;
use super::meta::Meta;
use super::records::{Records, Ticket};
use crate::metadata::GroupStatus;

/// A Raft group and the state built from its log.
pub(super) struct Replica {
    pub(super) state: State,
    pub(super) status: Arc<GroupStatus>,
    /// The nodes assigned to the group, preferred leader first.
    pub(super) preference: Vec<NodeId>,
    /// Nodes that held the group and destroyed their replica, and how many times.
    pub(super) left: Vec<(NodeId, u32)>,
    /// Its records store internal state, such as consumer group offsets.
    is_internal: bool,
    /// The catalog version in which the ongoing reassignment started.
    pub(super) moving: Option<u64>,
    /// Nodes that this reassignment adds.
    pub(super) coming: Vec<NodeId>,
    /// The rate of catch-up traffic from this node to those nodes.
    pub(super) flow: Flow,
    /// Queued among the groups that wait for the throttle to open.
    pub(super) is_in_line: bool,
    /// Something changed since the last checkpoint.
    pub(super) dirty: bool,
    /// In the shard's list of groups to process in this cycle.
    pub(super) touched: bool,
    /// Whether it was serving at the last check.
    pub(super) served: bool,
    /// Since when its current term and leader have been known.
    pub(super) led_since: Instant,
    /// The most recent election of a leader since the process started.
    pub(super) last_election: Option<history::Change>,
    /// When a follower last sent this leader a ReadIndex request.
    pub(super) read_elsewhere: Option<Instant>,
    /// The growth of the leader's log over time.
    pub(super) trail: LagHistory,
    /// The last index of each proposal in flight, and when it was proposed.
    proposed: VecDeque<(u64, Instant)>,
}

pub(super) enum State {
    Meta(Box<Meta>),
    Records(Box<Records>),
}

impl Replica {
    pub(super) fn new(state: State, preference: Vec<NodeId>) -> Replica {
        Replica {
            state,
            status: Arc::default(),
            preference,
            left: Vec::new(),
            is_internal: false,
            moving: None,
            coming: Vec::new(),
            flow: Flow::default(),
            is_in_line: false,
            dirty: true,
            touched: false,
            served: false,
            led_since: Instant::now(),
            last_election: None,
            read_elsewhere: None,
            trail: LagHistory::default(),
            proposed: VecDeque::new(),
        }
    }

    /// Updates the replica from its partition's catalog entry.
    pub(super) fn follow(&mut self, topic: &Topic, partition: &Partition) {
        self.is_internal = topic.internal;
        self.preference.clone_from(&partition.replicas);
        self.left.clone_from(&partition.removal_counts);
        self.moving = partition
            .is_reassigning()
            .then_some(partition.reassigned_at);
        self.coming = partition.adding();
    }

    /// Returns a node's current replica id in this group.
    pub(super) fn number_of(&self, node: NodeId, catalog: &Catalog) -> ReplicaId {
        let left = self.left.iter().find(|(other, _)| *other == node);
        let times = left.map_or(0, |(_, times)| *times);
        catalog.replica_on(node).again(times)
    }

    /// Whether its log holds state that is included in snapshots.
    pub(super) fn keeps_state(&self) -> bool {
        self.is_internal || matches!(self.state, State::Meta(_))
    }

    pub(super) fn group(&self) -> &RaftGroup {
        match &self.state {
            State::Meta(meta) => &meta.group,
            State::Records(records) => records.replica.group(),
        }
    }

    pub(super) fn group_mut(&mut self) -> &mut RaftGroup {
        match &mut self.state {
            State::Meta(meta) => &mut meta.group,
            State::Records(records) => records.replica.group_mut(),
        }
    }

    pub(super) fn uid(&self) -> GroupUid {
        self.group().uid()
    }

    pub(super) fn records(&mut self) -> Option<&mut Records> {
        match &mut self.state {
            State::Records(records) => Some(records),
            State::Meta(_) => None,
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        i32::try_from(self.group().term()).expect("a term fits the epochs of Kafka")
    }

    pub(super) fn hint(&self) -> Hint {
        let leader = self.status.leader();
        Hint {
            leader: leader.node,
            epoch: leader.epoch,
        }
    }

    /// Whether it may serve requests for its group.
    pub(super) fn is_serving(&self) -> bool {
        self.group().is_serving()
    }

    pub(super) fn bounds(&self, records: &Records) -> Bounds {
        let log = records.log();
        Bounds {
            start_offset: log.start_offset(),
            high_watermark: records.visible_end(),
            end_offset: log.end_offset(),
            epoch: self.epoch(),
        }
    }

    pub(super) fn drain(&mut self, out: &mut Vec<Action<Ticket>>) {
        let before = self.group().last_index();
        match &mut self.state {
            State::Meta(meta) => meta.drain(out),
            State::Records(records) => records.replica.drain(out),
        }
        let last_index = self.group().last_index();
        if last_index > before && self.group().is_leader() {
            self.proposed.push_back((last_index, Instant::now()));
        }
        // Otherwise a follower would keep these timestamps forever.
        if !self.group().is_leader() {
            self.proposed.clear();
        }
    }

    /// Returns the commit latency of each newly committed proposal.
    pub(super) fn commit_latencies(&mut self) -> impl Iterator<Item = Duration> {
        let committed = self.group().committed();
        let count = self
            .proposed
            .partition_point(|(last, _)| *last <= committed);
        self.proposed
            .drain(..count)
            .map(|(_, proposed_at)| proposed_at.elapsed())
    }

    pub(super) fn step(&mut self, message: Message) -> Result<(), InvalidMessage> {
        match &mut self.state {
            State::Meta(meta) => meta.step(message),
            State::Records(records) => records.replica.step(message),
        }
    }

    pub(super) fn tick(&mut self) {
        match &mut self.state {
            State::Meta(meta) => meta.group.tick(),
            State::Records(records) => records.replica.tick(),
        }
        match self.group().is_leader() {
            true => self.trail.note(Instant::now(), self.group().last_index()),
            false => self.trail.forget(),
        }
    }

    /// Starts a ReadIndex request and returns its round; the response confirms this round or a later one.
    pub(super) fn read_index(&mut self) -> u64 {
        match &mut self.state {
            State::Meta(meta) => meta.group.read_index(),
            State::Records(records) => records.replica.read_index(),
        }
    }

    pub(super) fn announce_commit(&mut self, index: u64) {
        match &mut self.state {
            State::Meta(meta) => meta.group.announce_commit(index),
            State::Records(records) => records.replica.announce_commit(index),
        }
    }

    pub(super) fn report_unreachable(&mut self, peer: u64) {
        match &mut self.state {
            State::Meta(meta) => meta.group.report_unreachable(peer),
            State::Records(records) => records.replica.report_unreachable(peer),
        }
    }

    pub(super) fn snapshot_sent(&mut self, peer: u64, has_arrived: bool) {
        match &mut self.state {
            State::Meta(meta) => meta.group.snapshot_sent(peer, has_arrived),
            State::Records(records) => records.replica.snapshot_sent(peer, has_arrived),
        }
    }

    pub(super) fn fetched(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        match &mut self.state {
            State::Meta(meta) => meta.group.fetched(fetch.id, entries),
            State::Records(records) => records.replica.fetched(fetch, entries),
        }
    }

    pub(super) fn change_members(&mut self, changes: &[Change]) -> Result<(), ChangeRejected> {
        match &mut self.state {
            State::Meta(meta) => meta.group.change_members(changes),
            State::Records(records) => records.replica.change_members(changes),
        }
    }

    pub(super) fn throttle_learners(&mut self, peers: &[u64]) {
        match &mut self.state {
            State::Meta(meta) => meta.group.throttle_learners(peers),
            State::Records(records) => records.replica.throttle_learners(peers),
        }
    }

    pub(super) fn release_throttled(&mut self) -> Option<Message> {
        match &mut self.state {
            State::Meta(meta) => meta.group.release_throttled(),
            State::Records(records) => records.replica.release_throttled(),
        }
    }

    pub(super) fn persisted(&mut self, number: u64, out: &mut Vec<Action<Ticket>>) {
        match &mut self.state {
            State::Meta(meta) => meta.persisted(number, out),
            State::Records(records) => records.replica.persisted(number, out),
        }
    }

    pub(super) fn trimmed(&mut self, trim: Trim, offset: i64) {
        match &mut self.state {
            State::Meta(meta) => meta.group.trimmed(trim),
            State::Records(records) => records.replica.trimmed(trim, offset),
        }
    }

    /// Encodes the group's state for a checkpoint, exactly as of the appended log.
    pub(super) fn encode(&self) -> Bytes {
        match &self.state {
            State::Meta(meta) => meta.encode(),
            State::Records(records) => records.replica.encode(),
        }
    }
}
