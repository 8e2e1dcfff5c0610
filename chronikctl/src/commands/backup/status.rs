//! `chronikctl backup status`: the newest backup, and the records that it lacks.

use chronik_admin::client::Client;
use chronik_admin::v1::{BackupStatus, BackupStatusRequest, PartitionBackup};

use super::{coverage, create};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also list the partitions that are completely in the newest backup
    #[arg(long)]
    all: bool,
}

const COLUMNS: [Column; 7] = [
    Column::text("partition"),
    Column::number("leader"),
    Column::number("backed-up-to"),
    Column::number("end"),
    Column::number("missing"),
    Column::number("to-upload"),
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
            Cell::maybe(partition.backed_up_offset),
            if_known(partition.end_offset.to_string()),
            if_known(partition.missing_offsets.to_string()),
            if_known(bytes(partition.missing_bytes)),
            Cell::maybe(partition.error.as_ref()),
        ]);
    }

    let mut report = Report::of("BackupStatus", &status.cluster_id, &status);
    report.rows = Rows::Field("partitions");
    if status.newest.is_none() || status.error.is_some() {
        report.verdict = Verdict::No;
    } else {
        report.verdict = coverage::judge(status.missed.as_ref());
    }

    report.headlines.push(describe_newest(&status));
    if let Some(missed) = &status.missed {
        let missing = coverage::describe_missing(missed);
        let line = format!("PARTIAL: the latest backup has missed {missing}");
        report.headlines.push((Tone::Warn, line));
    }
    report.headlines.push(summarize_records(&status));
    if !table.is_empty() {
        report.tables.push(table);
    }

    if let Some(run) = &status.latest_run {
        if let Some(error) = &run.error {
            report
                .footers
                .push((Tone::Warn, format!("the last backup failed: {error}")));
        } else if run.state == create::RUNNING {
            let line = format!("a backup is running: {}", create::describe_progress(run));
            report.footers.push((Tone::Plain, line));
        }
        for problem in &run.problems {
            report.footers.push((Tone::Warn, format!("  {problem}")));
        }
    }

    let schedule = match status.every_ms {
        Some(ms) => format!(
            "schedule: every {}, keeping {}",
            duration_ms(ms),
            status.keep
        ),
        None => "schedule: none; set `backup.every`".to_owned(),
    };
    report.footers.push((Tone::Plain, schedule));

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

fn describe_newest(status: &BackupStatus) -> (Tone, String) {
    if let Some(error) = &status.error {
        return (
            Tone::Bad,
            format!("CANNOT RELY ON THE NEWEST BACKUP: {error}"),
        );
    }
    let Some(newest) = &status.newest else {
        let line = "NO BACKUP: the bucket has none; run `chronikctl backup create`";
        return (Tone::Bad, line.to_owned());
    };

    let age = duration_ms(status.now_ms.saturating_sub(newest.created_ms));
    let mut line = format!("newest backup: {}, created {age} ago", newest.backup_id);
    if let Some(selection) = newest
        .coverage
        .as_ref()
        .and_then(coverage::describe_selection)
    {
        line = format!("{line}; it selects {selection}");
    }
    (Tone::Strong, line)
}

fn is_behind(partition: &PartitionBackup) -> bool {
    partition.leader.is_none()
        || partition.backed_up_offset.is_none()
        || partition.missing_offsets > 0
}

fn summarize_records(status: &BackupStatus) -> (Tone, String) {
    let behind = status
        .partitions
        .iter()
        .filter(|partition| is_behind(partition));
    let (known, unknown): (Vec<_>, Vec<_>) =
        behind.partition(|partition| partition.leader.is_some());
    if known.is_empty() && unknown.is_empty() {
        return (Tone::Good, "no record is newer than the backup".to_owned());
    }

    let offsets = known.iter().map(|partition| partition.missing_offsets);
    let mut line = format!(
        "not backed up: {} of {}",
        plural(offsets.sum(), "offset"),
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
        let backup = client.backup();
        let status = backup.status(BackupStatusRequest {});
        client.with_timeout(status).await
    };
    let (client, status) = session.query(query).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok((client, status))
}
