//! The backup of a fake cluster. In the degraded one, a partition has no leader and an object is missing.

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FIXED_TIME_MS, FakeCluster};
use super::environment::CLUSTER;

const BACKUP: u64 = 1_795_287_340_123;

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Backup.Status" => respond(status(cluster)),
        "Backup.Create" => {
            let request: BackupCreateRequest = request.read();
            let guard = (request.expect, request.dry_run);
            mutate(cluster, name, guard, || respond(run("running")))
        }
        "Backup.Progress" if cluster.is_degraded() => respond(BackupRun {
            error: Some("it did not finish in time".to_owned()),
            problems: vec!["audit/0: no leader responded".to_owned()],
            ..run("failed")
        }),
        "Backup.Progress" => respond(run("complete")),
        "Backup.List" => {
            let request: BackupListRequest = request.read();
            if !request.address.is_empty() {
                return Err(AdminError::new(
                    Code::InvalidArgument,
                    "the address is invalid",
                ));
            }
            respond(BackupList {
                cluster_id: CLUSTER.to_owned(),
                address: address(),
                backups: vec![summary()],
                ..BackupList::default()
            })
        }
        "Backup.Show" => {
            check_id(request.read::<BackupShowRequest>().backup_id)?;
            respond(content())
        }
        "Backup.Verify" => {
            let request: BackupVerifyRequest = request.read();
            check_id(request.backup_id)?;
            respond(verification(cluster, request.position))
        }
        "Backup.Delete" => {
            let request: BackupDeleteRequest = request.read();
            check_id(Some(request.backup_id))?;
            let deleted = BackupDeleted {
                cluster_id: CLUSTER.to_owned(),
                backup_id: BACKUP,
                remaining: 0,
                dry_run: request.dry_run,
            };
            let guard = (request.expect, request.dry_run);
            mutate(cluster, name, guard, || respond(deleted))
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

fn check_id(id: Option<u64>) -> Result<(), AdminError> {
    match id {
        None | Some(BACKUP) => Ok(()),
        Some(id) => Err(AdminError::new(
            Code::NotFound,
            format!("there is no backup {id}"),
        )),
    }
}

fn address() -> String {
    format!("s3://backups/chronik/{CLUSTER}/history")
}

fn run(state: &str) -> BackupRun {
    BackupRun {
        cluster_id: CLUSTER.to_owned(),
        address: address(),
        state: state.to_owned(),
        backup_id: Some(BACKUP + 1),
        expiring: vec![BACKUP],
        ..BackupRun::default()
    }
}

fn summary() -> BackupSummary {
    BackupSummary {
        backup_id: BACKUP,
        created_ms: FIXED_TIME_MS,
        topics: 1,
        partitions: 1,
        groups: 1,
        offsets: 60,
        objects: 2,
        bytes: 60 << 10,
        ..BackupSummary::default()
    }
}

fn content() -> BackupContent {
    BackupContent {
        cluster_id: CLUSTER.to_owned(),
        address: address(),
        backup: Some(summary()),
        topics: vec![BackupTopic {
            name: "orders".to_owned(),
            topic_id: "topic".to_owned(),
            end_offsets: vec![60],
            offsets: 60,
            objects: 2,
            bytes: 60 << 10,
            missing_partitions: Vec::new(),
        }],
    }
}

/// It takes two steps.
fn verification(cluster: &FakeCluster, position: Option<BackupPosition>) -> BackupVerification {
    let mut step = BackupVerification {
        cluster_id: CLUSTER.to_owned(),
        address: address(),
        backup_id: BACKUP,
        bytes: 60 << 10,
        checked_objects: 1,
        checked_bytes: 30 << 10,
        ..BackupVerification::default()
    };
    if position.is_none() {
        step.next = Some(BackupPosition {
            section: 0,
            object: 1,
        });
    } else if cluster.is_degraded() {
        step.damage.push(BackupDamage {
            partition: Some("orders/0".to_owned()),
            first_offset: Some(30),
            last_offset: Some(59),
            problem: "topic/0/object: it is missing".to_owned(),
        });
    }
    step
}

fn status(cluster: &FakeCluster) -> BackupStatus {
    let mut partitions = vec![PartitionBackup {
        group: "orders/0".to_owned(),
        group_id: 1024,
        leader: Some(1),
        backed_up_offset: Some(60),
        uploaded_offset: 60,
        end_offset: 100,
        missing_offsets: 40,
        missing_bytes: 40 << 10,
        ..PartitionBackup::default()
    }];
    if cluster.is_degraded() {
        partitions.push(PartitionBackup {
            group: "audit/0".to_owned(),
            group_id: 1027,
            error: Some("no leader responded".to_owned()),
            ..PartitionBackup::default()
        });
    }

    BackupStatus {
        cluster_id: CLUSTER.to_owned(),
        address: address(),
        partitions,
        newest: Some(summary()),
        deletion_hold: Some("relocated".to_owned()),
        now_ms: FIXED_TIME_MS + 720_000,
        every_ms: Some(3_600_000),
        keep: 7,
        ..BackupStatus::default()
    }
}
