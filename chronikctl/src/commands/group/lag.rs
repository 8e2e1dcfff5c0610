//! `chronikctl group lag`: the lag of consumer groups, one row each.

use std::time::{Duration, Instant};

use chronik_admin::v1;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use super::{Order, report_gaps, sort_rows};
use crate::args::duration;
use crate::cluster::{Poller, Want, groups};
use crate::exit::Failure;
use crate::output::{Cell, Column, Progress, Report, Rows, Table, Tone, duration_ms};
use crate::session::Session;
use crate::views::groups::{lag_cell, status_cell, status_text};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group; all groups if omitted
    group: Option<String>,
    /// Show rates and the time to catch up. Without Chronik's admin API, the groups are watched for this long first
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true,
          default_missing_value = "30s", value_parser = duration)]
    rates: Option<Duration>,
    /// The order of the rows
    #[arg(long, value_enum, default_value = "name")]
    sort: Order,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupLagList {
    groups: Vec<GroupLag>,
}

#[derive(Serialize, JsonSchema)]
struct GroupLag {
    group: String,
    state: String,
    /// None if the group could not be described.
    members: Option<u64>,
    partitions: Option<u64>,
    /// Summed over all partitions whose end offset is known; none if there is no such partition.
    lag: Option<u64>,
    /// The partition with the largest lag, and that lag.
    max_lag_partition: Option<String>,
    max_lag: Option<u64>,
    /// Number of partitions in which unconsumed records have been deleted.
    below_start: u64,
    /// The verdict on the lag, such as `OK`, `WATCHING` or `STALLED`, and the reason for it.
    status: String,
    reason: String,
    /// Only with `--rates`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rates: Option<Rates>,
}

#[derive(Serialize, JsonSchema)]
struct Rates {
    /// Records per second; none before the second sample.
    produced_per_second: Option<f64>,
    consumed_per_second: Option<f64>,
    /// For a group that is catching up, the time until it has.
    eta_ms: Option<u64>,
}

const COLUMNS: [Column; 12] = [
    Column::text("group"),
    Column::text("state"),
    Column::number("members"),
    Column::number("partitions"),
    Column::number("lag"),
    Column::text("max lag partition"),
    Column::number("max lag"),
    Column::number("out of range"),
    Column::text("status"),
    Column::number("produced/s"),
    Column::number("consumed/s"),
    Column::text("eta"),
];
const COLUMNS_WITHOUT_RATES: usize = 9;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let want = groups::want(args.group.as_deref());
    let mut poller = Poller::new(session);
    let cluster = poller.refresh(&want).await?;
    if let Some(name) = &args.group {
        groups::require_group(cluster, name)?;
    }
    if let Some(duration) = args.rates
        && cluster.admin.is_none()
    {
        watch_groups(&mut poller, &want, duration).await?;
    }
    let cluster = poller.cluster();

    let columns = match args.rates {
        Some(_) => &COLUMNS[..],
        None => &COLUMNS[..COLUMNS_WITHOUT_RATES],
    };
    let mut table = Table::new(columns);
    let mut groups = Vec::new();
    for row in sort_rows(cluster, args.sort)? {
        let group = summarize(row, args.rates.is_some());
        table.row(render_row(row, group.rates.as_ref()));
        groups.push(group);
    }

    let mut report = Report::of("GroupLagList", &cluster.id, &GroupLagList { groups });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    report_gaps(&mut report, cluster);
    Ok(report)
}

/// Feeds the lag engine for a while.
async fn watch_groups(
    poller: &mut Poller<'_>,
    want: &Want,
    duration: Duration,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut progress = Progress::new();
    loop {
        let left = duration.saturating_sub(started.elapsed());
        if left <= poller.pause() {
            sleep(left).await;
            poller.refresh(want).await?;
            return Ok(());
        }

        progress.show(&format!(
            "watching the commits for {}s more",
            left.as_secs()
        ));
        sleep(poller.pause()).await;
        poller.poll(want).await?;
    }
}

fn summarize(row: &v1::GroupLag, with_rates: bool) -> GroupLag {
    let verdict = row.verdict.clone().unwrap_or_default();
    let rates = Rates {
        produced_per_second: verdict.produced_per_second,
        consumed_per_second: verdict.consumed_per_second,
        eta_ms: verdict.eta_ms,
    };

    GroupLag {
        group: row.group.clone(),
        state: row.state.clone(),
        members: row.known_members(),
        partitions: row.known_partitions(),
        lag: row.known_lag(),
        max_lag_partition: row.max_lag_partition.clone(),
        max_lag: row.max_lag,
        below_start: row.below_start,
        status: status_text(row),
        reason: verdict.message,
        rates: if with_rates { Some(rates) } else { None },
    }
}

fn render_row(row: &v1::GroupLag, rates: Option<&Rates>) -> Vec<Cell> {
    let mut cells: Vec<Cell> = vec![
        row.group.as_str().into(),
        row.state.as_str().into(),
        Cell::maybe(row.known_members()),
        Cell::maybe(row.known_partitions()),
        lag_cell(row),
        Cell::maybe(row.max_lag_partition.as_ref()),
        Cell::maybe(row.max_lag),
        match row.below_start {
            0 if row.unknown > 0 => Cell::none(),
            0 => Cell::from(0),
            count => Cell::toned(Tone::Bad, count),
        },
        status_cell(row),
    ];

    if let Some(rates) = rates {
        for rate in [rates.produced_per_second, rates.consumed_per_second] {
            cells.push(Cell::maybe(rate.map(|rate| format!("{rate:.0}"))));
        }
        cells.push(Cell::maybe(rates.eta_ms.map(duration_ms)));
    }
    cells
}
