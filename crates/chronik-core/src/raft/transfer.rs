//! Leadership transfer. Proposals wait meanwhile, for at most one election timeout; then raft-rs aborts the transfer.

use super::RaftGroup;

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

impl RaftGroup {
    pub fn transfer_leadership(&mut self, to: u64) -> Result<(), TransferRejected> {
        self.check_transfer(to)?;
        self.node.transfer_leader(to);
        Ok(())
    }

    /// Returns whether a transfer to this replica would be started now.
    pub fn check_transfer(&self, to: u64) -> Result<(), TransferRejected> {
        if !self.is_leader() {
            return Err(TransferRejected::NotLeader);
        }
        if to == self.replica() {
            return Err(TransferRejected::AlreadyLeader(to));
        }
        if !self.node.raft.prs().conf().voters().contains(to) {
            return Err(TransferRejected::NotVoter(to));
        }
        if let Some(to) = self.node.raft.lead_transferee {
            return Err(TransferRejected::InProgress(to));
        }
        Ok(())
    }
}
