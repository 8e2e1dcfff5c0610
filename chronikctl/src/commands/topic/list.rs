//! `chronikctl topic list`: prints a row for each topic, with its health, size and traffic.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::interval;
use crate::cluster::kafka::inflow;
use crate::cluster::{self, Cluster, Part, Reading, Topic, Want};
use crate::exit::Failure;
use crate::output::{
    Cell, Column, Format, Printer, Report, Rows, Table, Tone, bytes, note, plural, quoted,
};
use crate::pattern::Pattern;
use crate::session::Session;
use crate::views::figures::{Figures, report_gaps};
use crate::views::reading::{cell, rounded};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only topics with such a name, where * is any text
    #[arg(value_parser = Pattern::parse)]
    pattern: Option<Pattern>,
    /// Include internal topics; a pattern does so too
    #[arg(long)]
    all: bool,
    /// The order of the rows
    #[arg(long, value_enum, value_name = "COLUMN", default_value = "name")]
    sort: Order,
    /// Show at most this many topics
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Rates are means over this past time; they go by the timestamps of the records, and only bytes out are sampled, for a second
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = interval)]
    since: Duration,
    /// Instead, measure all rates from now on; this also counts records with old timestamps
    #[arg(long, value_name = "TIME", value_parser = interval, conflicts_with = "since")]
    sample: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    /// Alphabetical
    Name,
    /// The largest topic first
    Size,
    /// The busiest topic first: most records produced per second
    #[value(alias = "records")]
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
    /// Its share, from 0 to 1, of what the topics are sorted by. Absent if that is the name, or zero in all topics.
    share: Option<f64>,
    #[serde(flatten)]
    figures: Figures,
}

const HEALTH: &str = "health";
const LAGGING: &str = "replica-lagging";
const SIZE: &str = "size";
const SHARE: &str = "share";
const RECORDS_IN: &str = "records/s";
const BYTES_IN: &str = "in/s";
const BYTES_OUT: &str = "out/s";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let cluster = Box::pin(load(session, args)).await?;
    if args.sort == Order::Out && cluster.admin.is_none() {
        return Err(Failure::not_offered(
            "--sort out needs Chronik's admin API: the Kafka protocol does not tell bytes out",
        ));
    }

    // The sort is stable, so equal topics stay in alphabetical order. Those with an unknown figure come last.
    let mut topics: Vec<&Topic> = cluster.topics.iter().collect();
    topics.sort_by(|first, second| {
        let first = weigh(first, args.sort).unwrap_or(-1.0);
        let second = weigh(second, args.sort).unwrap_or(-1.0);
        second.total_cmp(&first)
    });
    let total: f64 = topics
        .iter()
        .filter_map(|topic| weigh(topic, args.sort))
        .sum();
    topics.truncate(args.limit.unwrap_or(usize::MAX));

    let mut table = Table::new(&table_columns(args.sort));
    let mut summaries = Vec::new();
    for topic in &topics {
        let share = match weigh(topic, args.sort) {
            Some(weight) if total > 0.0 => Some(weight / total),
            _ => None,
        };
        let summary = summarize(&cluster, topic, share);
        table.row(vec![
            topic.name.as_str().into(),
            health(&summary),
            summary.partitions.into(),
            summary.replication_factor.into(),
            cell(topic.size_bytes.map(bytes)),
            cell(rounded(topic.rates.records_in)),
            cell(rounded(topic.rates.bytes_in).map(bytes)),
            cell(rounded(topic.rates.bytes_out).map(bytes)),
            Cell::maybe(share.map(|share| format!("{:.0}%", share * 100.0))),
            problem_count(summary.leaderless),
            problem_count(summary.under_replicated),
            summary.lagging.map_or_else(Cell::none, problem_count),
        ]);
        summaries.push(summary);
    }
    if cluster.admin.is_none() {
        table.hide(&[BYTES_OUT, LAGGING]);
    }
    if args.sort == Order::Name {
        table.hide(&[SHARE]);
    }

    if cluster.topics.is_empty() {
        match &args.pattern {
            Some(pattern) => note(&format!(
                "no topic matches {}; * stands for any text",
                pattern.text()
            )),
            None => note("no topics"),
        }
    }
    let mut report = Report::of("TopicList", &cluster.id, &TopicList { topics: summaries });
    report.rows = Rows::Field("topics");
    report.tables.push(table);
    report.footers = list_footers(args, &topics, cluster.topics.len());
    report_gaps(&mut report, &cluster);
    Ok(report)
}

/// Loads only the selected topics' figures that are shown or sorted by.
async fn load(session: &Session, args: &Args) -> Result<Cluster, Failure> {
    let printer = &session.settings.printer;
    let needs_inflow = matches!(args.sort, Order::Rate | Order::In)
        || printer.shows(RECORDS_IN)
        || printer.shows(BYTES_IN);
    let needs_outflow = args.sort == Order::Out || shows_bytes_out(printer);

    let mut want = Want::of(&[Part::Topics]);
    if printer.shows(HEALTH) || printer.shows(LAGGING) {
        want.parts.insert(Part::ReplicaLag);
    }
    if needs_inflow || args.sort == Order::Size || printer.shows(SIZE) {
        want.parts.insert(Part::Sizes);
    }
    if let Some(sample) = args.sample {
        // With the nodes, the admin API is the only source. It needs no ACLs, and wakes no hibernating partition.
        want.parts.extend([Part::Nodes, Part::Rates]);
        want.sample = sample;
    } else if needs_outflow && session.has_admin().await {
        want.parts.insert(Part::Rates);
    }

    let mut cluster = cluster::load(session, &want).await?;
    cluster.topics.retain(|topic| match &args.pattern {
        Some(pattern) => pattern.matches(&topic.name),
        None => args.all || !topic.is_internal,
    });
    if needs_inflow && args.sample.is_none() && !cluster.topics.is_empty() {
        inflow::load_mean_rates(session, &mut cluster, args.since).await;
    }
    Ok(cluster)
}

/// The default table leaves the column out, and so does not wait for a sample.
fn shows_bytes_out(printer: &Printer) -> bool {
    let is_default_table = printer.format == Format::Table && printer.columns.is_empty();
    !is_default_table && printer.shows(BYTES_OUT)
}

/// The figure that a topic is sorted by.
fn weigh(topic: &Topic, order: Order) -> Option<f64> {
    let weight: Reading<f64> = match order {
        Order::Name => return None,
        Order::Size => topic.size_bytes.map(|size| size as f64),
        Order::Rate => topic.rates.records_in,
        Order::In => topic.rates.bytes_in,
        Order::Out => topic.rates.bytes_out,
    };
    weight.get()
}

fn list_footers(args: &Args, shown: &[&Topic], selected: usize) -> Vec<(Tone, String)> {
    let Some(first) = shown.first() else {
        return Vec::new();
    };

    let mut lines = Vec::new();
    if shown.len() < selected {
        let topics = plural(selected as u64, "topic");
        lines.push(format!("{} of {topics}; -n shows more", shown.len()));
    }
    if args.sample.is_none() {
        lines.push(format!(
            "writes are means over the last {}, by timestamp; --sample TIME measures now",
            humantime::format_duration(args.since)
        ));
    }
    if matches!(args.sort, Order::Rate | Order::In | Order::Out) {
        lines.push(format!(
            "who uses the first: chronikctl top clients --topic={}",
            quoted(&first.name)
        ));
    }
    lines.into_iter().map(|line| (Tone::Dim, line)).collect()
}

/// The default columns fit a terminal of 80; health comes first so that a long name does not push it out.
fn table_columns(sort: Order) -> [Column; 12] {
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
        Column::number(RECORDS_IN),
        byte_rate(BYTES_IN, Order::In),
        byte_rate(BYTES_OUT, Order::Out),
        Column::number(SHARE).wide(),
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

fn summarize(cluster: &Cluster, topic: &Topic, share: Option<f64>) -> TopicSummary {
    TopicSummary {
        name: topic.name.clone(),
        internal: topic.is_internal,
        partitions: topic.partitions.len(),
        replication_factor: topic.replication_factor(),
        leaderless: topic.leaderless(),
        under_replicated: topic.under_replicated(),
        lagging: count_lagging(cluster, topic),
        share,
        figures: Figures::of(topic),
    }
}
