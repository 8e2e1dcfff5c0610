//! The payloads of requests and replies between nodes.

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::CompletionReport;
use serde::{Deserialize, Serialize};

/// The leader and ISR of one group, as its leader sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderAndIsr {
    pub(crate) group: GroupUid,
    pub(crate) epoch: i32,
    /// False if the sender knows no leader, and will not lead in this or any earlier epoch.
    pub(crate) is_leader: bool,
    /// Nodes that hold a replica and are out of the ISR.
    pub(crate) lagging: Vec<NodeId>,
    /// The catalog version in which the reassignment started, once the sender has committed the proof that it is
    /// complete; otherwise 0.
    pub(crate) completed_reassignment: u64,
    /// The voters during a reassignment, when the catalog does not list them; otherwise empty.
    pub(crate) voters: Vec<ReplicaId>,
}

/// The clean offset of one replica's log: no record below `offset` is superseded by a newer one below `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CleanLog {
    pub(crate) group: GroupUid,
    pub(crate) replica: u64,
    /// The membership that the replica knew at the time; a report made under another membership is ignored.
    pub(crate) members_as_of: u64,
    pub(crate) offset: i64,
}

/// The metadata group and the replication progress of its members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub leader: NodeId,
    pub epoch: i32,
    pub committed: u64,
    pub members: Vec<QuorumMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumMember {
    pub node: NodeId,
    pub is_voter: bool,
    /// The highest index at which its log is known to match the leader's.
    pub matched: u64,
}

impl LeaderAndIsr {
    /// Returns the report that the partition's reassignment is complete, if this is one.
    pub(crate) fn completion(&self) -> Option<CompletionReport> {
        if self.completed_reassignment == 0 {
            return None;
        }
        Some(CompletionReport {
            group: self.group,
            term: u64::try_from(self.epoch).ok()?,
            reassignment: self.completed_reassignment,
        })
    }

    pub(crate) fn leaderless(group: GroupUid, epoch: i32) -> LeaderAndIsr {
        LeaderAndIsr {
            group,
            epoch,
            is_leader: false,
            lagging: Vec::new(),
            completed_reassignment: 0,
            voters: Vec::new(),
        }
    }
}
