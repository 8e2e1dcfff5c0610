//! The `Snapshots` service: creates, lists, inspects, downloads and deletes the nodes' snapshots.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::ids::{GroupUid, NodeId};
use futures_util::stream::{self, BoxStream, StreamExt};
use serde_json::json;
use tracing::info;

use super::bucket_snapshots::BucketSnapshots;
use crate::admin::errors::{blocked, check_cluster, unknown_node};
use crate::admin::fanout::{FORWARD_TIMEOUT, Fanout, QUERY_TIMEOUT, Responses};
use crate::admin::names;
use crate::backup::{Row, Snapshots, State};
use crate::broker::Broker;
use crate::bucket::Bucket;
use crate::limits;
use crate::storage::snapshot::format::{Cause, FormatError};
use crate::storage::snapshot::{self, Content, GroupSummary, Verified};

/// How long a node may take to read a whole snapshot.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(in crate::admin) struct SnapshotService {
    fanout: Arc<Fanout>,
    broker: Broker,
    snapshots: Snapshots,
    in_bucket: BucketSnapshots,
}

impl SnapshotService {
    pub(super) fn new(
        fanout: Arc<Fanout>,
        broker: Broker,
        snapshots: Snapshots,
        bucket: Bucket,
    ) -> Self {
        SnapshotService {
            in_bucket: BucketSnapshots::new(broker.clone(), bucket),
            fanout,
            broker,
            snapshots,
        }
    }

    pub(in crate::admin) async fn list(
        &self,
        request: SnapshotListRequest,
    ) -> Result<SnapshotList, AdminError> {
        let only = request.node_id.map(NodeId);
        let is_target = |node: NodeId| only.is_none_or(|only| only == node);
        let local = if is_target(self.fanout.local_id()) {
            Some(self.list_local(None))
        } else {
            None
        };
        let remote = self.fanout.broadcast_to(request, QUERY_TIMEOUT, is_target);
        let mut list = self.merge_lists(local, remote.await?);

        if request.bucket {
            match self.in_bucket.list(request.node_id).await {
                Ok(copies) => list.in_bucket = copies,
                Err(error) => list.bucket_error = Some(error.to_string()),
            }
        }

        match only {
            Some(node) if list.nodes.is_empty() && list.in_bucket.is_empty() => {
                Err(unknown_node(node))
            }
            _ => Ok(list),
        }
    }

    /// Lists all snapshots of this node, or one of them.
    pub(super) fn list_local(&self, only: Option<u64>) -> SnapshotNode {
        let registry = self.snapshots.registry();
        let rows = registry.rows.iter();
        let rows = rows.filter(|(id, _)| only.is_none_or(|only| only == **id));
        SnapshotNode {
            node_id: self.fanout.local_id().0,
            reachable: true,
            error: None,
            snapshots: rows.map(|(id, row)| file_to_proto(*id, row)).collect(),
        }
    }

    pub(in crate::admin) async fn inspect(
        &self,
        request: SnapshotInspectRequest,
    ) -> Result<SnapshotContent, AdminError> {
        match self.fanout.remote_target(Some(request.node_id))? {
            Some(node) => self.fanout.call(node, request, READ_TIMEOUT).await,
            None => self.inspect_local(request.snapshot_id).await,
        }
    }

    pub(super) async fn inspect_local(&self, id: u64) -> Result<SnapshotContent, AdminError> {
        let row = self.find(id)?;
        let content = self.snapshots.read(id, snapshot::inspect).await;
        let content = content.map_err(|error| {
            self.mark_damaged(id, &row, &error);
            AdminError::new(Code::Internal, format!("snapshot {id}: {error}"))
                .hint("chronikctl snapshot list")
        })?;
        Ok(content_to_proto(file_to_proto(id, &row), content))
    }

    pub(in crate::admin) async fn verify(
        &self,
        request: SnapshotVerifyRequest,
    ) -> Result<SnapshotVerification, AdminError> {
        match self.fanout.remote_target(Some(request.node_id))? {
            Some(node) => self.fanout.call(node, request, READ_TIMEOUT).await,
            None => self.verify_local(request.snapshot_id).await,
        }
    }

    pub(super) async fn verify_local(&self, id: u64) -> Result<SnapshotVerification, AdminError> {
        let row = self.find(id)?;
        let verified = self.snapshots.read(id, snapshot::verify).await;
        if let Some(error) = verified.error() {
            self.mark_damaged(id, &row, error);
        }
        Ok(SnapshotVerification {
            node_id: self.fanout.local_id().0,
            snapshot_id: id,
            ..verification_to_proto(&verified)
        })
    }

    /// Streams the file in chunks; each is read only after the previous one was consumed.
    pub(in crate::admin) fn download(
        &self,
        request: SnapshotDownloadRequest,
    ) -> BoxStream<'static, Result<SnapshotChunk, AdminError>> {
        if request.bucket {
            return self.in_bucket.download(request);
        }

        stream::try_unfold(
            (self.clone(), Some(0)),
            move |(service, offset)| async move {
                let Some(offset) = offset else {
                    return Ok(None);
                };
                let chunk = service.read_chunk(&request, offset).await?;
                let next = offset + chunk.data.len() as u64;
                let is_last = chunk.data.len() < limits::SNAPSHOT_CHUNK_BYTES;
                let next_offset = if is_last { None } else { Some(next) };
                Ok::<_, AdminError>(Some((chunk, (service, next_offset))))
            },
        )
        .boxed()
    }

    async fn read_chunk(
        &self,
        download: &SnapshotDownloadRequest,
        offset: u64,
    ) -> Result<SnapshotChunk, AdminError> {
        let request = ChunkRequest {
            snapshot_id: download.snapshot_id,
            offset,
        };
        match self.fanout.remote_target(Some(download.node_id))? {
            Some(node) => self.fanout.call(node, request, READ_TIMEOUT).await,
            None => self.read_chunk_local(&request).await,
        }
    }

    pub(super) async fn read_chunk_local(
        &self,
        request: &ChunkRequest,
    ) -> Result<SnapshotChunk, AdminError> {
        let id = request.snapshot_id;
        let offset = request.offset;
        self.find(id)?;
        let data = self
            .snapshots
            .chunk(id, offset, limits::SNAPSHOT_CHUNK_BYTES)
            .await;
        let data = data
            .map_err(|error| AdminError::new(Code::Internal, format!("snapshot {id}: {error}")))?;
        Ok(SnapshotChunk { offset, data })
    }

    /// Starts a snapshot on the specified node, else on the Raft group's leader, else on all members.
    pub(in crate::admin) async fn create(
        &self,
        request: SnapshotCreateRequest,
    ) -> Result<SnapshotList, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let group = names::find_optional_group(&view.catalog, &request.group)?;
        let members = self.fanout.members();
        let targets = match (request.node_id, group) {
            (Some(node), _) => vec![NodeId(node)],
            (None, Some(_)) => vec![self.fanout.wait_for_leader(&request.group).await?],
            (None, None) => members.clone(),
        };
        if let Some(node) = targets.iter().find(|node| !members.contains(node)) {
            return Err(unknown_node(*node));
        }

        let is_target = |node: NodeId| targets.contains(&node);
        let local = if is_target(self.fanout.local_id()) {
            Some(self.create_local(&request)?)
        } else {
            None
        };
        let remote = self
            .fanout
            .broadcast_to(request, FORWARD_TIMEOUT, is_target);
        Ok(self.merge_lists(local, remote.await?))
    }

    pub(super) fn create_local(
        &self,
        request: &SnapshotCreateRequest,
    ) -> Result<SnapshotNode, AdminError> {
        let view = self.broker.view();
        if view.catalog.cluster_id.is_empty() {
            let message = "the node has not joined a cluster yet";
            return Err(AdminError::new(Code::NotReady, message));
        }
        let group = names::find_optional_group(&view.catalog, &request.group)?;
        if request.dry_run {
            // No snapshot has id 0, so the node is listed without any.
            return Ok(self.list_local(Some(0)));
        }

        let group = group.map(|group| (group, names::group_name(&view.catalog, group)));
        let id = self
            .snapshots
            .create(group, Cause::Operator)
            .map_err(|_| queue_full())?;
        info!(
            request = request.request_id,
            snapshot = id,
            partition = request.group,
            "snapshot started by an operator"
        );
        Ok(self.list_local(Some(id)))
    }

    pub(in crate::admin) async fn delete(
        &self,
        request: SnapshotDeleteRequest,
    ) -> Result<SnapshotDeleted, AdminError> {
        if request.bucket {
            return self.in_bucket.delete(&request).await;
        }

        match self.fanout.remote_target(Some(request.node_id))? {
            Some(node) => self.fanout.call(node, request, READ_TIMEOUT).await,
            None => self.delete_local(&request).await,
        }
    }

    pub(super) async fn delete_local(
        &self,
        request: &SnapshotDeleteRequest,
    ) -> Result<SnapshotDeleted, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let id = request.snapshot_id;
        let row = self.find(id)?;
        if matches!(row.state, State::Creating { .. }) {
            let message = format!("snapshot {id} is still being created");
            return Err(blocked("OPERATION_RUNNING", message).hint("chronikctl snapshot list"));
        }

        let mut deleted = SnapshotDeleted {
            node_id: self.fanout.local_id().0,
            snapshot_id: id,
            freed_bytes: file_to_proto(id, &row).bytes,
            dry_run: request.dry_run,
        };

        if !request.dry_run {
            let removed = self.snapshots.remove(id).await.ok_or_else(queue_full)?;
            deleted.freed_bytes = removed.or_else(|error| match error.kind() {
                // The registry entry had no file, and the entry is now removed.
                std::io::ErrorKind::NotFound => Ok(0),
                _ => Err(AdminError::new(Code::Internal, error.to_string())),
            })?;
            info!(
                request = request.request_id,
                snapshot = id,
                "snapshot deleted by an operator"
            );
        }

        Ok(deleted)
    }

    fn find(&self, id: u64) -> Result<Row, AdminError> {
        self.snapshots.registry().rows.remove(&id).ok_or_else(|| {
            let message = format!("node {} has no snapshot {id}", self.fanout.local_id());
            AdminError::new(Code::NotFound, message).hint("chronikctl snapshot list")
        })
    }

    /// Only a complete snapshot can be marked damaged, and an I/O error proves nothing about it.
    fn mark_damaged(&self, id: u64, row: &Row, error: &FormatError) {
        if matches!(row.state, State::Complete(_)) && !matches!(error, FormatError::Io(_)) {
            self.snapshots
                .set_state(id, State::Damaged(error.to_string()));
        }
    }

    fn merge_lists(
        &self,
        local: Option<SnapshotNode>,
        remote: Responses<SnapshotNode>,
    ) -> SnapshotList {
        let remote = remote.into_iter().map(|(node, response)| {
            response.result.unwrap_or_else(|error| SnapshotNode {
                node_id: node.0,
                error: Some(error),
                ..SnapshotNode::default()
            })
        });
        let mut nodes: Vec<SnapshotNode> = remote.chain(local).collect();
        nodes.sort_by_key(|node| node.node_id);

        SnapshotList {
            cluster_id: self.broker.view().catalog.cluster_id.to_string(),
            queried_node: self.fanout.local_id().0,
            nodes,
            ..SnapshotList::default()
        }
    }
}

fn queue_full() -> AdminError {
    let message = "the node has too many snapshots queued, or is shutting down";
    AdminError::new(Code::Overloaded, message).hint("chronikctl snapshot list")
}

/// Inspects a snapshot file at any path. Returns its contents or an error, and whether it succeeded.
pub fn inspect_file(path: &Path) -> (serde_json::Value, bool) {
    match snapshot::inspect(path) {
        Ok(content) => {
            let row = Row {
                group: content.header.group.clone(),
                cause: content.header.cause,
                state: State::Complete(content.info.clone()),
            };
            let file = file_to_proto(content.header.created_ms, &row);
            (json!(content_to_proto(file, content)), true)
        }
        Err(error) => {
            let code = match error {
                FormatError::Io(_) => Code::NotFound,
                _ => Code::Blocked,
            };
            let message = format!("{}: {error}", path.display());
            (json!(AdminError::new(code, message)), false)
        }
    }
}

/// Verifies the integrity of a snapshot file at any path.
pub fn verify_file(path: &Path) -> (serde_json::Value, bool) {
    let verified = snapshot::verify(path);
    (json!(verification_to_proto(&verified)), verified.is_valid())
}

fn content_to_proto(file: SnapshotFile, content: Content) -> SnapshotContent {
    let catalog = content.catalog.as_ref();
    let names = catalog.map(names::assignments).unwrap_or_default();
    let name = |group: GroupUid| {
        let only = content.header.group.as_ref();
        let only = only
            .filter(|(only, _)| *only == group)
            .map(|(_, name)| name.clone());
        let known = || names.get(&group).map(|assignment| assignment.name.clone());
        only.or_else(known).unwrap_or_else(|| group.to_string())
    };

    let group = |summary: &GroupSummary| SnapshotGroup {
        group_id: summary.group.0,
        name: name(summary.group),
        index: summary.index,
        term: summary.term,
        start_offset: summary.start_offset,
        end_offset: summary.end_offset,
        producers: summary.producers as u64,
        consumer_groups: summary.consumer_groups as u64,
        bytes: summary.bytes as u64,
    };

    let consumer_groups: usize = content
        .groups
        .iter()
        .map(|group| group.consumer_groups)
        .sum();

    SnapshotContent {
        cluster_id: content.header.cluster_id.clone(),
        node_id: content.header.node.0,
        incarnation: content.header.incarnation,
        version: content.header.version.clone(),
        catalog_version: catalog.map_or(0, |catalog| catalog.version),
        topics: catalog.map_or(0, |catalog| catalog.topics.len() as u64),
        partitions: catalog.map_or(0, |catalog| catalog.partition_count() as u64),
        consumer_groups: consumer_groups as u64,
        groups: content.groups.iter().map(group).collect(),
        file: Some(file),
    }
}

fn verification_to_proto(verified: &Verified) -> SnapshotVerification {
    let check = |check: &snapshot::Check| SnapshotCheck {
        name: check.name.to_owned(),
        passed: check.passed,
        message: check.message.clone(),
    };
    let info = verified.content().map(|content| content.info.clone());
    let info = info.unwrap_or_default();

    SnapshotVerification {
        node_id: 0,
        snapshot_id: 0,
        valid: verified.is_valid(),
        checks: verified.checks.iter().map(check).collect(),
        bytes: info.bytes,
        sha256: info.sha256,
    }
}

fn file_to_proto(id: u64, row: &Row) -> SnapshotFile {
    let mut file = SnapshotFile {
        snapshot_id: id,
        group: row.group.as_ref().map(|(_, name)| name.clone()),
        cause: row.cause.as_str().to_owned(),
        ..SnapshotFile::default()
    };

    match &row.state {
        State::Creating { done, total } => {
            file.state = "creating".to_owned();
            (file.groups, file.groups_total) = (*done as u64, *total as u64);
        }
        State::Complete(info) => {
            file.state = "complete".to_owned();
            file.bytes = info.bytes;
            file.sha256.clone_from(&info.sha256);
            (file.groups, file.groups_total) = (info.groups as u64, info.groups as u64);
            (file.index, file.term) = (info.index, info.term);
        }
        State::Damaged(cause) => {
            file.state = "damaged".to_owned();
            file.error = Some(cause.clone());
        }
        State::Failed(cause) => {
            file.state = "failed".to_owned();
            file.error = Some(cause.clone());
        }
    }

    file
}
