//! Leadership transfer. Proposals wait meanwhile, for one election timeout unless that is extended; then raft-rs
//! aborts the transfer.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Raft;

/// Why a leadership transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferRejected {
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("replica {0} is already the leader")]
    AlreadyLeader(u64),
    #[error("replica {0} is not a voter")]
    NotVoter(u64),
    #[error("a leadership transfer to replica {0} is in progress")]
    InProgress(u64),
}

/// Returns whether raft-rs would start a transfer to this replica now.
pub(super) fn check_transfer(raft: &Raft, to: u64) -> Result<(), TransferRejected> {
    if raft.state != StateRole::Leader {
        return Err(TransferRejected::NotLeader);
    }
    if to == raft.id {
        return Err(TransferRejected::AlreadyLeader(to));
    }
    if !raft.prs().conf().voters().contains(to) {
        return Err(TransferRejected::NotVoter(to));
    }
    if let Some(transferee) = raft.lead_transferee {
        return Err(TransferRejected::InProgress(transferee));
    }

    Ok(())
}

/// A transfer that does not wait for its target to catch up. The leader's uncommitted entries are given up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Abdication {
    term: u64,
    successor: u64,
}

impl Abdication {
    /// Tells the successor to campaign at once.
    pub(super) fn begin(raft: &mut Raft, successor: u64) -> Abdication {
        raft.send_timeout_now(successor);
        Abdication {
            term: raft.term,
            successor,
        }
    }

    pub(super) fn is_its_vote_request(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestVote
            && message.from == self.successor
            && message.term == self.term + 1
    }

    /// Whether the leader may vote for the successor although its own log is longer. With two live voters, the successor
    /// could not win otherwise.
    ///
    /// Raft refuses such a vote, because a voter cannot know which of its entries are committed. A leader that has
    /// committed in its own term does know: nothing beyond its commit index was committed in this term or an earlier one,
    /// and the vote ends this term. So a leader of the very next term needs only the entries up to there.
    pub(super) fn allows_vote(&self, raft: &Raft, message: &Message) -> bool {
        self.is_its_vote_request(message)
            && raft.state == StateRole::Leader
            && raft.term == self.term
            && raft.commit_to_current_term()
            && message.log_term == raft.term
            && message.index >= raft.raft_log.committed
    }
}
