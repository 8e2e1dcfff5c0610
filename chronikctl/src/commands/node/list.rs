//! `chronikctl node list`: prints one row per cluster member.

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{ClusterView, ClusterViewRequest, NodeRow};
use schemars::JsonSchema;
use serde::Serialize;

use crate::commands::status;
use crate::exit::Failure;
use crate::output::{Report, Rows};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// All members.
#[derive(Serialize, JsonSchema)]
pub(crate) struct NodeList<'a> {
    nodes: &'a [NodeRow],
}

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let (client, view) = view(session).await?;
    let nodes = NodeList { nodes: &view.nodes };
    let mut report = Report::of("NodeList", &view.cluster_id, &nodes);
    report.rows = Rows::Field("nodes");
    report.tables.push(status::nodes(&view.nodes));
    report.warnings = status::probe_unreachable_nodes(session, &client, &view).await;
    Ok(report)
}

/// Returns a member's row, whether or not it is reachable.
pub(crate) fn find(view: &ClusterView, node: u64) -> Result<&NodeRow, Failure> {
    let row = view.nodes.iter().find(|row| row.node_id == node);
    row.ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no node {node}"))
            .hint("chronikctl node list")
    })
}

pub(crate) async fn view(session: &Session) -> Result<(Client, ClusterView), Failure> {
    let view = |client: Client| async move {
        let mut cluster = client.cluster();
        client
            .with_timeout(cluster.view(ClusterViewRequest {}))
            .await
    };
    let (client, view) = session.query(view).await?;
    session.check_cluster(&view.cluster_id)?;
    Ok((client, view))
}
