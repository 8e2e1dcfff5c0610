//! Copies the objects of a backup below the cluster's own prefix, for the partitions that this node leads.
//!
//! A copy is verified before it is stored, and keeps the name of its original. The bucket therefore shows how far a
//! partition is, and a later attempt, on any node, copies only the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::v1::ReplicaRestoreStatus;
use chronik_core::catalog::{RestoreSource, Topic, TopicRestore};
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{Object, ObjectName, Position};
use chronik_core::partition::{Control, RestoredRecords};
use chronik_core::tier::backup::PartitionBackup;
use chronik_records::{BatchHeader, batch};
use chronik_wal::{ObjectBuilder, Row, StoredEntry};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tracing::warn;

use super::view_address;
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError, random};
use crate::remote::backup_damage::{Suspects, UnflaggedBackups};
use crate::remote::backups::{BackupError, RootCache, StoredBackup};
use crate::remote::download_object;
use crate::shard::event::{ControlEvent, ReplicaRestore};
use crate::shard::{Location, ShardRouter, TierEvent, describe_object};

pub(super) struct Copier {
    broker: Broker,
    shard: ShardRouter,
    bucket: Bucket,
    /// Of this cluster's own backups.
    roots: RootCache,
    progress: Mutex<BTreeMap<GroupUid, Progress>>,
}

/// What this process has done for a partition.
#[derive(Clone, Default)]
struct Progress {
    copied_bytes: u64,
    /// Of the latest attempt.
    failure: Option<Failure>,
    /// The records that were given up.
    skipped: Option<String>,
}

#[derive(Clone)]
struct Failure {
    error: CopyError,
    at: Instant,
}

/// A partition to copy.
struct Task {
    group: GroupUid,
    topic_name: Arc<str>,
    number: u32,
    location: Location,
    restore: Arc<TopicRestore>,
}

struct Source {
    bucket: Bucket,
    backup: StoredBackup,
}

#[derive(Clone, Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("{0}")]
    DamagedObjects(String),
    #[error("{0}")]
    Other(String),
    #[error("this node no longer leads the partition")]
    NotLeader,
}

/// Each holds one object in memory.
const CONCURRENT_PARTITIONS: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// An operator may put a damaged object back, but each attempt downloads it again.
const DAMAGE_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The largest entry that a producer can cause too. It has room for about 700,000 objects.
const MAX_ENTRY_BYTES: usize = 64 << 20;

impl Copier {
    pub(super) fn new(broker: Broker, shard: ShardRouter, bucket: Bucket) -> Self {
        Copier {
            broker,
            shard,
            bucket,
            roots: RootCache::default(),
            progress: Mutex::default(),
        }
    }

    /// Describes the local replicas of all `unfinished` restores, and forgets other partitions. Returns `None` if a
    /// shard is stopping or overloaded.
    pub(super) async fn describe_replicas(
        &self,
        unfinished: &[Arc<Topic>],
    ) -> Option<Vec<ReplicaRestoreStatus>> {
        let replicas = self.query_shards(unfinished).await?;
        let mut all_progress = self.lock_progress();
        all_progress.retain(|group, _| replicas.contains_key(group));

        let mut described = Vec::new();
        for (group, replica) in replicas {
            let progress = all_progress.get(&group).cloned().unwrap_or_default();
            let mut status = ReplicaRestoreStatus {
                group_id: group.0,
                is_leader: replica.is_leader,
                awaits_restore: replica.awaits_restore,
                is_damaged: false,
                copied_bytes: progress.copied_bytes,
                backfill_bytes: replica.backfill_bytes,
                problem: replica.backfill_error.or(progress.skipped),
            };
            if replica.is_leader
                && replica.awaits_restore
                && let Some(failure) = progress.failure
            {
                status.is_damaged = failure.error.is_damage();
                status.problem = Some(failure.error.to_string());
            }
            described.push(status);
        }
        Some(described)
    }

    /// Makes one attempt for each partition of these topics that is led here and awaits its restore.
    pub(super) async fn copy_led_partitions(&self, topics: &[Arc<Topic>]) {
        let Some(replicas) = self.query_shards(topics).await else {
            return;
        };

        for (source, tasks) in self.plan_tasks(topics, &replicas) {
            let source = self.open_source(&source).await;
            let mut running = FuturesUnordered::new();
            for task in tasks {
                running.push(self.run_task(task, &source));
                if running.len() >= CONCURRENT_PARTITIONS {
                    running.next().await;
                }
            }
            while running.next().await.is_some() {}
        }
    }

    async fn query_shards(
        &self,
        topics: &[Arc<Topic>],
    ) -> Option<BTreeMap<GroupUid, ReplicaRestore>> {
        let groups: Vec<GroupUid> = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.group)
            .collect();
        let request = |reply| TierEvent::DescribeRestores {
            groups: groups.clone(),
            reply,
        };
        let replicas = self.shard.call_tiering(request).await?.concat();
        Some(
            replicas
                .into_iter()
                .map(|replica| (replica.group, replica))
                .collect(),
        )
    }

    fn plan_tasks(
        &self,
        topics: &[Arc<Topic>],
        replicas: &BTreeMap<GroupUid, ReplicaRestore>,
    ) -> BTreeMap<RestoreSource, Vec<Task>> {
        let mut tasks: BTreeMap<RestoreSource, Vec<Task>> = BTreeMap::new();
        for topic in topics {
            let Some(restore) = &topic.restore else {
                continue;
            };
            for (number, partition) in (0..).zip(&topic.partitions) {
                let group = partition.group;
                let is_wanted = replicas
                    .get(&group)
                    .is_some_and(|replica| replica.is_leader && replica.awaits_restore);
                if !is_wanted || self.is_pausing(group, restore) {
                    continue;
                }

                tasks.entry(restore.source.clone()).or_default().push(Task {
                    group,
                    topic_name: topic.name.clone(),
                    number,
                    location: Location::new(topic.id, number),
                    restore: restore.clone(),
                });
            }
        }
        tasks
    }

    fn is_pausing(&self, group: GroupUid, restore: &TopicRestore) -> bool {
        let all_progress = self.lock_progress();
        let Some(failure) = all_progress
            .get(&group)
            .and_then(|progress| progress.failure.as_ref())
        else {
            return false;
        };

        let pause = if failure.error.is_damage() && !restore.skips_damaged {
            DAMAGE_RETRY_PAUSE
        } else {
            RETRY_PAUSE
        };
        failure.at.elapsed() < pause
    }

    async fn open_source(&self, source: &RestoreSource) -> Result<Source, CopyError> {
        let bucket = view_address(&self.bucket, &source.address)
            .map_err(|error| CopyError::Other(error.message))?;
        let backup = StoredBackup::open(&bucket, Some(source.backup_id)).await?;
        Ok(Source { bucket, backup })
    }

    async fn run_task(&self, task: Task, source: &Result<Source, CopyError>) {
        let result = match source {
            Ok(source) => self.copy_partition(&task, source).await,
            Err(error) => Err(error.clone()),
        };

        let failure = match result {
            Ok(()) | Err(CopyError::NotLeader) => None,
            Err(error) => {
                self.broker.metrics().tier.failures.increment();
                Some(Failure {
                    error,
                    at: Instant::now(),
                })
            }
        };
        self.update_progress(task.group, |progress| progress.failure = failure);
    }

    async fn copy_partition(&self, task: &Task, source: &Source) -> Result<(), CopyError> {
        let loaded = source
            .backup
            .load_partition(task.restore.source_id, task.number)
            .await?;
        let Some(partition) = loaded else {
            return Err(CopyError::Other(
                "the backup lacks this partition".to_owned(),
            ));
        };

        self.broker.ownership().mark_bucket().await?;
        self.broker.ownership().confirm_write().await?;
        let objects = self.copy_objects(task, source, &partition).await?;

        // A bucket that is a directory may have been unmounted in the meantime.
        self.broker.ownership().confirm_write().await?;
        let restored = TierEvent::Restored {
            group: task.group,
            control: Box::new(build_entry(&partition, objects)?),
        };
        self.shard.send_reliably(ControlEvent::Tier(restored)).await;
        Ok(())
    }

    /// Copies the objects that are not there yet, and returns all that are there then.
    async fn copy_objects(
        &self,
        task: &Task,
        source: &Source,
        partition: &PartitionBackup,
    ) -> Result<Vec<Object>, CopyError> {
        let mut present = BTreeSet::new();
        for listed in self.bucket.list(task.location.prefix()).await? {
            present.insert((listed.key, listed.size));
        }

        let mut copied = Vec::new();
        let mut copied_bytes = 0;
        let mut damaged = Vec::new();
        for object in &partition.objects {
            let key = task.location.key(object.name);
            if !present.contains(&(key.clone(), object.len)) {
                let original = partition.object_key(object);
                let Some(bytes) = download_intact(source.bucket.clone(), original, *object).await?
                else {
                    damaged.push(*object);
                    continue;
                };
                self.store_copy(task, &key, bytes).await?;
            }

            copied.push(*object);
            copied_bytes += object.len;
            self.update_progress(task.group, |progress| progress.copied_bytes = copied_bytes);
        }

        if !damaged.is_empty() {
            self.skip_damaged(task, partition, &damaged).await?;
        }

        if copied.last() != partition.objects.last() {
            let Some((object, bytes)) = build_empty_end(task.group, partition.end) else {
                return Err(CopyError::Other(
                    "its last object cannot be replaced".to_owned(),
                ));
            };
            self.store_copy(task, &task.location.key(object.name), bytes)
                .await?;
            copied.push(object);
        }
        Ok(copied)
    }

    async fn store_copy(&self, task: &Task, key: &str, bytes: Bytes) -> Result<(), CopyError> {
        let len = bytes.len() as u64;
        let stored = self.bucket.put(key, bytes).await;

        // The prefix of a deleted topic may have been emptied already, and no sweep would ever find this object.
        let view = self.broker.view();
        if view.catalog.topic_by_id(task.location.topic).is_none() {
            self.bucket.delete(key).await?;
            return Err(CopyError::NotLeader);
        }

        stored?;
        self.broker.metrics().tier.restored.add(len);
        self.update_progress(task.group, |progress| progress.failure = None);
        if view.leader(task.group).node != Some(self.broker.settings().node) {
            return Err(CopyError::NotLeader);
        }
        Ok(())
    }

    /// Succeeds only if the operator has agreed to go on without these objects.
    async fn skip_damaged(
        &self,
        task: &Task,
        partition: &PartitionBackup,
        damaged: &[Object],
    ) -> Result<(), CopyError> {
        // The objects of a backup that has expired during the restore are not damaged, and a newer backup may have them.
        self.open_source(&task.restore.source).await?;

        if task.restore.source.address == self.bucket.address().to_string() {
            _ = Box::pin(self.flag_own_backups(partition, damaged)).await;
        }

        let mut description = describe_damage(partition, &damaged[0]);
        if damaged.len() > 1 {
            description = format!("{description}, and so are {} more", damaged.len() - 1);
        }
        if !task.restore.skips_damaged {
            return Err(CopyError::DamagedObjects(description));
        }

        for object in damaged {
            warn!(
                topic = &*task.topic_name,
                partition = task.number,
                "a restore gives up records: {}",
                describe_damage(partition, object)
            );
        }
        let skipped = format!("records were given up: {description}");
        self.update_progress(task.group, |progress| progress.skipped = Some(skipped));
        Ok(())
    }

    async fn flag_own_backups(
        &self,
        partition: &PartitionBackup,
        damaged: &[Object],
    ) -> Result<(), BucketError> {
        let names: BTreeSet<ObjectName> = damaged.iter().map(|object| object.name).collect();
        let survey = self.roots.survey(&self.bucket).await?;
        let mut unflagged = UnflaggedBackups::new(&self.bucket, &survey);
        unflagged
            .check_partition(
                partition.topic,
                partition.partition,
                Suspects::Named(&names),
            )
            .await
    }

    fn update_progress(&self, group: GroupUid, update: impl FnOnce(&mut Progress)) {
        update(self.lock_progress().entry(group).or_default());
    }

    fn lock_progress(&self) -> MutexGuard<'_, BTreeMap<GroupUid, Progress>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CopyError {
    /// Whether the backup itself is at fault, so that waiting does not help.
    fn is_damage(&self) -> bool {
        matches!(
            self,
            CopyError::DamagedObjects(_)
                | CopyError::Backup(BackupError::NotFound(_) | BackupError::Damaged { .. })
        )
    }
}

/// Returns the verified bytes of an object, or `None` if it is missing or damaged.
async fn download_intact(
    bucket: Bucket,
    key: String,
    object: Object,
) -> Result<Option<Bytes>, CopyError> {
    let download = tokio::task::spawn_blocking(move || download_object(&bucket, &key, object.len));
    let downloaded = download
        .await
        .map_err(|error| CopyError::Other(error.to_string()))?;
    match downloaded {
        Ok((footer, bytes)) if footer.summary().footer_checksum == object.checksum => {
            Ok(Some(bytes))
        }
        Err(error) if !error.is_damage() => Err(CopyError::Other(error.to_string())),
        _ => Ok(None),
    }
}

/// Builds the object that replaces a partition's last one if that is given up. It has one empty batch with the last
/// offset, without which a consumer could not reach the end of the log.
fn build_empty_end(group: GroupUid, end: Position) -> Option<(Object, Bytes)> {
    let last_offset = end.offset - 1;
    let header = BatchHeader::without_records(last_offset, i32::try_from(end.term).ok()?);
    let bytes = Bytes::from(batch::assemble(&header, &[]));
    let row = Row {
        index: end.index,
        base_offset: u64::try_from(last_offset).ok()?,
        max_ts: header.max_timestamp,
        term: end.term,
        segment: 0,
        position: 0,
        len: bytes.len() as u32,
        record_count: header.offset_span(),
        flags: 0,
        version: 0,
    };

    let mut builder =
        ObjectBuilder::new(group.0, row.index, row.base_offset, u64::MAX, |_, _| false).ok()?;
    builder.add_entry(StoredEntry { row, bytes }).ok()?;
    let (object, summary) = builder.finish()?;
    let name = ObjectName {
        first_offset: last_offset,
        term: end.term,
        random: random(),
        is_page: false,
    };
    Some((describe_object(name, &summary), object))
}

fn build_entry(partition: &PartitionBackup, objects: Vec<Object>) -> Result<Control, CopyError> {
    let records = RestoredRecords::new(
        objects,
        partition.end,
        partition.epochs.clone(),
        partition.transactions.clone(),
    )
    .map_err(|error| CopyError::Other(format!("the backup describes it wrongly: {error}")))?;

    let control = Control::Restored(Box::new(records));
    if control.encode().len() > MAX_ENTRY_BYTES {
        return Err(CopyError::Other("it has too many objects".to_owned()));
    }
    Ok(control)
}

fn describe_damage(partition: &PartitionBackup, object: &Object) -> String {
    format!(
        "object {} with offsets {} to {} is missing or damaged",
        partition.object_key(object),
        object.first_offset(),
        object.next_offset - 1
    )
}
