//! The rows of the screens about topics and consumer groups.

use std::collections::HashMap;

use chronik_admin::v1::{GroupLag, TopicSummary};

use super::data::{Detail, OffsetRow};
use super::grid::{Cell, Grid, Row};
use super::screens::{duration_cell, group_row, partition_cells};
use super::series::Unit;
use super::state::{Observed, State};
use super::trend::{GroupTrend, TopicTrend};
use crate::output::{Tone, readable_value};

/// Lag that changes by less than this per second is steady.
const STEADY_PER_SECOND: f64 = 0.5;
/// Consumers commit every five seconds by default, so this much lag is normal.
const KEEPING_UP_MS: u64 = 6_000;

pub(super) fn topics(observed: &Observed) -> Grid {
    let mut topics: Vec<&TopicSummary> = observed.data.topics.topics.iter().collect();
    topics.sort_by_key(|topic| topic.internal);
    topic_grid(observed, topics)
}

pub(super) fn topic_grid(observed: &Observed, topics: Vec<&TopicSummary>) -> Grid {
    let mut grid = Grid::new(&[
        "topic",
        "size#",
        "remote#",
        "in#",
        "out#",
        "records#",
        "problems",
        "partitions#",
        "replicas#",
        "traffic~",
    ]);

    grid.rows.extend(
        topics
            .into_iter()
            .map(|topic| topic_row(topic, observed.trends.topic(&topic.topic_id))),
    );
    grid
}

fn topic_row(topic: &TopicSummary, trend: Option<&TopicTrend>) -> Row {
    let rates = trend.and_then(|trend| trend.rates);
    let history = trend
        .into_iter()
        .flat_map(|trend| trend.bytes_in.iter().copied());
    let remote = topic.usage.map(|usage| usage.remote_bytes);
    let remote = remote.filter(|bytes| *bytes > 0);
    let cells = vec![
        Cell::text(&topic.name).toned(if topic.internal {
            Tone::Dim
        } else {
            Tone::Plain
        }),
        Cell::quantity(
            Unit::Bytes,
            topic.usage.map(|usage| usage.size_bytes as f64),
        ),
        Cell::quantity(Unit::Bytes, remote.map(|bytes| bytes as f64)),
        Cell::quantity(Unit::BytesPerSecond, rates.map(|rates| rates.bytes_in)),
        Cell::quantity(Unit::BytesPerSecond, rates.map(|rates| rates.bytes_out)),
        Cell::quantity(Unit::PerSecond, rates.map(|rates| rates.records_in)),
        match (topic.leaderless, topic.under_replicated) {
            (0, 0) => Cell::default(),
            (0, count) => Cell::text(format!("{count} under-repl.")).toned(Tone::Warn),
            (count, _) => Cell::text(format!("{count} offline")).toned(Tone::Bad),
        },
        Cell::number(topic.partitions.into()),
        Cell::number(topic.replication_factor.into()),
        Cell::series(history),
    ];

    Row {
        is_problem: topic.leaderless + topic.under_replicated > 0,
        ..Row::new(&topic.name, cells)
    }
}

fn detail(state: &State) -> Option<&Detail> {
    state.detail()?.value.as_ref()
}

fn offset_cell(offset: Option<i64>) -> Cell {
    offset.map_or_else(Cell::none, |offset| Cell::measured(offset as f64, offset))
}

/// A topic's partitions with their offsets.
pub(super) fn partitions(state: &State, topic: &str) -> Grid {
    let mut grid = Grid::new(&[
        "partition",
        "leader#",
        "replicas",
        "isr",
        "start#",
        "end#",
        "records#",
        "problems",
    ]);

    let offsets = detail(state)
        .into_iter()
        .flat_map(|detail| &detail.partitions);
    let offsets: HashMap<String, &OffsetRow> = offsets.map(|row| (row.name(), row)).collect();
    let prefix = format!("{topic}/");
    for group in state
        .data()
        .raft
        .groups
        .iter()
        .filter(|group| group.name.starts_with(&prefix))
    {
        let (start, end) = offsets
            .get(&group.name)
            .map_or((None, None), |row| (row.start, row.end));
        let mut cells = partition_cells(group);
        let problems = cells.swap_remove(6);
        cells.truncate(4);
        let records = match (start, end) {
            (Some(start), Some(end)) => Some(end - start),
            _ => None,
        };
        cells.extend([
            offset_cell(start),
            offset_cell(end),
            offset_cell(records),
            problems,
        ]);
        grid.rows.push(group_row(group, cells));
    }

    grid
}

/// A topic's settings, those that it overrides first.
pub(super) fn settings(state: &State) -> Grid {
    let mut grid = Grid::new(&["setting", "value", "source"]);
    let mut settings: Vec<_> = detail(state)
        .into_iter()
        .flat_map(|detail| &detail.settings)
        .collect();
    settings.sort_by_key(|setting| setting.source != "topic");

    for setting in settings {
        let (tone, source) = if setting.source == "topic" {
            (Tone::Strong, Tone::Accent)
        } else {
            (Tone::Plain, Tone::Dim)
        };
        let cells = vec![
            Cell::text(&setting.name).toned(tone),
            Cell::text(readable_value(&setting.name, &setting.value)).toned(tone),
            Cell::text(&setting.source).toned(source),
        ];
        grid.rows.push(Row::new(&setting.name, cells));
    }

    grid
}

pub(super) fn groups(observed: &Observed) -> Grid {
    group_grid(
        observed,
        observed.groups.value.iter().flat_map(|lags| &lags.groups),
    )
}

pub(super) fn group_grid<'a>(
    observed: &Observed,
    groups: impl Iterator<Item = &'a GroupLag>,
) -> Grid {
    let mut grid = Grid::new(&[
        "group",
        "state",
        "members#",
        "lag#",
        "behind#",
        "trend#",
        "consumed#",
        "eta#",
        "history~",
    ]);
    grid.rows
        .extend(groups.map(|group| consumer_group_row(group, observed.trends.group(&group.group))));
    grid
}

fn consumer_group_row(group: &GroupLag, trend: Option<&GroupTrend>) -> Row {
    let rates = if group.unknown == 0 {
        trend.and_then(GroupTrend::rates)
    } else {
        None
    };
    let growth = rates.map(|(_, growth)| growth);
    let is_stalled =
        group.lag > 0 && group.members > 0 && trend.is_some_and(GroupTrend::is_stalled);
    let is_keeping_up = group.members > 0 && group.lag_ms.is_some_and(|ms| ms < KEEPING_UP_MS);
    let shrinking =
        growth.filter(|growth| *growth < -STEADY_PER_SECOND && group.lag > 0 && !is_keeping_up);
    let lag = Unit::Count.format(group.lag as f64);
    let speed = |growth: f64| Unit::PerSecond.format(growth.abs());
    let (tone, course) = match growth {
        _ if group.below_start > 0 => (Tone::Bad, "MISSED RECORDS".to_owned()),
        _ if group.unknown > 0 => (Tone::Warn, "partly unknown".to_owned()),
        _ if is_stalled => (Tone::Bad, "STALLED".to_owned()),
        // Without a commit or an assignment there is no partition whose lag could be measured.
        _ if group.lag == 0 && group.lag_ms.is_none() => (Tone::Dim, "no offsets".to_owned()),
        _ if group.lag == 0 => (Tone::Good, "caught up".to_owned()),
        _ if is_keeping_up => (Tone::Good, "keeping up".to_owned()),
        None => (Tone::Dim, "-".to_owned()),
        Some(growth) if growth > STEADY_PER_SECOND => (Tone::Warn, format!("↑ {}", speed(growth))),
        Some(growth) if growth < -STEADY_PER_SECOND => (Tone::Good, format!("↓ {}", speed(growth))),
        Some(_) => (Tone::Dim, "steady".to_owned()),
    };

    let cells = vec![
        Cell::text(&group.group),
        Cell::text(&group.state).toned(match group.state.as_str() {
            "Stable" => Tone::Plain,
            "Empty" | "Dead" => Tone::Dim,
            _ => Tone::Warn,
        }),
        Cell::number(group.members),
        Cell::measured(
            group.lag as f64,
            if group.unknown > 0 {
                format!("≥ {lag}")
            } else {
                lag
            },
        ),
        duration_cell(group.lag_ms),
        Cell::measured(growth.unwrap_or(0.0), course).toned(tone),
        Cell::quantity(Unit::PerSecond, rates.map(|(consumed, _)| consumed)),
        duration_cell(shrinking.map(|growth| (group.lag as f64 / -growth * 1000.0) as u64)),
        Cell::series(trend.into_iter().flat_map(GroupTrend::lags)),
    ];

    Row {
        is_problem: is_stalled || group.below_start > 0,
        ..Row::new(&group.group, cells)
    }
}

/// A consumer group's committed offsets.
pub(super) fn positions(state: &State) -> Grid {
    let mut grid = Grid::new(&[
        "partition",
        "committed#",
        "end#",
        "lag#",
        "behind#",
        "note",
        "member",
    ]);

    for position in detail(state)
        .into_iter()
        .flat_map(|detail| &detail.partitions)
    {
        let cells = vec![
            Cell::text(position.name()),
            offset_cell(position.committed),
            offset_cell(position.end),
            offset_cell(position.lag),
            duration_cell(position.lag_ms),
            if position.below_start {
                Cell::text("deleted before they were consumed").toned(Tone::Bad)
            } else if position.committed.is_none() {
                Cell::text("no commit yet").toned(Tone::Warn)
            } else {
                Cell::default()
            },
            position
                .member_id
                .as_ref()
                .map_or_else(Cell::none, Cell::text),
        ];
        grid.rows.push(Row {
            is_problem: position.below_start,
            ..Row::new(position.name(), cells)
        });
    }

    grid
}

/// Every member with its whole assignment.
pub(super) fn describe_members(state: &State) -> Vec<(Tone, String)> {
    let members = detail(state).into_iter().flat_map(|detail| &detail.members);
    let lines = members.flat_map(|member| {
        [
            (Tone::Strong, member.member_id.clone()),
            (
                Tone::Dim,
                format!("  client {}, host {}", member.client_id, member.host),
            ),
            (Tone::Plain, format!("  {}", member.assigned.join(" "))),
        ]
    });
    lines.collect()
}

pub(super) fn members(state: &State) -> Grid {
    let mut grid = Grid::new(&["client", "host", "assigned", "member"]);
    for member in detail(state).into_iter().flat_map(|detail| &detail.members) {
        let mut assigned = String::new();
        let mut previous = "";
        for (topic, partition) in member
            .assigned
            .iter()
            .filter_map(|name| name.rsplit_once('/'))
        {
            assigned += &if topic == previous {
                format!(",{partition}")
            } else {
                format!(" {topic}/{partition}")
            };
            previous = topic;
        }

        let cells = [
            &member.client_id,
            &member.host,
            assigned.trim_start(),
            &member.member_id,
        ];
        grid.rows
            .push(Row::new(&member.member_id, cells.map(Cell::text).into()));
    }

    grid
}
