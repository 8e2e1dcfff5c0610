//! `chronikctl topic list`: prints a row for each topic, with its health, size and traffic.

use std::cmp::Reverse;

use chronik_admin::v1::RaftGroup;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use schemars::JsonSchema;
use serde::Serialize;

use super::lag;
use super::usage::{self, Sampling, Usage};
use crate::cluster::kafka::lookup::name_of;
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
    #[command(flatten)]
    sampling: Sampling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    /// Alphabetical
    Name,
    /// The largest topic first
    Size,
    /// The busiest topic first: most records produced per second
    Rate,
    /// Most bytes produced per second first
    In,
    /// Most bytes consumed per second first
    Out,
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
    #[serde(flatten)]
    usage: Usage,
}

const HEALTH: &str = "health";
// The columns that only the admin API fills.
const LAGGING: &str = "replica-lagging";
const SIZE: &str = "size";
const RATES: [&str; 3] = ["records/s", "in/s", "out/s"];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let metadata = kafka.metadata(None).await?;
    let topics = metadata.topics.iter();
    let topics = topics.filter(|topic| args.internal || !topic.is_internal);
    let mut topics: Vec<TopicSummary> = topics.map(summary).collect();
    topics.sort_by(|first, second| first.name.cmp(&second.name));

    // Both columns count the lagging partitions, but only one is empty without them.
    let needs_lag = if session.settings.printer.shows(LAGGING) {
        [LAGGING]
    } else {
        [HEALTH]
    };
    let (groups, usage_warning) = tokio::join!(
        lag::groups(session, &needs_lag, false),
        add_usage(session, args, &mut topics)
    );
    topics.sort_by_key(|topic| {
        Reverse(match args.sort {
            Order::Name => None,
            Order::Size => topic.usage.size_bytes,
            Order::Rate => topic.usage.records_in_per_second,
            Order::In => topic.usage.bytes_in_per_second,
            Order::Out => topic.usage.bytes_out_per_second,
        })
    });
    if let Ok(Some(groups)) = &groups {
        topics
            .iter_mut()
            .for_each(|topic| topic.lagging = Some(lagging(groups, &topic.name)));
    }

    let mut table = Table::new(&table_columns(args.sort));
    for topic in &topics {
        let count = |count: usize| match count {
            0 => Cell::from(0),
            count => Cell::toned(Tone::Bad, count),
        };
        table.row(vec![
            topic.name.as_str().into(),
            health(topic),
            topic.partitions.into(),
            topic.replication_factor.into(),
            Cell::maybe(topic.usage.size_bytes.map(bytes)),
            Cell::maybe(topic.usage.records_in_per_second),
            Cell::maybe(topic.usage.bytes_in_per_second.map(bytes)),
            Cell::maybe(topic.usage.bytes_out_per_second.map(bytes)),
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
    report.warnings.extend(usage_warning);
    Ok(report)
}

/// The default columns fit a terminal of 80; health comes first so that a long name does not push it out.
fn table_columns(sort: Order) -> [Column; 11] {
    let byte_rate = |name: &'static str, order: Order| {
        if sort == order {
            Column::number(name)
        } else {
            Column::number(name).wide()
        }
    };
    [
        Column::text("topic"),
        Column::text(HEALTH),
        Column::number("partitions"),
        Column::number("replicas").wide(),
        Column::number(SIZE),
        Column::number(RATES[0]),
        byte_rate(RATES[1], Order::In),
        byte_rate(RATES[2], Order::Out),
        Column::number("leaderless").wide(),
        Column::number("under-replicated").wide(),
        Column::number(LAGGING).wide(),
    ]
}

/// Names the topic's worst problem, with the number of partitions that have it.
fn health(topic: &TopicSummary) -> Cell {
    let problems = [
        (topic.leaderless, "leaderless"),
        (topic.under_replicated, "under-replicated"),
        (topic.lagging.unwrap_or(0), LAGGING),
    ];
    match problems.into_iter().find(|(count, _)| *count > 0) {
        Some((count, problem)) => Cell::toned(Tone::Bad, format!("{count} {problem}")),
        None => Cell::toned(Tone::Good, "ok"),
    }
}

/// Adds the sizes and rates if they are needed. The warning says why they are missing or too low.
async fn add_usage(session: &Session, args: &Args, topics: &mut [TopicSummary]) -> Option<Warning> {
    let printer = &session.settings.printer;
    let mut columns = Vec::new();
    if args.sort == Order::Size || printer.shows(SIZE) {
        columns.push(SIZE);
    }

    let needs_rates = !matches!(args.sort, Order::Name | Order::Size)
        || RATES.iter().any(|rate| printer.shows(rate));
    if needs_rates {
        columns.extend(RATES);
    }

    if columns.is_empty() {
        return None;
    }

    let sample = if needs_rates && !topics.is_empty() {
        Some(args.sampling.sample)
    } else {
        None
    };
    let (mut measured, warning) = usage::measure(session, sample, &columns).await;
    for topic in topics {
        topic.usage = measured.remove(&topic.name).unwrap_or_default();
    }
    warning
}

/// Counts a topic's partitions with a lagging replica.
fn lagging(groups: &[RaftGroup], topic: &str) -> usize {
    let is_of_it = |group: &&RaftGroup| {
        let name = group.name.rsplit_once('/');
        name.is_some_and(|(name, _)| name == topic)
    };
    groups
        .iter()
        .filter(is_of_it)
        .filter(|group| group.problems.iter().any(|problem| problem == "LAGGING"))
        .count()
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
        usage: Usage::default(),
    }
}
