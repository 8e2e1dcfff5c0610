//! `chronikctl partition reassignments`: lists the replicas that reassignments are adding and removing.

use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::placement::{self, Reassignment};
use crate::exit::Failure;
use crate::output::{Column, Report, Rows, Table, listed, note};
use crate::session::Session;

/// Reassignments in progress.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ReassignmentList {
    reassignments: Vec<Reassignment>,
}

const COLUMNS: [Column; 5] = [
    Column::text("topic"),
    Column::number("partition"),
    Column::text("replicas"),
    Column::text("adding"),
    Column::text("removing"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let reassignments = placement::reassignments(&mut kafka).await?;

    let mut table = Table::new(&COLUMNS);
    for reassignment in &reassignments {
        table.row(vec![
            reassignment.topic.as_str().into(),
            reassignment.partition.into(),
            listed(&reassignment.replicas).into(),
            listed(&reassignment.adding).into(),
            listed(&reassignment.removing).into(),
        ]);
    }

    if reassignments.is_empty() {
        note("no reassignments in progress");
    }
    let mut report = Report::of(
        "ReassignmentList",
        &kafka.cluster_id,
        &ReassignmentList { reassignments },
    );
    report.rows = Rows::Field("reassignments");
    report.tables.push(table);
    Ok(report)
}
