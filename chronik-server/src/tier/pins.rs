//! Finds the objects that backups name. Those are *pinned*, and no deletion removes them.
//!
//! A pinned object leaves its partition's deletion queue like any other. Once its last backup is gone, a sweep finds it as
//! an orphan. `chronik_core::tier::backup::layout` explains why a survey of the bucket misses no backup.

use std::collections::HashMap;

use chronik_core::ids::TopicId;
use chronik_core::partition::manifest::ObjectName;

use crate::bucket::BucketError;
use crate::remote::backups::{BackupError, Survey};

/// With the size of each object.
pub(super) type Pins = HashMap<ObjectName, u64>;

/// Returns the objects of a partition that the complete backups name. It fails if one of them cannot be read.
pub(super) async fn find_pins(
    survey: &Survey,
    topic: TopicId,
    partition: u32,
) -> Result<Pins, BucketError> {
    if let Some(error) = survey.damaged.values().next() {
        return Err(explain_refusal(error.clone()));
    }

    let mut pins = Pins::new();
    for backup in &survey.readable {
        let loaded = backup.load_partition(topic, partition).await;
        if let Some(found) = loaded.map_err(explain_refusal)? {
            pins.extend(found.objects.iter().map(|object| (object.name, object.len)));
        }
    }
    Ok(pins)
}

fn explain_refusal(error: BackupError) -> BucketError {
    match error {
        BackupError::Bucket(error) => error,
        error => BucketError::Invalid(format!(
            "obsolete objects are kept, because {error}; repair it, or run `chronikctl backup delete`"
        )),
    }
}
