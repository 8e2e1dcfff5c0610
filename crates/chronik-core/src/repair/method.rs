//! The ways to repair a replica, and when a compacted one may be rebuilt.

use super::RepairState;
use crate::ids::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    /// Replace the damaged entries with those of the peers. In a compacted partition that needs an operator's consent: a
    /// peer may still have a record whose tombstone the others are about to drop.
    Copy,
    /// Trim the metadata log behind a checkpoint of the catalog. A follower that needs the entries gets a snapshot.
    Trim,
    /// Become a new replica, provided that all of this leader's log can be read.
    Rebuild { leader: NodeId },
    /// Nothing can be done now.
    Wait(RepairState),
}

/// Another node that has a replica of the Raft group, or is to get one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    pub is_reachable: bool,
    /// It is a voter and in the ISR.
    pub is_in_sync: bool,
    pub is_damaged: bool,
    pub is_observer: bool,
}

/// A damaged replica of a compacted partition.
#[derive(Clone, Copy, Debug)]
pub struct CompactedReplica<'a> {
    pub peers: &'a [Peer],
    pub leader: Option<NodeId>,
    pub is_reassigning: bool,
    /// The reassignment removes this replica.
    pub is_leaving: bool,
}

impl CompactedReplica<'_> {
    pub fn choose_method(&self) -> Method {
        let delay = |reason: &str| Method::Wait(RepairState::Delayed(reason.to_owned()));
        let mut intact = self
            .peers
            .iter()
            .filter(|peer| peer.is_reachable && peer.is_in_sync && !peer.is_damaged)
            .peekable();
        if intact.peek().is_none() {
            return Method::Copy;
        }
        if self.is_leaving {
            return Method::Wait(RepairState::Rebuilding);
        }
        if self.is_reassigning {
            return delay("the partition is being reassigned");
        }

        let others = || self.peers.iter().filter(|peer| !peer.is_observer);
        if 2 * others().filter(|peer| peer.is_reachable).count() <= others().count() {
            return delay("too few of the other replicas are reachable to go on without this one");
        }

        match intact.find(|peer| Some(peer.node) == self.leader) {
            Some(leader) => Method::Rebuild {
                leader: leader.node,
            },
            None => delay("no intact replica leads yet"),
        }
    }
}
