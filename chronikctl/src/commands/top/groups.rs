//! `chronikctl top groups`: consumer groups by their lag, or by what they consume.

use std::time::Duration;

use chronik_admin::v1::GroupLag;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Selection, sort_descending};
use crate::args::interval;
use crate::cluster::{self, Cluster, Part, groups};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, duration_ms, note, operand};
use crate::session::Session;
use crate::views::clients::{first_and_count, rate_text};
use crate::views::groups::{explain_watching, lag_cell, status_cell};
use crate::views::reading::report_unavailable;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The order of the rows
    #[arg(long, value_enum, value_name = "COLUMN", default_value = "lag")]
    sort: Order,
    #[command(flatten)]
    selection: Selection,
    /// On Kafka, watch the commits for this time; Chronik knows the rates already
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = interval)]
    sample: Duration,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Order {
    /// Records that are not consumed yet
    Lag,
    /// The age of the oldest of them
    Behind,
    /// Records consumed
    #[value(aliases = ["consumed/s", "records", "rate"])]
    Consumed,
    /// Records produced to the group's partitions
    #[value(alias = "produced/s")]
    Produced,
}

/// The first consumer groups. Their figures cover all their topics.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TopGroups {
    groups: Vec<GroupRow>,
}

#[derive(Serialize, JsonSchema)]
struct GroupRow {
    group: String,
    /// The verdict, as in `group lag`.
    status: &'static str,
    members: Option<u64>,
    lag: Option<u64>,
    lag_ms: Option<u64>,
    consumed_per_second: Option<f64>,
    produced_per_second: Option<f64>,
    topics: Vec<String>,
}

const COLUMNS: [Column; 8] = [
    Column::shortened("group"),
    Column::text("status"),
    Column::number("members").wide(),
    Column::number("lag"),
    Column::number("behind"),
    Column::number("consumed/s"),
    Column::number("produced/s"),
    Column::text("topics"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let cluster = load_groups(session, args).await?;
    let mut ranked: Vec<&GroupLag> = groups::require_rows(&cluster)?.iter().collect();
    if let Some(topic) = &args.selection.topic {
        ranked.retain(|group| group.topics.iter().any(|lag| lag.topic == *topic));
    }
    sort_descending(&mut ranked, |group| weigh(group, args.sort));
    let mut footers = Vec::from_iter(args.selection.truncate(&mut ranked, "group"));

    let mut table = Table::new(&COLUMNS);
    let mut rows = Vec::new();
    for group in &ranked {
        let row = summarize(group);
        table.row(list_cells(group, &row));
        rows.push(row);
    }
    if let Some(group) = ranked.iter().find(|group| group.lag > 0) {
        let line = format!(
            "why it lags: chronikctl explain group {}",
            operand(&group.group)
        );
        footers.push((Tone::Dim, line));
    }
    footers.extend(explain_watching(ranked.iter().copied()));
    if rows.is_empty() && cluster.why_unavailable(Part::Groups).is_none() {
        note("no consumer group was found");
    }

    let mut report = Report::of("TopGroups", &cluster.id, &TopGroups { groups: rows });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    report.footers = footers;
    report_unavailable(&mut report, &cluster);
    Ok(report)
}

async fn load_groups(session: &Session, args: &Args) -> Result<Cluster, Failure> {
    if args.selection.topic.is_some() {
        // A misspelt topic is an error, and not a topic without groups.
        cluster::load(session, &args.selection.want(&[])).await?;
    }

    // On Kafka a rate needs two samples. With --watch, the previous round has taken the first.
    let has_sample = !session.lag_histories.borrow().is_empty();
    let want = groups::want(None);
    let cluster = cluster::load(session, &want).await?;
    if has_sample || cluster.admin.is_some() || cluster.groups.rows.is_empty() {
        return Ok(cluster);
    }

    note(&format!(
        "watching the commits for {}",
        duration_ms(args.sample.as_millis() as u64)
    ));
    tokio::time::sleep(args.sample).await;
    cluster::load(session, &want).await
}

fn weigh(group: &GroupLag, order: Order) -> Option<f64> {
    match order {
        Order::Lag => Some(group.known_lag()? as f64),
        Order::Behind => Some(group.lag_ms? as f64),
        Order::Consumed => group.verdict.as_ref()?.consumed_per_second,
        Order::Produced => group.verdict.as_ref()?.produced_per_second,
    }
}

fn summarize(group: &GroupLag) -> GroupRow {
    GroupRow {
        group: group.group.clone(),
        status: group.status().name(),
        members: group.known_members(),
        lag: group.known_lag(),
        lag_ms: group.lag_ms,
        consumed_per_second: weigh(group, Order::Consumed),
        produced_per_second: weigh(group, Order::Produced),
        topics: group.topics.iter().map(|lag| lag.topic.clone()).collect(),
    }
}

fn list_cells(group: &GroupLag, row: &GroupRow) -> Vec<Cell> {
    let mark = if group.lag_ms_estimated { "~" } else { "" };
    vec![
        row.group.as_str().into(),
        status_cell(group),
        Cell::maybe(row.members),
        lag_cell(group),
        Cell::maybe(row.lag_ms.map(|ms| format!("{mark}{}", duration_ms(ms)))),
        Cell::maybe(row.consumed_per_second.map(rate_text)),
        Cell::maybe(row.produced_per_second.map(rate_text)),
        Cell::maybe(first_and_count(&row.topics)),
    ]
}
