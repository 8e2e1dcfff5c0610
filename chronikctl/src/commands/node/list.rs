//! `chronikctl node list`: prints one row per cluster member.

use chronik_admin::v1::NodeRow;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::admin::direct::probe_unreachable_nodes;
use crate::cluster::placement::ledger::Ledger;
use crate::cluster::{Cluster, Part, Poller, Want};
use crate::exit::Failure;
use crate::output::{Report, Rows, Tone, Warning, duration_ms};
use crate::session::Session;
use crate::views::brokers::{self, BrokerRow};
use crate::views::reading::report_unavailable;
use crate::views::status;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// All members.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum NodeList<'a> {
    Admin { nodes: &'a [NodeRow] },
    Kafka { nodes: Vec<BrokerRow> },
}

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let mut poller = Box::new(Poller::new(session));
    poller.poll(&Want::of(&[Part::Nodes])).await?;

    if let Some(admin) = &poller.cluster().admin {
        let view = &admin.view;
        let mut report = Report::of(
            "NodeList",
            &view.cluster_id,
            &NodeList::Admin { nodes: &view.nodes },
        );
        report.rows = Rows::Field("nodes");
        report.tables.push(status::nodes(&view.nodes));
        report.footers = describe_maintenance(poller.cluster());
        report.warnings = probe_unreachable_nodes(session, &admin.address, view).await;
        return Ok(report);
    }

    let cluster = poller.poll(&Want::of(&[Part::Nodes, Part::Sizes])).await?;
    let nodes = cluster.nodes.iter().map(BrokerRow::of).collect();
    let mut report = Report::of("NodeList", &cluster.id, &NodeList::Kafka { nodes });
    report.rows = Rows::Field("nodes");
    report.tables.push(brokers::table(cluster));
    report.footers = describe_maintenance(cluster);
    report_unavailable(&mut report, cluster);

    // The poller takes a file that it cannot read for one without marks.
    if !cluster.is_chronik
        && let Err(failure) = Ledger::read_maintenance(session, &cluster.id)
    {
        report.warnings.push(Warning {
            code: "INCOMPLETE".to_owned(),
            message: format!(
                "it is unknown which nodes are in maintenance: {}",
                failure.error.message
            ),
        });
    }
    Ok(report)
}

fn describe_maintenance(cluster: &Cluster) -> Vec<(Tone, String)> {
    let mut lines = Vec::new();
    for node in &cluster.nodes {
        if let Some(elapsed_ms) = node.maintenance_ms {
            let elapsed = duration_ms(elapsed_ms);
            let line = format!("node {} has been in maintenance for {elapsed}", node.id);
            lines.push((Tone::Warn, line));
        }
    }
    lines
}
