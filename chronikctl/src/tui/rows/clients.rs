//! The rows about the clients that a broker reveals: group members, idempotent producers and their transactions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{Group, GroupMember, GroupOffset};

use super::groups::host_cell;
use crate::cluster::transactions::{self, Producer};
use crate::cluster::{Cluster, NodeId, Reading};
use crate::output::{Tone, duration_ms};
use crate::tui::data::Detail;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::series::Unit;
use crate::tui::state::{Scope, State};

const COLUMNS: [&str; 8] = [
    "client",
    "group",
    "topics",
    "parts#",
    "in#",
    "lag#",
    "last write#",
    "host",
];

pub(super) fn list_clients(state: &State) -> Grid {
    let mut grid = list_members(state.cluster(), None);
    grid.rows.extend(list_producers(state).rows);
    grid.offered()
}

/// The members of the consumer groups. With a node, only the partitions that it leads count, and the busiest come first.
pub(crate) fn list_members(cluster: &Cluster, node: Option<NodeId>) -> Grid {
    let mut rows = Vec::new();
    for group in cluster.groups.details.values() {
        for (member, assigned) in list_assignments(group) {
            let assigned: Vec<_> = assigned
                .into_iter()
                .filter_map(|offset| {
                    Some((
                        offset,
                        cluster.partition(&offset.topic, offset.partition as i32)?,
                    ))
                })
                .filter(|(_, partition)| node.is_none() || partition.leader == node)
                .collect();
            if node.is_some() && assigned.is_empty() {
                continue;
            }

            let inflow: Reading<f64> = assigned
                .iter()
                .map(|(_, partition)| partition.records_per_second)
                .sum();
            let cells = vec![
                Cell::text(&member.client_id),
                Cell::text(&group.group),
                topics_cell(assigned.iter().map(|(offset, _)| offset.topic.as_str())),
                Cell::number(assigned.len() as u64),
                Cell::reading(Unit::PerSecond, inflow),
                Cell::count(assigned.iter().map(|(offset, _)| offset.lag).sum()),
                Cell::not_offered(),
                host_cell(&member.client_host),
            ];
            let row = Row {
                link: Some(Scope::ConsumerGroup(group.group.clone())),
                ..Row::new(format!("{} {}", group.group, member.member_id), cells)
            };
            rows.push((inflow.get().unwrap_or(0.0) as u64, row));
        }
    }

    if node.is_some() {
        rows.sort_by_key(|(inflow, _)| Reverse(*inflow));
    }
    let mut grid = Grid::new(&COLUMNS);
    grid.rows = rows.into_iter().map(|(_, row)| row).collect();
    grid
}

/// Returns each member of a group with its partitions.
pub(super) fn list_assignments(group: &Group) -> Vec<(&GroupMember, Vec<&GroupOffset>)> {
    let mut assignments: Vec<_> = group
        .members
        .iter()
        .map(|member| (member, Vec::new()))
        .collect();
    for offset in &group.offsets {
        if let Some((_, assigned)) = offset
            .member
            .and_then(|at| assignments.get_mut(at as usize))
        {
            assigned.push(offset);
        }
    }
    assignments
}

/// The producers that were polled for the page, those that have written in the last minute first.
pub(crate) fn list_producers(state: &State) -> Grid {
    let mut grid = Grid::new(&COLUMNS);
    let Some(Detail::Producers(producers)) = state.detail() else {
        return grid;
    };

    let mut by_id: BTreeMap<i64, Vec<&Producer>> = BTreeMap::new();
    for producer in producers {
        by_id
            .entry(producer.producer_id)
            .or_default()
            .push(producer);
    }
    let now_ms = state.cluster().at_ms;
    let mut producers: Vec<_> = by_id.into_iter().collect();
    producers
        .sort_by_cached_key(|(_, states)| idle_ms(states, now_ms).unwrap_or(u64::MAX) / 60_000);

    for (id, states) in producers {
        let last_write = idle_ms(&states, now_ms)
            .map(|ms| Cell::measured(ms as f64, format!("{} ago", duration_ms(ms))));
        let cells = vec![
            Cell::text(format!("producer {id}")),
            Cell::not_offered(),
            topics_cell(states.iter().map(|state| state.topic.as_str())),
            Cell::number(states.len() as u64),
            Cell::not_offered(),
            Cell::not_offered(),
            last_write.unwrap_or_else(Cell::none),
            Cell::not_offered(),
        ];
        grid.rows.push(Row {
            link: Some(Scope::Topic(states[0].topic.clone())),
            ..Row::new(format!("producer {id}"), cells)
        });
    }
    grid
}

/// The time since a producer's last write to any of its partitions.
fn idle_ms(states: &[&Producer], now_ms: u64) -> Option<u64> {
    let last_ms = states.iter().map(|state| state.last_timestamp_ms).max()?;
    Some(now_ms.saturating_sub(u64::try_from(last_ms).ok()?))
}

fn topics_cell<'a>(topics: impl Iterator<Item = &'a str>) -> Cell {
    let topics: BTreeSet<&str> = topics.collect();
    match topics.first() {
        None => Cell::none(),
        Some(only) if topics.len() == 1 => Cell::text(only),
        Some(first) => Cell::text(format!("{first} +{}", topics.len() - 1)),
    }
}

pub(super) fn list_transactions(state: &State) -> Grid {
    let mut grid = Grid::new(&[
        "id",
        "state",
        "age#",
        "timeout in#",
        "coordinator#",
        "producer#",
        "epoch#",
    ]);

    for transaction in state.transactions() {
        let is_problem = transactions::is_old(transaction);
        let age = Cell::duration(transaction.age_ms);
        let cells = vec![
            Cell::text(&transaction.transactional_id),
            Cell::text(&transaction.state),
            if is_problem {
                age.toned(Tone::Warn)
            } else {
                age
            },
            Cell::duration(transactions::time_left_ms(transaction)),
            Cell::number(transaction.coordinator),
            Cell::number(transaction.producer_id.unsigned_abs()),
            Cell::number(u64::from(transaction.producer_epoch.unsigned_abs())),
        ];

        grid.rows.push(Row {
            is_problem,
            ..Row::new(&transaction.transactional_id, cells)
        });
    }

    grid
}
