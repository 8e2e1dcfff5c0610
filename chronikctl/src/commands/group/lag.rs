//! `chronikctl group lag`: the lag of consumer groups, one row each.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use super::describe::PartitionOffset;
use super::{GroupDescription, Order, describe, list};
use crate::args::duration;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, duration_ms, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group; all groups if omitted
    group: Option<String>,
    /// Sample twice, a moment apart, to show rates, trend and the time to catch up
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true,
          default_missing_value = "2s", value_parser = duration)]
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
    members: u64,
    partitions: u64,
    /// Summed over all partitions whose end offset is known; none if there is no such partition.
    lag: Option<i64>,
    /// The partition with the largest lag, and that lag.
    max_lag_partition: Option<String>,
    max_lag: i64,
    /// Number of partitions in which unconsumed records have been deleted.
    below_start: u64,
    /// Only present when sampling twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    rates: Option<Rates>,
}

/// The change between two samples.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
struct Rates {
    /// Rates of records produced and consumed.
    produced_per_second: f64,
    consumed_per_second: f64,
    trend: Trend,
    /// Time until the lag is zero at these rates; none if it never will be.
    eta_ms: Option<u64>,
    /// Number of partitions with lag whose committed offset did not advance.
    stalled: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Trend {
    Steady,
    Growing,
    Shrinking,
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
    Column::text("produced/s"),
    Column::text("consumed/s"),
    Column::text("trend"),
    Column::text("eta"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let (names, warnings) = match &args.group {
        Some(name) => (vec![name.clone()], Vec::new()),
        None => {
            let (previous, warnings) = list::read(&mut kafka).await;
            (
                previous
                    .into_iter()
                    .map(|previous| previous.group)
                    .collect(),
                warnings,
            )
        }
    };

    let mut groups = Vec::new();
    for name in &names {
        let group = describe::read(&mut kafka, name).await?;
        groups.push((Instant::now(), group));
    }

    let mut groups: Vec<GroupLag> = match args.rates {
        None => groups.into_iter().map(|(_, group)| lag(group)).collect(),
        Some(between) => {
            sleep(between).await;
            let mut with_rates = Vec::new();
            for (read_at, before) in &groups {
                let after = describe::read(&mut kafka, &before.group).await?;
                let rates = rates(before, &after, read_at.elapsed());
                with_rates.push(GroupLag {
                    rates: Some(rates),
                    ..lag(after)
                });
            }
            with_rates
        }
    };

    if args.sort == Order::Lag {
        groups.sort_by_key(|group| Reverse(group.lag));
    }
    if groups.is_empty() {
        note("no consumer groups");
    }

    // Omit the rate columns unless rates were requested.
    let columns = match args.rates {
        Some(_) => &COLUMNS[..],
        None => &COLUMNS[..8],
    };
    let mut table = Table::new(columns);
    for group in &groups {
        let mut cells = row(group);
        cells.truncate(columns.len());
        table.row(cells);
    }

    let mut report = Report::of("GroupLagList", &kafka.cluster_id, &GroupLagList { groups });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    if !warnings.is_empty() {
        report.verdict = Verdict::SomeFailed;
    }

    report.warnings = warnings;
    Ok(report)
}

fn lag(group: GroupDescription) -> GroupLag {
    let positions = group.partitions.iter();
    let max_lag_partition = positions.clone().max_by_key(|position| position.lag);
    GroupLag {
        members: group.members.len() as u64,
        partitions: group.partitions.len() as u64,
        lag: group.total_lag,
        max_lag_partition: max_lag_partition.map(|max_lag_partition| {
            format!(
                "{}/{}",
                max_lag_partition.topic, max_lag_partition.partition
            )
        }),
        max_lag: max_lag_partition
            .and_then(|max_lag_partition| max_lag_partition.lag)
            .unwrap_or(0),
        below_start: positions.filter(|position| position.below_start).count() as u64,
        group: group.group,
        state: group.state,
        rates: None,
    }
}

/// Computes the change between two samples of a consumer group.
fn rates(before: &GroupDescription, after: &GroupDescription, between: Duration) -> Rates {
    let seconds = between.as_secs_f64();
    let key = |position: &PartitionOffset| (position.topic.clone(), position.partition);
    let previous: BTreeMap<_, _> = before
        .partitions
        .iter()
        .map(|position| (key(position), position))
        .collect();
    let mut produced = 0;
    let mut consumed = 0;
    let mut stalled = 0;

    for now in &after.partitions {
        let Some(was) = previous.get(&key(now)) else {
            continue;
        };
        let appended = match (was.end, now.end) {
            (Some(before), Some(after)) => after - before,
            _ => 0,
        };
        let read = match (was.committed.or(was.start), now.committed) {
            (Some(was), Some(now)) => now - was,
            _ => 0,
        };
        produced += appended.max(0);
        consumed += read.max(0);
        stalled += u64::from(read == 0 && now.lag.is_some_and(|lag| lag > 0));
    }

    let trend = match (before.total_lag, after.total_lag) {
        (Some(before), Some(after)) if after > before => Trend::Growing,
        (Some(before), Some(after)) if after < before => Trend::Shrinking,
        _ => Trend::Steady,
    };
    let net_rate = (consumed - produced) as f64 / seconds;
    let eta_ms = match after.total_lag {
        Some(..=0) => Some(0),
        Some(left) if net_rate > 0.0 => Some((left as f64 / net_rate * 1000.0) as u64),
        _ => None,
    };

    Rates {
        produced_per_second: produced as f64 / seconds,
        consumed_per_second: consumed as f64 / seconds,
        trend,
        eta_ms,
        stalled,
    }
}

fn row(group: &GroupLag) -> Vec<Cell> {
    let rate = |of: fn(&Rates) -> f64| {
        group
            .rates
            .as_ref()
            .map(|rates| format!("{:.0}", of(rates)))
    };

    let eta = group
        .rates
        .as_ref()
        .and_then(|rates| rates.eta_ms)
        .map(duration_ms);

    vec![
        group.group.as_str().into(),
        group.state.as_str().into(),
        group.members.into(),
        group.partitions.into(),
        Cell::maybe(group.lag),
        Cell::maybe(group.max_lag_partition.as_ref()),
        group.max_lag.into(),
        match group.below_start {
            0 => Cell::from(0),
            count => Cell::toned(Tone::Bad, count),
        },
        Cell::maybe(rate(|rates| rates.produced_per_second)),
        Cell::maybe(rate(|rates| rates.consumed_per_second)),
        group.rates.as_ref().map_or_else(Cell::none, trend),
        Cell::maybe(eta),
    ]
}

fn trend(rates: &Rates) -> Cell {
    match (rates.trend, rates.stalled) {
        (_, 1..) => Cell::toned(Tone::Bad, "STALLED"),
        (Trend::Growing, _) => Cell::toned(Tone::Warn, "growing"),
        (Trend::Shrinking, _) => Cell::toned(Tone::Good, "shrinking"),
        (Trend::Steady, _) => Cell::from("steady"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(positions: &[(i64, i64)]) -> GroupDescription {
        let positions = positions.iter().zip(0..);
        let partitions = positions.map(|((committed, end), partition)| PartitionOffset {
            topic: "orders".to_owned(),
            partition,
            committed: Some(*committed),
            end: Some(*end),
            lag: Some(end - committed),
            ..PartitionOffset::default()
        });
        let partitions: Vec<PartitionOffset> = partitions.collect();

        GroupDescription {
            total_lag: describe::sum_lags(partitions.iter().map(|item| item.lag)),
            partitions,
            ..GroupDescription::default()
        }
    }

    #[test]
    fn two_samples_give_rates_a_trend_and_an_eta() {
        let second = Duration::from_secs(2);
        let shrinks = rates(&group(&[(0, 100)]), &group(&[(60, 120)]), second);
        let expected = Rates {
            produced_per_second: 10.0,
            consumed_per_second: 30.0,
            trend: Trend::Shrinking,
            eta_ms: Some(3000),
            stalled: 0,
        };
        assert_eq!(shrinks, expected);

        let stalls = rates(
            &group(&[(0, 100), (5, 5)]),
            &group(&[(0, 100), (5, 9)]),
            second,
        );
        assert_eq!(
            (stalls.trend, stalls.eta_ms, stalls.stalled),
            (Trend::Growing, None, 2)
        );

        let done = rates(&group(&[(9, 9)]), &group(&[(9, 9)]), second);
        assert_eq!(
            (done.trend, done.eta_ms, done.stalled),
            (Trend::Steady, Some(0), 0)
        );
    }
}
