//! Compares each partition's high watermark with its newest copy among the backups that the bucket has right now.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::v1::{
    BackupStatus, BackupSummary, NodeBackupReport, NodeBackupRequest, PartitionBackup,
};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::ids::TopicId;
use chronik_core::tier::backup::Listing;
use chronik_core::tier::backup::copies::{BackupTopics, find_end_offsets, find_unreplaced_damage};
use chronik_core::tier::backup::layout::Doubt;
use tokio::time::timeout;

use super::coverage::{describe_missing, find_missed_partitions, load_newest_copies};
use super::inspect::summarize;
use crate::admin::errors::overloaded;
use crate::admin::fanout::Fanout;
use crate::admin::health::deletion_hold;
use crate::broker::Broker;
use crate::bucket::Bucket;
use crate::remote::backups::{BackupError, RootCache, StoredBackup, list_backups};

/// For the bucket, and for a report that lists every partition which a node leads.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct NewestBackup {
    summary: Option<BackupSummary>,
    listing: Listing,
    /// By topic id, because a topic that was created again is not in the backup.
    end_offsets: BTreeMap<(TopicId, u32), i64>,
    missed_partitions: Vec<String>,
    /// A damaged backup of topics that the newest one does not select.
    damaged_id: Option<u64>,
}

pub(super) async fn report_uploads(broker: &Broker) -> Result<NodeBackupReport, AdminError> {
    let uploads = broker.tier().uploads().await.ok_or_else(overloaded)?;
    let partitions = uploads.into_iter().map(|upload| PartitionBackup {
        group_id: upload.group.0,
        leader: Some(broker.settings().node.0),
        start_offset: upload.start_offset,
        uploaded_offset: upload.backlog.start,
        end_offset: upload.backlog.end,
        missing_bytes: upload.backlog_bytes,
        error: upload.error,
        ..PartitionBackup::default()
    });

    Ok(NodeBackupReport {
        latest_run: None,
        partitions: partitions.collect(),
        catalog_version: broker.view().catalog.version,
    })
}

pub(super) async fn collect_status(
    fanout: &Fanout,
    broker: &Broker,
    bucket: &Bucket,
    roots: &RootCache,
    own: NodeBackupReport,
) -> Result<BackupStatus, AdminError> {
    let (reports, loaded) = tokio::join!(
        collect_reports(fanout, broker, own),
        timeout(REPORT_TIMEOUT, Box::pin(load_newest(broker, bucket, roots)))
    );
    let reports = reports?;
    let loaded = match loaded {
        Ok(Err(BackupError::NotFound(_))) => Ok(NewestBackup::default()),
        Ok(loaded) => loaded.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "the bucket did not respond within {REPORT_TIMEOUT:?}"
        )),
    };
    let mut error = loaded.as_ref().err().cloned();
    let mut newest = loaded.unwrap_or_default();

    let view = broker.view();
    if let Some(summary) = &newest.summary
        && let Some(doubt) = newest
            .listing
            .find_doubt(summary.backup_id, &view.catalog.bucket)
    {
        error = Some(doubt.to_string());
        newest = NewestBackup::default();
    }

    if let Some(id) = newest.damaged_id {
        let doubt = Doubt::Damaged(id);
        error = Some(format!("it selects only some topics, and {doubt}"));
    }

    let mut missed = None;
    if !newest.missed_partitions.is_empty() {
        missed = Some(describe_missing(newest.missed_partitions.clone()));
    }

    let latest_run = reports.iter().find_map(|report| report.latest_run.clone());
    Ok(BackupStatus {
        cluster_id: view.catalog.cluster_id.to_string(),
        address: bucket.address().to_string(),
        partitions: compare_partitions(&view.catalog, reports, &newest),
        newest: newest.summary,
        deletion_hold: deletion_hold(&view.catalog).map(str::to_owned),
        now_ms: broker.deletion_guard().cluster_time_ms(),
        error,
        latest_run,
        missed,
        ..BackupStatus::default()
    })
}

async fn load_newest(
    broker: &Broker,
    bucket: &Bucket,
    roots: &RootCache,
) -> Result<NewestBackup, BackupError> {
    if bucket.is_default() {
        return Ok(NewestBackup::default());
    }

    let backup = StoredBackup::open(bucket, None).await?;
    let listing = list_backups(bucket).await?;
    let topics = backup.load_topics().await?;
    let mut newest = NewestBackup {
        summary: Some(summarize(backup.root())),
        listing,
        ..NewestBackup::default()
    };

    // The caller discards the result if this backup is not reliable.
    if backup.root().coverage.is_whole() {
        newest.end_offsets = find_end_offsets(&[BackupTopics {
            root: backup.root(),
            is_reliable: true,
            topics,
        }]);
        return Ok(newest);
    }

    let survey = roots.survey(bucket).await?;
    let view = broker.view();
    let copies = load_newest_copies(&survey, &view.catalog).await?;
    newest.end_offsets = find_end_offsets(&copies);
    newest.missed_partitions = find_missed_partitions(&survey, &view.catalog);

    let reliable = survey.reliable_roots(&view.catalog);
    newest.damaged_id = find_unreplaced_damage(&survey.roots(), &reliable, &survey.listing.flagged);
    Ok(newest)
}

/// Returns the reports of the nodes that respond, once this node's catalog is as new as theirs.
async fn collect_reports(
    fanout: &Fanout,
    broker: &Broker,
    own: NodeBackupReport,
) -> Result<Vec<NodeBackupReport>, AdminError> {
    let others = fanout.broadcast_to(NodeBackupRequest {}, REPORT_TIMEOUT, |_| true);
    let others = others.await?;
    let peers = others.len();
    let mut reports = vec![own];
    for response in others.into_values() {
        reports.extend(response.result);
    }

    // A topic that is missing from the response must not exist.
    let newest = reports.iter().map(|report| report.catalog_version).max();
    let mut views = broker.view_changes();
    let caught_up = views.wait_for(|view| Some(view.catalog.version) >= newest);
    let is_stale = timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err();
    if is_stale || (reports.len() == 1 && peers > 1) {
        let message = "this node may not know all topics: it is behind, or reaches no other node";
        return Err(AdminError::new(Code::NotReady, message).hint("chronikctl status"));
    }
    Ok(reports)
}

fn compare_partitions(
    catalog: &Catalog,
    reports: Vec<NodeBackupReport>,
    newest: &NewestBackup,
) -> Vec<PartitionBackup> {
    // Of two nodes that claim to lead, the deposed one is behind, and the later entry of a map wins.
    let reported = reports.into_iter().flat_map(|report| report.partitions);
    let mut reported: Vec<PartitionBackup> = reported.collect();
    reported.sort_by_key(|row| (row.end_offset, row.uploaded_offset));
    let mut led: BTreeMap<u64, PartitionBackup> = reported
        .into_iter()
        .map(|row| (row.group_id, row))
        .collect();

    let mut rows = Vec::new();
    for topic in catalog.topics.values().filter(|topic| !topic.internal) {
        for (number, partition) in topic.partitions.iter().enumerate() {
            let mut row = led
                .remove(&partition.group.0)
                .unwrap_or_else(|| PartitionBackup {
                    group_id: partition.group.0,
                    error: Some("no leader responded".to_owned()),
                    ..PartitionBackup::default()
                });
            row.group = format!("{}/{number}", topic.name);
            row.backed_up_offset = newest.end_offsets.get(&(topic.id, number as u32)).copied();

            let first_missing = row.start_offset.max(row.backed_up_offset.unwrap_or(0));
            row.missing_offsets = row.end_offset.max(first_missing).abs_diff(first_missing);
            rows.push(row);
        }
    }
    rows
}
