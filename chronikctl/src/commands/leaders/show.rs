//! `chronikctl leaders show`: shows the actual and the preferred distribution of leaders across nodes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{self, NodeId, Part, Want};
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
    node_id: NodeId,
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
    let cluster = cluster::load(session, &Want::of(&[Part::Topics])).await?;
    let mut shares: BTreeMap<NodeId, NodeLeaders> = BTreeMap::new();
    let mut not_preferred = 0;
    let mut leaderless = 0;
    for node in &cluster.nodes {
        shares.entry(node.id).or_default();
    }

    for (_, partition) in cluster.partitions() {
        match partition.leader {
            None => leaderless += 1,
            Some(leader) => shares.entry(leader).or_default().leaders += 1,
        }
        if let Some(preferred) = partition.replicas.first() {
            shares.entry(*preferred).or_default().preferred += 1;
            not_preferred +=
                usize::from(partition.leader.is_some_and(|leader| leader != *preferred));
        }
        for replica in &partition.replicas {
            shares.entry(*replica).or_default().replicas += 1;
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
    Ok(report(&cluster.id, &shares))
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
