//! `chronikctl backup list`: the backups that the bucket has.

use chronik_admin::client::Client;
use chronik_admin::v1::BackupListRequest;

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
    let mut table = Table::new(&COLUMNS);
    for backup in &list.backups {
        if let Some(error) = &backup.error {
            report.footers.push((Tone::Bad, error.clone()));
        }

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
    for address in &list.addresses {
        report
            .footers
            .push((Tone::Plain, format!("there are backups at {address}")));
    }
    Ok(report)
}
