//! The marker: an object that is stored before a cluster's first records, and whose number the catalog keeps.
//!
//! A changed URL or a directory that is not mounted looks like an empty bucket. Uploads to it would succeed, and the
//! local copies of their records would then be trimmed.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Bucket, BucketError, Request};
use crate::config::Provider;

const CONTENT: &[u8] = b"Chronik writes to this bucket only while this object exists.\n";

impl Bucket {
    pub(crate) fn put_marker(&self, marker: u64) -> Request<()> {
        self.put(&key(marker), Bytes::from_static(CONTENT))
    }

    pub(crate) fn delete_marker(&self, marker: u64) -> Request<()> {
        self.delete(&key(marker))
    }

    /// Fails unless the bucket has the marker, if there is one. Only a directory can be exchanged below a running node,
    /// so other stores are asked only until they have shown it, and again once a probe has missed it.
    pub(crate) async fn check_marker(&self, marker: Option<u64>) -> Result<(), BucketError> {
        let Some(marker) = marker else {
            return Ok(());
        };
        if self.shared.has_marker.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.read_marker(marker).await
    }

    /// Fails unless the marker can be read right now.
    pub(crate) async fn read_marker(&self, marker: u64) -> Result<(), BucketError> {
        let key = key(marker);
        match self.get(&key, 0..1).await {
            // One that an operator has created may be empty.
            Ok(_) | Err(BucketError::OutOfRange(_)) => {
                let is_lasting = self.url().provider() != Provider::Directory;
                self.shared.has_marker.store(is_lasting, Ordering::Relaxed);
                Ok(())
            }
            Err(BucketError::NotFound(_)) => {
                self.shared.has_marker.store(false, Ordering::Relaxed);
                Err(BucketError::NoBucket(format!(
                    "{} is not the bucket that has this cluster's records: it lacks {}; mount it, correct \
                 `object_store.url`, or copy the previous bucket there; if it was emptied, run `chronikctl backup create` \
                 (docs/runbooks/bucket-outage.md)",
                    self.url(),
                    self.address().join(&key)
                )))
            }
            Err(error) => Err(error),
        }
    }
}

fn key(marker: u64) -> String {
    format!("markers/{marker:016x}")
}
