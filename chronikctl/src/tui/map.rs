//! The state of every partition, for the overview's map.

use std::collections::{HashMap, HashSet};

use chronik_admin::v1::RaftGroup;

use super::data::Data;

/// In order of severity: a cell that stands for several partitions shows the last that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    InSync,
    Reassigning,
    UnderReplicated,
    NewLeader,
    Offline,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tile {
    pub(crate) condition: Condition,
    pub(crate) leader: Option<u64>,
    /// The position in the polled Raft groups.
    pub(crate) group: usize,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionMap {
    /// Each topic's partitions, internal topics last.
    pub(crate) topics: Vec<(String, Vec<Tile>)>,
    /// By Raft group ID: the last known leader, and when it replaced another.
    leaders: HashMap<u64, (u64, Option<u64>)>,
}

/// How long a partition is marked after its leader has changed.
const NEW_LEADER_MS: u64 = 10_000;

impl PartitionMap {
    pub(crate) fn record(&mut self, data: &Data) {
        let operations = data.operations.operations.iter();
        let moving = operations.flat_map(|operation| &operation.reassignments);
        let moving: HashSet<&str> = moving
            .map(|reassignment| reassignment.group.as_str())
            .collect();
        let before = std::mem::take(&mut self.leaders);
        let mut topics: HashMap<&str, Vec<Tile>> = HashMap::new();
        for (at, group) in data.raft.groups.iter().enumerate() {
            let Some((topic, _)) = group.name.rsplit_once('/') else {
                continue;
            };

            let leader = match (before.get(&group.group_id).copied(), group.leader) {
                (Some((old, _)), Some(new)) if old != new => Some((new, Some(data.at_ms))),
                (None, Some(new)) => Some((new, None)),
                (known, _) => known,
            };
            self.leaders
                .extend(leader.map(|leader| (group.group_id, leader)));

            let changed_ms = leader.and_then(|(_, changed_ms)| changed_ms);
            let is_new =
                changed_ms.is_some_and(|changed_ms| data.at_ms < changed_ms + NEW_LEADER_MS);
            topics.entry(topic).or_default().push(Tile {
                condition: assess(group, is_new, moving.contains(group.name.as_str())),
                leader: group.leader,
                group: at,
            });
        }

        let topics = topics
            .into_iter()
            .map(|(name, tiles)| (name.to_owned(), tiles));
        self.topics = topics.collect();
        self.topics.sort_unstable_by(|(first, _), (second, _)| {
            (first.starts_with("__"), first).cmp(&(second.starts_with("__"), second))
        });
    }

    pub(crate) fn tiles(&self) -> impl Iterator<Item = &Tile> {
        self.topics.iter().flat_map(|(_, tiles)| tiles)
    }
}

fn assess(group: &RaftGroup, has_new_leader: bool, is_moving: bool) -> Condition {
    match group.leader {
        None => Condition::Offline,
        Some(_) if has_new_leader => Condition::NewLeader,
        Some(_) if !group.problems.is_empty() => Condition::UnderReplicated,
        Some(_) if is_moving => Condition::Reassigning,
        Some(_) => Condition::InSync,
    }
}
