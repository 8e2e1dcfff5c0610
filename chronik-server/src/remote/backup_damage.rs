//! Flags the backups that name a missing or damaged object, whichever task has come across it.
//!
//! An object that is uploaded again gets a new name. That repairs its partition, but no backup: only the flag then tells
//! that a restore would fail. A verification removes the flag once the object is back under its old name.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use chronik_core::ids::TopicId;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::tier::backup::layout::{DAMAGED_DESCRIPTION, PARTS, flag_key, part_key};
use tracing::warn;

use super::backups::{BackupError, StoredBackup, Survey, list_backups};
use super::inventory::find_damage;
use crate::bucket::{Bucket, BucketError};

/// The backups at the cluster's own address in which no damage is known.
pub struct UnflaggedBackups {
    bucket: Bucket,
    backups: Vec<StoredBackup>,
}

/// The objects of a partition that may be damaged. Each is read before a backup is flagged for it, because a report or a
/// listing may be outdated.
#[derive(Clone, Copy)]
pub enum Suspects<'a> {
    Named(&'a BTreeSet<ObjectName>),
    /// Those that this listing lacks, or has with another size.
    Unlisted(&'a HashMap<ObjectName, u64>),
}

impl UnflaggedBackups {
    pub fn new(bucket: &Bucket, survey: &Survey) -> UnflaggedBackups {
        let mut backups = survey.readable.clone();
        backups.retain(|backup| !survey.listing.flagged.contains(&backup.root().id));
        UnflaggedBackups {
            bucket: bucket.clone(),
            backups,
        }
    }

    /// Checks this backup no further.
    pub fn remove(&mut self, id: u64) {
        self.backups.retain(|backup| backup.root().id != id);
    }

    /// Flags each backup that names a damaged one of the suspects, or whose description of the partition is damaged.
    pub async fn check_partition(
        &mut self,
        topic: TopicId,
        partition: u32,
        suspects: Suspects<'_>,
    ) -> Result<(), BucketError> {
        let mut is_damaged: HashMap<ObjectName, bool> = HashMap::new();
        for backup in self.backups.clone() {
            let id = backup.root().id;
            let named = match backup.load_partition(topic, partition).await {
                Ok(Some(named)) => named,
                Ok(None) | Err(BackupError::NotFound(_)) => continue,
                Err(BackupError::Bucket(error)) => return Err(error),
                Err(BackupError::Damaged { .. }) => {
                    self.flag(id, DAMAGED_DESCRIPTION).await?;
                    continue;
                }
            };

            for object in &named.objects {
                if !suspects.includes(object) {
                    continue;
                }

                let key = named.object_key(object);
                let known = is_damaged.get(&object.name).copied();
                let verdict = match known {
                    Some(verdict) => verdict,
                    None => find_damage(&self.bucket, key.clone(), *object)
                        .await?
                        .is_some(),
                };
                is_damaged.insert(object.name, verdict);
                if verdict {
                    self.flag(id, &key).await?;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Flags each backup of whose own parts one is missing or truncated.
    pub async fn check_parts(&mut self) -> Result<(), BucketError> {
        if self.backups.is_empty() {
            return Ok(());
        }

        let mut sizes = HashMap::new();
        for listed in self.bucket.list(PARTS).await? {
            sizes.insert(listed.key, listed.size);
        }

        for backup in self.backups.clone() {
            let id = backup.root().id;
            for (part, size) in backup.root().measure_parts() {
                let key = part_key(id, part);
                if sizes.get(&key) == Some(&size) {
                    continue;
                }

                match self.bucket.get(&key, size.saturating_sub(1)..size).await {
                    Ok(_) => {}
                    Err(BucketError::NotFound(_) | BucketError::OutOfRange(_)) => {
                        self.flag(id, DAMAGED_DESCRIPTION).await?;
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    async fn flag(&mut self, id: u64, cause: &str) -> Result<(), BucketError> {
        // The objects of a backup that was deleted since the survey may be gone, and so are all of an unmounted directory.
        let listing = list_backups(&self.bucket).await?;
        if listing.complete.contains(&id) && !listing.flagged.contains(&id) {
            let content = Bytes::from(cause.to_owned());
            self.bucket.put(&flag_key(id), content).await?;
            warn!(
                backup = id,
                cause,
                "a part of a backup is missing or damaged, so it cannot be restored completely; see `chronikctl backup list`"
            );
        }

        self.remove(id);
        Ok(())
    }
}

impl Suspects<'_> {
    fn includes(self, object: &Object) -> bool {
        match self {
            Suspects::Named(names) => names.contains(&object.name),
            Suspects::Unlisted(sizes) => sizes.get(&object.name) != Some(&object.len),
        }
    }
}
