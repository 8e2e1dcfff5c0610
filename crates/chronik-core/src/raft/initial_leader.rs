//! The first term of a Raft group belongs to its initial leader; every elected leader has a later term.

use raft::eraftpb::{Message, MessageType};

use super::RaftGroup;

/// Index and term of the group's initial entry, which is committed on every replica created with the group.
const INITIAL: u64 = 1;

impl RaftGroup {
    /// Becomes leader of a newly created group, without an election and without waiting for a write.
    ///
    /// Only one replica of a group may do so, and only once: if it forgot that it led, it would write different entries
    /// in the same term. A replica that is not sure must campaign instead.
    pub fn assume_initial_leadership(&mut self) {
        let is_new = self.term() == INITIAL && self.last_index() == INITIAL;
        if !is_new || self.leadership.leader != 0 || !self.node.raft.promotable() {
            return;
        }

        let raft = &mut self.node.raft;
        // In raft-rs the only way to become leader is a candidacy for the next term.
        raft.term = INITIAL - 1;
        raft.become_candidate();
        raft.become_leader();

        // No replica campaigns in this term, so its vote is never consulted.
        raft.vote = 0;
        raft.bcast_append();
    }
}

/// Returns whether this is an initial leader's first message, which may arrive before the group itself is known.
pub fn announces_initial_leader(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend
        && message.index == INITIAL
        && message.entries.iter().all(|entry| entry.data.is_empty())
}
