//! The part of the `Snapshots` service that concerns the copies in the bucket. Any node serves those of all nodes.

use std::time::Duration;

use bytes::Bytes;
use chronik_admin::v1::{
    BucketSnapshot, SnapshotChunk, SnapshotDeleteRequest, SnapshotDeleted, SnapshotDownloadRequest,
};
use chronik_admin::{AdminError, Code};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tracing::info;

use crate::admin::errors::{blocked, check_cluster};
use crate::backup::stored::{self, StoredSnapshot};
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError};
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::storage::snapshot;

#[derive(Clone)]
pub(super) struct BucketSnapshots {
    broker: Broker,
    bucket: Bucket,
}

type Chunks = BoxStream<'static, Result<SnapshotChunk, AdminError>>;

/// A bucket that does not respond must not keep the nodes' snapshots from being listed.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

impl BucketSnapshots {
    pub(super) fn new(broker: Broker, bucket: Bucket) -> Self {
        BucketSnapshots { broker, bucket }
    }

    /// Lists the copies of one node, or of all.
    pub(super) async fn list(&self, node: Option<u64>) -> Result<Vec<BucketSnapshot>, BucketError> {
        if self.bucket.is_default() {
            return Ok(Vec::new());
        }

        let address = self.bucket.address();
        let Ok(listed) = tokio::time::timeout(LIST_TIMEOUT, self.list_all()).await else {
            let problem = format!("{address} did not respond within {LIST_TIMEOUT:?}");
            return Err(BucketError::Unavailable(problem));
        };

        let mut copies = Vec::new();
        for copy in listed? {
            let node_id = u64::from(copy.node);
            if node.is_none_or(|node| node == node_id) {
                copies.push(BucketSnapshot {
                    node_id,
                    snapshot_id: copy.id,
                    bytes: copy.object.size,
                    address: address.join(&copy.object.key).to_string(),
                });
            }
        }
        Ok(copies)
    }

    /// No node may remember the checksum of a copy, so the whole of it is verified before its first chunk is sent.
    pub(super) fn download(&self, request: SnapshotDownloadRequest) -> Chunks {
        let service = self.clone();
        let verified = async move { service.read_verified(request).await };
        stream::once(verified)
            .map_ok(split_into_chunks)
            .try_flatten()
            .boxed()
    }

    pub(super) async fn delete(
        &self,
        request: &SnapshotDeleteRequest,
    ) -> Result<SnapshotDeleted, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let copy = self.find(request.node_id, request.snapshot_id).await?;
        let ownership = self.broker.ownership();
        ownership.confirm_deletion().await.map_err(to_admin_error)?;

        if !request.dry_run {
            let key = copy.object.key.as_str();
            self.bucket.delete(key).await.map_err(to_admin_error)?;
            info!(
                request = request.request_id,
                key, "snapshot deleted from the bucket by an operator"
            );
        }

        Ok(SnapshotDeleted {
            node_id: request.node_id,
            snapshot_id: request.snapshot_id,
            freed_bytes: copy.object.size,
            dry_run: request.dry_run,
        })
    }

    async fn read_verified(&self, request: SnapshotDownloadRequest) -> Result<Bytes, AdminError> {
        let object = self
            .find(request.node_id, request.snapshot_id)
            .await?
            .object;
        let download = self.bucket.get(&object.key, 0..object.size);
        let bytes = download.await.map_err(to_admin_error)?;

        let checked = bytes.clone();
        let is_valid = tokio::task::spawn_blocking(move || snapshot::is_valid(&checked)).await;
        if !is_valid.unwrap_or(false) {
            let address = self.bucket.address().join(&object.key);
            let error = blocked("DAMAGED", format!("{address} is not a valid snapshot"));
            return Err(error.hint(format!("chronikctl snapshot verify {address}")));
        }
        Ok(bytes)
    }

    async fn find(&self, node: u64, id: u64) -> Result<StoredSnapshot, AdminError> {
        let copies = self.list_all().await.map_err(to_admin_error)?;
        let found = copies
            .into_iter()
            .find(|copy| u64::from(copy.node) == node && copy.id == id);
        found.ok_or_else(|| {
            let message = format!("the bucket has no snapshot {node}/{id}");
            AdminError::new(Code::NotFound, message).hint("chronikctl snapshot list")
        })
    }

    async fn list_all(&self) -> Result<Vec<StoredSnapshot>, BucketError> {
        let marker = self.broker.view().catalog.bucket.marker();
        self.bucket.check_marker(marker).await?;
        stored::list(&self.bucket).await
    }
}

fn split_into_chunks(bytes: Bytes) -> Chunks {
    let starts = (0..bytes.len()).step_by(SNAPSHOT_CHUNK_BYTES);
    let chunks = starts.map(move |start| {
        let end = bytes.len().min(start + SNAPSHOT_CHUNK_BYTES);
        Ok(SnapshotChunk {
            offset: start as u64,
            data: bytes[start..end].to_vec(),
        })
    });
    stream::iter(chunks).boxed()
}

fn to_admin_error(error: BucketError) -> AdminError {
    match error {
        BucketError::OnHold(message) => blocked("DELETIONS_ON_HOLD", message)
            .hint("add --keep-in-bucket to delete only the node's file"),
        error => blocked("BUCKET_UNAVAILABLE", error.to_string()).hint("chronikctl storage check"),
    }
}
