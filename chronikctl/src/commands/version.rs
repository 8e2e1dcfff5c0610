//! `chronikctl version`: prints the version of this program and, on request, of every node.

use std::collections::BTreeMap;

use chronik_admin::client::Client;
use chronik_admin::v1::ClusterViewRequest;
use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also query the nodes
    #[arg(long)]
    nodes: bool,
}

/// Versions of this program and of the nodes, by node ID.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Version {
    chronikctl: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<BTreeMap<u64, Option<String>>>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let own = env!("CARGO_PKG_VERSION").to_owned();
    let mut version = Version {
        chronikctl: own.clone(),
        nodes: None,
    };
    let mut cluster_id = String::new();
    let mut table = Table::new(&[Column::text("component"), Column::text("version")]);
    table.row(vec!["chronikctl".into(), own.into()]);

    if args.nodes {
        let view = |client: Client| async move {
            let cluster = client.cluster();
            client
                .with_timeout(cluster.view(ClusterViewRequest {}))
                .await
        };
        let (_, view) = session.query(view).await?;
        session.check_cluster(&view.cluster_id)?;

        let nodes = view.nodes.into_iter();
        let nodes = nodes.map(|node| (node.node_id, node.status.map(|status| status.version)));
        let nodes: BTreeMap<u64, Option<String>> = nodes.collect();
        for (node, version) in &nodes {
            table.row(vec![
                format!("node {node}").into(),
                Cell::maybe(version.as_ref()),
            ]);
        }

        version.nodes = Some(nodes);
        cluster_id = view.cluster_id;
    }

    let mut report = Report::of("Version", &cluster_id, &version);
    report.tables.push(table);
    Ok(report)
}
