//! Looks at what only backups need, and no partition's sweep sees: their own parts, and the objects of deleted topics.

use std::collections::BTreeMap;

use chronik_core::catalog::Catalog;
use chronik_core::ids::TopicId;

use crate::bucket::{Bucket, BucketError};
use crate::remote::backup_damage::{Suspects, UnflaggedBackups};
use crate::remote::backups::{BackupError, Survey};
use crate::remote::inventory::parse_sizes;
use crate::shard::Location;

/// Flags the backups of which something is missing.
pub(super) async fn check_backups(
    bucket: &Bucket,
    survey: &Survey,
    catalog: &Catalog,
) -> Result<(), BucketError> {
    let mut unflagged = UnflaggedBackups::new(bucket, survey);
    unflagged.check_parts().await?;

    for (topic, partitions) in find_deleted_topics(survey, catalog).await? {
        for number in 0..partitions {
            let location = Location::new(topic, number);
            let listed = bucket.list(location.prefix()).await?;
            let sizes = parse_sizes(location.prefix(), &listed);
            let suspects = Suspects::Unlisted(&sizes);
            unflagged.check_partition(topic, number, suspects).await?;
        }
    }
    Ok(())
}

/// Returns the number of partitions of each deleted topic that a backup has.
async fn find_deleted_topics(
    survey: &Survey,
    catalog: &Catalog,
) -> Result<BTreeMap<TopicId, u32>, BucketError> {
    let mut deleted = BTreeMap::new();
    for backup in &survey.readable {
        let topics = match backup.load_topics().await {
            Ok(topics) => topics,
            Err(BackupError::Bucket(error)) => return Err(error),
            Err(BackupError::NotFound(_) | BackupError::Damaged { .. }) => continue,
        };

        // A later backup has at least as many partitions of a topic.
        for topic in topics {
            if catalog.topic_by_id(topic.id).is_none() {
                deleted.insert(topic.id, topic.end_offsets.len() as u32);
            }
        }
    }
    Ok(deleted)
}
