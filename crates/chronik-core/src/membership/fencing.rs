//! Decides whether a running process may go on acting as its node.
//!
//! It may not if another process has the node id, if the node was decommissioned or declared lost, or if Raft shows that
//! its data directory is from another moment than those of its peers. The node asks its peers for its [`MemberStatus`] and
//! the metadata leader for a [`RollbackVerdict`], and [`decide`] turns the answers into what it does next.

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Ending};
use crate::ids::{GroupUid, NodeId};
use crate::raft::InvalidMessage;

/// Whether a process may act as its node, from the least to the most restrictive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberStatus {
    Current,
    /// The node has a newer incarnation, which is not running.
    Replaced,
    /// It is not known yet whether another process with this node id is alive.
    Undecided,
    /// Another live process has this node id.
    InUse,
    Removed,
    /// A recovery declared this incarnation lost.
    Barred,
}

/// A leader's messages show that its log and this node's are from different moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostEntries {
    pub group: GroupUid,
    pub leader: NodeId,
    /// If not, this node lacks entries that it has acknowledged. If so, the leader's majority has lost entries that
    /// this node has committed, and has gone on without them.
    pub has_diverged: bool,
}

/// The metadata leader's reply to a node that suspects its data directory of being an older copy, or found it
/// damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RollbackVerdict {
    Unconfirmed,
    /// Confirmed, but the named Raft group has no majority without the node.
    NoMajority(String),
    /// Confirmed: the node may rejoin as a new incarnation.
    Rejoin,
}

/// Why a process must stop acting as its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// Another live process has this node id.
    IdInUse,
    /// The node was decommissioned.
    Removed,
    /// The data directory is a copy from another moment, and every Raft group has a majority without it; or it is
    /// from a bootstrap that never completed.
    RolledBack,
    /// The data directory is an older copy. The node waits until every Raft group has a majority without it.
    Outdated,
    /// The cluster was recovered without this incarnation.
    Barred,
}

/// Why a node cannot go on with its data directory, although it has forgotten nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The other nodes have lost entries that this one has committed. The Raft group that cannot do without this node is
    /// named, if the metadata leader has answered.
    Diverged(Option<String>),
    /// The named Raft group needs a later data directory of this node.
    NeedsOtherDirectory(String),
    /// The cluster has used a later data directory of this node, and no metadata leader decides between the two.
    Superseded,
}

/// What a node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Continue,
    /// No answer has come, so the last decision stands.
    Undecided,
    Wait(Obstacle),
    Stop(Fenced),
}

impl MemberStatus {
    /// Returns what the catalog says about an incarnation. 0 stands for an empty directory.
    pub fn of(catalog: &Catalog, node: NodeId, incarnation: u64) -> MemberStatus {
        if incarnation == 0 {
            return MemberStatus::Current;
        }

        match catalog.ending(node, incarnation) {
            Some(Ending::Removed) => MemberStatus::Removed,
            Some(Ending::Barred) => MemberStatus::Barred,
            Some(Ending::Replaced) => MemberStatus::Replaced,
            None => MemberStatus::Current,
        }
    }

    /// Whether the incarnation has ended for good.
    pub fn is_final(self) -> bool {
        matches!(self, MemberStatus::Removed | MemberStatus::Barred)
    }

    /// Whether a node with this status and this symptom has to ask the metadata leader for a verdict.
    pub fn needs_verdict(self, lost: Option<LostEntries>) -> bool {
        self == MemberStatus::Replaced || (self == MemberStatus::Current && lost.is_some())
    }
}

impl LostEntries {
    /// Returns the symptom, if that is why a leader's message was dropped. A leader commits only what a follower has
    /// acknowledged, so the follower must have had those entries once.
    pub fn of(group: GroupUid, leader: NodeId, reason: InvalidMessage) -> Option<LostEntries> {
        let has_diverged = match reason {
            InvalidMessage::CommitBeyondLog { .. } => false,
            InvalidMessage::Diverged { .. } => true,
            _ => return None,
        };
        Some(LostEntries {
            group,
            leader,
            has_diverged,
        })
    }

    /// Whether the other nodes have lost metadata entries that this one has applied. They may then have given the id of a
    /// local Raft group to another partition, so only the metadata group may take their messages.
    pub fn makes_group_ids_ambiguous(self) -> bool {
        self.group == GroupUid::META && self.has_diverged
    }
}

/// Whether a node has an identity that has outlived its log. With an empty log it would vote as its old self.
/// `is_new` says that the directory has never had a log.
pub fn has_lost_its_log(incarnation: u64, has_log: bool, is_new: bool) -> bool {
    incarnation > 0 && !has_log && !is_new
}

/// `verdict` is `None` if none was needed, or if no metadata leader has answered.
pub fn decide(
    status: MemberStatus,
    lost: Option<LostEntries>,
    verdict: Option<RollbackVerdict>,
) -> Decision {
    let is_replaced = status == MemberStatus::Replaced;
    let has_diverged = lost.is_some_and(|lost| lost.has_diverged);
    match status {
        MemberStatus::InUse => return Decision::Stop(Fenced::IdInUse),
        MemberStatus::Removed => return Decision::Stop(Fenced::Removed),
        MemberStatus::Barred => return Decision::Stop(Fenced::Barred),
        MemberStatus::Current if lost.is_none() => return Decision::Continue,
        MemberStatus::Current | MemberStatus::Replaced | MemberStatus::Undecided => {}
    }

    match verdict {
        Some(RollbackVerdict::Rejoin) => Decision::Stop(Fenced::RolledBack),
        Some(RollbackVerdict::NoMajority(group)) if has_diverged => {
            Decision::Wait(Obstacle::Diverged(Some(group)))
        }
        _ if has_diverged => Decision::Wait(Obstacle::Diverged(None)),
        Some(RollbackVerdict::NoMajority(group)) if is_replaced => {
            Decision::Wait(Obstacle::NeedsOtherDirectory(group))
        }
        Some(RollbackVerdict::NoMajority(_)) => Decision::Stop(Fenced::Outdated),
        Some(RollbackVerdict::Unconfirmed) => Decision::Continue,
        None if is_replaced => Decision::Wait(Obstacle::Superseded),
        None => Decision::Undecided,
    }
}
