//! Replicas whose log is damaged on disk, on this node and on others.
//!
//! A damaged replica still replicates and votes. It is out of the ISR, serves no follower fetches, and leads only while no
//! sound replica can. The mark ends when the damaged entries leave the log or the process restarts.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::ids::{GroupUid, NodeId};
use chronik_wal::Damage;
use tracing::{error, info};

use super::shard::Shard;

#[derive(Debug, Default)]
pub(super) struct DamagedReplicas {
    /// For each damaged file of a local replica, the damaged entry with the highest index.
    local: BTreeMap<GroupUid, Vec<Damage>>,
    /// What each of the other nodes reported last.
    remote: BTreeMap<NodeId, BTreeSet<GroupUid>>,
}

impl DamagedReplicas {
    /// Damage in the local replica of a group, if any was found.
    pub(super) fn local(&self, group: GroupUid) -> Option<&Damage> {
        self.local.get(&group)?.first()
    }

    pub(super) fn local_groups(&self) -> Vec<GroupUid> {
        self.local.keys().copied().collect()
    }

    /// The highest index that the local replica is known to be unable to send to a follower.
    pub(super) fn last_damaged_index(&self, group: GroupUid) -> Option<u64> {
        let found = self.local.get(&group)?;
        found.iter().map(|damage| damage.index).max()
    }

    /// Whether another node reported its replica of a group as damaged.
    pub(super) fn is_damaged_on(&self, node: NodeId, group: GroupUid) -> bool {
        let groups = self.remote.get(&node);
        groups.is_some_and(|groups| groups.contains(&group))
    }

    pub(super) fn set_remote(&mut self, node: NodeId, groups: Vec<GroupUid>) {
        self.remote.insert(node, groups.into_iter().collect());
    }

    /// Returns whether it is the first damage of this group in this file.
    fn insert_local(&mut self, group: GroupUid, damage: &Damage) -> bool {
        let found = self.local.entry(group).or_default();
        let Some(known) = found.iter_mut().find(|known| known.path == damage.path) else {
            found.push(damage.clone());
            return true;
        };
        if damage.index > known.index {
            known.clone_from(damage);
        }
        false
    }

    /// Keeps the damage that is still part of a log, and returns the groups that have none left.
    fn retain_local(&mut self, is_in_log: impl Fn(GroupUid, &Damage) -> bool) -> Vec<GroupUid> {
        let mut sound = Vec::new();
        self.local.retain(|group, found| {
            found.retain(|damage| is_in_log(*group, damage));
            sound.extend(found.is_empty().then_some(*group));
            !found.is_empty()
        });
        sound
    }
}

impl Shard {
    /// A read, defragmentation or compaction found a damaged entry.
    pub(super) fn record_damage(&mut self, group: GroupUid, damage: &Damage) {
        // The entry may have been trimmed or replaced since the read was planned.
        let is_in_log = self
            .index
            .is_in_segment(group.0, damage.index, damage.segment);
        if !is_in_log || !self.damaged.insert_local(group, damage) {
            return;
        }
        let (topic, partition) = self.topic_partition(group).unzip();
        error!(
            topic,
            partition,
            %group,
            file = %damage.path.display(),
            position = damage.position,
            reason = damage.reason,
            "damaged data on disk is not served; leadership moves to a sound replica if there is one; see `chronikctl doctor`"
        );
        self.metrics.wal.damage_found.increment();
        self.publish_damage();
    }

    /// Forgets damage that retention, a deletion or a reassignment has removed from this node.
    pub(super) fn forget_removed_damage(&mut self) {
        let index = &self.index;
        let sound = self.damaged.retain_local(|group, damage| {
            index.is_in_segment(group.0, damage.index, damage.segment)
        });
        for group in &sound {
            info!(%group, "the damaged entries are no longer part of the log");
        }
        if !sound.is_empty() {
            self.publish_damage();
        }
    }

    fn publish_damage(&self) {
        let replicas = &self.metrics.wal.damaged_replicas;
        replicas.set_len(self.damaged.local.len());
        self.announce_eligibility();
    }

    /// None for the metadata group.
    fn topic_partition(&self, group: GroupUid) -> Option<(&str, usize)> {
        self.meta()?.catalog.topics.values().find_map(|topic| {
            let mut partitions = topic.partitions.iter();
            let partition = partitions.position(|partition| partition.group == group)?;
            Some((&*topic.name, partition))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    fn damage(file: &str, index: u64) -> Damage {
        Damage {
            index,
            segment: 1,
            path: file.into(),
            position: 0,
            reason: String::new(),
        }
    }

    #[test]
    fn a_file_is_reported_once_and_a_replica_is_damaged_until_its_last_damage_is_trimmed() {
        let mut damaged = DamagedReplicas::default();
        assert!(damaged.insert_local(GROUP, &damage("1.idx", 3)));
        assert!(damaged.insert_local(GROUP, &damage("1.seg", 5)));
        assert!(!damaged.insert_local(GROUP, &damage("1.seg", 9)));
        assert!(!damaged.insert_local(GROUP, &damage("1.seg", 5)));
        assert_eq!(damaged.last_damaged_index(GROUP), Some(9));
        assert_eq!(damaged.retain_local(|_, damage| damage.index > 5), []);
        assert_eq!(damaged.retain_local(|_, damage| damage.index > 9), [GROUP]);
        assert_eq!(damaged.local(GROUP), None);
    }
}
