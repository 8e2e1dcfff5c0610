//! `chronikctl top partitions`: the partitions that are written most, compared with the others of their topic.

use schemars::JsonSchema;
use serde::Serialize;

use super::{Selection, divide, share_cell, sort_descending};
use crate::cluster::{self, NodeId, Part, Reading, Topic};
use crate::exit::Failure;
use crate::output::{
    Cell, Column, Report, Rows, Table, Tone, Warning, bytes, note, operand, plural,
};
use crate::session::Session;
use crate::views::clients::{bytes_text, rate_text};
use crate::views::figures::Sampling;
use crate::views::reading::report_unavailable;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The order of the rows
    #[arg(long, value_enum, value_name = "COLUMN", default_value = "records")]
    sort: Order,
    /// Only the partitions that this node leads
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    sampling: Sampling,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Order {
    /// Records produced
    #[value(aliases = ["records/s", "rate"])]
    Records,
    /// Bytes produced
    #[value(aliases = ["in/s", "bytes"])]
    In,
    /// Records produced, as a multiple of the mean of the topic's partitions
    Skew,
    /// The size of the leader's replica
    Size,
}

/// The busiest partitions.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TopPartitions {
    partitions: Vec<PartitionRow>,
}

#[derive(Serialize, JsonSchema)]
struct PartitionRow {
    topic: String,
    partition: i32,
    leader: Option<NodeId>,
    /// The growth of the end offset.
    records_in_per_second: Option<f64>,
    /// An estimate from the mean size of the topic's records.
    bytes_in_per_second: Option<f64>,
    /// Its share, from 0 to 1, of the records that are produced to its topic.
    share: Option<f64>,
    /// Its records as a multiple of the mean of the topic's partitions.
    skew: Option<f64>,
    /// The size of the leader's replica.
    size_bytes: Option<u64>,
}

const COLUMNS: [Column; 7] = [
    Column::text("partition"),
    Column::number("leader"),
    Column::number("records/s"),
    Column::number("in/s"),
    Column::number("of-topic"),
    Column::number("skew"),
    Column::number("size"),
];
/// A partition is pointed out from this skew on, unless so few records could be chance.
const HOT_SKEW: f64 = 1.8;
const HOT_RECORDS_PER_SECOND: f64 = 20.0;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut want = args
        .selection
        .want(&[Part::Topics, Part::Offsets, Part::Sizes, Part::Rates]);
    want.sample = args.sampling.sample;
    let cluster = cluster::load(session, &want).await?;

    let topics = args.selection.topics(&cluster);
    let mut rows: Vec<PartitionRow> = topics.into_iter().flat_map(list_partitions).collect();
    if let Some(node) = args.node {
        cluster.require_member(node)?;
        rows.retain(|row| row.leader == Some(node));
    }
    sort_descending(&mut rows, |row| match args.sort {
        Order::Records => row.records_in_per_second,
        Order::In => row.bytes_in_per_second,
        Order::Skew => row.skew,
        Order::Size => row.size_bytes.map(|size| size as f64),
    });
    let warning = warn_of_unknown_rates(&rows);
    let mut footers = Vec::from_iter(args.selection.truncate(&mut rows, "partition"));

    let mut table = Table::new(&COLUMNS);
    for row in &rows {
        table.row(list_cells(row));
    }
    if let Some(hot) = rows.iter().find(|row| is_hot(row)) {
        let line = format!(
            "{}/{} is hot; to find the key: chronikctl top keys {}",
            hot.topic,
            hot.partition,
            operand(&hot.topic)
        );
        footers.push((Tone::Warn, line));
    }
    if rows.is_empty() {
        note("no partitions");
    }

    let mut report = Report::of(
        "TopPartitions",
        &cluster.id,
        &TopPartitions { partitions: rows },
    );
    report.rows = Rows::Field("partitions");
    report.tables.push(table);
    report.footers = footers;
    report.warnings.extend(warning);
    report_unavailable(&mut report, &cluster);
    Ok(report)
}

fn list_partitions(topic: &Topic) -> Vec<PartitionRow> {
    let rates = topic
        .partitions
        .iter()
        .map(|partition| partition.records_per_second);
    let measured = rates.clone().filter(|rate| rate.known().is_some()).count();
    let total: Reading<f64> = rates.sum();
    let record_bytes = divide(topic.rates.bytes_in, topic.rates.records_in);

    let mut rows = Vec::new();
    for partition in &topic.partitions {
        let records = partition.records_per_second.get();
        let share = divide(partition.records_per_second, total);
        rows.push(PartitionRow {
            topic: topic.name.clone(),
            partition: partition.index,
            leader: partition.leader,
            records_in_per_second: records,
            bytes_in_per_second: match records {
                Some(records) if records > 0.0 => record_bytes.map(|size| size * records),
                idle_or_unknown => idle_or_unknown,
            },
            share,
            skew: share.map(|share| share * measured as f64),
            size_bytes: partition.size_bytes.get(),
        });
    }
    rows
}

/// These partitions are sorted last and so are rarely listed, although one of them may be the busiest.
fn warn_of_unknown_rates(rows: &[PartitionRow]) -> Option<Warning> {
    let unknown = rows
        .iter()
        .filter(|row| row.records_in_per_second.is_none())
        .count();
    if unknown == 0 {
        return None;
    }

    Some(Warning {
        code: "INCOMPLETE".to_owned(),
        message: format!(
            "the traffic of {} is unknown; see `chronikctl health`",
            plural(unknown as u64, "partition")
        ),
    })
}

fn is_hot(row: &PartitionRow) -> bool {
    row.skew >= Some(HOT_SKEW) && row.records_in_per_second >= Some(HOT_RECORDS_PER_SECOND)
}

fn list_cells(row: &PartitionRow) -> Vec<Cell> {
    let mut skew = Cell::maybe(row.skew.map(|skew| format!("{skew:.1}x")));
    if is_hot(row) {
        skew.tone = Tone::Warn;
    }

    vec![
        format!("{}/{}", row.topic, row.partition).into(),
        Cell::maybe(row.leader),
        Cell::maybe(row.records_in_per_second.map(rate_text)),
        Cell::maybe(
            row.bytes_in_per_second
                .map(|rate| format!("~{}", bytes_text(rate))),
        ),
        share_cell(row.share),
        skew,
        Cell::maybe(row.size_bytes.map(bytes)),
    ]
}
