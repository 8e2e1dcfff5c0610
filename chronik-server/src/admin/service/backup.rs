//! The `Backup` service: what the bucket lacks, requests to upload it, and the hold on deletions there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{BucketChange, Catalog, Command, Outcome};
use chronik_core::ids::GroupUid;
use tracing::info;

use crate::admin::errors::{
    PROPOSE_TIMEOUT, catalog_error, check_cluster, overloaded, propose_error,
};
use crate::admin::fanout::Fanout;
use crate::admin::health::deletion_hold;
use crate::backup::{Snapshots, State};
use crate::broker::{self, Broker, UploadState};
use crate::bucket::Bucket;
use crate::clock;

pub(in crate::admin) struct BackupService {
    fanout: Arc<Fanout>,
    broker: Broker,
    snapshots: Snapshots,
    bucket: Bucket,
}

/// A report lists every partition that the node leads.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

impl BackupService {
    pub(super) fn new(
        fanout: Arc<Fanout>,
        broker: Broker,
        snapshots: Snapshots,
        bucket: Bucket,
    ) -> Self {
        BackupService {
            fanout,
            broker,
            snapshots,
            bucket,
        }
    }

    pub(in crate::admin) async fn status(
        &self,
        _: BackupStatusRequest,
    ) -> Result<BackupStatus, AdminError> {
        self.collect(NodeBackupRequest { upload: false }).await
    }

    pub(in crate::admin) async fn upload(
        &self,
        request: BackupUploadRequest,
    ) -> Result<BackupStatus, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        if self.bucket.is_default() {
            let message = "NO_BUCKET: a backup needs `object_store.url` on every node";
            return Err(AdminError::new(Code::Blocked, message).hint("see docs/backup.md"));
        }

        let upload = !request.dry_run;
        if upload && !view.catalog.bucket.is_used() {
            self.propose(BucketChange::Use).await?;
        }
        self.collect(NodeBackupRequest { upload }).await
    }

    pub(in crate::admin) async fn allow_deletions(
        &self,
        request: AllowDeletionsRequest,
    ) -> Result<DeletionsAllowed, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        if !request.dry_run && deletion_hold(&view.catalog).is_some() {
            self.propose(BucketChange::Release).await?;
            info!(
                request = request.request_id,
                "deletions in the bucket allowed by an operator"
            );
        }

        Ok(DeletionsAllowed {
            catalog_version: self.broker.view().catalog.version,
            dry_run: request.dry_run,
        })
    }

    pub(super) async fn report_local(
        &self,
        request: NodeBackupRequest,
    ) -> Result<NodeBackupReport, AdminError> {
        let view = self.broker.view();
        let tier = self.broker.tier();
        // A node that has not heard of the first backup yet is asked again.
        if request.upload && view.catalog.bucket.is_used() {
            let groups = user_partitions(&view.catalog).map(|(group, _)| group);
            let requested = tier.request_backup(Some(groups.collect())).await;
            requested.ok_or_else(overloaded)?;
        }

        let uploads = tier.uploads(Duration::ZERO).await.ok_or_else(overloaded)?;
        let node_id = self.fanout.local_id().0;
        let describe = |upload: UploadState| PartitionBackup {
            group: String::new(),
            group_id: upload.group.0,
            leader: Some(node_id),
            uploading: matches!(upload.backup, broker::Backup::Pending),
            uploaded_offset: upload.backlog.start.min(upload.backlog.end),
            end_offset: upload.backlog.end,
            missing_bytes: upload.backlog_bytes,
            error: upload.error,
        };

        Ok(NodeBackupReport {
            node: Some(self.describe_snapshots()),
            partitions: uploads.into_iter().map(describe).collect(),
            catalog_version: view.catalog.version,
        })
    }

    fn describe_snapshots(&self) -> NodeBackup {
        let uploads = self.snapshots.uploads().borrow().clone();
        let mut rows = self.snapshots.registry().rows.into_iter();
        let newest = rows.rfind(|(_, row)| row.group.is_none());
        let failed = newest.and_then(|(id, row)| match row.state {
            State::Failed(error) | State::Damaged(error) => Some((id, error)),
            State::Creating { .. } | State::Complete(_) => None,
        });
        let (failed_snapshot_id, error) = failed.unzip();

        NodeBackup {
            node_id: self.fanout.local_id().0,
            snapshot_id: uploads.newest,
            failed_snapshot_id,
            error: error.or(uploads.error),
        }
    }

    async fn collect(&self, request: NodeBackupRequest) -> Result<BackupStatus, AdminError> {
        let others = self.fanout.broadcast_to(request, REPORT_TIMEOUT, |_| true);
        let (own, others) = tokio::join!(self.report_local(request), others);
        let mut reports = vec![own?];
        let mut nodes = Vec::new();
        for (node, response) in others? {
            match response.result {
                Ok(report) => reports.push(report),
                Err(error) => nodes.push(NodeBackup {
                    node_id: node.0,
                    error: Some(error),
                    ..NodeBackup::default()
                }),
            }
        }

        // A topic that is missing from the response must not exist.
        let newest = reports.iter().map(|report| report.catalog_version).max();
        let mut views = self.broker.view_changes();
        let caught_up = views.wait_for(|view| Some(view.catalog.version) >= newest);
        let is_stale = tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up)
            .await
            .is_err();
        let view = self.broker.view();
        let catalog = &view.catalog;
        if is_stale || (reports.len() == 1 && nodes.len() > 1) {
            let message =
                "this node may not know all topics: it is behind, or reaches no other node";
            return Err(AdminError::new(Code::NotReady, message).hint("chronikctl status"));
        }

        let mut partitions = Vec::new();
        for report in reports {
            nodes.extend(report.node);
            partitions.extend(report.partitions);
        }

        nodes.sort_unstable_by_key(|node| node.node_id);
        // Of two nodes that claim to lead, the deposed one is behind, and the later entry of a map wins.
        partitions.sort_by_key(|partition| (partition.end_offset, partition.uploaded_offset));
        let mut led: BTreeMap<_, _> = partitions
            .into_iter()
            .map(|partition| (partition.group_id, partition))
            .collect();
        let describe = |(id, group): (GroupUid, String)| match led.remove(&id.0) {
            Some(partition) => PartitionBackup { group, ..partition },
            None => PartitionBackup {
                group,
                group_id: id.0,
                error: Some("no leader responded".to_owned()),
                ..PartitionBackup::default()
            },
        };

        Ok(BackupStatus {
            cluster_id: catalog.cluster_id.to_string(),
            address: self.bucket.address().to_string(),
            partitions: user_partitions(catalog).map(describe).collect(),
            nodes,
            deletion_hold: deletion_hold(catalog).map(str::to_owned),
            now_ms: clock::wall_ms().unsigned_abs(),
        })
    }

    async fn propose(&self, change: BucketChange) -> Result<(), AdminError> {
        let proposals = self.broker.proposals();
        let outcome = proposals.propose(Command::ChangeBucket(change), PROPOSE_TIMEOUT);
        match outcome.await.map_err(propose_error)? {
            Outcome::Rejected(error) => Err(catalog_error(error)),
            _ => Ok(()),
        }
    }
}

/// Returns the partitions with their names. The state in internal topics is part of every snapshot.
fn user_partitions(catalog: &Catalog) -> impl Iterator<Item = (GroupUid, String)> {
    let topics = catalog.topics.values().filter(|topic| !topic.internal);
    topics.flat_map(|topic| {
        let partitions = topic.partitions.iter().enumerate();
        partitions.map(|(number, partition)| (partition.group, format!("{}/{number}", topic.name)))
    })
}
