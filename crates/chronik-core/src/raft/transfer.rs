//! Leadership transfer. Proposals wait meanwhile, for at most one election timeout; then raft-rs aborts the transfer.

use raft::StateRole;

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
