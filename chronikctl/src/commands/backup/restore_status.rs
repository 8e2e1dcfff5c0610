//! `chronikctl backup restore-status`: the topics that are being restored, and those whose retention is still paused.

use chronik_admin::client::Client;
use chronik_admin::v1::{RestoreStatus, RestoreStatusRequest};

use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes};
use crate::session::Session;

pub(super) const PLANNED: &str = "planned";
pub(super) const COPYING: &str = "copying";
pub(super) const DOWNLOADING: &str = "downloading";
pub(super) const RESTORED: &str = "restored";
pub(super) const STUCK: &str = "stuck";

/// The JSON output has all of them.
const MAX_WARNINGS: usize = 20;

const COLUMNS: [Column; 7] = [
    Column::text("topic"),
    Column::number("backup"),
    Column::text("phase"),
    Column::number("partitions"),
    Column::number("size"),
    Column::number("copied"),
    Column::number("to-download"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let (_, status) = fetch(session).await?;
    let mut report = render(&status);
    if status.topics.is_empty() {
        let line = "no topic is being restored, and no retention is paused";
        report.headlines.push((Tone::Plain, line.to_owned()));
    }
    Ok(report)
}

pub(super) fn render(status: &RestoreStatus) -> Report {
    let mut report = Report::of("RestoreStatus", &status.cluster_id, status);
    report.rows = Rows::Field("topics");

    for warning in status.warnings.iter().take(MAX_WARNINGS) {
        report.footers.push((Tone::Warn, warning.clone()));
    }

    let mut table = Table::new(&COLUMNS);
    for topic in &status.topics {
        let cells = [
            topic.topic.clone(),
            topic.backup_id.to_string(),
            topic.phase.clone(),
            format!("{}/{}", topic.restored_partitions, topic.partitions),
            bytes(topic.bytes),
            bytes(topic.copied_bytes),
            bytes(topic.backfill_bytes),
        ];
        table.row(
            cells
                .iter()
                .map(|text| Cell::toned(Tone::Plain, text))
                .collect(),
        );
        for problem in &topic.problems {
            report.footers.push((Tone::Warn, problem.clone()));
        }
    }
    if table.is_empty() {
        return report;
    }

    report.tables.push(table);
    for node in &status.unreachable_nodes {
        let line =
            format!("node {node} did not respond; it downloads its replicas when it is back");
        report.footers.push((Tone::Warn, line));
    }
    let line = "retention of these topics is paused; see `chronikctl backup resume-retention`";
    report.footers.push((Tone::Warn, line.to_owned()));
    report
}

pub(super) async fn fetch(session: &Session) -> Result<(Client, RestoreStatus), Failure> {
    let query = |client: Client| async move {
        let restores = client.restores();
        client
            .with_timeout(restores.status(RestoreStatusRequest {}))
            .await
    };
    let (client, status) = session.query(query).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok((client, status))
}
