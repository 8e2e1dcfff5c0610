//! `chronikctl group list`: consumer groups with their lag, their rates and their verdicts.

use std::time::Duration;

use chronik_admin::v1::GroupLag;
use chronik_analysis::pattern;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::duration;
use crate::cluster::{self, Cluster, Part, Poller, Want, groups};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Warning, duration_ms, note};
use crate::session::Session;
use crate::views::clients::{first_and_count, rate_text};
use crate::views::groups::{lag_cell, status_cell, status_text, suggest_explanation};
use crate::views::reading::report_unavailable;

/// Without the admin API, sorting by a rate watches the commits for this long.
const RATE_WATCH: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A consumer group, or a pattern in which * stands for any text; all groups if omitted
    group: Option<String>,
    /// Only the groups that read this topic
    #[arg(short, long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The order of the rows
    #[arg(long, value_enum, value_name = "COLUMN", default_value = "name")]
    sort: Order,
    /// Watch for this long first, which rates and most verdicts need on Kafka; Chronik knows them already
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    duration: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    Name,
    Status,
    Lag,
    Behind,
    #[value(alias = "consumed/s")]
    Consumed,
    #[value(alias = "produced/s")]
    Produced,
}

/// Consumer groups. Their figures cover all their topics.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupList {
    groups: Vec<GroupSummary>,
}

#[derive(Serialize, JsonSchema)]
struct GroupSummary {
    group: String,
    state: String,
    /// Such as `consumer`, `streams` or `share`. It is empty if the group has never had a member.
    protocol_type: String,
    coordinator: u64,
    /// None if the group could not be described.
    members: Option<u64>,
    partitions: Option<u64>,
    /// Records after the committed offsets, in the partitions that have a leader. Absent if it could not be read.
    lag: Option<u64>,
    /// The age of the oldest of those records.
    lag_ms: Option<u64>,
    /// The partition with the largest lag, and that lag.
    max_lag_partition: Option<String>,
    max_lag: Option<u64>,
    /// Number of partitions in which unconsumed records have been deleted.
    below_start: u64,
    /// Records per second; none before the second sample.
    consumed_per_second: Option<f64>,
    produced_per_second: Option<f64>,
    /// For a group that is catching up, the time until it has.
    eta_ms: Option<u64>,
    /// The verdict on the lag, such as `OK`, `WATCHING` or `STALLED`, and the reason for it.
    status: String,
    reason: String,
    topics: Vec<String>,
}

const COLUMNS: [Column; 15] = [
    Column::shortened("group"),
    Column::text("state"),
    Column::text("type"),
    Column::number("coordinator").wide(),
    Column::number("lag"),
    Column::text("status"),
    Column::number("members"),
    Column::number("behind"),
    Column::number("consumed/s"),
    Column::number("produced/s").wide(),
    Column::text("eta").wide(),
    Column::number("partitions").wide(),
    Column::text("max lag partition").wide(),
    Column::number("max lag").wide(),
    Column::text("topics").wide(),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Box::new(Poller::new(session));
    Box::pin(load_groups(session, &mut poller, args)).await?;
    let cluster = poller.cluster();

    let mut rows: Vec<&GroupLag> = groups::require_rows(cluster)?.iter().collect();
    if let Some(name) = &args.group {
        rows.retain(|row| pattern::matches(name, &row.group));
    }
    if let Some(topic) = &args.topic {
        // A group that could not be described may read any topic.
        rows.retain(|row| {
            row.known_partitions().is_none() || row.topics.iter().any(|lag| lag.topic == *topic)
        });
    }
    rows.sort_by(|first, second| weigh(second, args.sort).total_cmp(&weigh(first, args.sort)));

    let mut table = Table::new(&COLUMNS);
    let mut groups = Vec::new();
    for row in &rows {
        let group = summarize(row);
        table.row(list_cells(row, &group));
        groups.push(group);
    }

    let mut report = Report::of("GroupList", &cluster.id, &GroupList { groups });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    report.footers.extend(suggest_explanation(&rows));
    report_gaps(&mut report, cluster, &rows);
    Ok(report)
}

async fn load_groups(
    session: &Session,
    poller: &mut Poller<'_>,
    args: &Args,
) -> Result<(), Failure> {
    if let Some(topic) = &args.topic {
        // A misspelt topic is an error, and not a topic without groups.
        let want = Want::of(&[Part::Nodes, Part::Topics]).topic(topic);
        Box::pin(cluster::load(session, &want)).await?;
    }

    // With --watch, the previous round has taken a sample.
    let has_sample = !session.lag_histories.borrow().is_empty();
    let limit = match (args.duration, args.sort) {
        _ if has_sample => Duration::ZERO,
        (Some(duration), _) => duration,
        (None, Order::Consumed | Order::Produced) => RATE_WATCH,
        (None, _) => Duration::ZERO,
    };

    let name = args.group.as_deref().filter(|name| !name.contains('*'));
    let want = groups::want(name);
    let cluster = poller.refresh(&want).await?;
    if let Some(name) = name {
        groups::require_group(cluster, name)?;
    }

    groups::watch(poller, &want, limit, |cluster| {
        if cluster.admin.is_some() || cluster.groups.rows.is_empty() {
            return None;
        }
        Some("the commits tell the rates".to_owned())
    })
    .await
}

/// The heaviest row comes first, and one whose figure is unknown last. Rows of equal weight stay sorted by name.
fn weigh(row: &GroupLag, order: Order) -> f64 {
    let verdict = row.verdict.as_ref();
    let weight = match order {
        Order::Name => None,
        Order::Status => Some(-f64::from(row.status() as u8)),
        Order::Lag => row.known_lag().map(|lag| lag as f64),
        Order::Behind => row.lag_ms.map(|ms| ms as f64),
        Order::Consumed => verdict.and_then(|verdict| verdict.consumed_per_second),
        Order::Produced => verdict.and_then(|verdict| verdict.produced_per_second),
    };
    weight.unwrap_or(f64::MIN)
}

fn summarize(row: &GroupLag) -> GroupSummary {
    let verdict = row.verdict.clone().unwrap_or_default();
    GroupSummary {
        group: row.group.clone(),
        state: row.state.clone(),
        protocol_type: row.protocol_type.clone(),
        coordinator: row.coordinator,
        members: row.known_members(),
        partitions: row.known_partitions(),
        lag: row.known_lag(),
        lag_ms: row.lag_ms,
        max_lag_partition: row.max_lag_partition.clone(),
        max_lag: row.max_lag,
        below_start: row.below_start,
        consumed_per_second: verdict.consumed_per_second,
        produced_per_second: verdict.produced_per_second,
        eta_ms: verdict.eta_ms,
        status: status_text(row),
        reason: verdict.message,
        topics: row.topics.iter().map(|lag| lag.topic.clone()).collect(),
    }
}

fn list_cells(row: &GroupLag, group: &GroupSummary) -> Vec<Cell> {
    let mark = if row.lag_ms_estimated { "~" } else { "" };
    vec![
        group.group.as_str().into(),
        group.state.as_str().into(),
        group.protocol_type.as_str().into(),
        group.coordinator.into(),
        lag_cell(row),
        status_cell(row),
        Cell::maybe(group.members),
        Cell::maybe(group.lag_ms.map(|ms| format!("{mark}{}", duration_ms(ms)))),
        Cell::maybe(group.consumed_per_second.map(rate_text)),
        Cell::maybe(group.produced_per_second.map(rate_text)),
        Cell::maybe(group.eta_ms.map(duration_ms)),
        Cell::maybe(group.partitions),
        Cell::maybe(group.max_lag_partition.as_ref()),
        Cell::maybe(group.max_lag),
        Cell::maybe(first_and_count(&group.topics)),
    ]
}

/// Says which groups are missing from the list, and whose lag is too low.
fn report_gaps(report: &mut Report, cluster: &Cluster, rows: &[&GroupLag]) {
    report_unavailable(report, cluster);
    if cluster.why_unavailable(Part::Groups).is_some() {
        report.verdict = Verdict::SomeFailed;
    } else if rows.is_empty() && cluster.why_unavailable(Part::HiddenGroups).is_none() {
        note("no consumer groups");
    }

    let incomplete: Vec<&str> = rows
        .iter()
        .filter(|row| row.unknown > 0)
        .map(|row| row.group.as_str())
        .collect();
    if !incomplete.is_empty() {
        report.warnings.push(Warning {
            code: "LAG_INCOMPLETE".to_owned(),
            message: format!(
                "some offsets could not be read, so the lag of these groups is missing or too low: {}",
                incomplete.join(", ")
            ),
        });
    }
}
