//! `chronikctl partition list`: lists the partitions of all topics, with filters for unhealthy ones.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{self, NodeId, Part, Partition, Reassignment, Topic, Want};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, note};
use crate::session::Session;
use crate::views::reading::{isr_cell, leader_cell, node_list, report_unavailable};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only partitions of this topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only partitions in one of these states
    #[arg(long, value_name = "STATE,..", value_delimiter = ',')]
    only: Vec<State>,
    /// Only partitions with a replica that lags by more than this many entries (on Kafka: records, and outside the ISR)
    #[arg(long, value_name = "ENTRIES")]
    lagging: Option<u64>,
    /// Only partitions with a replica on this node
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum State {
    /// It has no leader
    Leaderless,
    /// A replica is out of sync
    UnderReplicated,
    /// A reassignment is in progress, started by any tool
    Reassigning,
    /// Its leader is not the preferred one, which is the first of its replicas
    NotPreferred,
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
    /// The replicas that a reassignment adds and removes. Present only with `--only reassigning`.
    #[serde(skip_serializing_if = "Option::is_none")]
    adding: Option<Vec<NodeId>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    removing: Option<Vec<NodeId>>,
}

const ADDING: &str = "adding";
const REMOVING: &str = "removing";
const COLUMNS: [Column; 8] = [
    Column::text("topic"),
    Column::number("partition"),
    Column::number("leader"),
    Column::number("epoch"),
    Column::text("replicas"),
    Column::text("isr"),
    Column::text(ADDING),
    Column::text(REMOVING),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut want = Want::of(&[Part::Topics]);
    if args.lagging.is_some() {
        want.parts.extend([Part::ReplicaLag, Part::Raft]);
    }
    let shows_reassignments = args.only.contains(&State::Reassigning);
    if shows_reassignments {
        want.parts.insert(Part::Reassignments);
    }
    let cluster = cluster::load(session, &want).await?;
    if args.lagging.is_some() && !cluster.has(Part::ReplicaLag) {
        cluster.require(Part::Raft)?;
    }
    cluster.require(Part::Reassignments)?;

    let mut reassignments = BTreeMap::new();
    for running in cluster.reassignments.known().into_iter().flatten() {
        reassignments.insert((running.topic.as_str(), running.partition), running);
    }

    let mut table = Table::new(&COLUMNS);
    let mut partitions = Vec::new();
    for (topic, partition) in cluster.partitions() {
        let reassignment = reassignments
            .get(&(topic.name.as_str(), partition.index))
            .copied();
        if !is_wanted(args, topic, partition, reassignment) {
            continue;
        }
        table.row(vec![
            topic.name.as_str().into(),
            partition.index.into(),
            leader_cell(partition),
            partition.leader_epoch.into(),
            node_list(&partition.replicas).into(),
            isr_cell(partition),
            Cell::maybe(reassignment.map(|running| node_list(&running.adding))),
            Cell::maybe(reassignment.map(|running| node_list(&running.removing))),
        ]);
        partitions.push(Row {
            topic: topic.name.clone(),
            partition: partition.index,
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas.clone(),
            in_sync: partition.in_sync.clone(),
            adding: reassignment.map(|running| running.adding.clone()),
            removing: reassignment.map(|running| running.removing.clone()),
        });
    }
    if !shows_reassignments {
        table.hide(&[ADDING, REMOVING]);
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

fn is_wanted(
    args: &Args,
    topic: &Topic,
    partition: &Partition,
    reassignment: Option<&Reassignment>,
) -> bool {
    let has_state = args.only.iter().any(|state| match state {
        State::Leaderless => partition.leader.is_none(),
        State::UnderReplicated => partition.is_under_replicated(),
        State::Reassigning => reassignment.is_some(),
        State::NotPreferred => {
            partition.leader.is_some() && partition.leader != partition.replicas.first().copied()
        }
    });

    args.topic.as_ref().is_none_or(|name| *name == topic.name)
        && (args.only.is_empty() || has_state)
        && args
            .node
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
