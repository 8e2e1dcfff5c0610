//! The identifier types of a cluster.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A node of the cluster; its id is unique forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// One Raft group in one incarnation: a topic that is deleted and created again gets new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupUid(pub u64);

/// One incarnation of a node as a member of Raft groups, so that a wiped node is never mistaken for its former self.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

/// A topic in one incarnation, as clients see it (KIP-516).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TopicId(pub [u8; 16]);

/// One life of a cluster. Every bootstrap and every restore of a new cluster chooses a random one.
///
/// An operator may give two clusters the same cluster id, or bootstrap again by accident. Their logs then use the same
/// Raft groups, terms and indexes for different entries, and only this id tells them apart.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct HistoryId(pub [u8; 16]);

/// The cluster that a node belongs to. Nodes exchange Raft messages only if both ids match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterHistory {
    pub cluster_id: Arc<str>,
    pub history_id: HistoryId,
}

/// A point in time, counted in ticks of the owner's clock since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tick(pub u64);

impl GroupUid {
    /// The metadata group: the one Raft group whose uid every node knows from the start.
    pub const META: GroupUid = GroupUid(1);
    /// The first uid used for partitions.
    pub const FIRST_PARTITION: GroupUid = GroupUid(1024);

    /// Assigns the group to one of `count` queues. A plain remainder would fall into step with round-robin placement,
    /// which gives a node the leaders of every n-th uid.
    pub fn spread_over(self, count: usize) -> usize {
        let fraction = self.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        ((fraction * count as u64) >> 32) as usize
    }
}

/// Layout of a replica id, from the lowest bit: the node, its incarnation, the number of times that it rejoined the
/// group.
const INCARNATION_BITS: u32 = 20;
const REMOVAL_COUNT_BITS: u32 = 11;
const _: () = assert!(32 + INCARNATION_BITS + REMOVAL_COUNT_BITS < 64);

impl ReplicaId {
    pub const MAX_REMOVAL_COUNT: u32 = (1 << REMOVAL_COUNT_BITS) - 1;

    /// Incarnations start at 1, so no replica id is 0, which Raft uses for "none".
    pub fn new(node: NodeId, incarnation: u64) -> ReplicaId {
        assert!(
            incarnation > 0 && incarnation < 1 << INCARNATION_BITS && node.0 < 1 << 32,
            "the node id or incarnation does not fit into a replica id"
        );
        ReplicaId(incarnation << 32 | node.0)
    }

    /// Returns the replica id after the node's replica of this group was destroyed the given number of times: a
    /// recreated replica has none of the state that the previous one acknowledged.
    #[must_use]
    pub fn with_removal_count(self, removal_count: u32) -> ReplicaId {
        assert!(
            removal_count < 1 << REMOVAL_COUNT_BITS,
            "the removal count does not fit into a replica id"
        );
        ReplicaId(u64::from(removal_count) << (32 + INCARNATION_BITS) | self.0)
    }

    pub fn node(self) -> NodeId {
        NodeId(self.0 & u64::from(u32::MAX))
    }

    pub fn incarnation(self) -> u64 {
        self.0 >> 32 & ((1 << INCARNATION_BITS) - 1)
    }
}

impl ReplicaId {
    /// How often a replica of its node was destroyed before this one.
    pub fn removal_count(self) -> u32 {
        (self.0 >> (32 + INCARNATION_BITS)) as u32
    }
}

impl TopicId {
    /// What a request carries when it names a topic by name.
    pub const ZERO: TopicId = TopicId([0; 16]);
}

impl HistoryId {
    /// What a catalog or a data directory has for as long as it has no cluster id.
    pub const NONE: HistoryId = HistoryId([0; 16]);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node(), self.incarnation())
    }
}

impl fmt::Display for GroupUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            GroupUid::META => f.write_str("meta"),
            GroupUid(uid) => uid.fmt(f),
        }
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_uuid(&self.0, f)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_uuid(&self.0, f)
    }
}

impl fmt::Display for ClusterHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (history {})", self.cluster_id, self.history_id)
    }
}

fn write_uuid(bytes: &[u8; 16], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for (position, byte) in bytes.iter().enumerate() {
        if matches!(position, 4 | 6 | 8 | 10) {
            f.write_str("-")?;
        }
        write!(f, "{byte:02x}")?;
    }
    Ok(())
}
