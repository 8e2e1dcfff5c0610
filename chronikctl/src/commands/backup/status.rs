//! `chronikctl backup status`: the records and the state that are not in the bucket.

use chronik_admin::client::Client;
use chronik_admin::v1::{BackupStatus, BackupStatusRequest, PartitionBackup};

use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also list the partitions that are completely in the bucket
    #[arg(long)]
    all: bool,
}

const COLUMNS: [Column; 6] = [
    Column::text("partition"),
    Column::number("leader"),
    Column::number("uploaded-to"),
    Column::number("end"),
    Column::number("missing"),
    Column::text("problem"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (_, status) = fetch(session).await?;
    let mut table = Table::new(&COLUMNS);
    let partitions = status.partitions.iter();
    for partition in partitions.filter(|partition| args.all || is_behind(partition)) {
        let if_known = |text: String| Cell::maybe(partition.leader.map(|_| text));
        table.row(vec![
            Cell::toned(Tone::Plain, &partition.group),
            Cell::maybe(partition.leader),
            if_known(partition.uploaded_offset.to_string()),
            if_known(partition.end_offset.to_string()),
            if_known(bytes(partition.missing_bytes)),
            Cell::maybe(partition.error.as_ref()),
        ]);
    }

    let mut report = Report::of("BackupStatus", &status.cluster_id, &status);
    report.rows = Rows::Field("partitions");
    if status.nodes.iter().all(|node| node.snapshot_id.is_none()) {
        report.verdict = Verdict::No;
        let line =
            "NO BACKUP: no node reports a snapshot in the bucket; run `chronikctl backup now`";
        report.headlines.push((Tone::Bad, line.to_owned()));
    }

    report.headlines.push(summarize_records(&status));
    if !table.is_empty() {
        report.tables.push(table);
    }

    for node in &status.nodes {
        let id = node.node_id;
        report.footers.push(match node.snapshot_id {
            Some(at_ms) => {
                let age = duration_ms(status.now_ms.saturating_sub(at_ms));
                let line = format!("node {id}: topics, users and consumer offsets as of {age} ago");
                (Tone::Plain, line)
            }
            None => (Tone::Warn, format!("node {id}: no snapshot reported")),
        });
        report.footers.extend(
            node.error
                .as_ref()
                .map(|error| (Tone::Warn, format!("node {id}: {error}"))),
        );
    }

    let address = format!("backup address: {}", status.address);
    report.footers.push((Tone::Plain, address));
    if let Some(cause) = &status.deletion_hold {
        let line = format!(
            "deletions in the bucket are on hold, because the cluster was {cause}; see `chronikctl backup allow-deletions`"
        );
        report.footers.push((Tone::Warn, line));
    }

    Ok(report)
}

fn is_behind(partition: &PartitionBackup) -> bool {
    partition.leader.is_none() || partition.uploaded_offset < partition.end_offset
}

fn summarize_records(status: &BackupStatus) -> (Tone, String) {
    let behind = status
        .partitions
        .iter()
        .filter(|partition| is_behind(partition));
    let (known, unknown): (Vec<_>, Vec<_>) =
        behind.partition(|partition| partition.leader.is_some());
    if known.is_empty() && unknown.is_empty() {
        return (Tone::Good, "all records are in the bucket".to_owned());
    }

    let offsets = known
        .iter()
        .map(|partition| partition.end_offset - partition.uploaded_offset);
    let mut line = format!(
        "not in the bucket: {} ({}) of {}",
        plural(offsets.map(i64::unsigned_abs).sum(), "offset"),
        bytes(known.iter().map(|partition| partition.missing_bytes).sum()),
        plural(known.len() as u64, "partition")
    );

    if !unknown.is_empty() {
        let partitions = plural(unknown.len() as u64, "partition");
        line = format!("{line}; unknown for {partitions} without a leader");
    }
    (Tone::Warn, line)
}

pub(super) async fn fetch(session: &Session) -> Result<(Client, BackupStatus), Failure> {
    let query = |client: Client| async move {
        let mut backup = client.backup();
        let status = backup.status(BackupStatusRequest {});
        client.with_timeout(status).await
    };
    let (client, status) = session.query(query).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok((client, status))
}
