//! `chronikctl backup now`: has the leaders upload their committed records, then stores a snapshot of each node.
//!
//! The cluster keeps no state for a backup. This command remembers where each partition ended, and repeats the request
//! whenever the leader of a partition that is behind does not have it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::v1::{
    BackupStatus, BackupUploadRequest, Expect, PartitionBackup, SnapshotCreateRequest,
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use super::status;
use crate::args::{Consent, duration};
use crate::exit::{Failure, Verdict};
use crate::mutate::{self, Plan};
use crate::output::{Progress, Report, Tone, bytes, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum time to wait for the records; the uploads continue afterwards
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// The outcome of a backup.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BackupResult {
    /// What `chronik-server restore` takes.
    address: String,
    /// Whether the bucket has everything that was committed when the command started.
    complete: bool,
    missing_records: Vec<MissingRecords>,
    snapshots: Vec<NodeSnapshot>,
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
struct MissingRecords {
    partition: String,
    /// The first and the last missing offset; unknown if the partition has had no leader.
    offsets: Option<(i64, i64)>,
    cause: String,
}

#[derive(Serialize, JsonSchema)]
struct NodeSnapshot {
    node_id: u64,
    snapshot_id: Option<u64>,
    /// Why it is not in the bucket.
    error: Option<String>,
}

/// The partitions that are not uploaded yet, by Raft group id.
struct Backlog(BTreeMap<u64, Pending>);

struct Pending {
    /// As last reported by a leader, apart from `leader` and `error`.
    latest: PartitionBackup,
    /// The end offset that a leader first reported.
    target: Option<i64>,
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between two requests, each of which is audited.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of partitions named in the human-readable output.
const NAMED: usize = 20;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut request = BackupUploadRequest {
        dry_run: true,
        ..BackupUploadRequest::default()
    };
    let planned = request_uploads(session, &request).await?;
    session.check_cluster(&planned.cluster_id)?;

    let action = format!("back up the cluster to {}", planned.address);
    let mut plan = Plan::new(session, &planned.cluster_id, action);
    plan.status_command = "chronikctl backup status".to_owned();
    let missing = planned
        .partitions
        .iter()
        .map(|partition| partition.missing_bytes)
        .sum();
    plan.change(format!(
        "the leaders upload about {} of records",
        bytes(missing)
    ));
    plan.change(
        "each node stores a snapshot, and deletes its oldest one if over the retention limit",
    );
    request.dry_run = false;
    request.request_id.clone_from(&plan.request_id);
    request.expect = Some(Expect {
        cluster_id: Some(planned.cluster_id.clone()),
        term: None,
    });

    let act = async {
        let missing_records = upload_records(session, &request, args.within).await?;
        // Also after a failure: without a snapshot, none of the records can be restored.
        let snapshots = store_snapshots(session, &request).await?;
        let result = BackupResult {
            address: planned.address.clone(),
            complete: missing_records.is_empty()
                && snapshots.iter().all(|snapshot| snapshot.error.is_none()),
            missing_records,
            snapshots,
        };
        Ok(render(&planned.cluster_id, &result))
    };
    mutate::execute(session, &args.consent, plan, act).await
}

async fn request_uploads(
    session: &Session,
    request: &BackupUploadRequest,
) -> Result<BackupStatus, Failure> {
    // The node that responded so far may be gone.
    let (client, _) = status::fetch(session).await?;
    let mut backup = client.backup();
    Ok(client.with_timeout(backup.upload(request.clone())).await?)
}

async fn upload_records(
    session: &Session,
    request: &BackupUploadRequest,
    within: Duration,
) -> Result<Vec<MissingRecords>, Failure> {
    let mut backlog = Backlog::new(request_uploads(session, request).await?.partitions);
    let started = Instant::now();
    let mut progress = Progress::new();
    let total = backlog.0.len() as u64;
    let mut requested_at = started;
    while !backlog.0.is_empty() && started.elapsed() < within {
        progress.show(&backlog.describe_progress(total));
        sleep(POLL_INTERVAL).await;
        let is_request = backlog.needs_request() && requested_at.elapsed() >= REQUEST_INTERVAL;
        let response = if is_request {
            requested_at = Instant::now();
            request_uploads(session, request).await
        } else {
            status::fetch(session).await.map(|(_, status)| status)
        };
        match response {
            Ok(status) => backlog.update(status.partitions),
            Err(failure) if failure.error.retryable => {}
            Err(failure) => return Err(failure),
        }
    }

    progress.end();
    Ok(backlog.into_missing())
}

impl Backlog {
    /// Starts from the response to the first request; partitions that are created later are no part of the backup.
    fn new(partitions: Vec<PartitionBackup>) -> Backlog {
        let pending = |partition: &PartitionBackup| Pending {
            latest: partition.clone(),
            target: None,
        };
        let all = partitions
            .iter()
            .map(|partition| (partition.group_id, pending(partition)));
        let mut backlog = Backlog(all.collect());
        backlog.update(partitions);
        backlog
    }

    fn update(&mut self, partitions: Vec<PartitionBackup>) {
        let mut reported: BTreeMap<u64, PartitionBackup> = partitions
            .into_iter()
            .map(|partition| (partition.group_id, partition))
            .collect();
        self.0.retain(|id, pending| {
            let Some(now) = reported.remove(id) else {
                // Its topic was deleted.
                return false;
            };
            if now.leader.is_none() {
                (pending.latest.leader, pending.latest.error) = (None, now.error);
                return true;
            }
            let target = *pending.target.get_or_insert(now.end_offset);
            pending.latest = now;
            pending.latest.uploaded_offset < target
        });
    }

    fn needs_request(&self) -> bool {
        let mut led = self
            .0
            .values()
            .filter(|tracked| tracked.latest.leader.is_some());
        led.any(|tracked| !tracked.latest.uploading)
    }

    fn describe_progress(&self, total: u64) -> String {
        let latest = || self.0.values().map(|tracked| &tracked.latest);
        let problem = latest().find_map(|partition| {
            Some(format!(
                "; {}: {}",
                partition.group,
                partition.error.as_ref()?
            ))
        });
        format!(
            "{} of {} uploaded, {} left{}",
            total - self.0.len() as u64,
            plural(total, "partition"),
            bytes(latest().map(|partition| partition.missing_bytes).sum()),
            problem.unwrap_or_default()
        )
    }

    fn into_missing(self) -> Vec<MissingRecords> {
        let missing = |Pending { latest, target, .. }| MissingRecords {
            offsets: target.map(|end| (latest.uploaded_offset, end - 1)),
            partition: latest.group,
            cause: latest
                .error
                .unwrap_or_else(|| "the upload is still running".to_owned()),
        };
        self.0.into_values().map(missing).collect()
    }
}

async fn store_snapshots(
    session: &Session,
    upload: &BackupUploadRequest,
) -> Result<Vec<NodeSnapshot>, Failure> {
    let request = SnapshotCreateRequest {
        expect: upload.expect.clone(),
        request_id: upload.request_id.clone(),
        ..SnapshotCreateRequest::default()
    };
    let (client, _) = status::fetch(session).await?;
    let begun = client
        .with_timeout(client.snapshots().create(request))
        .await?;
    let nodes = begun.nodes.into_iter().map(|node| NodeSnapshot {
        node_id: node.node_id,
        snapshot_id: node.snapshots.first().map(|file| file.snapshot_id),
        error: node.error.or(Some("the node has not stored it".to_owned())),
    });
    let mut snapshots: Vec<NodeSnapshot> = nodes.collect();
    let mut waiting: Vec<&mut NodeSnapshot> = snapshots.iter_mut().collect();
    waiting.retain(|snapshot| snapshot.snapshot_id.is_some());

    let started = Instant::now();
    let total = waiting.len();
    let mut progress = Progress::new();
    while !waiting.is_empty() && started.elapsed() < SNAPSHOT_TIMEOUT {
        let done = total - waiting.len();
        progress.show_count(done as u64, total as u64, "snapshot", None);
        sleep(POLL_INTERVAL).await;
        let nodes = match status::fetch(session).await {
            Ok((_, status)) => status.nodes,
            Err(failure) if failure.error.retryable => continue,
            Err(failure) => return Err(failure),
        };

        waiting.retain_mut(|snapshot| {
            let Some(node) = nodes.iter().find(|node| node.node_id == snapshot.node_id) else {
                return false;
            };
            if node.snapshot_id >= snapshot.snapshot_id {
                snapshot.error = None;
                return false;
            }
            if node.error.is_some() {
                snapshot.error.clone_from(&node.error);
            }
            node.failed_snapshot_id < snapshot.snapshot_id
        });
    }

    progress.end();
    Ok(snapshots)
}

fn render(cluster_id: &str, result: &BackupResult) -> Report {
    let mut report = Report::of("BackupResult", cluster_id, result);
    if result.complete {
        let line = format!("backup complete: {}", result.address);
        report.headlines.push((Tone::Good, line));
        return report;
    }

    report.verdict = Verdict::No;
    let mut lines = vec![format!("NOT COMPLETE: {} lacks", result.address)];
    for missing in result.missing_records.iter().take(NAMED) {
        let offsets = match missing.offsets {
            Some((first, last)) => format!("offsets {first} to {last}"),
            None => "an unknown part".to_owned(),
        };
        lines.push(format!(
            "  {offsets} of {}: {}",
            missing.partition, missing.cause
        ));
    }

    if result.missing_records.len() > NAMED {
        let more = (result.missing_records.len() - NAMED) as u64;
        lines.push(format!(
            "  records of {}; -o json lists all",
            plural(more, "other partition")
        ));
    }

    for snapshot in &result.snapshots {
        lines.extend(
            snapshot
                .error
                .as_ref()
                .map(|error| format!("  a new snapshot of node {}: {error}", snapshot.node_id)),
        );
    }

    report.headlines = lines.into_iter().map(|line| (Tone::Bad, line)).collect();
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only leader 1 has the request, and 0 stands for none.
    fn partition(leader: u64, uploaded_offset: i64, end_offset: i64) -> Vec<PartitionBackup> {
        vec![PartitionBackup {
            group: "orders/0".to_owned(),
            group_id: 7,
            leader: (leader > 0).then_some(leader),
            uploading: leader == 1,
            uploaded_offset,
            end_offset,
            error: (leader == 0).then(|| "no leader".to_owned()),
            ..PartitionBackup::default()
        }]
    }

    #[test]
    fn a_new_leader_is_asked_again_and_the_target_stays() {
        let mut backlog = Backlog::new(partition(1, 10, 50));
        assert!(!backlog.needs_request());
        backlog.update(partition(0, 0, 0));
        backlog.update(partition(2, 20, 80));
        assert!(backlog.needs_request());
        backlog.update(partition(1, 20, 90));
        assert!(!backlog.needs_request() && !backlog.0.is_empty());
        backlog.update(partition(2, 50, 99));
        assert!(backlog.0.is_empty());
    }

    #[test]
    fn the_missing_offsets_are_named_after_the_leader_is_lost() {
        let mut backlog = Backlog::new(partition(1, 10, 50));
        backlog.update(partition(0, 0, 0));
        let missing = MissingRecords {
            partition: "orders/0".to_owned(),
            offsets: Some((10, 49)),
            cause: "no leader".to_owned(),
        };
        assert_eq!(backlog.into_missing(), [missing]);
    }
}
