//! The membership of a Raft group, and membership changes.

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

use crate::wire::{Reader, WireError, Writer};

/// The members of a group. While `voters_outgoing` is not empty, two majorities are needed: one of each set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub voters_outgoing: Vec<u64>,
    /// Voters of the outgoing set that will be learners.
    pub learners_next: Vec<u64>,
    /// The leader leaves the joint state by itself.
    pub auto_leave: bool,
}

/// One requested membership change for one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Voter(u64),
    Learner(u64),
    Remove(u64),
}

/// Why a change of members was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRejected {
    #[error("this replica is not the leader")]
    NotLeader,
    #[error("a leadership transfer is in progress")]
    Transferring,
    #[error("an earlier membership change is still in progress")]
    Unfinished,
    #[error("the change would leave the Raft group without voters")]
    NoVoters,
    #[error("there is nothing to change")]
    Nothing,
}

impl Members {
    pub fn of_voters(voters: Vec<u64>) -> Members {
        Members {
            voters,
            ..Members::default()
        }
    }

    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    pub fn is_voter(&self, replica: u64) -> bool {
        self.voters.contains(&replica) || self.voters_outgoing.contains(&replica)
    }

    pub fn contains(&self, replica: u64) -> bool {
        self.is_voter(replica) || self.learners.contains(&replica)
    }

    /// Returns whether the voters for which `has` holds are a majority, of both sets in a joint state.
    pub fn is_majority(&self, has: impl Fn(u64) -> bool) -> bool {
        let has_majority = |voters: &[u64]| {
            let count = voters.iter().filter(|voter| has(**voter)).count();
            voters.is_empty() || count > voters.len() / 2
        };
        !self.voters.is_empty() && has_majority(&self.voters) && has_majority(&self.voters_outgoing)
    }

    /// Whether membership changes could have produced these lists.
    pub(super) fn is_consistent(&self) -> bool {
        let are_distinct = |lists: &[&[u64]]| {
            let mut all = lists.concat();
            all.sort_unstable();
            all.first() != Some(&0) && all.windows(2).all(|pair| pair[0] != pair[1])
        };
        !self.voters.is_empty()
            && are_distinct(&[&self.voters, &self.learners, &self.learners_next])
            && are_distinct(&[&self.voters_outgoing, &self.learners])
            && self
                .learners_next
                .iter()
                .all(|replica| self.voters_outgoing.contains(replica))
            && (self.is_joint() || !self.auto_leave)
    }

    pub fn encode(&self, out: &mut Writer) {
        for replicas in [
            &self.voters,
            &self.learners,
            &self.voters_outgoing,
            &self.learners_next,
        ] {
            out.count(replicas.len());
            replicas.iter().for_each(|replica| _ = out.u64(*replica));
        }
        out.u8(self.auto_leave.into());
    }

    pub fn decode(input: &mut Reader<'_>) -> Result<Members, WireError> {
        Ok(Members {
            voters: replicas(input)?,
            learners: replicas(input)?,
            voters_outgoing: replicas(input)?,
            learners_next: replicas(input)?,
            auto_leave: input.u8()? != 0,
        })
    }

    pub(super) fn from_raft(state: &ConfState) -> Members {
        // Sorted, because raft-rs lists them in the order of a hash table.
        let sorted = |replicas: &[u64]| {
            let mut replicas = replicas.to_vec();
            replicas.sort_unstable();
            replicas
        };
        Members {
            voters: sorted(&state.voters),
            learners: sorted(&state.learners),
            voters_outgoing: sorted(&state.voters_outgoing),
            learners_next: sorted(&state.learners_next),
            auto_leave: state.auto_leave,
        }
    }

    pub(super) fn to_raft(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.voters_outgoing.clone(),
            learners_next: self.learners_next.clone(),
            auto_leave: self.auto_leave,
            ..ConfState::default()
        }
    }

    /// The voters once all `changes` are made.
    pub(crate) fn voters_after(&self, changes: &[Change]) -> Vec<u64> {
        let mut voters = self.voters.clone();
        for change in changes {
            match *change {
                Change::Voter(replica) if !voters.contains(&replica) => voters.push(replica),
                Change::Voter(_) => {}
                Change::Learner(replica) | Change::Remove(replica) => {
                    voters.retain(|voter| *voter != replica)
                }
            }
        }

        voters
    }
}

/// Builds the proposal: a single change applies directly, several go through a joint state that the leader leaves
/// automatically.
pub(super) fn proposal(changes: &[Change]) -> ConfChangeV2 {
    let single = |change: &Change| {
        let (kind, replica) = match *change {
            Change::Voter(replica) => (ConfChangeType::AddNode, replica),
            Change::Learner(replica) => (ConfChangeType::AddLearnerNode, replica),
            Change::Remove(replica) => (ConfChangeType::RemoveNode, replica),
        };
        ConfChangeSingle {
            change_type: kind,
            node_id: replica,
            ..ConfChangeSingle::default()
        }
    };
    let mut proposal = ConfChangeV2::default();
    proposal.set_changes(changes.iter().map(single).collect::<Vec<_>>().into());
    proposal
}

/// The changes that an entry makes; none if it leaves a joint state.
pub(super) fn changes_in(data: &[u8]) -> Vec<Change> {
    let proposal = ConfChangeV2::parse_from_bytes(data).unwrap_or_default();
    let change = |single: &ConfChangeSingle| match single.change_type {
        ConfChangeType::AddNode => Change::Voter(single.node_id),
        ConfChangeType::AddLearnerNode => Change::Learner(single.node_id),
        ConfChangeType::RemoveNode => Change::Remove(single.node_id),
    };
    proposal.changes.iter().map(change).collect()
}

/// Parses the membership change of a committed entry.
pub(super) fn committed(data: &[u8]) -> ConfChangeV2 {
    ConfChangeV2::parse_from_bytes(data).expect("the leader parsed this entry before it took it")
}

fn replicas(input: &mut Reader<'_>) -> Result<Vec<u64>, WireError> {
    let count = input.count(8)?;
    (0..count).map(|_| input.u64()).collect()
}
