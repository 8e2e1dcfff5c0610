//! `chronikctl topic list`: prints a row for each topic, with its health, size and traffic.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{self, Cluster, Part, Topic, Want};
use crate::exit::Failure;
use crate::output::{Cell, Column, Printer, Report, Rows, Table, Tone, bytes, note};
use crate::session::Session;
use crate::views::figures::{Figures, Sampling, report_gaps, require_bytes_out};
use crate::views::reading::{cell, rounded};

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
    figures: Figures,
}

const HEALTH: &str = "health";
const LAGGING: &str = "replica-lagging";
const SIZE: &str = "size";
const RATES: [&str; 3] = ["records/s", "in/s", "out/s"];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let cluster = cluster::load(session, &want(&session.settings.printer, args)).await?;
    let topics = cluster
        .topics
        .iter()
        .filter(|topic| args.internal || !topic.is_internal);
    let mut topics: Vec<&Topic> = topics.collect();
    topics.sort_by_key(|topic| {
        Reverse(match args.sort {
            Order::Name => None,
            Order::Size => topic.size_bytes.get(),
            Order::Rate => rounded(topic.rates.records_in).get(),
            Order::In => rounded(topic.rates.bytes_in).get(),
            Order::Out => rounded(topic.rates.bytes_out).get(),
        })
    });

    let mut table = Table::new(&table_columns(args.sort));
    let mut summaries = Vec::new();
    for topic in topics {
        let summary = summarize(&cluster, topic);
        table.row(vec![
            topic.name.as_str().into(),
            health(&summary),
            summary.partitions.into(),
            summary.replication_factor.into(),
            cell(topic.size_bytes.map(bytes)),
            cell(rounded(topic.rates.records_in)),
            cell(rounded(topic.rates.bytes_in).map(bytes)),
            cell(rounded(topic.rates.bytes_out).map(bytes)),
            problem_count(summary.leaderless),
            problem_count(summary.under_replicated),
            summary.lagging.map_or_else(Cell::none, problem_count),
        ]);
        summaries.push(summary);
    }
    if args.sort == Order::Out {
        require_bytes_out(&cluster)?;
    }
    if cluster.admin.is_none() {
        table.hide(&[RATES[2], LAGGING]);
    }

    if summaries.is_empty() {
        note("no topics");
    }
    let mut report = Report::of("TopicList", &cluster.id, &TopicList { topics: summaries });
    report.rows = Rows::Field("topics");
    report.tables.push(table);
    report_gaps(&mut report, &cluster);
    Ok(report)
}

/// Asks only for what is shown or sorted by.
fn want(printer: &Printer, args: &Args) -> Want {
    let mut want = Want::of(&[Part::Topics]);
    want.sample = args.sampling.sample;
    if printer.shows(HEALTH) || printer.shows(LAGGING) {
        want.parts.insert(Part::ReplicaLag);
    }
    if args.sort == Order::Size || printer.shows(SIZE) {
        want.parts.insert(Part::Sizes);
    }
    if !matches!(args.sort, Order::Name | Order::Size)
        || RATES.iter().any(|rate| printer.shows(rate))
    {
        want.parts.insert(Part::Rates);
    }
    want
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

fn problem_count(count: usize) -> Cell {
    let tone = if count == 0 { Tone::Plain } else { Tone::Bad };
    Cell::toned(tone, count)
}

/// Counts the partitions in which Chronik reports a lagging replica.
fn count_lagging(cluster: &Cluster, topic: &Topic) -> Option<usize> {
    if !cluster.has(Part::ReplicaLag) {
        return None;
    }

    let prefix = format!("{}/", topic.name);
    let groups = cluster.admin.as_ref()?.raft.groups.iter();
    let lagging = groups.filter(|group| {
        group.name.starts_with(&prefix) && group.problems.iter().any(|problem| problem == "LAGGING")
    });
    Some(lagging.count())
}

fn summarize(cluster: &Cluster, topic: &Topic) -> TopicSummary {
    TopicSummary {
        name: topic.name.clone(),
        internal: topic.is_internal,
        partitions: topic.partitions.len(),
        replication_factor: topic.replication_factor(),
        leaderless: topic.leaderless(),
        under_replicated: topic.under_replicated(),
        lagging: count_lagging(cluster, topic),
        figures: Figures::of(topic),
    }
}
