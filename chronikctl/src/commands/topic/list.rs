//! `chronikctl topic list`: prints a row for each topic, with its size and counts of unhealthy partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use chronik_admin::client::Client;
use chronik_admin::v1::{RaftGroup, TopicListRequest};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use schemars::JsonSchema;
use serde::Serialize;

use super::{lag, name_of};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, bytes, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Include internal topics
    #[arg(long)]
    internal: bool,
    /// The order of the rows
    #[arg(long, value_enum, default_value = "name")]
    sort: Order,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    Name,
    /// The largest topic first
    Size,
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
    /// The size of all replicas on the reachable nodes. Absent without an admin API.
    size_bytes: Option<u64>,
}

const COLUMNS: [Column; 7] = [
    Column::text("topic"),
    Column::number("partitions"),
    Column::number("replicas"),
    Column::number("leaderless"),
    Column::number("under-replicated"),
    Column::number(LAGGING),
    Column::number(SIZE),
];
// The columns that only the admin API fills.
const LAGGING: &str = "lagging";
const SIZE: &str = "size";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let metadata = kafka.metadata(None).await?;
    let topics = metadata.topics.iter();
    let topics = topics.filter(|topic| args.internal || !topic.is_internal);
    let mut topics: Vec<TopicSummary> = topics.map(summary).collect();
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    let (groups, sizes) = tokio::join!(
        lag::groups(session, &[LAGGING], false),
        add_sizes(session, args, &mut topics)
    );
    if args.sort == Order::Size {
        topics.sort_by_key(|topic| Reverse(topic.size_bytes));
    }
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
            Cell::maybe(topic.size_bytes.map(bytes)),
        ]);
    }
    if topics.is_empty() {
        note("no topics");
    }
    let mut report = Report::of("TopicList", &kafka.cluster_id, &TopicList { topics });
    report.rows = Rows::Field("topics");
    report.tables.push(table);
    report.warnings.extend(groups.err());
    report.warnings.extend(sizes.err());
    Ok(report)
}

/// Adds the sizes if they are needed. The warning says why they are missing or too low.
async fn add_sizes(
    session: &Session,
    args: &Args,
    topics: &mut [TopicSummary],
) -> Result<(), Warning> {
    if args.sort != Order::Size && !session.settings.printer.shows(SIZE) {
        return Ok(());
    }
    let list = |client: Client| async move {
        let mut service = client.topics();
        let request = TopicListRequest {
            internal: true,
            usage: true,
        };
        client.with_timeout(service.list(request)).await
    };
    let response = session.query(list).await;
    let (_, list) = response.map_err(|failure| Warning::columns_empty(&[SIZE], &failure))?;
    let sizes: BTreeMap<&str, u64> = (list.topics.iter())
        .filter_map(|topic| Some((topic.name.as_str(), topic.usage.as_ref()?.size_bytes)))
        .collect();
    for topic in topics {
        topic.size_bytes = sizes.get(topic.name.as_str()).copied();
    }
    let missing: Vec<String> = list.unreachable_nodes.iter().map(u64::to_string).collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(Warning {
            code: "SIZES_INCOMPLETE".to_owned(),
            message: format!(
                "the sizes lack the replicas on nodes that did not report: {}",
                missing.join(", ")
            ),
        }),
    }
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
        size_bytes: None,
    }
}
