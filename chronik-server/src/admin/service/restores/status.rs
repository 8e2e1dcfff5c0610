//! Sums up what the nodes report about their replicas of restored topics.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{NodeRestores, ReplicaRestoreStatus, TopicRestoreStatus};
use chronik_core::catalog::{Partition, RestorePhase, RestoreSource, Topic, TopicRestore};
use chronik_core::ids::NodeId;

pub(super) const PLANNED: &str = "planned";
pub(super) const COPYING: &str = "copying";
pub(super) const DOWNLOADING: &str = "downloading";
const RESTORED: &str = "restored";
const STUCK: &str = "stuck";
const MAX_PROBLEMS_PER_TOPIC: usize = 8;

#[derive(Default)]
pub(super) struct Survey {
    /// By Raft group.
    replicas: BTreeMap<u64, Vec<ReplicaRestoreStatus>>,
    offsets_problem: Option<String>,
    unreachable: Vec<NodeId>,
}

impl Survey {
    pub(super) fn add_report(&mut self, report: NodeRestores) {
        for replica in report.replicas {
            self.replicas
                .entry(replica.group_id)
                .or_default()
                .push(replica);
        }
        if report.offsets_problem.is_some() {
            self.offsets_problem = report.offsets_problem;
        }
    }

    pub(super) fn add_unreachable(&mut self, node: NodeId) {
        self.unreachable.push(node);
    }

    pub(super) fn unreachable_nodes(&self) -> Vec<u64> {
        self.unreachable.iter().map(|node| node.0).collect()
    }

    /// Whether every partition has committed the entry that names its objects.
    pub(super) fn is_copied(&self, topic: &Topic) -> bool {
        topic.partitions.iter().all(|partition| {
            self.leader_of(partition)
                .is_some_and(|leader| !leader.awaits_restore)
        })
    }

    /// `vanished` are the backups that their addresses no longer have.
    pub(super) fn describe_topic(
        &self,
        topic: &Topic,
        vanished: &BTreeSet<RestoreSource>,
    ) -> Option<TopicRestoreStatus> {
        let restore = topic.restore.as_ref()?;
        let mut status = describe_source(&topic.name, restore, COPYING);
        if restore.phase == RestorePhase::Offsets {
            status.problems.extend(self.offsets_problem.clone());
        }

        let mut has_waiting_replica = false;
        for (number, partition) in topic.partitions.iter().take(restore.logs.len()).enumerate() {
            // The leadership may have moved since a replica copied the objects.
            let replicas = self.replicas_of(partition);
            let copied_bytes = replicas.iter().map(|replica| replica.copied_bytes).max();
            status.copied_bytes += copied_bytes.unwrap_or(0);
            for replica in replicas {
                status.backfill_bytes += replica.backfill_bytes;
                has_waiting_replica |= replica.awaits_restore;
                if let Some(problem) = &replica.problem {
                    status
                        .problems
                        .push(format!("{}/{number}: {problem}", topic.name));
                }
            }

            match self.leader_of(partition) {
                Some(leader) if !leader.awaits_restore => status.restored_partitions += 1,
                Some(leader) if leader.is_damaged && !restore.skips_damaged => {
                    status.damaged_partitions += 1
                }
                None if topic.is_restoring() => status
                    .problems
                    .push(format!("{}/{number} has no leader", topic.name)),
                _ => {}
            }
            status.problems.truncate(MAX_PROBLEMS_PER_TOPIC);
        }

        // What has been read of the backup may suffice, so only a failed step shows that the restore is stuck.
        if topic.is_restoring() && vanished.contains(&restore.source) {
            if self.has_failed_step(topic) {
                status.phase = STUCK.to_owned();
            }
            let source = &restore.source;
            status.problems = vec![format!(
                "{}: backup {} at {} has expired or was deleted; delete the topic, and restore it from another backup",
                topic.name, source.backup_id, source.address
            )];
        }

        if !topic.is_restoring() {
            let is_downloading = has_waiting_replica || status.backfill_bytes > 0;
            let phase = if is_downloading {
                DOWNLOADING
            } else {
                RESTORED
            };
            status.phase = phase.to_owned();
            status.restored_partitions = status.partitions;
            status.copied_bytes = status.bytes;
        }
        Some(status)
    }

    fn has_failed_step(&self, topic: &Topic) -> bool {
        let lacks_offsets =
            topic.restore_phase() == RestorePhase::Offsets && self.offsets_problem.is_some();
        let lacks_records = topic.partitions.iter().any(|partition| {
            self.leader_of(partition)
                .is_some_and(|leader| leader.is_damaged)
        });
        lacks_offsets || lacks_records
    }

    fn replicas_of(&self, partition: &Partition) -> &[ReplicaRestoreStatus] {
        match self.replicas.get(&partition.group.0) {
            Some(replicas) => replicas,
            None => &[],
        }
    }

    /// Of two replicas that claim to lead, the one that is further counts.
    fn leader_of(&self, partition: &Partition) -> Option<&ReplicaRestoreStatus> {
        self.replicas_of(partition)
            .iter()
            .filter(|replica| replica.is_leader)
            .min_by_key(|replica| replica.awaits_restore)
    }
}

/// Describes a restore without its progress.
pub(super) fn describe_source(
    name: &str,
    restore: &TopicRestore,
    phase: &str,
) -> TopicRestoreStatus {
    TopicRestoreStatus {
        topic: name.to_owned(),
        source_topic: restore.source_name.clone(),
        address: restore.source.address.clone(),
        backup_id: restore.source.backup_id,
        phase: phase.to_owned(),
        partitions: restore.logs.len() as u64,
        bytes: restore.bytes,
        ..TopicRestoreStatus::default()
    }
}
