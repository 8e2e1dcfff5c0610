//! Throttled catch-up of learners: their messages queue here without delaying other replicas.
//!
//! To Raft such a learner is behind a slow link. One message for it is in flight or queued; the leader ignores
//! responses that would trigger another, so that it reads no entries for a learner that cannot be sent any.

use std::collections::{BTreeSet, VecDeque};

use raft::eraftpb::{Message, MessageType};

use super::{Fetch, MAX_IN_FLIGHT, RaftAction, RaftGroup};
use crate::ids::GroupUid;

#[derive(Default)]
pub(super) struct CatchUp {
    throttled: BTreeSet<u64>,
    /// In the order in which they were created.
    waiting: VecDeque<Message>,
}

/// Maximum in-flight messages to a throttled learner.
const THROTTLED_IN_FLIGHT: usize = 1;

impl RaftGroup {
    /// Throttles these peers while they are learners: their catch-up messages wait for [`RaftGroup::release_throttled`].
    pub fn throttle_learners(&mut self, peers: &[u64]) {
        let is_same = peers.len() == self.catch_up.throttled.len()
            && peers
                .iter()
                .all(|peer| self.catch_up.throttled.contains(peer));
        if !is_same {
            self.catch_up.throttled = peers.iter().copied().collect();
            self.update_inflight_limits();
        }
    }

    /// Returns whether a message is waiting to be released.
    pub fn has_throttled_messages(&self) -> bool {
        !self.catch_up.waiting.is_empty()
    }

    /// Returns whether a catch-up message for this peer is queued.
    pub fn has_throttled_message_for(&self, peer: u64) -> bool {
        let mut waiting = self.catch_up.waiting.iter();
        waiting.any(|message| message.to == peer)
    }

    /// Returns whether a peer is a learner.
    pub fn is_learner(&self, peer: u64) -> bool {
        let progress = self.node.raft.prs();
        progress.get(peer).is_some() && !progress.conf().voters().contains(peer)
    }

    /// Whether the node's limit for catch-up applies to a read: no commit waits for it, and it is neither for an in-sync
    /// follower nor for a learner whose messages are throttled already.
    pub fn may_throttle_fetch(&self, fetch: &Fetch) -> bool {
        let tracker = self.node.raft.prs();
        let is_exempt = tracker.iter().any(|(peer, progress)| {
            progress.next_idx == fetch.low
                && if self.is_learner(*peer) {
                    self.is_throttled(*peer)
                } else {
                    self.is_in_sync(*peer)
                }
        });

        let members = self.members();
        let is_majority_in_sync = |voters: &[u64]| {
            let in_sync = voters.iter().filter(|voter| self.is_in_sync(**voter));
            voters.is_empty() || 2 * in_sync.count() > voters.len()
        };
        self.uid() != GroupUid::META
            && !is_exempt
            && is_majority_in_sync(&members.voters)
            && is_majority_in_sync(&members.voters_outgoing)
    }

    /// The message that has waited longest, to be sent now.
    pub fn release_throttled(&mut self) -> Option<Message> {
        self.catch_up.waiting.pop_front()
    }

    /// Emits a send action for the messages that are not throttled, and queues the rest.
    pub(super) fn send(&mut self, messages: Vec<Message>, out: &mut Vec<RaftAction>) {
        let mut immediate = messages;
        if !self.catch_up.throttled.is_empty() {
            let waits =
                |message: &mut Message| is_catch_up(message) && self.is_throttled(message.to);
            let waiting: Vec<Message> = immediate.extract_if(.., waits).collect();
            self.catch_up.waiting.extend(waiting);
        }
        if !immediate.is_empty() {
            out.push(RaftAction::Send(immediate));
        }
    }

    /// Sends the queued messages of peers that are no longer throttled.
    pub(super) fn send_unthrottled(&mut self, out: &mut Vec<RaftAction>) {
        if !self.has_throttled_messages() {
            return;
        }
        let waiting = std::mem::take(&mut self.catch_up.waiting).into_iter();
        let (waiting, unthrottled) = waiting.partition(|message| self.is_throttled(message.to));
        self.catch_up.waiting = waiting;
        self.send(unthrottled.into(), out);
    }

    /// Drops the queued messages, which are obsolete after a change of leader or term.
    pub(super) fn drop_throttled(&mut self) {
        self.catch_up.waiting.clear();
        self.update_inflight_limits();
    }

    /// Sets each peer's in-flight message limit according to whether it is throttled.
    pub(super) fn update_inflight_limits(&mut self) {
        if !self.is_leader() {
            return;
        }

        let peers: Vec<u64> = self.node.raft.prs().iter().map(|(peer, _)| *peer).collect();
        for peer in peers {
            let limit = if self.is_throttled(peer) {
                THROTTLED_IN_FLIGHT
            } else {
                MAX_IN_FLIGHT
            };
            self.node.raft.adjust_max_inflight_msgs(peer, limit);
        }
    }

    /// Returns whether a message could only trigger another message for a peer that already has one queued. It still
    /// marks the peer as active.
    pub(super) fn is_redundant_response(&mut self, message: &Message) -> bool {
        let triggers_append = match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => true,
            MessageType::MsgAppendResponse => message.reject,
            _ => false,
        };
        let is_redundant_response = triggers_append
            && message.term == self.term()
            && self.has_throttled_message_for(message.from);
        if is_redundant_response
            && let Some(progress) = self.node.raft.mut_prs().get_mut(message.from)
        {
            progress.recent_active = true;
        }

        is_redundant_response
    }

    fn is_throttled(&self, peer: u64) -> bool {
        self.catch_up.throttled.contains(&peer) && self.is_learner(peer)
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
