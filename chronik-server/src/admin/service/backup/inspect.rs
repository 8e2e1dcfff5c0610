//! Reads backups for an operator: their summaries, where they are, and whether every byte of one is intact.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::v1::{
    BackupAddress, BackupDamage, BackupPosition, BackupSummary, BackupVerification,
};
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::layout::damage_note_key;
use chronik_core::tier::backup::{Backup, PartitionBackup};
use futures_util::future::join_all;
use tokio::sync::Semaphore;

use super::coverage::describe_coverage;
use super::flags::DamageFlags;
use crate::bucket::{Bucket, BucketError};
use crate::config::BucketUrl;
use crate::remote::backups::{BackupError, StoredBackup, list_backups};
use crate::remote::inventory::find_damage;

/// The objects that all verifications of a node hold in memory together.
pub(super) const CONCURRENT_DOWNLOADS: usize = 2;
/// A request to verify begins no further download after this time.
const STEP_TIME: Duration = Duration::from_secs(2);
const MAX_DAMAGE_PER_STEP: usize = 256;
const MAX_SEARCHED_PREFIXES: usize = 64;

/// One step of a verification. The caller keeps the position, so any node can continue.
pub(super) struct Verification<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) backup: &'a StoredBackup,
    pub(super) downloads: &'a Semaphore,
    /// `None` for the address of another cluster.
    pub(super) flags: Option<DamageFlags>,
}

impl Verification<'_> {
    pub(super) async fn continue_from(
        &mut self,
        mut position: BackupPosition,
        result: &mut BackupVerification,
    ) -> Result<(), BackupError> {
        let started = Instant::now();
        if position == BackupPosition::default() {
            let verified = record_damage(self.backup.verify_metadata().await, result)?;
            if let Some(flags) = &mut self.flags {
                flags.on_description_checked(verified.is_none()).await;
            }
        }

        let sections = &self.backup.root().partitions;
        let mut has_advanced = false;
        while let Some(entry) = sections.get(position.section as usize) {
            let loaded = self.backup.load_partitions(&entry.section).await;
            let partitions = record_damage(loaded, result)?;
            if partitions.is_none()
                && let Some(flags) = &mut self.flags
            {
                flags.on_description_checked(true).await;
            }

            let partitions = partitions.unwrap_or_default();
            let objects = list_objects(&partitions);
            let unchecked = objects.get(position.object as usize..).unwrap_or_default();

            for chunk in unchecked.chunks(CONCURRENT_DOWNLOADS) {
                let is_over =
                    started.elapsed() >= STEP_TIME || result.damage.len() >= MAX_DAMAGE_PER_STEP;
                if has_advanced && is_over {
                    result.next = Some(position);
                    return Ok(());
                }

                let mut checks = Vec::new();
                for &(partition, object) in chunk {
                    result.checked_objects += 1;
                    result.checked_bytes = result.checked_bytes.saturating_add(object.len);
                    checks.push(self.check_object(partition, object));
                }
                let outcomes = join_all(checks).await;
                for (number, outcome) in outcomes.into_iter().enumerate() {
                    let (partition, object) = chunk[number];
                    let damage = outcome?;
                    if let Some(flags) = &mut self.flags {
                        flags
                            .on_object_checked(partition, object, damage.is_some())
                            .await;
                    }
                    result.damage.extend(damage);
                }
                position.object += chunk.len() as u64;
                has_advanced = true;
            }

            position.section += 1;
            position.object = 0;
        }
        Ok(())
    }

    async fn check_object(
        &self,
        partition: &PartitionBackup,
        object: &Object,
    ) -> Result<Option<BackupDamage>, BucketError> {
        let _turn = self.downloads.acquire().await;
        let key = partition.object_key(object);
        let Some(problem) = find_damage(self.bucket, key.clone(), *object).await? else {
            return Ok(None);
        };

        // The view of another cluster's address refuses this.
        let note = Bytes::from(problem.clone());
        _ = self.bucket.put(&damage_note_key(&key), note).await;

        let topics = self.backup.load_topics().await.unwrap_or_default();
        let topic = topics.into_iter().find(|topic| topic.id == partition.topic);
        let name = topic.map_or_else(|| partition.topic.to_string(), |topic| topic.name);
        Ok(Some(BackupDamage {
            partition: Some(format!("{name}/{}", partition.partition)),
            first_offset: Some(object.first_offset().max(partition.start_offset)),
            last_offset: Some(object.next_offset - 1),
            problem: format!("{key}: {problem}"),
        }))
    }
}

/// Turns damage to the backup's own objects into a finding, so that the rest is still checked.
pub(super) fn record_damage<T>(
    loaded: Result<T, BackupError>,
    result: &mut BackupVerification,
) -> Result<Option<T>, BackupError> {
    match loaded {
        Ok(value) => Ok(Some(value)),
        Err(BackupError::Damaged { id, reason }) => {
            result.backup_id = id;
            result.damage.push(BackupDamage {
                problem: reason,
                ..BackupDamage::default()
            });
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn list_objects(partitions: &[PartitionBackup]) -> Vec<(&PartitionBackup, &Object)> {
    let mut objects = Vec::new();
    for partition in partitions {
        for object in &partition.objects {
            objects.push((partition, object));
        }
    }
    objects
}

pub(super) fn summarize(root: &Backup) -> BackupSummary {
    BackupSummary {
        backup_id: root.id,
        created_ms: root.created_ms,
        scheduled: root.is_scheduled,
        topics: root.topic_count,
        partitions: root.totals.partitions,
        groups: root.group_count,
        offsets: root.totals.offsets,
        objects: root.totals.objects,
        bytes: root.totals.bytes,
        error: None,
        coverage: describe_coverage(&root.coverage),
    }
}

/// Returns the addresses with backups up to two levels below this one. After the loss of a cluster, an operator knows the
/// bucket's URL, but hardly the history id. The new cluster may already have a backup of its `own`.
pub(super) async fn find_addresses(
    bucket: &Bucket,
    own: &BucketUrl,
) -> Result<Vec<BackupAddress>, BucketError> {
    let mut prefixes = VecDeque::from(bucket.list_dirs("").await?);
    let mut found = Vec::new();
    for _ in 0..MAX_SEARCHED_PREFIXES {
        let Some(prefix) = prefixes.pop_front() else {
            break;
        };

        let address = bucket.address().join(&prefix);
        let view = bucket.view(&address);
        let listing = list_backups(&view).await?;
        if !listing.complete.is_empty() {
            let mut newest = match StoredBackup::open(&view, None).await {
                Ok(backup) => Some(summarize(backup.root())),
                Err(BackupError::Bucket(error)) => return Err(error),
                Err(BackupError::NotFound(_) | BackupError::Damaged { .. }) => None,
            };
            if let Some(newest) = &mut newest
                && listing.flagged.contains(&newest.backup_id)
            {
                newest.error = Some(format!(
                    "backup {} at {address} is damaged",
                    newest.backup_id
                ));
            }

            found.push(BackupAddress {
                address: address.to_string(),
                own: address == *own,
                backups: listing.complete.len() as u64,
                newest,
            });
        } else if !prefix.contains('/') {
            for name in bucket.list_dirs(&prefix).await? {
                prefixes.push_back(format!("{prefix}/{name}"));
            }
        }
    }

    found.sort_by_key(|address| address.newest.as_ref().map(|newest| newest.created_ms));
    Ok(found)
}
