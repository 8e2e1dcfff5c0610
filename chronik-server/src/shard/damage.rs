//! Replicas whose log is damaged on disk, on this node and on others.
//!
//! A damaged replica still replicates and votes. It is out of the ISR, serves no follower fetches, and leads only while no
//! intact replica can. The mark ends when the damaged entries leave the log or the process restarts.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::ids::{GroupUid, NodeId};
use chronik_wal::{Damage, Index};
use tracing::{error, info};

use super::replica::ReplicaTable;
use crate::telemetry::metrics::Metrics;

#[derive(Debug, Default)]
pub(crate) struct DamagedReplicas {
    /// For each damaged file of a local replica, the damaged entry with the highest index.
    local: BTreeMap<GroupUid, Vec<Damage>>,
    /// What each of the other nodes reported last.
    remote: BTreeMap<NodeId, BTreeSet<GroupUid>>,
}

impl DamagedReplicas {
    /// Damage in the local replica of a group, if any was found.
    pub(crate) fn local(&self, group: GroupUid) -> Option<&Damage> {
        self.local.get(&group)?.first()
    }

    pub(crate) fn local_groups(&self) -> Vec<GroupUid> {
        self.local.keys().copied().collect()
    }

    /// The highest index that the local replica is known to be unable to send to a follower.
    pub(crate) fn last_damaged_index(&self, group: GroupUid) -> Option<u64> {
        let found = self.local.get(&group)?;
        found.iter().map(|damage| damage.index).max()
    }

    /// Whether another node reported its replica of a group as damaged.
    pub(crate) fn is_damaged_on(&self, node: NodeId, group: GroupUid) -> bool {
        let groups = self.remote.get(&node);
        groups.is_some_and(|groups| groups.contains(&group))
    }

    pub(crate) fn set_remote(&mut self, node: NodeId, groups: Vec<GroupUid>) {
        self.remote.insert(node, groups.into_iter().collect());
    }

    /// A read, the mover or compaction found a damaged entry. Returns whether that is new.
    pub(crate) fn record(
        &mut self,
        group: GroupUid,
        damage: &Damage,
        replicas: &ReplicaTable,
        index: &Index,
        metrics: &Metrics,
    ) -> bool {
        // The entry may have been trimmed or replaced since the read was planned.
        if index.locate(group.0, damage).is_none() || !self.insert_local(group, damage) {
            return false;
        }
        let name = replicas.name(group);
        let (topic, partition) = name.topic_partition().unzip();
        error!(
            topic,
            partition,
            file = %damage.path.display(),
            position = damage.position,
            reason = damage.reason,
            "damaged data on disk is not served; leadership of {name} moves to an intact replica if there is one; see `chronikctl doctor`"
        );
        metrics.wal.damage_found.increment();
        metrics.wal.damaged_replicas.set_len(self.local.len());
        true
    }

    /// Drops the damage that retention, a deletion or a reassignment has removed from this node. Returns whether a
    /// replica is no longer damaged.
    pub(crate) fn clear_trimmed(
        &mut self,
        replicas: &ReplicaTable,
        index: &Index,
        metrics: &Metrics,
    ) -> bool {
        let intact = self.retain_local(|group, damage| index.locate(group.0, damage).is_some());
        for group in &intact {
            info!(partition = %replicas.name(*group), "the damaged entries are no longer part of the log");
        }
        metrics.wal.damaged_replicas.set_len(self.local.len());
        !intact.is_empty()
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
        let mut intact = Vec::new();
        self.local.retain(|group, found| {
            found.retain(|damage| is_in_log(*group, damage));
            intact.extend(found.is_empty().then_some(*group));
            !found.is_empty()
        });
        intact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    fn damage(file: &str, index: u64) -> Damage {
        Damage {
            index,
            last_index: index,
            first_offset: 0,
            next_offset: u64::MAX,
            file: chronik_wal::FileId::Segment(1),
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
