//! What the planner knows about a cluster: where the replicas are, how large and how busy they are, and the free space.

use std::collections::BTreeMap;

pub type NodeId = u64;

/// A plan keeps every disk below this usage, also while both the old and the new copies exist.
pub const MAX_DISK_PERCENT: u64 = 85;

/// The current replica assignment of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Nodes that may get replicas, with their racks.
    pub nodes: BTreeMap<NodeId, Option<String>>,
    /// The racks of the other nodes, whose replicas still count for the spread of a partition.
    pub other_racks: BTreeMap<NodeId, Option<String>>,
    pub partitions: Vec<Assignment>,
    /// For the topics that prefer zones, each node's position in them. No leader moves to a later one.
    pub zone_ranks: BTreeMap<(usize, NodeId), usize>,
    /// A node whose disk is unknown takes any number of bytes.
    pub disks: BTreeMap<NodeId, DiskSpace>,
    /// The cluster evens out the number of preferred leaders by itself, and would undo a plan that makes it uneven.
    pub keeps_leader_counts: bool,
}

/// A partition and the nodes that hold it, the preferred leader first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// Any number that is unique in the layout.
    pub id: u64,
    /// Partitions of one topic are kept apart where that costs nothing.
    pub topic: usize,
    pub replicas: Vec<NodeId>,
    /// Already being reassigned: it counts as being on its target nodes, and is left out of the plan.
    pub is_reassigning: bool,
    /// Counts towards the load of its nodes, but only a drain may change it.
    pub is_fixed: bool,
    /// The size of one replica; zero if unknown.
    pub bytes: u64,
    /// The bytes per second that clients write to its leader.
    pub traffic: u64,
}

/// A change of a partition's replicas or preferred leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// That of the [`Assignment`].
    pub id: u64,
    pub from: Vec<NodeId>,
    pub to: Vec<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub used_percent: u64,
    pub available_bytes: u64,
}

/// One node's part of the cluster's load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    pub replicas: usize,
    /// The partitions whose preferred leader it is.
    pub leaders: usize,
    pub bytes: u64,
    /// The traffic of the partitions whose preferred leader it is.
    pub traffic: u64,
}

impl Layout {
    /// Returns the share of every node that has replicas or may get some.
    pub fn shares(&self) -> BTreeMap<NodeId, Share> {
        let mut shares: BTreeMap<NodeId, Share> = self
            .nodes
            .keys()
            .map(|node| (*node, Share::default()))
            .collect();
        for assignment in &self.partitions {
            for (position, node) in assignment.replicas.iter().enumerate() {
                let share = shares.entry(*node).or_default();
                share.replicas += 1;
                share.bytes += assignment.bytes;
                if position == 0 {
                    share.leaders += 1;
                    share.traffic += assignment.traffic;
                }
            }
        }
        shares
    }

    /// The layout once all changes are done.
    #[must_use]
    pub fn after(&self, changes: &[Change]) -> Layout {
        let wanted: BTreeMap<u64, &Change> =
            changes.iter().map(|change| (change.id, change)).collect();
        let mut layout = self.clone();
        for assignment in &mut layout.partitions {
            if let Some(change) = wanted.get(&assignment.id) {
                assignment.replicas = change.to.clone();
            }
        }

        layout
    }
}

impl Assignment {
    pub(super) fn is_movable(&self) -> bool {
        !self.is_reassigning && !self.is_fixed
    }
}

impl Change {
    /// The nodes that get a new replica.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.to
            .iter()
            .copied()
            .filter(|node| !self.from.contains(node))
    }

    /// Replicas that have to be copied.
    pub fn copies(&self) -> usize {
        self.targets().count()
    }
}

impl DiskSpace {
    /// The usage after this many more bytes, rounded up. It exceeds 100 if they do not fit.
    pub fn percent_with(self, bytes: u64) -> u64 {
        self.used_percent
            .saturating_add(bytes.div_ceil(self.bytes_per_percent()))
    }

    /// Whether the disk stays below [`MAX_DISK_PERCENT`] with this many more bytes.
    pub fn has_room_for(self, bytes: u64) -> bool {
        self.percent_with(bytes) < MAX_DISK_PERCENT
    }

    fn bytes_per_percent(self) -> u64 {
        let free_percent = 100_u64.saturating_sub(self.used_percent).max(1);
        (self.available_bytes / free_percent).max(1)
    }
}
