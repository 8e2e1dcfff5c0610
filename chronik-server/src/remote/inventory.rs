//! Compares the objects that a manifest or a backup names with what the bucket has.

use std::collections::HashMap;

use chronik_core::partition::manifest::{Object, ObjectName};

use super::{RemoteError, download_object};
use crate::bucket::{Bucket, BucketError, ObjectInfo};

#[derive(Debug, Default)]
pub struct Inventory {
    /// The objects with records, in log order, including those that the readable pages list.
    pub objects: Vec<Object>,
    /// The objects that the bucket lacks or has with another size, and the pages that cannot be read.
    pub missing: Vec<Object>,
}

/// Reads the pages among a partition's manifest entries, and lists its prefix.
pub async fn take_inventory(
    bucket: &Bucket,
    prefix: &str,
    entries: &[Object],
) -> Result<Inventory, BucketError> {
    let mut inventory = Inventory::default();
    if entries.is_empty() {
        return Ok(inventory);
    }

    for entry in entries {
        if !entry.is_page() {
            inventory.objects.push(*entry);
            continue;
        }

        let key = format!("{prefix}/{}", entry.name);
        let contents = match bucket.get(&key, 0..entry.len).await {
            Ok(bytes) => entry.read_page(&bytes).ok(),
            Err(BucketError::NotFound(_) | BucketError::OutOfRange(_)) => None,
            Err(error) => return Err(error),
        };
        match contents {
            Some(objects) => inventory.objects.extend(objects),
            None => inventory.missing.push(*entry),
        }
    }

    let listed = bucket.list(prefix).await?.into_iter();
    let sizes: HashMap<String, u64> = listed.map(|info| (info.key, info.size)).collect();
    for object in &inventory.objects {
        if sizes.get(&format!("{prefix}/{}", object.name)) != Some(&object.len) {
            inventory.missing.push(*object);
        }
    }
    Ok(inventory)
}

/// Returns the objects in the listing of a partition's prefix, with their sizes.
pub fn parse_sizes(prefix: &str, listed: &[ObjectInfo]) -> HashMap<ObjectName, u64> {
    let mut sizes = HashMap::new();
    for info in listed {
        let name = info.key.strip_prefix(prefix).unwrap_or_default();
        if let Some(name) = ObjectName::parse(name.trim_start_matches('/')) {
            sizes.insert(name, info.size);
        }
    }
    sizes
}

/// Reads and checks every byte of an object. Returns what is wrong with it; an error says nothing about the object.
pub async fn find_damage(
    bucket: &Bucket,
    key: String,
    object: Object,
) -> Result<Option<String>, BucketError> {
    let bucket = bucket.clone();
    let download = tokio::task::spawn_blocking(move || download_object(&bucket, &key, object.len));
    let result = download.await.map_err(|_| {
        BucketError::Unavailable("a download ended unexpectedly; see the log".to_owned())
    })?;

    let problem = match result {
        Ok((footer, _)) if footer.summary().footer_checksum == object.checksum => return Ok(None),
        Ok(_) => "it was replaced with another object",
        Err(RemoteError::Damaged { reason, .. }) => reason,
        Err(RemoteError::Bucket(BucketError::NotFound(_))) => "it is missing",
        Err(RemoteError::Bucket(BucketError::OutOfRange(_))) => "it is truncated",
        Err(RemoteError::Bucket(error)) => return Err(error),
    };
    Ok(Some(problem.to_owned()))
}
