//! The backup of a fake cluster, which was restored. In the degraded one, a partition has no leader.

use chronik_admin::v1::*;

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FIXED_TIME_MS, FakeCluster, NODES};
use super::environment::CLUSTER;

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Backup.Status" => respond(status(cluster)),
        "Backup.Upload" => {
            let request: BackupUploadRequest = request.read();
            let guard = (request.expect, request.dry_run);
            mutate(cluster, "Backup.Upload", guard, || respond(status(cluster)))
        }
        "Backup.AllowDeletions" => {
            let request: AllowDeletionsRequest = request.read();
            let allowed = DeletionsAllowed {
                catalog_version: 30,
                dry_run: request.dry_run,
            };
            let guard = (request.expect, request.dry_run);
            mutate(cluster, "Backup.AllowDeletions", guard, || respond(allowed))
        }
        other => Err(unknown(other)),
    }
}

/// Uploads and snapshots have ended by the time that the status is asked for.
fn status(cluster: &FakeCluster) -> BackupStatus {
    let is_uploaded = cluster.has_changed("Backup.Upload");
    let orders = PartitionBackup {
        group: "orders/0".to_owned(),
        group_id: 1024,
        leader: Some(1),
        uploading: !is_uploaded,
        uploaded_offset: if is_uploaded { 100 } else { 60 },
        end_offset: 100,
        missing_bytes: if is_uploaded { 0 } else { 40 << 10 },
        error: None,
    };

    let leaderless = cluster.is_degraded().then(|| PartitionBackup {
        group: "audit/0".to_owned(),
        group_id: 1027,
        error: Some("no leader responded".to_owned()),
        ..PartitionBackup::default()
    });

    let newest = if cluster.has_changed("Snapshots.Create") {
        u64::MAX >> 16
    } else {
        FIXED_TIME_MS
    };
    let node = |node_id| NodeBackup {
        node_id,
        snapshot_id: Some(newest),
        failed_snapshot_id: None,
        error: (!cluster.is_reachable(node_id)).then(|| "not connected".to_owned()),
    };

    BackupStatus {
        cluster_id: CLUSTER.to_owned(),
        address: format!("s3://backups/chronik/{CLUSTER}"),
        partitions: std::iter::once(orders).chain(leaderless).collect(),
        nodes: NODES.into_iter().map(node).collect(),
        deletion_hold: Some("restored".to_owned()),
        now_ms: FIXED_TIME_MS + 720_000,
    }
}
