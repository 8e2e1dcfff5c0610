//! Throttled catch-up of learners: their messages queue here without delaying other replicas.
//!
//! To Raft such a learner is behind a slow link. One message for it is in flight or queued; the leader ignores
//! responses that would trigger another, so that it reads no entries for a learner that cannot be sent any.

use std::collections::{BTreeSet, VecDeque};

use raft::eraftpb::{Message, MessageType};

use super::{MAX_IN_FLIGHT, RaftAction, RaftGroup};

#[derive(Default)]
pub(super) struct CatchUp {
    paced: BTreeSet<u64>,
    /// In the order in which they were created.
    waiting: VecDeque<Message>,
}

/// Maximum in-flight messages to a throttled learner.
const PACED_IN_FLIGHT: usize = 1;

impl RaftGroup {
    /// Throttles these peers while they are learners: their catch-up messages wait for [`RaftGroup::release_throttled`].
    pub fn throttle_learners(&mut self, peers: &[u64]) {
        let is_same = peers.len() == self.catch_up.paced.len()
            && peers.iter().all(|peer| self.catch_up.paced.contains(peer));
        if !is_same {
            self.catch_up.paced = peers.iter().copied().collect();
            self.fit_windows();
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

    /// The message that has waited longest, to be sent now.
    pub fn release_throttled(&mut self) -> Option<Message> {
        self.catch_up.waiting.pop_front()
    }

    /// Emits a send action for the messages that are not throttled, and queues the rest.
    pub(super) fn send(&mut self, messages: Vec<Message>, out: &mut Vec<RaftAction>) {
        let mut at_once = messages;
        if !self.catch_up.paced.is_empty() {
            let waits = |message: &mut Message| is_catch_up(message) && self.is_paced(message.to);
            let waiting: Vec<Message> = at_once.extract_if(.., waits).collect();
            self.catch_up.waiting.extend(waiting);
        }
        if !at_once.is_empty() {
            out.push(RaftAction::Send(at_once));
        }
    }

    /// Sends the queued messages of peers that are no longer throttled.
    pub(super) fn send_freed(&mut self, out: &mut Vec<RaftAction>) {
        if !self.has_throttled_messages() {
            return;
        }
        let waiting = std::mem::take(&mut self.catch_up.waiting).into_iter();
        let (waiting, freed) = waiting.partition(|message| self.is_paced(message.to));
        self.catch_up.waiting = waiting;
        self.send(freed.into(), out);
    }

    /// Drops the queued messages, which are obsolete after a change of leader or term.
    pub(super) fn forget_waiting(&mut self) {
        self.catch_up.waiting.clear();
        self.fit_windows();
    }

    /// Sets each peer's in-flight message limit according to whether it is throttled.
    pub(super) fn fit_windows(&mut self) {
        if !self.is_leader() {
            return;
        }
        let peers: Vec<u64> = self.node.raft.prs().iter().map(|(peer, _)| *peer).collect();
        for peer in peers {
            let most = match self.is_paced(peer) {
                true => PACED_IN_FLIGHT,
                false => MAX_IN_FLIGHT,
            };
            self.node.raft.adjust_max_inflight_msgs(peer, most);
        }
    }

    /// Returns whether a message could only trigger another message for a peer that already has one queued. It still
    /// marks the peer as active.
    pub(super) fn is_early(&mut self, message: &Message) -> bool {
        let asks_for_more = match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => true,
            MessageType::MsgAppendResponse => message.reject,
            _ => false,
        };
        let is_early = asks_for_more
            && message.term == self.term()
            && self.has_throttled_message_for(message.from);
        if is_early && let Some(progress) = self.node.raft.mut_prs().get_mut(message.from) {
            progress.recent_active = true;
        }
        is_early
    }

    fn is_paced(&self, peer: u64) -> bool {
        self.catch_up.paced.contains(&peer) && self.is_learner(peer)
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
