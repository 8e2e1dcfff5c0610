//! Remembers in the bucket which backups a verification has found damaged.
//!
//! A backup's *flag* names its *cause*, the damage that was found last. A verification removes the flag when it finds that
//! cause repaired. Any other damage has replaced the cause by then, or sets the flag again later in the same verification.
//!
//! Failed writes are ignored, because a verification must also work with a bucket that is full or read-only.

use std::collections::BTreeSet;

use bytes::Bytes;
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::PartitionBackup;
use chronik_core::tier::backup::layout::{BACKUPS, DAMAGED_DESCRIPTION, flag_key};

use crate::bucket::{Bucket, BucketError};
use crate::remote::backup_damage::{Suspects, UnflaggedBackups};
use crate::remote::backups::RootCache;

const MAX_CAUSE_BYTES: u64 = 1024;

pub(super) struct DamageFlags {
    bucket: Bucket,
    /// The backup that is being verified.
    id: u64,
    /// Empty if it has no flag.
    cause: Bytes,
    others: UnflaggedBackups,
}

impl DamageFlags {
    pub(super) async fn load(
        bucket: &Bucket,
        roots: &RootCache,
        id: u64,
    ) -> Result<DamageFlags, BucketError> {
        let survey = roots.survey(bucket).await?;
        let mut others = UnflaggedBackups::new(bucket, &survey);
        others.remove(id);

        let mut cause = Bytes::new();
        if survey.listing.flagged.contains(&id) {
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
            others,
        })
    }

    pub(super) async fn on_description_checked(&mut self, is_damaged: bool) {
        self.update_own(Bytes::from(DAMAGED_DESCRIPTION), is_damaged)
            .await;
    }

    /// Also flags the other backups that share a damaged object.
    pub(super) async fn on_object_checked(
        &mut self,
        partition: &PartitionBackup,
        object: &Object,
        is_damaged: bool,
    ) {
        let cause = Bytes::from(partition.object_key(object));
        self.update_own(cause, is_damaged).await;
        if !is_damaged {
            return;
        }

        let names = BTreeSet::from([object.name]);
        let suspects = Suspects::Named(&names);
        let check = self
            .others
            .check_partition(partition.topic, partition.partition, suspects);
        _ = Box::pin(check).await;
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
