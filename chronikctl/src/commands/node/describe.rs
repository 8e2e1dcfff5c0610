//! `chronikctl node describe`: shows the details of one node.

use chronik_admin::Code;
use chronik_admin::v1::{ClusterView, NodeRow, NodeStatus};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, Node, Part, Poller, Want, admin};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone, bytes, duration_ms};
use crate::session::Session;
use crate::views::brokers::{BrokerRow, disk_cell};
use crate::views::reading::{cell, report_unavailable};
use crate::views::status::describe_marks;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node ID
    node: u64,
}

/// One node.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum NodeDescription<'a> {
    Admin(&'a NodeRow),
    Kafka(&'a BrokerRow),
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Box::new(Poller::new(session));
    let cluster = poller.poll(&Want::of(&[Part::Nodes])).await?;
    if let Some(admin) = &cluster.admin {
        return describe_member(&admin.view, args);
    }

    let want = Want::of(&[Part::Nodes, Part::Quorum, Part::NodeConfigs, Part::Sizes]);
    describe_broker(poller.poll(&want).await?, args)
}

/// Shows what the Kafka protocol tells.
fn describe_broker(cluster: &Cluster, args: &Args) -> Result<Report, Failure> {
    let id = args.node;
    let Some(node) = cluster.node(id) else {
        return Err(
            Failure::new(Code::NotFound, format!("there is no node {id}"))
                .hint("chronikctl node list"),
        );
    };
    if let Some(why) = &node.error {
        return Err(Failure::new(Code::Unreachable, format!("node {id}: {why}"))
            .hint(format!("chronikctl explain node {id}")));
    }

    let mut report = Report::of(
        "Node",
        &cluster.id,
        &NodeDescription::Kafka(&BrokerRow::of(node)),
    );
    let role = if cluster.controller.get() == Some(id) {
        ", the controller"
    } else {
        ""
    };
    report
        .headlines
        .push((Tone::Good, format!("node {id}: ready{role}")));
    report.tables.push(broker_properties(node));
    report_unavailable(&mut report, cluster);
    Ok(report)
}

fn broker_properties(node: &Node) -> Table {
    let mut table = Table::new(&[Column::text("property"), Column::text("value")]);
    let mut property = |what: &str, value: Cell| table.row(vec![what.into(), value]);
    property("kafka", Cell::maybe(node.address.as_ref()));
    property("rack", Cell::maybe(node.rack.as_ref()));
    property("leaders", cell(node.leaders));
    property("replicas", cell(node.replicas));
    property("size", cell(node.size_bytes.map(bytes)));

    for disk in node.disks.known().into_iter().flatten() {
        property("data", disk.path.as_str().into());
        property("disk", disk_cell(disk));
    }
    for (name, value) in node.overrides.known().into_iter().flatten() {
        property("dynamic setting", format!("{name}={value}").into());
    }
    table
}

fn describe_member(view: &ClusterView, args: &Args) -> Result<Report, Failure> {
    let row = admin::find_node(view, args.node)?;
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

    let mut report = Report::of("Node", &view.cluster_id, &NodeDescription::Admin(row));
    let (tone, state) = if status.ready {
        (Tone::Good, "ready".to_owned())
    } else {
        (
            Tone::Warn,
            format!("NOT READY: {}", status.reasons.join("; ")),
        )
    };

    report.headlines.push((
        tone,
        format!("node {}: {state}{}", args.node, describe_marks(row)),
    ));
    report.tables.push(properties(row, status));
    report.tables.push(peers(status));
    Ok(report)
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
