//! `chronikctl upgrade status`: shows how far a rolling upgrade has come, and the next step.

use chronik_admin::client::Client;
use chronik_admin::v1::{UpgradeStatus, UpgradeStatusRequest};

use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::Session;

const COLUMNS: [Column; 5] = [
    Column::number("node"),
    Column::text("state"),
    Column::text("version"),
    Column::number("min-level"),
    Column::number("max-level"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let (_, status) = fetch(session).await?;
    let mut table = Table::new(&COLUMNS);
    for node in &status.nodes {
        table.row(vec![
            node.node_id.into(),
            if node.reachable {
                Cell::toned(Tone::Good, "up")
            } else {
                Cell::toned(Tone::Bad, "unreachable")
            },
            Cell::maybe(node.version.as_ref()),
            Cell::maybe(node.levels.map(|levels| levels.min)),
            Cell::maybe(node.levels.map(|levels| levels.max)),
        ]);
    }

    let level = status.level;
    let target = status.target_level;
    let (tone, state) = match (target > level, status.blockers.is_empty()) {
        (false, _) => (Tone::Good, "nothing to finalize".to_owned()),
        (true, false) => (Tone::Warn, format!("not ready for level {target}")),
        (true, true) => (
            Tone::Strong,
            format!("every node supports level {target}; next: chronikctl upgrade finalize"),
        ),
    };

    let mut report = Report::of("UpgradeStatus", &status.cluster_id, &status);
    report.rows = Rows::Field("nodes");
    report
        .headlines
        .push((tone, format!("feature level {level}: {state}")));
    report.tables.push(table);

    let blockers = status.blockers.iter();
    report
        .footers
        .extend(blockers.map(|blocker| (Tone::Warn, blocker.clone())));
    Ok(report)
}

pub(super) async fn fetch(session: &Session) -> Result<(Client, UpgradeStatus), Failure> {
    let query = |client: Client| async move {
        let upgrade = client.upgrade();
        client
            .with_timeout(upgrade.status(UpgradeStatusRequest {}))
            .await
    };
    let (client, status) = session.query(query).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok((client, status))
}
