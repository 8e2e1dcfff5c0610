//! `chronikctl backup list`: the backups that the bucket has.

use chronik_admin::client::Client;
use chronik_admin::v1::{BackupAddress, BackupListRequest, BackupSummary};

use super::coverage;
use crate::clock::rfc3339;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Another cluster's backup address, or a bucket's URL to find the addresses below it
    address: Option<String>,
}

const COLUMNS: [Column; 7] = [
    Column::text("backup"),
    Column::text("created"),
    Column::text("by"),
    Column::number("topics"),
    Column::number("groups"),
    Column::number("offsets"),
    Column::number("size"),
];

const ADDRESS_COLUMNS: [Column; 6] = [
    Column::text("address"),
    Column::text("cluster"),
    Column::number("backups"),
    Column::text("newest"),
    Column::number("topics"),
    Column::number("size"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let call = |client: Client| async move {
        let request = BackupListRequest {
            address: args.address.clone().unwrap_or_default(),
        };
        let backup = client.backup();
        client.with_timeout(backup.list(request)).await
    };
    let (_, list) = session.query(call).await?;
    session.check_cluster(&list.cluster_id)?;

    let mut report = Report::of("BackupList", &list.cluster_id, &list);
    report.rows = Rows::Field("backups");
    if !list.found.is_empty() {
        report.rows = Rows::Field("found");
        let line = format!(
            "there are backups at these addresses below {}",
            list.address
        );
        report.headlines.push((Tone::Plain, line));
        report.tables.push(tabulate_addresses(&list.found));
        for newest in list.found.iter().filter_map(|found| found.newest.as_ref()) {
            add_notes(&mut report, newest);
        }
        return Ok(report);
    }

    let mut table = Table::new(&COLUMNS);
    for backup in &list.backups {
        add_notes(&mut report, backup);

        // Of a backup with a damaged root, only the id is known.
        if backup.error.is_some() && backup.created_ms == 0 {
            continue;
        }

        let cause = if backup.scheduled {
            "schedule"
        } else {
            "command"
        };
        table.row(vec![
            Cell::toned(Tone::Plain, backup.backup_id),
            Cell::toned(Tone::Plain, rfc3339(backup.created_ms)),
            Cell::toned(Tone::Plain, cause),
            Cell::toned(Tone::Plain, backup.topics),
            Cell::toned(Tone::Plain, backup.groups),
            Cell::toned(Tone::Plain, backup.offsets),
            Cell::toned(Tone::Plain, bytes(backup.bytes)),
        ]);
    }

    if table.is_empty() {
        report
            .headlines
            .push((Tone::Warn, format!("no backup at {}", list.address)));
    } else {
        report.tables.push(table);
        report
            .footers
            .push((Tone::Plain, format!("backup address: {}", list.address)));
    }
    for id in &list.unfinished {
        report
            .footers
            .push((Tone::Plain, format!("backup {id} is unfinished")));
    }

    // Version 0.1.0 does not say what they hold.
    for address in &list.addresses {
        report
            .footers
            .push((Tone::Plain, format!("there are backups at {address}")));
    }
    Ok(report)
}

/// Says whether a backup is damaged, and what it leaves out.
fn add_notes(report: &mut Report, backup: &BackupSummary) {
    if let Some(error) = &backup.error {
        report.footers.push((Tone::Bad, error.clone()));
    }
    coverage::add_footers(report, backup.backup_id, backup.coverage.as_ref());
}

fn tabulate_addresses(addresses: &[BackupAddress]) -> Table {
    let mut table = Table::new(&ADDRESS_COLUMNS);
    for found in addresses {
        let cluster = if found.own { "this" } else { "other" };
        let newest = found.newest.as_ref();
        table.row(vec![
            Cell::toned(Tone::Plain, &found.address),
            Cell::toned(Tone::Plain, cluster),
            Cell::toned(Tone::Plain, found.backups),
            Cell::maybe(newest.map(|backup| rfc3339(backup.created_ms))),
            Cell::maybe(newest.map(|backup| backup.topics)),
            Cell::maybe(newest.map(|backup| bytes(backup.bytes))),
        ]);
    }
    table
}
