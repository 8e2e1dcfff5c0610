//! Has the coordinators commit the offsets that a backup has for restored topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::v1::{OffsetsRestored, RestoreOffsetsRequest, RestoredOffset};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{RestorePhase, RestoreSource, Topic};
use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, MemberRef,
};
use chronik_core::consumer_group::{GroupError, LONG_ID_COPIES_BYTES_MAX};
use chronik_core::ids::TopicId;
use chronik_core::pool::Tenant;
use chronik_core::tier::backup::{CommittedOffset, GroupOffsets};
use futures_util::future::try_join_all;
use tokio::sync::watch;
use tracing::warn;

use super::view_address;
use crate::admin::errors::backup_error;
use crate::admin::fanout::Fanout;
use crate::bucket::Bucket;
use crate::coordinator::CoordinatorHandle;
use crate::limits;
use crate::remote::backups::{BackupError, StoredBackup};

pub(super) struct OffsetRestorer {
    fanout: Arc<Fanout>,
    coordinator: CoordinatorHandle,
    bucket: Bucket,
    /// Why the latest attempt has failed.
    problem: watch::Sender<Option<String>>,
}

/// The topics that come from one backup.
#[derive(Default)]
struct Targets {
    /// By their ids in the backup. Version 0.1.0 gives offsets to a copy too, so a topic may have several names.
    topics: BTreeMap<TopicId, Vec<Arc<Topic>>>,
    /// For some of them, the operator has not given up what is damaged.
    needs_everything: bool,
}

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Each offset may have 4 KiB of metadata.
const OFFSETS_PER_COMMIT: usize = 1024;

impl OffsetRestorer {
    pub(super) fn new(fanout: Arc<Fanout>, coordinator: CoordinatorHandle, bucket: Bucket) -> Self {
        OffsetRestorer {
            fanout,
            coordinator,
            bucket,
            problem: watch::Sender::new(None),
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }

    pub(super) fn forget_problem(&self) {
        self.problem.send_replace(None);
    }

    /// Restores the offsets of those topics that wait for them, and returns the topics that have them now.
    pub(super) async fn restore_topics(&self, topics: &[Arc<Topic>]) -> Vec<TopicId> {
        let mut restored = Vec::new();
        let mut problem = None;
        for (source, targets) in group_by_source(topics) {
            match self.restore_from(&source, &targets).await {
                Ok(()) => restored.extend(targets.topics.values().flatten().map(|topic| topic.id)),
                Err(error) => {
                    problem = Some(format!("consumer offsets: {}", error.message));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }

        self.problem.send_replace(problem);
        restored
    }

    /// Commits the offsets of a group that this node coordinates.
    pub(super) async fn commit_local(
        &self,
        request: RestoreOffsetsRequest,
    ) -> Result<OffsetsRestored, AdminError> {
        let mut partitions = Vec::new();
        for restored in request.offsets {
            partitions.push(CommittedPartition {
                partition: restored.partition,
                offset: restored.offset,
                leader_epoch: -1,
                metadata: restored.metadata,
            });
        }

        let group = request.group;
        let commit = CommitRequest {
            group: group.clone(),
            tenant: Tenant::named(&request.owner),
            member: MemberRef::default(),
            generation: -1,
            retention_ms: None,
            topics: vec![CommittedTopic {
                topic: request.topic,
                partitions,
            }],
        };
        let outcomes = self.coordinator.restore_offsets(commit).await;
        let outcomes = outcomes.map_err(|error| commit_error(&group, error))?;

        let mut partitions = outcomes.into_iter().flat_map(|topic| topic.partitions);
        match partitions.find_map(|(_, error)| error) {
            Some(error) => Err(commit_error(&group, error)),
            None => Ok(OffsetsRestored {}),
        }
    }

    async fn restore_from(
        &self,
        source: &RestoreSource,
        targets: &Targets,
    ) -> Result<(), AdminError> {
        let bucket = view_address(&self.bucket, &source.address)?;
        let backup = StoredBackup::open(&bucket, Some(source.backup_id))
            .await
            .map_err(backup_error)?;

        for section in &backup.root().offsets {
            let groups = match backup.load_offsets(section).await {
                Err(error @ BackupError::Damaged { .. }) if !targets.needs_everything => {
                    warn!(%error, "a restore gives up the offsets of some consumer groups");
                    continue;
                }
                loaded => loaded.map_err(backup_error)?,
            };

            let requests = plan_commits(&groups, targets);
            for chunk in requests.chunks(limits::ADMIN_GROUPS_AT_ONCE) {
                let mut commits = Vec::new();
                for request in chunk {
                    commits.push(self.commit(request.clone()));
                }
                try_join_all(commits).await?;
            }
        }
        Ok(())
    }

    async fn commit(&self, request: RestoreOffsetsRequest) -> Result<OffsetsRestored, AdminError> {
        let found = self.coordinator.find(&request.group).await;
        let node = found.map_err(|error| commit_error(&request.group, error))?;
        if node.id == self.fanout.local_id() {
            self.commit_local(request).await
        } else {
            self.fanout.call(node.id, request, COMMIT_TIMEOUT).await
        }
    }
}

fn group_by_source(topics: &[Arc<Topic>]) -> BTreeMap<RestoreSource, Targets> {
    let mut by_source: BTreeMap<RestoreSource, Targets> = BTreeMap::new();
    for topic in topics {
        if let Some(restore) = &topic.restore
            && restore.phase == RestorePhase::Offsets
        {
            let targets = by_source.entry(restore.source.clone()).or_default();
            targets
                .topics
                .entry(restore.source_id)
                .or_default()
                .push(topic.clone());
            targets.needs_everything |= !restore.skips_damaged;
        }
    }
    by_source
}

fn plan_commits(groups: &[GroupOffsets], targets: &Targets) -> Vec<RestoreOffsetsRequest> {
    let mut requests = Vec::new();
    for group in groups {
        let max_offsets =
            (LONG_ID_COPIES_BYTES_MAX / group.group.len().max(1)).clamp(1, OFFSETS_PER_COMMIT);
        for old in &group.topics {
            for topic in targets.topics.get(&old.topic).into_iter().flatten() {
                for chunk in old.partitions.chunks(max_offsets) {
                    requests.push(RestoreOffsetsRequest {
                        group: group.group.clone(),
                        owner: group.owner.as_str().to_owned(),
                        topic: topic.name.to_string(),
                        offsets: chunk
                            .iter()
                            .filter_map(|old| restore_offset(topic, old))
                            .collect(),
                    });
                }
            }
        }
    }
    requests
}

/// A client may commit any offset. One beyond the restored end would skip the records that are produced next.
fn restore_offset(topic: &Topic, old: &CommittedOffset) -> Option<RestoredOffset> {
    let log = topic.restored_log(usize::try_from(old.partition).ok()?)?;
    Some(RestoredOffset {
        partition: old.partition,
        offset: old.offset.min(log.end_offset),
        metadata: old.metadata.clone(),
    })
}

fn commit_error(group: &str, error: GroupError) -> AdminError {
    AdminError::new(Code::NotReady, format!("group {group}: {error}"))
}
