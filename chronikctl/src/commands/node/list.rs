//! `chronikctl node list`: prints one row per cluster member.

use chronik_admin::v1::NodeRow;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Report, Rows};
use crate::session::Session;
use crate::views::status;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// All members.
#[derive(Serialize, JsonSchema)]
pub(crate) struct NodeList<'a> {
    nodes: &'a [NodeRow],
}

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let (client, view) = admin::view(session).await?;
    let nodes = NodeList { nodes: &view.nodes };
    let mut report = Report::of("NodeList", &view.cluster_id, &nodes);
    report.rows = Rows::Field("nodes");
    report.tables.push(status::nodes(&view.nodes));
    report.warnings = status::probe_unreachable_nodes(session, &client, &view).await;
    Ok(report)
}
