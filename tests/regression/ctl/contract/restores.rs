//! The restores of a fake cluster. In the degraded one, an object of the backup is missing.

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FIXED_TIME_MS, FakeCluster};
use super::environment::CLUSTER;

const ADDRESS: &str = "s3://backups/lost/1";
const TOPIC: &str = "invoices";

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Restores.Status" => respond(status_of(progress(cluster))),
        "Restores.Start" => {
            let request: RestoreStartRequest = request.read();
            if request.address != ADDRESS {
                let message = format!("there is no backup at {}", request.address);
                return Err(AdminError::new(Code::NotFound, message).hint("chronikctl backup list"));
            }

            let phase = if request.dry_run {
                "planned"
            } else {
                "copying"
            };
            let mut started = status_of(topic_in(phase));
            started.backup_id = Some(FIXED_TIME_MS);
            let guard = (request.expect, request.dry_run);
            mutate(cluster, "Restores.Start", guard, || respond(started))
        }
        "Restores.ResumeRetention" => {
            let request: ResumeRetentionRequest = request.read();
            let resumed = RetentionResumed {
                cluster_id: CLUSTER.to_owned(),
                topics: vec![ResumedTopic {
                    topic: TOPIC.to_owned(),
                    retention_ms: Some(604_800_000),
                    retention_bytes: None,
                }],
                catalog_version: 30,
                dry_run: request.dry_run,
            };
            let guard = (request.expect, request.dry_run);
            mutate(cluster, "Restores.ResumeRetention", guard, || {
                respond(resumed)
            })
        }
        other => Err(unknown(other)),
    }
}

fn progress(cluster: &FakeCluster) -> TopicRestoreStatus {
    if !cluster.is_degraded() {
        return TopicRestoreStatus {
            restored_partitions: 3,
            copied_bytes: 3 << 30,
            ..topic_in("restored")
        };
    }

    TopicRestoreStatus {
        restored_partitions: 2,
        damaged_partitions: 1,
        copied_bytes: 2 << 30,
        problems: vec![format!(
            "{TOPIC}/2: object 7 with offsets 0 to 99 is missing or damaged"
        )],
        ..topic_in("copying")
    }
}

fn topic_in(phase: &str) -> TopicRestoreStatus {
    TopicRestoreStatus {
        topic: TOPIC.to_owned(),
        source_topic: TOPIC.to_owned(),
        address: ADDRESS.to_owned(),
        backup_id: FIXED_TIME_MS,
        phase: phase.to_owned(),
        partitions: 3,
        bytes: 3 << 30,
        ..TopicRestoreStatus::default()
    }
}

fn status_of(topic: TopicRestoreStatus) -> RestoreStatus {
    RestoreStatus {
        cluster_id: CLUSTER.to_owned(),
        topics: vec![topic],
        catalog_version: 30,
        ..RestoreStatus::default()
    }
}
