//! The task that copies the node's newest snapshot to the bucket, reads it back, and then deletes older copies.
//!
//! It runs beside the snapshot task, so that a slow bucket never delays or fails a local snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_admin::LogCode;
use sha2::{Digest, Sha256};
use tracing::{info, warn};

use super::registry::State;
use super::stored::{self, StoredSnapshot};
use super::{Settings, Snapshots, Sources, blocking};
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError, MAX_OBJECT_BYTES};
use crate::config::BucketUrl;
use crate::storage::snapshot::{FileInfo, hex};
use crate::telemetry::metrics::Metrics;

/// What this process has stored in the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UploadStatus {
    /// `None` without `object_store.url`; nothing is uploaded then.
    pub(crate) url: Option<BucketUrl>,
    /// The id of the newest snapshot that was uploaded and read back.
    pub(crate) newest: Option<u64>,
    /// Why the last attempt failed.
    pub(crate) error: Option<String>,
    /// The nodes that had a snapshot in the bucket after the last upload, this one included.
    pub(crate) visible_nodes: BTreeSet<u32>,
}

pub(super) struct Uploader {
    node: u32,
    keep: usize,
    snapshots: Snapshots,
    bucket: Bucket,
    broker: Broker,
    metrics: Arc<Metrics>,
}

#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] std::io::Error),
    #[error("the snapshot has {0} bytes, and an object at most {MAX_OBJECT_BYTES}")]
    TooLarge(u64),
    #[error("the snapshot's file has changed since it was written")]
    Damaged,
    #[error("the bucket returned other bytes than it was given")]
    ReadBack,
}

/// The delay before a failed upload is repeated doubles between these. A newer snapshot ends it.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

impl Uploader {
    pub(super) fn new(settings: Settings, sources: &Sources, snapshots: Snapshots) -> Self {
        Uploader {
            node: u32::try_from(settings.node.0).expect("`node.id` has 32 bits"),
            keep: settings.keep,
            snapshots,
            bucket: sources.bucket.clone(),
            broker: sources.broker.clone(),
            metrics: sources.metrics.clone(),
        }
    }

    /// Never returns. After a start it stores the newest snapshot again, which also proves that the bucket works.
    pub(super) async fn run(self) {
        if self.bucket.is_default() || !self.broker.await_caught_up().await {
            return std::future::pending().await;
        }

        let mut attempted = 0;
        let mut backoff = MIN_BACKOFF;
        loop {
            let (id, info) = self.wait_for_newer(attempted).await;
            let Err(error) = self.store(id, &info).await else {
                self.snapshots
                    .uploads
                    .send_modify(|status| status.error = None);
                attempted = id;
                backoff = MIN_BACKOFF;
                continue;
            };
            self.metrics.snapshot.upload_failures.increment();
            if backoff == MIN_BACKOFF {
                warn!(code = LogCode::SnapshotUploadFailed.name(), snapshot = id, %error, "cannot store a snapshot in the bucket; retrying");
            }
            let uploads = &self.snapshots.uploads;
            uploads.send_modify(|status| status.error = Some(error.to_string()));
            _ = tokio::time::timeout(backoff, self.wait_for_newer(id)).await;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }

    /// Returns the newest complete snapshot of the whole node, once its id exceeds `than`.
    async fn wait_for_newer(&self, than: u64) -> (u64, FileInfo) {
        let mut registry = self.snapshots.registry.subscribe();
        loop {
            let newest = {
                let registry = registry.borrow_and_update();
                let id = registry.newest_ms().filter(|id| *id > than);
                id.map(|id| (id, registry.rows[&id].state.clone()))
            };
            if let Some((id, State::Complete(info))) = newest {
                return (id, info);
            }
            registry.changed().await.expect("this task has a sender");
        }
    }

    async fn store(&self, id: u64, info: &FileInfo) -> Result<(), UploadError> {
        let bytes = self.read_verified(id, info).await?;
        let key = stored::key(self.node, id);
        self.broker.ownership().confirm_write().await?;
        self.bucket.put(&key, bytes.clone()).await?;

        let copy = self.bucket.get(&key, 0..info.bytes).await?;
        if !blocking(move || copy == bytes).await {
            return Err(UploadError::ReadBack);
        }

        let listed = stored::list(&self.bucket).await?;
        self.metrics.snapshot.stored.set_unsigned(id / 1000);
        self.snapshots.uploads.send_modify(|status| {
            status.newest = Some(id);
            status.visible_nodes = listed.iter().map(|snapshot| snapshot.node).collect();
        });
        info!(snapshot = id, address = %self.bucket.address().join(&key), "snapshot stored in the bucket");

        match self.broker.ownership().confirm_deletion().await {
            // The older copies stay until a later upload.
            Err(BucketError::OnHold(_)) => return Ok(()),
            confirmed => confirmed?,
        }

        for snapshot in surplus(&listed, self.node, id, self.keep) {
            self.bucket.delete(&snapshot.object.key).await?;
        }
        Ok(())
    }

    /// A damaged file must not take the place of good copies.
    async fn read_verified(&self, id: u64, info: &FileInfo) -> Result<Bytes, UploadError> {
        if info.bytes > MAX_OBJECT_BYTES {
            return Err(UploadError::TooLarge(info.bytes));
        }

        let bytes = self.snapshots.chunk(id, 0, info.bytes as usize).await?;
        let (sha256, bytes) = blocking(move || (hex(&Sha256::digest(&bytes)), bytes)).await;
        if sha256 != info.sha256 {
            let damaged = State::Damaged(UploadError::Damaged.to_string());
            self.snapshots.set_state(id, damaged);
            return Err(UploadError::Damaged);
        }
        Ok(bytes.into())
    }
}

/// Returns the snapshots of `node` that `keep` newer ones replace. Only those older than the verified one count, so
/// that it stays whatever a clock did.
fn surplus(
    oldest_first: &[StoredSnapshot],
    node: u32,
    verified: u64,
    keep: usize,
) -> Vec<&StoredSnapshot> {
    let newest_first = oldest_first.iter().rev();
    let older = newest_first.filter(|snapshot| snapshot.node == node && snapshot.id < verified);
    older.skip(keep.saturating_sub(1)).collect()
}
