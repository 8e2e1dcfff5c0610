//! The payloads of requests and replies between nodes, with their encodings.

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::wire::{Reader, WireError, Writer};

/// The leader and ISR of one group, as its leader sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderAndIsr {
    pub(crate) group: GroupUid,
    pub(crate) epoch: i32,
    /// False if the sender knows no leader, and will not lead in this or any earlier epoch.
    pub(crate) is_leader: bool,
    /// Nodes that hold a replica and are out of the ISR.
    pub(crate) lagging: Vec<NodeId>,
    /// The catalog version in which the now completed reassignment started; 0 if there is none.
    pub(crate) completed_reassignment: u64,
    /// The voters during a reassignment, when the catalog does not list them; otherwise empty.
    pub(crate) voters: Vec<ReplicaId>,
}

/// The clean offset of one replica's log: no record below `offset` is superseded by a newer one below `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CleanLog {
    pub(crate) group: GroupUid,
    pub(crate) replica: u64,
    /// The membership that the replica knew at the time; a report made under another membership is ignored.
    pub(crate) members_as_of: u64,
    pub(crate) offset: i64,
}

/// A leader reports that this node acknowledged entries which are not in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LostEntries {
    pub(crate) group: GroupUid,
    pub(crate) leader: NodeId,
}

/// The metadata group and the replication progress of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    pub leader: NodeId,
    pub epoch: i32,
    pub committed: u64,
    pub members: Vec<QuorumMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumMember {
    pub node: NodeId,
    pub is_voter: bool,
    /// The highest index at which its log is known to match the leader's.
    pub matched: u64,
}

impl LeaderAndIsr {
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

    pub(super) fn write(&self, out: &mut Writer) {
        out.u64(self.group.0)
            .i32(self.epoch)
            .u8(self.is_leader.into())
            .count(self.lagging.len());
        self.lagging.iter().for_each(|node| _ = out.u64(node.0));
        out.u64(self.completed_reassignment)
            .count(self.voters.len());
        self.voters.iter().for_each(|voter| _ = out.u64(voter.0));
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<LeaderAndIsr, WireError> {
        Ok(LeaderAndIsr {
            group: GroupUid(input.u64()?),
            epoch: input.i32()?,
            is_leader: input.u8()? != 0,
            lagging: (0..input.count(8)?)
                .map(|_| Ok(NodeId(input.u64()?)))
                .collect::<Result<_, _>>()?,
            completed_reassignment: input.u64()?,
            voters: (0..input.count(8)?)
                .map(|_| Ok(ReplicaId(input.u64()?)))
                .collect::<Result<_, _>>()?,
        })
    }
}

impl CleanLog {
    pub(super) fn write(&self, out: &mut Writer) {
        out.u64(self.group.0)
            .u64(self.replica)
            .u64(self.members_as_of)
            .i64(self.offset);
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<CleanLog, WireError> {
        Ok(CleanLog {
            group: GroupUid(input.u64()?),
            replica: input.u64()?,
            members_as_of: input.u64()?,
            offset: input.i64()?,
        })
    }
}

impl Quorum {
    pub(super) fn write(&self, out: &mut Writer) {
        out.u64(self.leader.0)
            .i32(self.epoch)
            .u64(self.committed)
            .count(self.members.len());
        for member in &self.members {
            out.u64(member.node.0)
                .u8(member.is_voter.into())
                .u64(member.matched);
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Quorum, WireError> {
        Ok(Quorum {
            leader: NodeId(input.u64()?),
            epoch: input.i32()?,
            committed: input.u64()?,
            members: (0..input.count(17)?)
                .map(|_| {
                    Ok(QuorumMember {
                        node: NodeId(input.u64()?),
                        is_voter: input.u8()? != 0,
                        matched: input.u64()?,
                    })
                })
                .collect::<Result<_, _>>()?,
        })
    }
}
