//! `chronikctl group list`: all consumer groups with their lag.

use schemars::JsonSchema;
use serde::Serialize;

use super::{Order, report_gaps, sort_rows};
use crate::cluster::{self, groups};
use crate::exit::Failure;
use crate::output::{Column, Report, Rows, Table};
use crate::session::Session;
use crate::views::groups::{lag_cell, status_cell, status_text};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The order of the rows
    #[arg(long, value_enum, default_value = "name")]
    sort: Order,
}

/// All consumer groups.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupList {
    groups: Vec<GroupSummary>,
}

#[derive(Serialize, JsonSchema)]
struct GroupSummary {
    group: String,
    state: String,
    protocol_type: String,
    coordinator: u64,
    /// Records after the committed offsets, in the partitions that have a leader. Absent if it could not be read.
    lag: Option<u64>,
    /// The verdict on the lag, such as `OK`, `WATCHING` or `STALLED`.
    status: String,
}

const COLUMNS: [Column; 6] = [
    Column::text("group"),
    Column::text("state"),
    Column::text("type"),
    Column::number("coordinator"),
    Column::number("lag"),
    Column::text("status"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let cluster = cluster::load(session, &groups::want(None)).await?;

    let mut table = Table::new(&COLUMNS);
    let mut groups = Vec::new();
    for row in sort_rows(&cluster, args.sort)? {
        table.row(vec![
            row.group.as_str().into(),
            row.state.as_str().into(),
            row.protocol_type.as_str().into(),
            row.coordinator.into(),
            lag_cell(row),
            status_cell(row),
        ]);
        groups.push(GroupSummary {
            group: row.group.clone(),
            state: row.state.clone(),
            protocol_type: row.protocol_type.clone(),
            coordinator: row.coordinator,
            lag: row.known_lag(),
            status: status_text(row),
        });
    }

    let mut report = Report::of("GroupList", &cluster.id, &GroupList { groups });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    report_gaps(&mut report, &cluster);
    Ok(report)
}
