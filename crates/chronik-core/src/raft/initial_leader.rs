//! The first term of a Raft group belongs to its initial leader; every elected leader has a later term.

use raft::eraftpb::{Message, MessageType};

use super::Raft;

/// Index and term of the group's initial entry, which is committed on every replica created with the group.
const INITIAL: u64 = 1;

/// Makes a voter the leader of the first term. Does nothing unless the group is exactly as it was created.
pub(super) fn become_initial_leader(raft: &mut Raft) {
    let is_new = raft.term == INITIAL && raft.raft_log.last_index() == INITIAL;
    if !is_new || !raft.promotable() {
        return;
    }

    // In raft-rs the only way to become leader is a candidacy for the next term.
    raft.term = INITIAL - 1;
    raft.become_candidate();
    raft.become_leader();

    // No replica campaigns in this term, so its vote is never consulted.
    raft.vote = 0;
    raft.bcast_append();
}

/// Returns whether this is an initial leader's first message, which may arrive before the group itself is known.
pub fn announces_initial_leader(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend
        && message.index == INITIAL
        && message.entries.iter().all(|entry| entry.data.is_empty())
}
