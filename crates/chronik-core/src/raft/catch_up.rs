//! Throttled catch-up of learners: their messages queue here without delaying other replicas.
//!
//! To Raft such a learner is behind a slow link. One message for it is in flight or queued; the leader ignores
//! responses that would trigger another, so that it reads no entries for a learner that cannot be sent any.

use std::collections::{BTreeSet, VecDeque};

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{MAX_IN_FLIGHT, Raft, is_learner};

/// The throttled learners of one Raft group, and the messages that wait for them.
#[derive(Default)]
pub(super) struct CatchUp {
    /// A peer in this set is throttled only while it is a learner.
    throttled: BTreeSet<u64>,
    /// In the order in which they were created.
    waiting: VecDeque<Message>,
}

/// Maximum in-flight messages to a throttled learner.
const THROTTLED_IN_FLIGHT: usize = 1;

impl CatchUp {
    /// Replaces the set of throttled peers.
    pub(super) fn set_throttled(&mut self, raft: &mut Raft, peers: &[u64]) {
        let is_unchanged = peers.len() == self.throttled.len()
            && peers.iter().all(|peer| self.throttled.contains(peer));
        if is_unchanged {
            return;
        }

        self.throttled = peers.iter().copied().collect();
        self.update_inflight_limits(raft);
    }

    pub(super) fn is_throttled(&self, raft: &Raft, peer: u64) -> bool {
        self.throttled.contains(&peer) && is_learner(raft, peer)
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_waiting_for(&self, peer: u64) -> bool {
        self.waiting.iter().any(|message| message.to == peer)
    }

    /// Queues the appends and snapshots for throttled learners, and returns the other messages, to be sent now.
    pub(super) fn hold_back(&mut self, raft: &Raft, mut messages: Vec<Message>) -> Vec<Message> {
        if self.throttled.is_empty() {
            return messages;
        }

        let held: Vec<Message> = messages
            .extract_if(.., |message| {
                is_catch_up(message) && self.is_throttled(raft, message.to)
            })
            .collect();
        self.waiting.extend(held);
        messages
    }

    /// Removes the message that has waited longest from the queue.
    pub(super) fn take_oldest(&mut self) -> Option<Message> {
        self.waiting.pop_front()
    }

    /// Removes the messages for peers that are no longer throttled from the queue.
    pub(super) fn take_unthrottled(&mut self, raft: &Raft) -> Vec<Message> {
        if self.waiting.is_empty() {
            return Vec::new();
        }

        let (waiting, unthrottled) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|message| self.is_throttled(raft, message.to));
        self.waiting = waiting;
        unthrottled.into()
    }

    /// Drops the queued messages, which are obsolete after a change of leader or term.
    pub(super) fn on_leadership_change(&mut self, raft: &mut Raft) {
        self.waiting.clear();
        self.update_inflight_limits(raft);
    }

    /// Sets each peer's limit of in-flight messages according to whether it is throttled.
    pub(super) fn update_inflight_limits(&self, raft: &mut Raft) {
        if raft.state != StateRole::Leader {
            return;
        }

        let peers: Vec<u64> = raft.prs().iter().map(|(peer, _)| *peer).collect();
        for peer in peers {
            let limit = if self.is_throttled(raft, peer) {
                THROTTLED_IN_FLIGHT
            } else {
                MAX_IN_FLIGHT
            };
            raft.adjust_max_inflight_msgs(peer, limit);
        }
    }

    /// Returns whether a response could only trigger another append for a peer that already has one queued.
    pub(super) fn is_redundant_response(&self, raft: &Raft, message: &Message) -> bool {
        let triggers_append = match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => true,
            MessageType::MsgAppendResponse => message.reject,
            _ => false,
        };

        triggers_append && message.term == raft.term && self.has_waiting_for(message.from)
    }
}

fn is_catch_up(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgAppend | MessageType::MsgSnapshot
    )
}

/// Returns the bytes of a message that count for throttling: the payloads of its entries.
pub fn payload_bytes(message: &Message) -> u64 {
    let bytes = message.entries.iter().map(|entry| entry.data.len());
    bytes.sum::<usize>() as u64
}
