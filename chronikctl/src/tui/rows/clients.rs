//! The rows about the clients that any broker reveals: group members, idempotent producers and their transactions.

use std::cmp::Reverse;

use super::groups::host_cell;
use super::traffic::{self, last_write_cell};
use crate::cluster::clients::{self, Member};
use crate::cluster::{Cluster, NodeId, transactions};
use crate::output::Tone;
use crate::tui::data::Detail;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::series::Unit;
use crate::tui::state::{Scope, State};
use crate::views::clients::{entity_flag, first_and_count, quota_flags};

const COLUMNS: [&str; 8] = [
    "client",
    "group",
    "topics",
    "parts#",
    "rec in#",
    "lag#",
    "last write#",
    "host",
];

pub(super) fn list_clients(state: &State) -> Grid {
    if state.cluster().admin.is_some() {
        return traffic::list_clients(state, state.client_grouping);
    }

    let mut grid = list_members(state.cluster(), None);
    grid.rows.extend(list_producers(state).rows);
    grid.offered()
}

/// The members of the consumer groups. With a node, only the partitions that it leads count, and the busiest come first.
pub(crate) fn list_members(cluster: &Cluster, node: Option<NodeId>) -> Grid {
    let mut members = clients::list_members(cluster, node);
    if node.is_some() {
        members.retain(|member| member.partitions > 0);
        members.sort_by_key(|member| Reverse(member.inflow.get().unwrap_or(0.0) as u64));
    }

    let mut grid = Grid::new(&COLUMNS);
    for member in members {
        let cells = vec![
            Cell::text(&member.identity.client_id),
            Cell::text(member.group),
            first_and_count(&member.topics).map_or_else(Cell::none, Cell::text),
            Cell::number(member.partitions),
            Cell::reading(Unit::PerSecond, member.inflow),
            Cell::count(member.lag),
            Cell::not_offered(),
            host_cell(&member.identity.client_host),
        ];
        grid.rows.push(Row {
            link: Some(Scope::ConsumerGroup(member.group.to_owned())),
            ..Row::new(identify(&member), cells)
        });
    }
    grid
}

fn identify(member: &Member<'_>) -> String {
    format!("{} {}", member.group, member.identity.member_id)
}

/// Returns the flags of `quota set` for the client that is selected on the Clients tab, or none if no quota can name it.
pub(crate) fn selected_quota_flags(state: &State) -> Vec<String> {
    if let Some(row) = traffic::find_selected(state) {
        return quota_flags(row, state.client_grouping);
    }

    let id = state.selected_id();
    let members = clients::list_members(state.cluster(), None);
    let selected = members.iter().find(|member| Some(identify(member)) == id);
    Vec::from_iter(
        selected.and_then(|member| entity_flag("--client-id", &member.identity.client_id)),
    )
}

/// The producers that were polled for the page, those that have written in the last minute first.
pub(crate) fn list_producers(state: &State) -> Grid {
    let mut grid = Grid::new(&COLUMNS);
    let Some(Detail::Producers(states)) = state.detail() else {
        return grid;
    };

    let mut producers = clients::summarize_producers(states, state.cluster().at_ms);
    producers.sort_by_key(|producer| producer.last_write_ago_ms.unwrap_or(u64::MAX) / 60_000);
    for producer in producers {
        let name = format!("producer {}", producer.producer_id);
        let cells = vec![
            Cell::text(&name),
            Cell::not_offered(),
            first_and_count(&producer.topics).map_or_else(Cell::none, Cell::text),
            Cell::number(producer.partitions),
            Cell::not_offered(),
            Cell::not_offered(),
            last_write_cell(producer.last_write_ago_ms),
            Cell::not_offered(),
        ];
        grid.rows.push(Row {
            link: producer.topics.first().cloned().map(Scope::Topic),
            ..Row::new(name, cells)
        });
    }
    grid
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
