//! `chronikctl backup show`: the topics of a backup.

use chronik_admin::client::Client;
use chronik_admin::v1::BackupShowRequest;

use super::coverage;
use crate::clock::rfc3339;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Another cluster's backup address; by default this cluster's
    #[arg(value_parser = parse_address)]
    pub(super) address: Option<String>,
    /// A backup from `backup list`; by default the newest
    #[arg(long, value_name = "ID")]
    pub(super) backup: Option<u64>,
}

const COLUMNS: [Column; 5] = [
    Column::text("topic"),
    Column::number("partitions"),
    Column::number("offsets"),
    Column::number("objects"),
    Column::number("size"),
];

pub(super) async fn run(session: &Session, args: &Selection) -> Result<Report, Failure> {
    let call = |client: Client| async move {
        let request = BackupShowRequest {
            address: args.address.clone().unwrap_or_default(),
            backup_id: args.backup,
        };
        let backup = client.backup();
        client.with_timeout(backup.show(request)).await
    };
    let (_, content) = session.query(call).await?;
    session.check_cluster(&content.cluster_id)?;

    let mut report = Report::of("BackupContent", &content.cluster_id, &content);
    report.rows = Rows::Field("topics");
    if let Some(backup) = &content.backup {
        let line = format!(
            "backup {} of {}: {} with {}, and the offsets of {}",
            backup.backup_id,
            rfc3339(backup.created_ms),
            plural(backup.topics, "topic"),
            bytes(backup.bytes),
            plural(backup.groups, "group")
        );
        report.headlines.push((Tone::Strong, line));
        coverage::add_footers(&mut report, backup.backup_id, backup.coverage.as_ref());
    }

    let mut table = Table::new(&COLUMNS);
    for topic in &content.topics {
        let all = topic.end_offsets.len();
        let partitions = match topic.missing_partitions.len() {
            0 => Cell::toned(Tone::Plain, all),
            missing => Cell::toned(Tone::Warn, format!("{}/{all}", all.saturating_sub(missing))),
        };
        table.row(vec![
            Cell::toned(Tone::Plain, &topic.name),
            partitions,
            Cell::toned(Tone::Plain, topic.offsets),
            Cell::toned(Tone::Plain, topic.objects),
            Cell::toned(Tone::Plain, bytes(topic.bytes)),
        ]);
    }
    report.tables.push(table);
    Ok(report)
}

fn parse_address(text: &str) -> Result<String, String> {
    if text.parse::<u64>().is_ok() {
        return Err(format!("to choose a backup, use --backup {text}"));
    }
    Ok(text.to_owned())
}
