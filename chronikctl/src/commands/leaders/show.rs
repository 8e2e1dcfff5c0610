//! `chronikctl leaders show`: shows the actual and the preferred distribution of leaders across nodes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, plural};
use crate::session::Session;

/// Leader counts per node.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LeaderDistribution {
    nodes: Vec<NodeLeaders>,
    /// Number of partitions not led by their preferred leader.
    not_preferred: usize,
    leaderless: usize,
}

#[derive(Default, Serialize, JsonSchema)]
struct NodeLeaders {
    node_id: i32,
    leaders: usize,
    /// Number of partitions for which this node is the preferred leader.
    preferred: usize,
    replicas: usize,
}

const COLUMNS: [Column; 5] = [
    Column::number("node"),
    Column::number("leaders"),
    Column::number("preferred"),
    Column::number("imbalance"),
    Column::number("replicas"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let metadata = kafka.metadata(None).await?;
    let mut shares: BTreeMap<i32, NodeLeaders> = BTreeMap::new();
    let mut not_preferred = 0;
    let mut leaderless = 0;
    for node in kafka.nodes() {
        shares.entry(node).or_default();
    }

    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        let leader = partition.leader_id.0;
        match leader {
            ..0 => leaderless += 1,
            leader => shares.entry(leader).or_default().leaders += 1,
        }
        if let Some(preferred) = partition.replica_nodes.first() {
            shares.entry(preferred.0).or_default().preferred += 1;
            not_preferred += usize::from(leader >= 0 && leader != preferred.0);
        }
        for replica in &partition.replica_nodes {
            shares.entry(replica.0).or_default().replicas += 1;
        }
    }

    let nodes = shares
        .into_iter()
        .map(|(node_id, share)| NodeLeaders { node_id, ..share });
    let shares = LeaderDistribution {
        nodes: nodes.collect(),
        not_preferred,
        leaderless,
    };
    Ok(report(&kafka.cluster_id, &shares))
}

fn report(cluster_id: &str, shares: &LeaderDistribution) -> Report {
    let mut table = Table::new(&COLUMNS);
    for share in &shares.nodes {
        let off = share.leaders as i64 - share.preferred as i64;
        let tone = if off == 0 { Tone::Plain } else { Tone::Warn };
        table.row(vec![
            share.node_id.into(),
            share.leaders.into(),
            share.preferred.into(),
            Cell::toned(tone, format!("{off:+}")),
            share.replicas.into(),
        ]);
    }

    let not_preferred = shares.not_preferred;
    let leaderless = shares.leaderless;
    let line = format!(
        "{} not on the preferred leader, {leaderless} leaderless",
        plural(not_preferred as u64, "partition")
    );
    let tone = match (not_preferred, leaderless) {
        (0, 0) => Tone::Good,
        (_, 0) => Tone::Warn,
        _ => Tone::Bad,
    };
    let mut report = Report::of("LeaderDistribution", cluster_id, shares);
    report.rows = Rows::Field("nodes");
    report.headlines.push((tone, line));
    report.tables.push(table);
    report
}
