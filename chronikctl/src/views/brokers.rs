//! The nodes and the state of a cluster as far as the Kafka protocol tells them.
//!
//! A field that Chronik's admin API also has keeps its name, so that a script works on both.

use chronik_admin::v1::Health;
use schemars::JsonSchema;
use serde::Serialize;

use super::reading::cell;
use crate::cluster::{Cluster, Disk, Node, NodeId, NodeState, Reading, Why};
use crate::diagnosis::{self, DISK_FULL_PERCENT};
use crate::output::{Cell, Column, Table, Tone, bytes, plural};

/// Every broker, and the overall health.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BrokerStatus {
    cluster_id: String,
    /// `Kafka`, or `Chronik, Kafka port only`.
    broker: &'static str,
    controller: Option<NodeId>,
    nodes: Vec<BrokerRow>,
    /// Those that the user may describe, including internal ones.
    topics: usize,
    partitions: usize,
    pub(crate) health: Health,
}

/// A broker, reachable or not.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BrokerRow {
    node_id: NodeId,
    reachable: bool,
    state: NodeState,
    /// Why it is not reachable.
    error: Option<String>,
    kafka_address: Option<String>,
    rack: Option<String>,
    /// How long it has been in maintenance. On Kafka, only the machine that started it knows.
    maintenance_ms: Option<u64>,
    leaders: Option<u64>,
    replicas: Option<u64>,
    size_bytes: Option<u64>,
    disks: Option<Vec<DiskRow>>,
}

#[derive(Serialize, JsonSchema)]
struct DiskRow {
    path: String,
    offline: bool,
    total_bytes: Option<u64>,
    available_bytes: Option<u64>,
}

const COLUMNS: [Column; 8] = [
    Column::number("node"),
    Column::text("state"),
    Column::number("leaders"),
    Column::number("replicas"),
    Column::number("size"),
    Column::text("disk"),
    Column::text("kafka"),
    Column::text("rack").wide(),
];

impl BrokerStatus {
    pub(crate) fn of(cluster: &Cluster) -> BrokerStatus {
        BrokerStatus {
            cluster_id: cluster.id.clone(),
            broker: cluster.describe_broker(),
            controller: cluster.controller.get(),
            nodes: cluster.nodes.iter().map(BrokerRow::of).collect(),
            topics: cluster.topics.len(),
            partitions: cluster.partitions().count(),
            health: diagnosis::health(cluster),
        }
    }

    pub(crate) fn headlines(&self, cluster: &Cluster) -> Vec<(Tone, String)> {
        let (tone, verdict) = if !self.health.healthy {
            (Tone::Bad, "UNHEALTHY")
        } else if diagnosis::is_complete(cluster) {
            (Tone::Good, "healthy")
        } else {
            (Tone::Plain, "healthy, as far as could be checked")
        };
        let controller = match self.controller {
            Some(node) => format!("controller: node {node}"),
            None => "controller: unknown".to_owned(),
        };

        let line = format!(
            "{verdict}   nodes {}/{}   {}, {}   {controller}",
            self.nodes.iter().filter(|node| node.reachable).count(),
            self.nodes.len(),
            plural(self.topics as u64, "topic"),
            plural(self.partitions as u64, "partition"),
        );
        vec![
            (
                Tone::Strong,
                format!("cluster {}   {}", self.cluster_id, self.broker),
            ),
            (tone, line),
        ]
    }
}

impl BrokerRow {
    pub(crate) fn of(node: &Node) -> BrokerRow {
        BrokerRow {
            node_id: node.id,
            reachable: node.state == NodeState::Up,
            state: node.state,
            error: node.error.clone(),
            kafka_address: node.address.clone(),
            rack: node.rack.clone(),
            maintenance_ms: node.maintenance_ms,
            leaders: node.leaders.get(),
            replicas: node.replicas.get(),
            size_bytes: node.size_bytes.get(),
            disks: node
                .disks
                .known()
                .map(|disks| disks.iter().map(DiskRow::of).collect()),
        }
    }
}

impl DiskRow {
    fn of(disk: &Disk) -> DiskRow {
        DiskRow {
            path: disk.path.clone(),
            offline: disk.is_offline,
            total_bytes: disk.total_bytes.get(),
            available_bytes: disk.available_bytes.get(),
        }
    }
}

pub(crate) fn table(cluster: &Cluster) -> Table {
    let mut table = Table::new(&COLUMNS);
    for node in &cluster.nodes {
        let disks = node.disks.known().into_iter().flatten();
        let worst_disk = disks.max_by_key(|disk| (disk.is_offline, disk.used_percent()));
        table.row(vec![
            node.id.into(),
            if node.state == NodeState::Up && node.maintenance_ms.is_some() {
                Cell::toned(Tone::Warn, "ready, MAINTENANCE")
            } else {
                state_cell(node.state)
            },
            cell(node.leaders),
            cell(node.replicas),
            cell(node.size_bytes.map(bytes)),
            worst_disk.map_or_else(Cell::none, disk_cell),
            Cell::maybe(node.address.as_ref()),
            Cell::maybe(node.rack.as_ref()),
        ]);
    }

    let disks: Vec<&Disk> = cluster
        .nodes
        .iter()
        .filter_map(|node| node.disks.known())
        .flatten()
        .collect();
    let lacks_space = disks
        .iter()
        .all(|disk| !disk.is_offline && disk.total_bytes == Reading::Unknown(Why::NotOffered));
    if !disks.is_empty() && lacks_space {
        table.hide(&["disk"]);
    }
    table
}

pub(crate) fn state_cell(state: NodeState) -> Cell {
    match state {
        NodeState::Up => Cell::toned(Tone::Good, "ready"),
        NodeState::NotReady => Cell::toned(Tone::Warn, "NOT READY"),
        NodeState::UnreachableFromHere => Cell::toned(Tone::Warn, "UNREACHABLE from here"),
        NodeState::Down => Cell::toned(Tone::Bad, "DOWN"),
    }
}

pub(crate) fn disk_cell(disk: &Disk) -> Cell {
    if disk.is_offline {
        return Cell::toned(Tone::Bad, "OFFLINE");
    }
    let (Some(percent), Some(free)) = (disk.used_percent(), disk.available_bytes.get()) else {
        return Cell::none();
    };

    let tone = if percent > u64::from(DISK_FULL_PERCENT) {
        Tone::Bad
    } else {
        Tone::Plain
    };
    Cell::toned(tone, format!("{percent} % used, {} free", bytes(free)))
}
