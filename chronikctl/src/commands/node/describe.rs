//! `chronikctl node describe`: shows the details of one node.

use chronik_admin::Code;
use chronik_admin::v1::{NodeRow, NodeStatus};

use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone, bytes, duration_ms};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node ID
    node: u64,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (_, view) = admin::view(session).await?;
    let row = admin::find_node(&view, args.node)?;
    let Some(status) = &row.status else {
        let why = row.error.as_deref().unwrap_or("no response");
        let unreachable = row.unreachable_ms.map(duration_ms);
        let unreachable = unreachable.map_or(String::new(), |unreachable| {
            format!("; unreachable for {unreachable}")
        });
        return Err(Failure::new(
            Code::Unreachable,
            format!("node {}: {why}{unreachable}", args.node),
        )
        .hint(format!(
            "check the process and the log of node {}",
            args.node
        )));
    };

    let mut report = Report::of("Node", &view.cluster_id, row);
    let (tone, state) = if status.ready {
        (Tone::Good, "ready".to_owned())
    } else {
        (
            Tone::Warn,
            format!("NOT READY: {}", status.reasons.join("; ")),
        )
    };

    report
        .headlines
        .push((tone, format!("node {}: {state}{}", args.node, drained(row))));
    report.tables.push(properties(row, status));
    report.tables.push(peers(status));
    Ok(report)
}

fn drained(row: &NodeRow) -> &'static str {
    if row.drained { ", DRAINED" } else { "" }
}

fn properties(row: &NodeRow, status: &NodeStatus) -> Table {
    let mut table = Table::new(&[Column::text("property"), Column::text("value")]);
    let mut property = |what: &str, value: String| table.row(vec![what.into(), value.into()]);
    property("version", status.version.clone());
    property("incarnation", status.incarnation.to_string());
    property("uptime", duration_ms(status.uptime_ms));
    property("kafka", status.kafka_address.clone());
    property("admin", status.admin_address.clone());
    property("peer", status.peer_address.clone());
    property(
        "rack",
        status.rack.clone().unwrap_or_else(|| "-".to_owned()),
    );

    let leaders = status.leaders;
    let followers = status.followers;
    property(
        "replicas",
        if row.drained {
            "not assigned: the node is drained".to_owned()
        } else {
            "assigned normally".to_owned()
        },
    );
    property(
        "raft groups",
        format!(
            "{leaders} as leader, {followers} as follower, {} leaderless",
            status.leaderless
        ),
    );
    property("memory", bytes(status.resident_bytes));

    if let Some(disk) = &status.disk {
        let free = bytes(disk.available_bytes);
        let total = bytes(disk.total_bytes);
        property(
            "disk",
            format!("{} % used, {free} of {total} free", disk.used_percent),
        );
        property("data", disk.path.clone());
    }

    property("metadata", format!("version {}", status.catalog_version));
    property("log level", status.log_level.clone());
    if let Some(ms) = row.response_time_ms {
        property("response time", duration_ms(ms));
    }
    table
}

fn peers(status: &NodeStatus) -> Table {
    let columns = [
        Column::number("peer"),
        Column::text("state"),
        Column::text("since"),
    ];
    let mut table = Table::new(&columns);
    for peer in &status.peers {
        let state = if peer.alive {
            Cell::toned(Tone::Good, "reachable")
        } else {
            Cell::toned(Tone::Bad, "UNREACHABLE")
        };
        let since = Cell::maybe(peer.since_ms.map(duration_ms));
        table.row(vec![peer.node_id.into(), state, since]);
    }

    table
}
