//! The state of every partition, for the overview's map.

use std::collections::{HashMap, HashSet};

use crate::cluster::{Cluster, NodeId, Partition};

/// In order of severity: a cell that stands for several partitions shows the last that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    InSync,
    Reassigning,
    NewLeader,
    UnderReplicated,
    Offline,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tile {
    pub(crate) index: i32,
    pub(crate) condition: Condition,
    /// For an offline partition, the last leader that it had.
    pub(crate) leader: Option<NodeId>,
    /// The symbol of a new leader hides this condition for a while, but the legend counts it, as the verdict does.
    is_under_replicated: bool,
    /// Until this time, the leader counts as new.
    new_until_ms: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct TopicTiles {
    pub(crate) name: String,
    pub(crate) tiles: Vec<Tile>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionMap {
    /// By name, internal topics last.
    pub(crate) topics: Vec<TopicTiles>,
}

/// How long a partition is marked after its leader has changed.
const NEW_LEADER_MS: u64 = 10_000;

impl PartitionMap {
    pub(crate) fn record(&mut self, cluster: &Cluster) {
        let reassignments = cluster.reassignments.known().into_iter().flatten();
        let moving: HashSet<(&str, i32)> = reassignments
            .map(|reassignment| (reassignment.topic.as_str(), reassignment.partition))
            .collect();
        let before: HashMap<String, Vec<Tile>> = self
            .topics
            .drain(..)
            .map(|topic| (topic.name, topic.tiles))
            .collect();

        let mut topics: Vec<_> = cluster.topics.iter().collect();
        topics.sort_by_key(|topic| topic.is_internal);
        for topic in topics {
            let earlier = before.get(&topic.name).map_or(&[][..], Vec::as_slice);
            let tiles = topic.partitions.iter().enumerate().map(|(at, partition)| {
                let is_moving = moving.contains(&(topic.name.as_str(), partition.index));
                create_tile(partition, earlier.get(at), is_moving, cluster.at_ms)
            });
            self.topics.push(TopicTiles {
                name: topic.name.clone(),
                tiles: tiles.collect(),
            });
        }
    }

    pub(crate) fn count(&self, condition: Condition) -> usize {
        let tiles = self.topics.iter().flat_map(|topic| &topic.tiles);
        if condition == Condition::UnderReplicated {
            return tiles.filter(|tile| tile.is_under_replicated).count();
        }
        tiles.filter(|tile| tile.condition == condition).count()
    }
}

fn create_tile(partition: &Partition, before: Option<&Tile>, is_moving: bool, now_ms: u64) -> Tile {
    let previous_leader = before.and_then(|tile| tile.leader);
    let leader = partition.leader.or(previous_leader);
    let new_until_ms = if previous_leader.is_some() && previous_leader != leader {
        now_ms + NEW_LEADER_MS
    } else {
        before.map_or(0, |tile| tile.new_until_ms)
    };

    let condition = if partition.leader.is_none() {
        Condition::Offline
    } else if now_ms < new_until_ms {
        Condition::NewLeader
    } else if is_moving {
        // The new replica of a reassignment is expected to be out of sync.
        Condition::Reassigning
    } else if partition.is_under_replicated() {
        Condition::UnderReplicated
    } else {
        Condition::InSync
    };

    Tile {
        index: partition.index,
        condition,
        leader,
        is_under_replicated: partition.leader.is_some()
            && !is_moving
            && partition.is_under_replicated(),
        new_until_ms,
    }
}
