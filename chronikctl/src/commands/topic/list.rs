//! `chronikctl topic list`: prints a row for each topic, with counts of unhealthy partitions.

use chronik_admin::v1::RaftGroup;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use schemars::JsonSchema;
use serde::Serialize;

use super::{lag, name_of};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Include internal topics
    #[arg(long)]
    internal: bool,
}

/// All topics.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TopicList {
    topics: Vec<TopicSummary>,
}

#[derive(Serialize, JsonSchema)]
struct TopicSummary {
    name: String,
    internal: bool,
    partitions: usize,
    replication_factor: usize,
    leaderless: usize,
    under_replicated: usize,
    /// Number of partitions with a lagging replica. Absent without an admin API.
    lagging: Option<usize>,
}

const COLUMNS: [Column; 6] = [
    Column::text("topic"),
    Column::number("partitions"),
    Column::number("replicas"),
    Column::number("leaderless"),
    Column::number("under-replicated"),
    Column::number(LAGGING),
];
/// The column that only the admin API fills.
const LAGGING: &str = "lagging";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let metadata = kafka.metadata(None).await?;
    let topics = metadata.topics.iter();
    let topics = topics.filter(|topic| args.internal || !topic.is_internal);
    let mut topics: Vec<TopicSummary> = topics.map(summary).collect();
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    let groups = lag::groups(session, &[LAGGING], false).await;
    if let Ok(Some(groups)) = &groups {
        topics
            .iter_mut()
            .for_each(|topic| topic.lagging = Some(lagging(groups, &topic.name)));
    }
    let mut table = Table::new(&COLUMNS);
    for topic in &topics {
        let count = |count: usize| match count {
            0 => Cell::from(0),
            count => Cell::toned(Tone::Bad, count),
        };
        table.row(vec![
            topic.name.as_str().into(),
            topic.partitions.into(),
            topic.replication_factor.into(),
            count(topic.leaderless),
            count(topic.under_replicated),
            topic.lagging.map_or_else(Cell::none, count),
        ]);
    }
    if topics.is_empty() {
        note("no topics");
    }
    let mut report = Report::of("TopicList", &kafka.cluster_id, &TopicList { topics });
    report.rows = Rows::Field("topics");
    report.tables.push(table);
    report.warnings.extend(groups.err());
    Ok(report)
}

/// Counts a topic's partitions with a lagging replica.
fn lagging(groups: &[RaftGroup], topic: &str) -> usize {
    let is_of_it = |group: &&RaftGroup| {
        let name = group.name.rsplit_once('/');
        name.is_some_and(|(name, _)| name == topic)
    };
    let lags = |group: &&RaftGroup| group.problems.iter().any(|problem| problem == "LAGGING");
    groups.iter().filter(is_of_it).filter(lags).count()
}

fn summary(topic: &MetadataResponseTopic) -> TopicSummary {
    let partitions = || topic.partitions.iter();
    let replicas = partitions().map(|partition| partition.replica_nodes.len());
    TopicSummary {
        name: name_of(topic),
        internal: topic.is_internal,
        partitions: topic.partitions.len(),
        replication_factor: replicas.max().unwrap_or(0),
        leaderless: partitions()
            .filter(|partition| partition.leader_id.0 < 0)
            .count(),
        under_replicated: partitions()
            .filter(|partition| partition.isr_nodes.len() < partition.replica_nodes.len())
            .count(),
        lagging: None,
    }
}
