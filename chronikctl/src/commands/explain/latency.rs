//! `chronikctl explain latency`: the node whose produce requests are slowest, and the phase in which they wait.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use super::append_causes;
use crate::args;
use crate::cluster::admin;
use crate::cluster::latency::{self, NodeLatency, Phase};
use crate::diagnosis::Finding;
use crate::diagnosis::chronik::latency::{causes, describe_produce, format_ms};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, duration_ms};
use crate::session::{Broker, Session};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only the requests that this node serves
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// How far to look back, up to 1h; one minute by default
    #[arg(long = "since", value_name = "TIME", value_parser = args::duration)]
    over: Option<Duration>,
}

/// Where requests have spent their time.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Latency {
    /// Null if no produce request was measured.
    slowest_node: Option<u64>,
    /// The longest phase on that node.
    phase: Option<Phase>,
    /// The slowest first.
    nodes: Vec<NodeLatency>,
    /// Empty if nothing is slow.
    causes: Vec<Finding>,
}

/// The history that a node keeps.
const MAX_SPAN: Duration = Duration::from_secs(3600);

const COLUMNS: [Column; 14] = [
    Column::number("node"),
    Column::number("requests"),
    Column::number("p99"),
    Column::number("mean"),
    Column::number("check"),
    Column::number("queue"),
    Column::number("fsync"),
    Column::number("followers"),
    Column::number("throttle"),
    Column::number("disk-write").wide(),
    Column::number("disk-read").wide(),
    Column::number("cpu-wait").wide(),
    Column::number("io-wait").wide(),
    Column::number("memory-wait").wide(),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let span = args.over.unwrap_or(latency::RECENT);
    if span > MAX_SPAN {
        return Err(Failure::usage("a node keeps its latencies for one hour")
            .hint("use --since 1h, or the metric chronik_produce_latency_seconds"));
    }
    if session.broker().await? == Broker::Kafka {
        let message = "this command needs Chronik, because the Kafka protocol does not tell a broker's latencies";
        return Err(Failure::not_offered(message)
            .hint("measure them from a client: chronik-bench run --help"));
    }

    let (_, view) = admin::view(session).await?;
    if let Some(node) = args.node {
        admin::find_node(&view, node)?;
    }
    let nodes = latency::load(session, &view, span).await;

    let latency = diagnose(nodes, args.node);
    let mut report = render(&view.cluster_id, &latency);
    if view.health.as_ref().is_some_and(|health| !health.healthy) {
        report.warnings.push(Warning {
            code: "UNHEALTHY".to_owned(),
            message: "the cluster is unhealthy, and these figures lack retries and the requests that still wait; see chronikctl doctor".to_owned(),
        });
    }
    Ok(report)
}

fn diagnose(mut nodes: Vec<NodeLatency>, only: Option<u64>) -> Latency {
    let mean_ms = |node: &NodeLatency| {
        node.produce
            .map_or(-1.0, |produce| produce.mean_with_throttle_ms())
    };
    nodes.sort_by(|left, right| mean_ms(right).total_cmp(&mean_ms(left)));

    let is_wanted = |node: &NodeLatency| only.is_none_or(|id| id == node.node_id);
    let wanted = nodes.iter().filter(|node| is_wanted(node));
    let causes = wanted.flat_map(|node| causes(node, &nodes)).collect();
    nodes.retain(is_wanted);

    let slowest = nodes.iter().find(|node| node.produce.is_some());
    Latency {
        slowest_node: slowest.map(|node| node.node_id),
        phase: slowest
            .and_then(|node| node.produce)
            .map(|produce| produce.longest_phase()),
        nodes,
        causes,
    }
}

fn render(cluster_id: &str, latency: &Latency) -> Report {
    let mut report = Report::of("Latency", cluster_id, latency);
    report.rows = Rows::Field("nodes");

    let headline = if let Some(node) = latency.nodes.first()
        && let Some(produce) = &node.produce
    {
        let rank = if latency.nodes.len() > 1 {
            " is slowest"
        } else {
            ""
        };
        format!(
            "node {}{rank} over the last {}: {}",
            node.node_id,
            duration_ms(node.span_ms),
            describe_produce(produce)
        )
    } else {
        "no produce request was measured; --since 1h looks further back".to_owned()
    };
    report.headlines.push((Tone::Strong, headline));

    let mut table = Table::new(&COLUMNS);
    for node in &latency.nodes {
        table.row(build_row(node));
        if let Some(why) = &node.error {
            report.warnings.push(Warning {
                code: "NO_SAMPLES".to_owned(),
                message: format!("the latency of node {} is unknown: {why}", node.node_id),
            });
        }
    }
    report.tables.push(table);

    append_causes(&mut report, &latency.causes);
    if latency.causes.is_empty() && latency.slowest_node.is_some() {
        let line = "no finding; a client also waits for its linger.ms and its network, which no node can measure";
        report.footers.push((Tone::Dim, line.to_owned()));
    }
    report
}

fn build_row(node: &NodeLatency) -> Vec<Cell> {
    let time = |ms: Option<f64>| Cell::maybe(ms.map(format_ms));
    let produce = node.produce;
    let mut row = vec![
        Cell::from(node.node_id),
        Cell::maybe(produce.map(|produce| produce.requests)),
        time(produce.map(|produce| produce.p99_ms)),
        time(produce.map(|produce| produce.mean_ms)),
    ];
    for phase in Phase::ALL {
        row.push(time(produce.map(|produce| produce.phase_ms(phase))));
    }
    row.extend([time(node.disk_write_ms), time(node.disk_read_ms)]);

    if let Some(pressure) = node.pressure {
        row.extend(
            pressure
                .by_resource()
                .map(|(_, percent)| Cell::from(format!("{percent:.0}%"))),
        );
    }
    row.resize_with(COLUMNS.len(), Cell::none);
    row
}
