//! The rows about consumer groups. The verdicts are those of the lag engine.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chronik_admin::v1::{GroupLag, GroupOffset};

use super::partitions::share_cells;
use crate::cluster::Cluster;
use crate::cluster::clients::list_assignments;
use crate::output::Tone;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::observed::Observed;
use crate::tui::series::Unit;
use crate::tui::state::Scope;
use crate::views::groups::{lag_text, status_text, status_tone, tone_of};

/// Returns the groups with the worst verdict first. Lag is a sawtooth, so only its order of magnitude counts after that;
/// otherwise the rows would keep changing places.
pub(crate) fn rank_groups(cluster: &Cluster) -> Vec<&GroupLag> {
    let mut rows: Vec<&GroupLag> = cluster.groups.rows.iter().collect();
    rows.sort_by_cached_key(|row| (row.status(), Reverse((row.lag / 10_000).checked_ilog10())));
    rows
}

pub(crate) fn list_groups(observed: &Observed, rows: &[&GroupLag]) -> Grid {
    let mut grid = Grid::new(&[
        "group",
        "status",
        "members#",
        "lag#",
        "behind#",
        "rec in#",
        "consumed#",
        "history~",
        "state",
        "topics",
    ]);

    for row in rows {
        let verdict = row.verdict.as_ref();
        let topics: Vec<&str> = row.topics.iter().map(|lag| lag.topic.as_str()).collect();
        let cells = vec![
            Cell::text(&row.group),
            status_cell(row),
            Cell::number(row.members),
            Cell::measured(row.lag as f64, lag_text(row)),
            behind_cell(row.lag_ms, row.lag_ms_estimated),
            Cell::quantity(
                Unit::PerSecond,
                verdict.and_then(|verdict| verdict.produced_per_second),
            ),
            Cell::quantity(
                Unit::PerSecond,
                verdict.and_then(|verdict| verdict.consumed_per_second),
            ),
            Cell::sparkline(observed.charts.group(&row.group)),
            Cell::text(&row.state).toned(Tone::Dim),
            Cell::text(topics.join(", ")).toned(Tone::Dim),
        ];
        grid.rows.push(create_row(row, cells));
    }
    grid
}

/// The groups that read a topic, with their lag in it.
pub(crate) fn list_topic_groups(cluster: &Cluster, topic: &str) -> Grid {
    let mut grid = Grid::new(&["group", "status", "lag#", "behind#", "members#"]);
    for row in rank_groups(cluster) {
        let Some(lag) = row.topics.iter().find(|lag| lag.topic == topic) else {
            continue;
        };
        let cells = vec![
            Cell::text(&row.group),
            status_cell(row),
            Cell::count(lag.lag),
            behind_cell(lag.lag_ms, row.lag_ms_estimated),
            Cell::number(row.members),
        ];
        grid.rows.push(create_row(row, cells));
    }
    grid
}

/// A group's partitions, those of one member together. The members that have a problem come first.
pub(super) fn list_positions(cluster: &Cluster, name: &str) -> Grid {
    let mut grid = Grid::new(&[
        "member",
        "partition",
        "status",
        "lag#",
        "% of lag%",
        "behind#",
        "committed#",
        "end#",
        "host",
    ]);
    let Some(group) = cluster.groups.details.get(name) else {
        return grid;
    };

    let mut offsets: Vec<&GroupOffset> = group.offsets.iter().collect();
    let troubled: BTreeSet<Option<u32>> = offsets
        .iter()
        .filter(|offset| offset.status().needs_attention())
        .map(|offset| offset.member)
        .collect();
    offsets.sort_by_key(|offset| {
        let client_id = group.member_of(offset).map(|member| &member.client_id);
        (!troubled.contains(&offset.member), client_id, offset.member)
    });
    let lags: Vec<Option<f64>> = offsets
        .iter()
        .map(|offset| Some(offset.lag? as f64))
        .collect();

    let mut previous_member = None;
    for (offset, share) in offsets.into_iter().zip(share_cells(&lags)) {
        let member = group.member_of(offset);
        // Members often share a client id, so the first row of each stands out.
        let member_tone = if previous_member == offset.member {
            Tone::Dim
        } else {
            Tone::Strong
        };
        previous_member = offset.member;

        let status = offset.status();
        let status_tone = tone_of(status);
        let mut lag = Cell::count(offset.lag);
        if committed_offset(offset).is_none() && offset.lag > Some(0) {
            lag.text.insert(0, '≤');
        }

        let partition = name_partition(offset);
        let cells = vec![
            member.map_or_else(Cell::none, |member| {
                Cell::text(&member.client_id).toned(member_tone)
            }),
            Cell::text(&partition),
            Cell::text(status.name()).toned(status_tone),
            lag,
            share,
            behind_cell(offset.lag_ms, offset.lag_ms_estimated),
            Cell::offset(committed_offset(offset)),
            Cell::offset(offset.end),
            member.map_or_else(Cell::not_offered, |member| host_cell(&member.client_host)),
        ];
        grid.rows.push(Row {
            is_problem: matches!(status_tone, Tone::Warn | Tone::Bad),
            link: Some(Scope::Partition(partition.clone())),
            ..Row::new(partition, cells)
        });
    }
    grid.offered()
}

/// Every member with its id and its whole assignment.
pub(crate) fn describe_members(cluster: &Cluster, name: &str) -> Vec<(Tone, String)> {
    let mut lines = Vec::new();
    if let Some(group) = cluster.groups.details.get(name) {
        for (member, assigned) in list_assignments(group) {
            let assigned: Vec<String> = assigned.into_iter().map(name_partition).collect();
            lines.push((Tone::Strong, member.member_id.clone()));
            lines.push((
                Tone::Dim,
                format!("  client {}, host {}", member.client_id, member.client_host),
            ));
            lines.push((Tone::Plain, format!("  {}", assigned.join(" "))));
        }
    }

    if lines.is_empty() {
        lines.push((Tone::Dim, "No members".to_owned()));
    }
    lines
}

pub(crate) fn name_partition(offset: &GroupOffset) -> String {
    format!("{}/{}", offset.topic, offset.partition)
}

pub(crate) fn committed_offset(offset: &GroupOffset) -> Option<i64> {
    if offset.committed < 0 {
        None
    } else {
        Some(offset.committed)
    }
}

/// Kafka writes a client's address as `/10.0.0.7`.
pub(super) fn host_cell(host: &str) -> Cell {
    Cell::text(host.trim_start_matches('/')).toned(Tone::Dim)
}

fn create_row(row: &GroupLag, cells: Vec<Cell>) -> Row {
    Row {
        is_problem: matches!(status_tone(row), Tone::Warn | Tone::Bad),
        link: Some(Scope::ConsumerGroup(row.group.clone())),
        ..Row::new(&row.group, cells)
    }
}

fn status_cell(row: &GroupLag) -> Cell {
    Cell::text(status_text(row)).toned(status_tone(row))
}

fn behind_cell(lag_ms: Option<u64>, is_estimate: bool) -> Cell {
    let mut cell = Cell::duration(lag_ms);
    if is_estimate && lag_ms.is_some() {
        cell.text.insert(0, '~');
    }
    cell
}
