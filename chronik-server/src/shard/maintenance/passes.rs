//! Cursors for periodic work that has to go through many replicas, and may visit only a few in each tick.
//!
//! The limits are per node, and each shard takes its share of them.

use std::collections::BTreeSet;

use chronik_core::catalog::Topic;
use chronik_core::ids::GroupUid;

use crate::shard::replica::ReplicaTable;

/// A pass over all replicas of a shard.
#[derive(Default)]
pub(crate) struct FullPass {
    /// The last group that was returned, or `None` between two passes.
    last: Option<GroupUid>,
}

/// A pass over the replicas of some topics. It is only a cursor, and unrelated to a compaction pass over one log.
#[derive(Default)]
pub(crate) struct TopicPass {
    /// The version of the catalog from which `selected` was taken.
    version: Option<u64>,
    /// This shard's partitions of the selected topics. It is computed again only when the catalog has changed.
    selected: BTreeSet<GroupUid>,
    /// The groups that the current pass has yet to return.
    left: BTreeSet<GroupUid>,
}

/// Replicas of a node per step of a [`TopicPass`].
const TOPIC_STEP: usize = 256;

impl FullPass {
    pub(crate) fn is_running(&self) -> bool {
        self.last.is_some()
    }

    /// Returns this shard's share of `count` groups. After the last group, the next call begins another pass.
    pub(crate) fn step(&mut self, replicas: &ReplicaTable, count: usize) -> Vec<GroupUid> {
        let count = replicas.shard().share(count);
        let groups: Vec<GroupUid> = replicas.groups_after(self.last).take(count).collect();
        // If there were fewer groups than requested, the pass has ended.
        self.last = groups.get(count - 1).copied();
        groups
    }
}

impl TopicPass {
    pub(crate) fn is_running(&self) -> bool {
        !self.left.is_empty()
    }

    /// Begins a pass over the selected topics, and over the `known` groups, whose topics may no longer be selected.
    pub(crate) fn begin(
        &mut self,
        replicas: &ReplicaTable,
        is_selected: impl Fn(&Topic) -> bool,
        known: impl Iterator<Item = GroupUid>,
    ) {
        if let Some(catalog) = replicas.catalog()
            && self.version != Some(catalog.version)
        {
            self.version = Some(catalog.version);
            let topics = catalog.topics.values().filter(|topic| is_selected(topic));
            let groups = topics
                .flat_map(|topic| &topic.partitions)
                .map(|partition| partition.group);
            self.selected = groups
                .filter(|group| replicas.shard().owns(*group))
                .collect();
        }
        self.left = self.selected.iter().copied().chain(known).collect();
    }

    /// Returns the next groups that have a replica here.
    pub(crate) fn step(&mut self, replicas: &ReplicaTable) -> Vec<GroupUid> {
        let groups = std::iter::from_fn(|| self.left.pop_first());
        let local = groups.filter(|group| replicas.contains(*group));
        local.take(replicas.shard().share(TOPIC_STEP)).collect()
    }
}
