//! `chronikctl top keys`: the most frequent keys among a topic's recent records.

use std::cmp::Reverse;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use super::{DEFAULT_LIMIT, share_cell};
use crate::args;
use crate::exit::Failure;
use crate::kafka::FetchedRecord;
use crate::output::{
    Cell, Column, Report, Rows, Table, Tone, Warning, bytes, duration_ms, listed, plural,
};
use crate::records::keys::{KeySample, sample_keys};
use crate::records::{Decoder, FormatArgs};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    #[arg(required_unless_present = "topic_flag")]
    topic: Option<String>,
    /// The topic, as the other rankings take it
    #[arg(
        short = 't',
        long = "topic",
        value_name = "TOPIC",
        conflicts_with = "topic"
    )]
    topic_flag: Option<String>,
    /// Only these partitions
    #[arg(long = "partition", value_name = "NUMBER,..", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// How far back to look at most; on a busy topic, the limit of 32 MiB ends the sample earlier
    #[arg(long = "since", value_name = "TIME", default_value = "1h", value_parser = args::duration)]
    over: Duration,
    /// How long to read at most
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = args::duration)]
    time_limit: Duration,
    /// The column to rank by
    #[arg(long, value_name = "COLUMN", default_value = "records")]
    sort: Order,
    /// The number of rows
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = DEFAULT_LIMIT)]
    limit: u32,
    #[command(flatten)]
    formats: FormatArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Order {
    Records,
    Bytes,
}

/// Exact counts within a sample of recent records, including those of open and aborted transactions.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TopKeys {
    topic: String,
    /// The sample has all records from this long ago on, by their timestamps.
    span_ms: u64,
    /// The sample also has other records, which may favour some partitions.
    is_uneven: bool,
    records: u64,
    /// Before compression.
    bytes: u64,
    distinct_keys: u64,
    keys: Vec<KeyRow>,
}

#[derive(Serialize, JsonSchema)]
struct KeyRow {
    /// Null for the records without a key.
    key: Option<String>,
    records: u64,
    bytes: u64,
    /// Of all sampled records, from 0 to 1.
    share: f64,
    partitions: Vec<i32>,
    /// Of the sampled records in its partitions.
    partition_share: f64,
}

const COLUMNS: [Column; 6] = [
    Column::number("records"),
    Column::number("share"),
    Column::number("bytes"),
    Column::text("partition"),
    Column::number("of-partition"),
    Column::text("key"),
];
const MAX_LISTED_PARTITIONS: usize = 4;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let topic = args
        .topic
        .as_ref()
        .or(args.topic_flag.as_ref())
        .expect("clap requires a topic");
    let mut decoder = Decoder::new(&session.settings, topic, &args.formats)?;
    let mut kafka = session.verified_kafka().await?;
    let sample = sample_keys(
        &mut kafka,
        topic,
        &args.partitions,
        args.over,
        args.time_limit,
    )
    .await?;

    let top = TopKeys {
        topic: topic.clone(),
        span_ms: sample.span_ms,
        is_uneven: sample.is_uneven,
        records: sample.records,
        bytes: sample.bytes,
        distinct_keys: sample.keys.keys().flatten().count() as u64,
        keys: rank_keys(&sample, args, &mut decoder)?,
    };
    Ok(render(&kafka.cluster_id, &top))
}

/// Keys are compared as bytes, as a partitioner does. Only those that are shown are decoded.
fn rank_keys(
    sample: &KeySample,
    args: &Args,
    decoder: &mut Decoder,
) -> Result<Vec<KeyRow>, Failure> {
    let mut counts = Vec::from_iter(&sample.keys);
    counts.sort_unstable_by_key(|&(key, count)| match args.sort {
        Order::Records => (Reverse(count.records), key),
        Order::Bytes => (Reverse(count.bytes), key),
    });
    counts.truncate(args.limit as usize);

    let mut rows = Vec::new();
    for (key, count) in counts {
        let record = FetchedRecord {
            offset: 0,
            timestamp_ms: 0,
            key: key.clone(),
            value: None,
            headers: count.headers.clone(),
        };
        let decoded = decoder.decode_key(&record)?;
        let in_its_partitions: u64 = count
            .partitions
            .iter()
            .map(|partition| sample.records_by_partition[partition])
            .sum();

        rows.push(KeyRow {
            key: decoded.map(|key| key.text().into_owned()),
            records: count.records,
            bytes: count.bytes,
            share: count.records as f64 / sample.records as f64,
            partitions: count.partitions.clone(),
            partition_share: count.records as f64 / in_its_partitions as f64,
        });
    }
    Ok(rows)
}

fn render(cluster_id: &str, top: &TopKeys) -> Report {
    let mut report = Report::of("TopKeys", cluster_id, top);
    report.rows = Rows::Field("keys");

    let mut headline = format!(
        "{}: {} in {} ({})",
        top.topic,
        plural(top.distinct_keys, "key"),
        plural(top.records, "record"),
        bytes(top.bytes)
    );
    if top.is_uneven {
        report.warnings.push(Warning {
            code: "UNEVEN_SAMPLE".to_owned(),
            message: "no span of time could be read completely, so the sample may be old and favour some partitions; the records are very large, have equal or future timestamps, or need a longer --for".to_owned(),
        });
    } else {
        headline += &format!(" of the last {}", duration_ms(top.span_ms));
    }
    report.headlines.push((Tone::Strong, headline));
    if top.records == 0 {
        let line = "--since 7d looks further back, by the records' own timestamps; --for 1m allows more time";
        report.footers.push((Tone::Dim, line.to_owned()));
        return report;
    }

    let mut table = Table::new(&COLUMNS);
    for row in &top.keys {
        let partitions = if row.partitions.len() <= MAX_LISTED_PARTITIONS {
            listed(&row.partitions)
        } else {
            plural(row.partitions.len() as u64, "partition")
        };
        table.row(vec![
            row.records.into(),
            share_cell(Some(row.share)),
            bytes(row.bytes).into(),
            partitions.into(),
            share_cell(Some(row.partition_share)),
            row.key
                .as_ref()
                .map_or_else(|| Cell::toned(Tone::Dim, "(no key)"), Cell::from),
        ]);
    }
    report.tables.push(table);
    report
}
