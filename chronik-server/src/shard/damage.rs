//! Tracks which replicas have damaged entries on disk, on this node and on others.
//!
//! Local damage is reported by whichever thread fails to read an entry, and reaches the shard as a WAL event. Other
//! nodes broadcast theirs. Elections, reads and the repair queue consult this list.
//!
//! A damaged replica still replicates and votes. It is out of the ISR, serves no follower fetches, and leads only while
//! no intact replica can. The mark ends when the damaged entries are replaced or leave the log, or the process
//! restarts.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::repair::RepairState;
use chronik_wal::{Damage, FileId, Index};
use tracing::{error, info};

use super::event::DamagedFile;
use super::replica::ReplicaTable;
use crate::telemetry::metrics::Metrics;

#[derive(Debug, Default)]
pub(crate) struct DamagedReplicas {
    local: BTreeMap<GroupUid, BTreeMap<FileId, DamagedFile>>,
    /// What each of the other nodes reported last.
    remote: BTreeMap<NodeId, BTreeSet<GroupUid>>,
}

impl DamagedReplicas {
    /// Damage in the local replica of a group, if any was found.
    pub(crate) fn local(&self, group: GroupUid) -> Option<&Damage> {
        self.files(group).next().map(|file| &file.damage)
    }

    pub(crate) fn files(&self, group: GroupUid) -> impl Iterator<Item = &DamagedFile> {
        self.local
            .get(&group)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub(crate) fn local_groups(&self) -> Vec<GroupUid> {
        self.local.keys().copied().collect()
    }

    /// The highest index that the local replica is known to be unable to send to a follower.
    pub(crate) fn last_damaged_index(&self, group: GroupUid) -> Option<u64> {
        self.files(group).map(|file| file.damage.last_index).max()
    }

    /// Whether another node reported its replica of a group as damaged.
    pub(crate) fn is_damaged_on(&self, node: NodeId, group: GroupUid) -> bool {
        let groups = self.remote.get(&node);
        groups.is_some_and(|groups| groups.contains(&group))
    }

    /// Replaces the list of another node's damaged replicas. Returns the groups that have entered or left it.
    pub(crate) fn set_remote(&mut self, node: NodeId, groups: Vec<GroupUid>) -> Vec<GroupUid> {
        let known = self.remote.entry(node).or_default();
        let before = std::mem::replace(known, groups.into_iter().collect());
        before.symmetric_difference(known).copied().collect()
    }

    /// Records damage that a read, a move to cold files, compaction or the scrubber has found. Returns whether it is
    /// new, which means that it is the group's first damage in that file.
    pub(crate) fn record(
        &mut self,
        group: GroupUid,
        damage: &Damage,
        replicas: &ReplicaTable,
        index: &Index,
        metrics: &Metrics,
    ) -> bool {
        // The entries may have been trimmed or replaced since the read was planned.
        let Some(located) = index.locate(group.0, damage) else {
            return false;
        };
        if !self.insert_local(group, located) {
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
            "damaged data on disk is not served; {name} is repaired if there is an intact copy; check the disk, and see `chronikctl doctor`"
        );
        metrics.wal.damage_found.increment();
        self.update_gauges(metrics);
        true
    }

    /// Records how an attempt to repair a file ended.
    pub(crate) fn set_state(
        &mut self,
        group: GroupUid,
        id: FileId,
        state: RepairState,
        replicas: &ReplicaTable,
    ) {
        let files = self.local.get_mut(&group);
        let Some(file) = files.and_then(|files| files.get_mut(&id)) else {
            return;
        };
        if file.state == state {
            return;
        }

        let name = replicas.name(group).to_string();
        let path = file.damage.path.display();
        let summary = state.describe(&name);
        if state.is_lost() {
            error!(partition = %name, file = %path, "no replica has an intact copy: {summary}")
        } else {
            info!(partition = %name, file = %path, "still damaged: {summary}");
        }

        file.state = state;
    }

    /// Forgets the damage that a repair, retention, a deletion or a reassignment has removed from this node. The group
    /// that is being repaired keeps its damage until that repair ends. Returns the groups whose replica is intact
    /// again.
    pub(crate) fn clear_removed(
        &mut self,
        repairing: Option<GroupUid>,
        replicas: &ReplicaTable,
        index: &Index,
        metrics: &Metrics,
    ) -> Vec<GroupUid> {
        let intact = self.retain_local(|group, damage| {
            repairing == Some(group) || index.locate(group.0, damage).is_some()
        });
        for group in &intact {
            info!(partition = %replicas.name(*group), "the damaged entries are no longer part of the log");
        }
        self.update_gauges(metrics);
        intact
    }

    fn update_gauges(&self, metrics: &Metrics) {
        metrics.wal.damaged_replicas.set_len(self.local.len());
        let files = self.local.values().flat_map(BTreeMap::values);
        let lost = files.filter(|file| file.state.is_lost());
        metrics.repair.unrepairable.set_len(lost.count());
    }

    /// Returns whether it is the first damage of this group in this file.
    fn insert_local(&mut self, group: GroupUid, damage: Damage) -> bool {
        let files = self.local.entry(group).or_default();
        let Some(known) = files.get_mut(&damage.file) else {
            files.insert(
                damage.file,
                DamagedFile {
                    damage,
                    state: RepairState::Repairing,
                },
            );
            return true;
        };

        if damage.last_index > known.damage.last_index {
            known.damage = damage;
        }
        false
    }

    /// Keeps the damage that is still part of a log, and returns the groups that have none left.
    fn retain_local(&mut self, is_in_log: impl Fn(GroupUid, &Damage) -> bool) -> Vec<GroupUid> {
        let mut intact = Vec::new();
        self.local.retain(|group, files| {
            files.retain(|_, file| is_in_log(*group, &file.damage));
            if files.is_empty() {
                intact.push(*group);
            }
            !files.is_empty()
        });
        intact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    fn damage(segment: u32, index: u64) -> Damage {
        Damage {
            index,
            last_index: index,
            first_offset: 0,
            next_offset: u64::MAX,
            file: FileId::Segment(segment),
            path: Default::default(),
            position: 0,
            reason: String::new(),
        }
    }

    #[test]
    fn a_file_is_reported_once_and_a_replica_is_damaged_until_its_last_damage_is_removed() {
        let mut damaged = DamagedReplicas::default();
        assert!(damaged.insert_local(GROUP, damage(1, 3)));
        assert!(damaged.insert_local(GROUP, damage(2, 5)));
        assert!(!damaged.insert_local(GROUP, damage(2, 9)));
        assert!(!damaged.insert_local(GROUP, damage(2, 5)));
        assert_eq!(damaged.last_damaged_index(GROUP), Some(9));
        assert_eq!(damaged.retain_local(|_, damage| damage.index > 5), []);
        assert_eq!(damaged.retain_local(|_, damage| damage.index > 9), [GROUP]);
        assert_eq!(damaged.local(GROUP), None);
    }
}
