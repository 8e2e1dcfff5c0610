//! Remembers in the bucket which backups a verification has found damaged.
//!
//! A backup's *flag* names its *cause*, the damage that was found last. A verification removes the flag when it finds that
//! cause repaired. Any other damage has replaced the cause by then, or sets the flag again later in the same verification.
//!
//! Failed writes are ignored, because a verification must also work with a bucket that is full or read-only.

use bytes::Bytes;
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::PartitionBackup;
use chronik_core::tier::backup::layout::{BACKUPS, flag_key};

use crate::bucket::{Bucket, BucketError};
use crate::remote::backups::{RootCache, StoredBackup};

/// The cause for damage to the backup's own parts. Any other cause is the key of an object.
const DESCRIPTION: &str = "the description of the backup";
const MAX_CAUSE_BYTES: u64 = 1024;

pub(super) struct DamageFlags {
    bucket: Bucket,
    /// The backup that is being verified.
    id: u64,
    /// Empty if it has no flag.
    cause: Bytes,
    /// The other backups that have no flag.
    unflagged: Vec<StoredBackup>,
}

impl DamageFlags {
    pub(super) async fn load(
        bucket: &Bucket,
        roots: &RootCache,
        id: u64,
    ) -> Result<DamageFlags, BucketError> {
        let survey = roots.survey(bucket).await?;
        let flagged = survey.listing.flagged;
        let mut unflagged = survey.readable;
        unflagged.retain(|other| other.root().id != id && !flagged.contains(&other.root().id));

        let mut cause = Bytes::new();
        if flagged.contains(&id) {
            for object in bucket.list(BACKUPS).await? {
                if object.key == flag_key(id) {
                    let read = bucket.get(&object.key, 0..object.size.min(MAX_CAUSE_BYTES));
                    cause = read.await.unwrap_or_default();
                }
            }
        }

        Ok(DamageFlags {
            bucket: bucket.clone(),
            id,
            cause,
            unflagged,
        })
    }

    pub(super) async fn on_description_checked(&mut self, is_damaged: bool) {
        self.update_own(Bytes::from(DESCRIPTION), is_damaged).await;
    }

    /// Also flags the other backups that share a damaged object.
    pub(super) async fn on_object_checked(
        &mut self,
        partition: &PartitionBackup,
        object: &Object,
        is_damaged: bool,
    ) {
        let cause = Bytes::from(partition.object_key(object));
        self.update_own(cause.clone(), is_damaged).await;
        if !is_damaged {
            return;
        }

        for other in std::mem::take(&mut self.unflagged) {
            let loaded = other
                .load_partition(partition.topic, partition.partition)
                .await;
            let shares_object = match loaded {
                Ok(Some(found)) => found.objects.iter().any(|named| named.name == object.name),
                _ => false,
            };
            if shares_object {
                _ = self
                    .bucket
                    .put(&flag_key(other.root().id), cause.clone())
                    .await;
            } else {
                self.unflagged.push(other);
            }
        }
    }

    async fn update_own(&mut self, checked: Bytes, is_damaged: bool) {
        let key = flag_key(self.id);
        if is_damaged {
            _ = self.bucket.put(&key, checked.clone()).await;
            self.cause = checked;
        } else if checked == self.cause {
            _ = self.bucket.delete(&key).await;
            self.cause = Bytes::new();
        }
    }
}
