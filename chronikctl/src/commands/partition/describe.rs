//! `chronikctl partition describe`: shows each replica's view of one partition, and the offsets that clients see.

use chronik_admin::Code;
use chronik_admin::v1::{RaftGroup, RaftView};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, NodeId, NodeState, Part, Partition, Poller, Want, admin};
use crate::diagnosis::raft::in_term;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone};
use crate::session::Session;
use crate::views;
use crate::views::brokers::state_cell;
use crate::views::reading::{node_list, report_unavailable};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// As TOPIC/PARTITION
    #[arg(value_name = "TOPIC/PARTITION", value_parser = crate::args::partition)]
    partition: (String, i32),
}

/// One partition.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PartitionDescription {
    name: String,
    /// The log start offset and the next offset to be written; absent while the partition has no leader.
    start: Option<i64>,
    end: Option<i64>,
    in_sync: Vec<u64>,
    /// Each node's view of the Raft group; absent without an admin API.
    group: Option<RaftGroup>,
    /// Only without an admin API.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<Replica>,
}

#[derive(Serialize, JsonSchema)]
struct Replica {
    node_id: NodeId,
    state: NodeState,
    leader: bool,
    in_sync: bool,
    /// Known only for a replica outside the ISR whose broker responds.
    lag_records: Option<u64>,
}

const REPLICA_COLUMNS: [Column; 5] = [
    Column::number("node"),
    Column::text("state"),
    Column::text("role"),
    Column::text("in sync"),
    Column::number("lag"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (topic, number) = &args.partition;
    let name = format!("{topic}/{number}");
    let not_found = Failure::new(Code::NotFound, format!("there is no partition {name}"))
        .hint("chronikctl partition list");

    let mut want = Want::of(&[Part::Topics, Part::Nodes, Part::Offsets]).topic(topic);
    let mut group = None;
    let mut poller = Box::new(Poller::new(session));
    if poller.uses_admin().await? {
        let (_, status) = admin::raft_status(session, &name, true).await?;
        group = status.groups.into_iter().next();
    } else {
        want.parts.insert(Part::ReplicaLag);
    }
    let cluster = poller.refresh(&want).await?;
    let partition = cluster.partition(topic, *number).ok_or(not_found)?;

    let (in_sync, replicas) = match &group {
        Some(group) => (in_sync(&group.views), Vec::new()),
        None => (
            partition.in_sync.clone(),
            describe_replicas(cluster, partition),
        ),
    };
    let described = PartitionDescription {
        name,
        start: partition.start_offset.get(),
        end: partition.end_offset.get(),
        in_sync,
        group,
        replicas,
    };

    let mut report = Report::of("Partition", &cluster.id, &described);
    report.headlines.push(headline(&described, partition));
    report.tables.push(match &described.group {
        Some(group) => views::raft::groups(std::slice::from_ref(group)),
        None => replica_table(&described.replicas),
    });
    report_unavailable(&mut report, cluster);
    Ok(report)
}

fn describe_replicas(cluster: &Cluster, partition: &Partition) -> Vec<Replica> {
    let replicas = partition.replicas.iter().map(|&node_id| {
        let lag = partition.lagging.iter().find(|lag| lag.node == node_id);
        Replica {
            node_id,
            state: cluster
                .node(node_id)
                .map_or(NodeState::Down, |node| node.state),
            leader: partition.leader == Some(node_id),
            in_sync: partition.in_sync.contains(&node_id),
            lag_records: lag.and_then(|lag| lag.entries.get()),
        }
    });
    replicas.collect()
}

fn replica_table(replicas: &[Replica]) -> Table {
    let mut table = Table::new(&REPLICA_COLUMNS);
    for replica in replicas {
        let role = if replica.leader { "leader" } else { "follower" };
        let in_sync = if replica.in_sync {
            Cell::from("yes")
        } else {
            Cell::toned(Tone::Bad, "NO")
        };
        table.row(vec![
            replica.node_id.into(),
            state_cell(replica.state),
            role.into(),
            in_sync,
            Cell::maybe(replica.lag_records),
        ]);
    }
    table
}

fn in_sync(views: &[RaftView]) -> Vec<u64> {
    let progress = views.iter().flat_map(|view| &view.progress);
    let in_sync = progress.filter(|peer| peer.in_sync);
    in_sync.map(|peer| peer.node_id).collect()
}

fn headline(described: &PartitionDescription, partition: &Partition) -> (Tone, String) {
    let known =
        |offset: Option<i64>| offset.map_or_else(|| "?".to_owned(), |item| item.to_string());
    let (leader, term) = match &described.group {
        Some(group) => (group.leader, in_term(group.term)),
        None => (
            partition.leader,
            format!(" in epoch {}", partition.leader_epoch),
        ),
    };
    let (tone, leader) = match leader {
        Some(node) => (Tone::Strong, format!("led by node {node}")),
        None => (Tone::Bad, "LEADERLESS".to_owned()),
    };

    let line = format!(
        "{}: {leader}{term}, ISR {}, offsets {} to {}",
        described.name,
        if described.in_sync.is_empty() {
            "?".to_owned()
        } else {
            node_list(&described.in_sync)
        },
        known(described.start),
        known(described.end),
    );
    (tone, line)
}
