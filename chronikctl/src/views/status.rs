//! The report of `status`: every node, including unreachable ones, and the overall health.

use chronik_admin::client::Client;
use chronik_admin::v1::{
    ClockRequest, Clocks, ClusterView, Health, NodeRow, System, SystemRequest,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::brokers::{self, BrokerStatus};
use super::reading::report_unavailable;
use crate::cluster::admin::direct::probe_unreachable_nodes;
use crate::cluster::{Cluster, Part, Poller, Want};
use crate::diagnosis::HEALTH_PARTS;
use crate::exit::Failure;
use crate::output::{Cell, Column, Format, Report, Table, Tone, bytes, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// Also show hosts, processes and clocks (Chronik only)
    #[arg(long = "all")]
    extra: bool,
}

/// Every node, and the overall health.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum ClusterStatus<'a> {
    Admin {
        #[serde(flatten)]
        view: &'a ClusterView,
        /// Present only if requested.
        #[serde(skip_serializing_if = "Option::is_none")]
        extra: Option<Extra>,
    },
    Kafka(&'a BrokerStatus),
}

/// Details that cost an additional request to each node.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Extra {
    systems: Vec<System>,
    clocks: Clocks,
}

const EXTRA_COLUMNS: [Column; 8] = [
    Column::number("node"),
    Column::text("clock offset"),
    Column::text("cpu time"),
    Column::number("threads"),
    Column::text("open files"),
    Column::text("free memory"),
    Column::number("cpus"),
    Column::text("system"),
];

const COLUMNS: [Column; 13] = [
    Column::number("node"),
    Column::text("state"),
    Column::number("leaders"),
    Column::number("followers"),
    Column::number("leaderless"),
    Column::text("disk"),
    Column::text("memory"),
    Column::text("uptime"),
    Column::text("kafka"),
    Column::text("admin").wide(),
    Column::text("peer").wide(),
    Column::text("version").wide(),
    Column::number("incarnation").wide(),
];

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Box::new(Poller::new(session));
    poller.poll(&Want::of(&[Part::Nodes])).await?;
    let (Some(client), Some(admin)) = (poller.admin(), &poller.cluster().admin) else {
        if args.extra {
            return Err(Failure::not_offered(
                "--all needs Chronik's admin API: the Kafka protocol does not describe hosts",
            ));
        }
        return Ok(render_brokers(poller.poll(&Want::of(&HEALTH_PARTS)).await?));
    };

    let view = &admin.view;
    let mut report = render(view);
    if session.settings.printer.format == Format::Wide && !view.history_id.is_empty() {
        let line = format!(
            "history id {} (a cluster that is created again with the same cluster id gets a new one)",
            view.history_id
        );
        report.headlines.push((Tone::Dim, line));
    }
    if args.extra {
        let extra = fetch_extra(&client, view).await?;
        report.tables.push(extra_table(&extra));
        let status = ClusterStatus::Admin {
            view,
            extra: Some(extra),
        };
        report.data = serde_json::to_value(status).expect("a status serializes to JSON");
    }

    report.warnings = probe_unreachable_nodes(session, client.address(), view).await;
    Ok(report)
}

fn render_brokers(cluster: &Cluster) -> Report {
    let status = BrokerStatus::of(cluster);
    let mut report = Report::of("ClusterStatus", &cluster.id, &ClusterStatus::Kafka(&status));
    report.headlines = status.headlines(cluster);
    report.tables.push(brokers::table(cluster));
    report.footers = reasons(&status.health);
    report_unavailable(&mut report, cluster);
    report
}

/// Fetches host and clock information; unreachable nodes are omitted.
async fn fetch_extra(client: &Client, view: &ClusterView) -> Result<Extra, Failure> {
    let clocks = client
        .with_timeout(client.node().clock(ClockRequest {}))
        .await?;
    let reachable = view.nodes.iter().filter(|row| row.reachable);
    let system = |row: &NodeRow| {
        let node_id = Some(row.node_id);
        let client = client.clone();
        async move {
            let node = client.node();
            let system = client
                .with_timeout(node.system(SystemRequest { node_id }))
                .await;
            system.ok()
        }
    };
    let systems = futures_util::future::join_all(reachable.map(system)).await;
    Ok(Extra {
        systems: systems.into_iter().flatten().collect(),
        clocks,
    })
}

fn extra_table(extra: &Extra) -> Table {
    let mut table = Table::new(&EXTRA_COLUMNS);
    for system in &extra.systems {
        let mut clocks = extra.clocks.nodes.iter();
        let clock = clocks.find(|clock| clock.node_id == system.node_id);
        let offset = clock.and_then(|clock| Some((clock.ahead_ms?, clock.uncertainty_ms?)));
        let offset =
            offset.map(|(ahead, uncertainty)| format!("{ahead:+}ms (within {uncertainty}ms)"));
        let free = system.memory_available_bytes;
        let total = system.memory_total_bytes;

        table.row(vec![
            system.node_id.into(),
            Cell::maybe(offset),
            duration_ms(system.cpu_ms).into(),
            system.threads.into(),
            format!("{} of {}", system.open_files, system.open_files_limit).into(),
            format!("{} of {}", bytes(free), bytes(total)).into(),
            system.cpus.into(),
            system.kernel.as_str().into(),
        ]);
    }

    table
}

/// Builds the output for the cluster status.
pub(crate) fn render(view: &ClusterView) -> Report {
    let status = ClusterStatus::Admin { view, extra: None };
    let mut report = Report::of("ClusterStatus", &view.cluster_id, &status);
    report.headlines = headlines(view);
    report.tables.push(nodes(&view.nodes));
    report.footers = view.health.iter().flat_map(reasons).collect();
    report
}

/// Builds the table of nodes, which other commands also show.
pub(crate) fn nodes(rows: &[NodeRow]) -> Table {
    let mut table = Table::new(&COLUMNS);
    for row in rows {
        table.row(node(row));
    }
    table
}

fn headlines(view: &ClusterView) -> Vec<(Tone, String)> {
    let title = match view.cluster_id.as_str() {
        "" => "cluster (not bootstrapped yet)".to_owned(),
        id => format!("cluster {id}"),
    };

    let (tone, verdict) = if view.health.as_ref().is_some_and(|health| health.healthy) {
        (Tone::Good, "healthy")
    } else {
        (Tone::Bad, "UNHEALTHY")
    };
    let metadata = match &view.metadata_leader {
        Some(leader) => match leader.node_id {
            Some(node) => format!("metadata led by node {node} in term {}", leader.term),
            None => format!("metadata LEADERLESS in term {}", leader.term),
        },
        None => "no metadata".to_owned(),
    };

    let reachable = view.nodes.iter().filter(|row| row.reachable).count();
    let line = format!(
        "{verdict}   nodes {reachable}/{}   {}, {}   {metadata}   (via node {})",
        view.nodes.len(),
        plural(view.topics, "topic"),
        plural(view.partitions, "partition"),
        view.queried_node,
    );

    vec![
        (Tone::Strong, title),
        (tone, line),
        (Tone::Plain, balance(view)),
    ]
}

/// Formats the leader distribution and the replica with the highest lag.
fn balance(view: &ClusterView) -> String {
    let shares = view.nodes.iter();
    let shares = shares.map(|row| row.status.as_ref().map(|status| status.leaders));
    let shares: Vec<Option<u64>> = shares.collect();
    let words: Vec<String> = shares
        .iter()
        .map(|share| share.map_or_else(|| "-".to_owned(), |leaders| leaders.to_string()))
        .collect();
    let known = || shares.iter().flatten();
    let skew = match (known().max(), known().min()) {
        (Some(most), Some(least)) => most - least,
        _ => 0,
    };
    let lag = match &view.worst_lag {
        Some(lag) => format!(
            "max lag: node {} is {} behind on {} ({})",
            lag.node_id,
            match lag.entries {
                1 => "1 entry".to_owned(),
                count => format!("{count} entries"),
            },
            lag.group,
            duration_ms(lag.ms)
        ),
        None => "no replica lag".to_owned(),
    };
    format!("leaders {} (skew {skew})   {lag}", words.join("/"))
}

fn reasons(health: &Health) -> Vec<(Tone, String)> {
    health
        .reasons
        .iter()
        .map(|reason| {
            let next = match reason.hint.as_str() {
                "" => String::new(),
                hint => format!("  ->  {hint}"),
            };
            (
                Tone::Bad,
                format!("! {}  {}{next}", reason.code, reason.message),
            )
        })
        .chain(super::health::warning_lines(health))
        .collect()
}

/// Returns the marks that operators have set on a node, each after a comma.
pub(crate) fn describe_marks(row: &NodeRow) -> String {
    let mut marks = String::new();
    if row.drained {
        marks.push_str(", DRAINED");
    }
    if row.maintenance_ms.is_some() {
        marks.push_str(", MAINTENANCE");
    }
    marks
}

fn node(row: &NodeRow) -> Vec<Cell> {
    let marks = describe_marks(row);
    let Some(status) = &row.status else {
        let unreachable = row.unreachable_ms.map(duration_ms);
        let mut state = match unreachable {
            Some(unreachable) => format!("UNREACHABLE for {unreachable}"),
            None => "UNREACHABLE".to_owned(),
        };
        state.push_str(&marks);
        let mut cells = vec![row.node_id.into(), Cell::toned(Tone::Bad, state)];
        cells.extend((0..6).map(|_| Cell::none()));
        cells.push(row.kafka_address.as_str().into());
        cells.push(Cell::none());
        cells.push(row.peer_address.as_str().into());
        cells.extend((0..2).map(|_| Cell::none()));
        return cells;
    };

    let tone = if status.ready && marks.is_empty() {
        Tone::Good
    } else {
        Tone::Warn
    };
    let readiness = if status.ready { "ready" } else { "NOT READY" };
    let state = Cell::toned(tone, format!("{readiness}{marks}"));

    let leaderless = match status.leaderless {
        0 => Cell::from(0),
        count => Cell::toned(Tone::Bad, count),
    };
    let disk = status.disk.as_ref().map(|disk| {
        let tone = if disk.used_percent > 90 {
            Tone::Bad
        } else {
            Tone::Plain
        };
        let free = bytes(disk.available_bytes);
        Cell::toned(tone, format!("{} % used, {free} free", disk.used_percent))
    });

    vec![
        row.node_id.into(),
        state,
        status.leaders.into(),
        status.followers.into(),
        leaderless,
        disk.unwrap_or_else(Cell::none),
        bytes(status.resident_bytes).into(),
        duration_ms(status.uptime_ms).into(),
        status.kafka_address.as_str().into(),
        status.admin_address.as_str().into(),
        status.peer_address.as_str().into(),
        status.version.as_str().into(),
        status.incarnation.into(),
    ]
}
