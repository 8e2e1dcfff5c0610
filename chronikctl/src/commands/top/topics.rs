//! `chronikctl top topics`: the topics with the most traffic, and their share of it.

use schemars::JsonSchema;
use serde::Serialize;

use super::{Selection, divide, share_cell, sort_descending};
use crate::cluster::{self, Part, Reading, Topic};
use crate::exit::Failure;
use crate::output::{Column, Report, Rows, Table, Tone, bytes, note, quoted};
use crate::session::Session;
use crate::views::figures::{Figures, Sampling, report_gaps, require_bytes_out};
use crate::views::reading::{cell, rounded};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The order of the rows
    #[arg(long, value_enum, value_name = "COLUMN", default_value = "records")]
    sort: Order,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    sampling: Sampling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    /// Records produced
    #[value(aliases = ["records/s", "rate"])]
    Records,
    /// Bytes produced
    #[value(aliases = ["in/s", "bytes"])]
    In,
    /// Bytes fetched
    #[value(alias = "out/s")]
    Out,
    /// The size of all replicas
    Size,
}

/// The busiest topics.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TopTopics {
    topics: Vec<TopicRow>,
}

#[derive(Serialize, JsonSchema)]
struct TopicRow {
    name: String,
    /// Its share, from 0 to 1, of what the topics are sorted by.
    share: Option<f64>,
    #[serde(flatten)]
    figures: Figures,
}

const OUT: &str = "out/s";
const COLUMNS: [Column; 7] = [
    Column::text("topic"),
    Column::number("share"),
    Column::number("records/s"),
    Column::number("in/s"),
    Column::number(OUT),
    Column::number("size"),
    Column::number("partitions"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut want = args
        .selection
        .want(&[Part::Topics, Part::Sizes, Part::Rates]);
    want.sample = args.sampling.sample;
    let cluster = cluster::load(session, &want).await?;
    if args.sort == Order::Out {
        require_bytes_out(&cluster)?;
    }

    let mut topics = args.selection.topics(&cluster);
    let total: Reading<f64> = topics.iter().map(|topic| weigh(topic, args.sort)).sum();
    sort_descending(&mut topics, |topic| weigh(topic, args.sort).get());
    let omitted = args.selection.truncate(&mut topics, "topic");

    let mut table = Table::new(&COLUMNS);
    let mut rows = Vec::new();
    for topic in &topics {
        let share = divide(weigh(topic, args.sort), total);
        table.row(vec![
            topic.name.as_str().into(),
            share_cell(share),
            cell(rounded(topic.rates.records_in)),
            cell(rounded(topic.rates.bytes_in).map(bytes)),
            cell(rounded(topic.rates.bytes_out).map(bytes)),
            cell(topic.size_bytes.map(bytes)),
            topic.partitions.len().into(),
        ]);
        rows.push(TopicRow {
            name: topic.name.clone(),
            share,
            figures: Figures::of(topic),
        });
    }
    if cluster.admin.is_none() {
        table.hide(&[OUT]);
    }

    let mut report = Report::of("TopTopics", &cluster.id, &TopTopics { topics: rows });
    report.rows = Rows::Field("topics");
    report.tables.push(table);
    report.footers.extend(omitted);
    if let Some(first) = topics.first() {
        let line = format!(
            "who uses the first: chronikctl top clients --topic={}",
            quoted(&first.name)
        );
        report.footers.push((Tone::Dim, line));
    } else {
        note("no topics");
    }
    report_gaps(&mut report, &cluster);
    Ok(report)
}

fn weigh(topic: &Topic, order: Order) -> Reading<f64> {
    match order {
        Order::Records => topic.rates.records_in,
        Order::In => topic.rates.bytes_in,
        Order::Out => topic.rates.bytes_out,
        Order::Size => topic.size_bytes.map(|size| size as f64),
    }
}
