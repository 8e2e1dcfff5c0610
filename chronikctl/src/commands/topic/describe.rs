//! `chronikctl topic describe`: size, traffic, partitions with leaders, replicas and offsets, and who uses the topic.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::Code;
use schemars::JsonSchema;
use serde::Serialize;

use super::users::Users;
use crate::cluster::{self, Cluster, NodeId, Part, Partition, Topic, Want, clients};
use crate::diagnosis::MAX_LAG_MS;
use crate::exit::Failure;
use crate::output::{
    Cell, Column, Report, Rows, Table, Tone, bytes, duration_ms, plural, readable_value,
};
use crate::session::Session;
use crate::views::figures::{Figures, Sampling, report_gaps};
use crate::views::reading::{isr_cell, leader_cell, node_list, rounded, text};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// The order of the partitions
    #[arg(long, value_enum, default_value = "partition")]
    sort: Order,
    #[command(flatten)]
    sampling: Sampling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    /// By number
    Partition,
    /// The largest partition first
    Size,
    /// The busiest partition first: most records produced per second
    Rate,
}

/// One topic.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TopicDescription {
    name: String,
    internal: bool,
    #[serde(flatten)]
    figures: Figures,
    partitions: Vec<PartitionRow>,
    /// Settings overridden on the topic; all others have their default. Absent if they cannot be read.
    configs: Option<BTreeMap<String, String>>,
    #[serde(flatten)]
    users: Users,
}

#[derive(Serialize, JsonSchema)]
struct PartitionRow {
    partition: i32,
    leader: Option<NodeId>,
    leader_epoch: i32,
    replicas: Vec<NodeId>,
    in_sync: Vec<NodeId>,
    /// The nodes of its non-voting replicas; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    observers: Vec<NodeId>,
    /// Absent while the partition has no leader.
    start_offset: Option<i64>,
    end_offset: Option<i64>,
    /// The size of the leader's replica.
    size_bytes: Option<u64>,
    /// The growth of the end offset.
    records_in_per_second: Option<u64>,
    /// Lag of the slowest replica, in entries and in time. Kafka tells only the records that a replica outside the ISR lacks.
    lag_entries: Option<u64>,
    lag_ms: Option<u64>,
}

/// The default columns fit a terminal of 80 with three replicas and offsets of ten digits.
const COLUMNS: [Column; 12] = [
    Column::number("partition"),
    Column::number("leader"),
    Column::number("epoch").wide(),
    Column::text("replicas"),
    Column::text("isr"),
    Column::number("start"),
    Column::number("end"),
    Column::number("records").wide(),
    Column::number("size"),
    Column::number(RATE),
    Column::number(LAG).wide(),
    Column::text(BEHIND).wide(),
];
const RATE: &str = "records/s";
const LAG: &str = "replica lag";
const BEHIND: &str = "replica lag time";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let printer = &session.settings.printer;
    let mut want =
        Want::of(&[Part::Topics, Part::Configs, Part::Offsets, Part::Sizes]).topic(&args.topic);
    want.sample = args.sampling.sample;
    if args.sort == Order::Rate || printer.shows(RATE) {
        want.parts.insert(Part::Rates);
    }
    if printer.shows(LAG) || printer.shows(BEHIND) {
        want.parts.insert(Part::Raft);
    }
    // With --columns, only the table of partitions is printed.
    let shows_users = printer.columns.is_empty();
    if shows_users {
        want.parts.extend([Part::Groups, Part::Clients]);
        want.clients = clients::request_for_topic(&args.topic);
    }

    let mut cluster = cluster::load(session, &want).await?;
    let users = if shows_users {
        Users::find(session, &mut cluster, &args.topic).await
    } else {
        Users::default()
    };
    let Some(topic) = cluster.topic(&args.topic) else {
        return Err(
            Failure::new(Code::NotFound, format!("there is no topic {}", args.topic))
                .hint("chronikctl topic list"),
        );
    };
    let mut partitions: Vec<&Partition> = topic.partitions.iter().collect();
    partitions.sort_by_key(|partition| {
        Reverse(match args.sort {
            Order::Partition => None,
            Order::Size => partition.size_bytes.get(),
            Order::Rate => rounded(partition.records_per_second).get(),
        })
    });

    let mut table = Table::new(&COLUMNS);
    let mut rows = Vec::new();
    for partition in partitions {
        let row = describe_partition(&cluster, partition);
        table.row(cells(partition, &row));
        rows.push(row);
    }
    if cluster.admin.is_none() {
        table.hide(&[BEHIND]);
    }

    let described = TopicDescription {
        name: topic.name.clone(),
        internal: topic.is_internal,
        figures: Figures::of(topic),
        partitions: rows,
        configs: topic.config.known().map(|config| config.overrides.clone()),
        users,
    };
    let mut report = Report::of("Topic", &cluster.id, &described);
    report.rows = Rows::Field("partitions");
    report.headlines = headlines(topic, args.sampling.sample);
    report.tables.push(table);
    report.footers = described.partitions.iter().filter_map(lag_footer).collect();
    described.users.render(&mut report, &cluster, &args.topic);
    report_gaps(&mut report, &cluster);
    Ok(report)
}

fn describe_partition(cluster: &Cluster, partition: &Partition) -> PartitionRow {
    let (lag_entries, lag_ms) = match partition.slowest_replica() {
        Some(lag) => (lag.entries.get(), lag.ms.get()),
        None if cluster.has(Part::Raft) && partition.leader.is_some() => (Some(0), Some(0)),
        None => (None, None),
    };

    PartitionRow {
        partition: partition.index,
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        replicas: partition.replicas.clone(),
        in_sync: partition.in_sync.clone(),
        observers: partition.observers.clone(),
        start_offset: partition.start_offset.get(),
        end_offset: partition.end_offset.get(),
        size_bytes: partition.size_bytes.get(),
        records_in_per_second: rounded(partition.records_per_second).get(),
        lag_entries,
        lag_ms,
    }
}

fn headlines(topic: &Topic, sample: Duration) -> Vec<(Tone, String)> {
    let mut lines = vec![(Tone::Strong, format!("topic {}", topic.name))];
    let remote_bytes = topic.remote_bytes.get().filter(|size| *size > 0);
    let figures = [
        text(topic.size_bytes.map(bytes)).map(|size| format!("{size} in all replicas")),
        remote_bytes.map(|size| format!("{} in the bucket", bytes(size))),
        text(rounded(topic.rates.records_in)).map(|rate| format!("{rate} records/s")),
        text(rounded(topic.rates.bytes_in).map(bytes)).map(|rate| format!("{rate}/s in")),
        text(rounded(topic.rates.bytes_out).map(bytes)).map(|rate| format!("{rate}/s out")),
    ];
    let figures: Vec<String> = figures.into_iter().flatten().collect();
    if !figures.is_empty() {
        lines.push((Tone::Plain, figures.join(", ")));
    }

    let sample = duration_ms(u64::try_from(sample.as_millis()).unwrap_or(u64::MAX));
    lines.push((
        Tone::Dim,
        format!("rates were sampled over {sample}; --sample sets this time"),
    ));

    if let Some(config) = topic.config.known()
        && !config.overrides.is_empty()
    {
        let set = config
            .overrides
            .iter()
            .map(|(name, value)| format!("{name}={}", readable_value(name, value)));
        lines.push((
            Tone::Plain,
            format!("config overrides: {}", set.collect::<Vec<_>>().join(" ")),
        ));
    }

    lines
}

/// Reports a lagging replica, which may still be in the ISR.
fn lag_footer(partition: &PartitionRow) -> Option<(Tone, String)> {
    let behind = match (partition.lag_ms, partition.lag_entries) {
        (Some(ms), _) if ms > MAX_LAG_MS => duration_ms(ms),
        (None, Some(records)) if records > 0 => plural(records, "record"),
        _ => return None,
    };
    let index = partition.partition;
    let line = format!("partition {index}: a replica is {behind} behind the leader");
    Some((Tone::Warn, line))
}

fn cells(partition: &Partition, row: &PartitionRow) -> Vec<Cell> {
    let mut replicas = node_list(&row.replicas);
    if !row.observers.is_empty() {
        replicas = format!("{replicas} (observers {})", node_list(&row.observers));
    }

    vec![
        row.partition.into(),
        leader_cell(partition),
        row.leader_epoch.into(),
        replicas.into(),
        isr_cell(partition),
        Cell::maybe(row.start_offset),
        Cell::maybe(row.end_offset),
        Cell::maybe(partition.records()),
        Cell::maybe(row.size_bytes.map(bytes)),
        Cell::maybe(row.records_in_per_second),
        Cell::maybe(row.lag_entries),
        Cell::maybe(row.lag_ms.filter(|ms| *ms > 0).map(duration_ms)),
    ]
}
