//! `chronikctl partition list`: lists the partitions of all topics, with filters for unhealthy ones.

use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{self, NodeId, Part, Partition, Topic, Want};
use crate::exit::Failure;
use crate::output::{Column, Report, Rows, Table, note};
use crate::session::Session;
use crate::views::reading::{isr_cell, leader_cell, node_list, report_unavailable};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only partitions of this topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only partitions without a leader
    #[arg(long)]
    leaderless: bool,
    /// Only partitions with a replica that is out of sync
    #[arg(long)]
    under_replicated: bool,
    /// Only partitions with a replica that lags by more than this many entries (on Kafka: records, and outside the ISR)
    #[arg(long, value_name = "ENTRIES")]
    lagging: Option<u64>,
    /// Only partitions with a replica on this node
    #[arg(long, value_name = "NODE")]
    on: Option<NodeId>,
}

/// Partitions, by topic and number.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PartitionList {
    partitions: Vec<Row>,
}

#[derive(Serialize, JsonSchema)]
struct Row {
    topic: String,
    partition: i32,
    leader: Option<NodeId>,
    leader_epoch: i32,
    replicas: Vec<NodeId>,
    in_sync: Vec<NodeId>,
}

const COLUMNS: [Column; 6] = [
    Column::text("topic"),
    Column::number("partition"),
    Column::number("leader"),
    Column::number("epoch"),
    Column::text("replicas"),
    Column::text("isr"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut want = Want::of(&[Part::Topics]);
    if args.lagging.is_some() {
        want.parts.extend([Part::ReplicaLag, Part::Raft]);
    }
    let cluster = cluster::load(session, &want).await?;
    if args.lagging.is_some() && !cluster.has(Part::ReplicaLag) {
        cluster.require(Part::Raft)?;
    }

    let mut table = Table::new(&COLUMNS);
    let mut partitions = Vec::new();
    for (topic, partition) in cluster.partitions() {
        if !is_wanted(args, topic, partition) {
            continue;
        }
        table.row(vec![
            topic.name.as_str().into(),
            partition.index.into(),
            leader_cell(partition),
            partition.leader_epoch.into(),
            node_list(&partition.replicas).into(),
            isr_cell(partition),
        ]);
        partitions.push(Row {
            topic: topic.name.clone(),
            partition: partition.index,
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas.clone(),
            in_sync: partition.in_sync.clone(),
        });
    }
    if partitions.is_empty() {
        note("no matching partitions");
    }

    let mut report = Report::of("PartitionList", &cluster.id, &PartitionList { partitions });
    report.rows = Rows::Field("partitions");
    report.tables.push(table);
    report_unavailable(&mut report, &cluster);
    Ok(report)
}

fn is_wanted(args: &Args, topic: &Topic, partition: &Partition) -> bool {
    args.topic.as_ref().is_none_or(|name| *name == topic.name)
        && (!args.leaderless || partition.leader.is_none())
        && (!args.under_replicated || partition.is_under_replicated())
        && args
            .on
            .is_none_or(|node| partition.replicas.contains(&node))
        && args
            .lagging
            .is_none_or(|most| may_lag_beyond(partition, most))
}

/// A replica outside the ISR whose lag is unknown is listed too.
fn may_lag_beyond(partition: &Partition, most: u64) -> bool {
    let slowest = partition.slowest_replica();
    slowest.is_some_and(|lag| lag.entries.get().is_none_or(|entries| entries > most))
}
