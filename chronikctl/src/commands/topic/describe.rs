//! `chronikctl topic describe`: size, traffic, and partitions with leaders, replicas and offsets.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::BrokerId;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use super::lag;
use super::usage::{self, Sampling, Usage};
use crate::cluster::configs::topic_settings;
use crate::cluster::kafka::lookup::{self, EARLIEST, LATEST, Offsets, find, leaders, offsets};
use crate::diagnosis::MAX_LAG_MS;
use crate::exit::Failure;
use crate::kafka::{Kafka, observers};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes, duration_ms, readable_value};
use crate::session::Session;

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
    usage: Usage,
    partitions: Vec<Partition>,
    /// Settings overridden on the topic; all others have their default.
    configs: BTreeMap<String, String>,
}

#[derive(Serialize, JsonSchema)]
struct Partition {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    /// The nodes of its non-voting replicas; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    observers: Vec<i32>,
    /// Absent while the partition has no leader.
    start_offset: Option<i64>,
    end_offset: Option<i64>,
    /// The size of the leader's replica.
    size_bytes: Option<u64>,
    /// The growth of the end offset.
    records_in_per_second: Option<u64>,
    /// Lag of the slowest replica, in entries and in time. Absent without an admin API.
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
/// The columns that only the admin API fills.
const LAG: &str = "replica lag";
const BEHIND: &str = "replica lag time";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let topic = find(&mut kafka, &args.topic).await?;
    let leaders = leaders(&topic);
    let start = offsets(&mut kafka, &args.topic, &leaders, EARLIEST).await;
    let sizes = lookup::sizes(&mut kafka, &args.topic).await;
    let needs_rates = args.sort == Order::Rate || session.settings.printer.shows(RATE);
    let sample = if needs_rates {
        Some(args.sampling.sample)
    } else {
        None
    };
    let ((end, rates), (mut measured, usage_warning)) = tokio::join!(
        sample_ends(&mut kafka, &args.topic, &leaders, sample),
        usage::measure(session, sample, &["topic size", "topic traffic"])
    );
    let configs = topic_settings(&mut kafka, &args.topic).await?;
    let groups = lag::groups(session, &[LAG, BEHIND], true).await;
    let known = groups.as_ref().ok().and_then(Option::as_deref);
    let set = configs
        .into_iter()
        .filter(|config| config.source == "topic");
    let nodes = |nodes: &[BrokerId]| nodes.iter().map(|node| node.0).collect();
    let partitions = topic.partitions.iter().map(|partition| {
        let index = partition.partition_index;
        let slowest = lag::slowest(known.unwrap_or_default(), &args.topic, index);
        Partition {
            partition: index,
            leader: leaders.get(&index).copied(),
            leader_epoch: partition.leader_epoch,
            replicas: nodes(&partition.replica_nodes),
            in_sync: nodes(&partition.isr_nodes),
            observers: observers(partition),
            start_offset: start.get(&index).copied(),
            end_offset: end.get(&index).copied(),
            size_bytes: sizes.get(&index).copied(),
            records_in_per_second: rates.get(&index).copied(),
            lag_entries: slowest.map(|replica| replica.lag_entries),
            lag_ms: slowest.map(|replica| replica.lag_ms),
        }
    });

    let mut described = TopicDescription {
        name: args.topic.clone(),
        internal: topic.is_internal,
        usage: measured.remove(&args.topic).unwrap_or_default(),
        partitions: partitions.collect(),
        configs: set.map(|config| (config.name, config.value)).collect(),
    };

    described.partitions.sort_by_key(|partition| {
        let figure = match args.sort {
            Order::Partition => None,
            Order::Size => partition.size_bytes,
            Order::Rate => partition.records_in_per_second,
        };
        (Reverse(figure), partition.partition)
    });

    let mut report = Report::of("Topic", &kafka.cluster_id, &described);
    report.rows = Rows::Field("partitions");
    report.headlines = headlines(&described, args.sampling.sample);
    report.tables.push(table(&described));
    report.footers = described.partitions.iter().filter_map(lag_footer).collect();
    report.warnings.extend(groups.err());
    report.warnings.extend(usage_warning);
    Ok(report)
}

/// Returns the end offsets, and their growth per second if there is a time to measure it over.
async fn sample_ends(
    kafka: &mut Kafka,
    topic: &str,
    leaders: &BTreeMap<i32, i32>,
    sample: Option<Duration>,
) -> (Offsets, BTreeMap<i32, u64>) {
    let before = offsets(kafka, topic, leaders, LATEST).await;
    let Some(sample) = sample else {
        return (before, BTreeMap::new());
    };

    let started = Instant::now();
    sleep(sample).await;

    // A leader that did not respond would cost a second timeout.
    let mut responsive = leaders.clone();
    responsive.retain(|partition, _| before.contains_key(partition));
    let after = offsets(kafka, topic, &responsive, LATEST).await;
    let seconds = started.elapsed().as_secs_f64();
    let rates = after.iter().filter_map(|(partition, end)| {
        let added = end - before.get(partition)?;
        Some((*partition, (added as f64 / seconds).round() as u64))
    });
    let rates = rates.collect();
    (after, rates)
}

fn headlines(topic: &TopicDescription, sample: Duration) -> Vec<(Tone, String)> {
    let mut lines = vec![(Tone::Strong, format!("topic {}", topic.name))];
    let usage = topic.usage;
    let figures = [
        usage
            .size_bytes
            .map(|size| format!("{} in all replicas", bytes(size))),
        usage
            .remote_bytes
            .filter(|size| *size > 0)
            .map(|size| format!("{} in the bucket", bytes(size))),
        usage
            .records_in_per_second
            .map(|rate| format!("{rate} records/s")),
        usage
            .bytes_in_per_second
            .map(|rate| format!("{}/s in", bytes(rate))),
        usage
            .bytes_out_per_second
            .map(|rate| format!("{}/s out", bytes(rate))),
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

    if !topic.configs.is_empty() {
        let set = topic
            .configs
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
fn lag_footer(partition: &Partition) -> Option<(Tone, String)> {
    let behind = duration_ms(partition.lag_ms.filter(|ms| *ms > MAX_LAG_MS)?);
    let index = partition.partition;
    let line = format!("partition {index}: a replica is {behind} behind the leader");
    Some((Tone::Warn, line))
}

fn table(topic: &TopicDescription) -> Table {
    let mut table = Table::new(&COLUMNS);
    let list = |nodes: &[i32]| {
        nodes
            .iter()
            .map(i32::to_string)
            .collect::<Vec<_>>()
            .join(",")
    };

    for partition in &topic.partitions {
        let leader = match partition.leader {
            Some(leader) => Cell::from(leader),
            None => Cell::toned(Tone::Bad, "NONE"),
        };
        let in_sync = if partition.in_sync.len() < partition.replicas.len() {
            Cell::toned(Tone::Bad, list(&partition.in_sync))
        } else {
            Cell::from(list(&partition.in_sync))
        };
        let mut replicas = list(&partition.replicas);
        if !partition.observers.is_empty() {
            replicas = format!("{replicas} (observers {})", list(&partition.observers));
        }

        let records = match (partition.start_offset, partition.end_offset) {
            (Some(start), Some(end)) => Some(end - start),
            _ => None,
        };
        table.row(vec![
            partition.partition.into(),
            leader,
            partition.leader_epoch.into(),
            replicas.into(),
            in_sync,
            Cell::maybe(partition.start_offset),
            Cell::maybe(partition.end_offset),
            Cell::maybe(records),
            Cell::maybe(partition.size_bytes.map(bytes)),
            Cell::maybe(partition.records_in_per_second),
            Cell::maybe(partition.lag_entries),
            Cell::maybe(partition.lag_ms.filter(|ms| *ms > 0).map(duration_ms)),
        ]);
    }

    table
}
