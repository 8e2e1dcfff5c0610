//! The rows about Chronik's Raft groups.

use chronik_admin::v1::RaftGroup;

use crate::diagnosis::raft::leader;
use crate::output::Tone;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::state::{Scope, State};

/// A matrix of Raft groups by nodes: a letter for each node's role, and its lag.
pub(super) fn list_raft_groups(state: &State) -> Grid {
    let Some(admin) = &state.cluster().admin else {
        return Grid::default();
    };

    let mut columns = vec!["raft group".to_owned(), "term#".to_owned()];
    let ids: Vec<u64> = admin.raft.nodes.iter().map(|node| node.node_id).collect();
    columns.extend(ids.iter().map(|id| format!("n{id}")));
    columns.extend([
        "repl lag#".to_owned(),
        "since#".to_owned(),
        "problems".to_owned(),
    ]);

    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let mut grid = Grid::new(&columns);
    for group in &admin.raft.groups {
        let mut cells = vec![Cell::text(&group.name), Cell::count(group.term)];
        cells.extend(ids.iter().map(|id| role_cell(group, *id)));
        cells.extend([lag(group), since(group), problems(group)]);
        grid.rows.push(group_row(group, cells));
    }

    grid
}

/// A node's role in a Raft group: `L`eader, `f`ollower with its lag, `l`earner, `c`andidate, `x` for unreachable.
fn role_cell(group: &RaftGroup, node: u64) -> Cell {
    let Some(view) = group.views.iter().find(|view| view.node_id == node) else {
        return Cell::text(".").toned(Tone::Dim);
    };
    if !view.reachable {
        return Cell::text("x").toned(Tone::Bad);
    }

    let progress = leader(group).into_iter().flat_map(|view| &view.progress);
    let progress = progress.into_iter().find(|peer| peer.node_id == node);
    let lag_entries = progress.map_or(0, |peer| peer.lag_entries);
    let behind = match lag_entries {
        0 => String::new(),
        entries => format!("-{entries}"),
    };
    let is_slow = progress.is_some_and(|peer| !peer.in_sync);
    match view.role.as_str() {
        "leader" => Cell::text("L").toned(Tone::Good),
        "follower" if is_slow => Cell::text(format!("f!{behind}")).toned(Tone::Warn),
        "follower" => Cell::text(format!("f{behind}")),
        "learner" => Cell::text(format!("l{behind}")).toned(Tone::Warn),
        "candidate" => Cell::text("c?").toned(Tone::Bad),
        _ => Cell::text("-").toned(Tone::Dim),
    }
}

/// A Raft group as each of its nodes sees it.
pub(super) fn list_views(group: &RaftGroup) -> Grid {
    let mut grid = Grid::new(&[
        "node#",
        "role",
        "term#",
        "leader#",
        "first#",
        "last#",
        "commit#",
        "repl lag#",
        "lag time#",
        "in sync",
        "since#",
    ]);

    let led = leader(group);
    for view in &group.views {
        let progress = led.into_iter().flat_map(|view| &view.progress);
        let progress = progress
            .into_iter()
            .find(|peer| peer.node_id == view.node_id);
        let cells = vec![
            Cell::number(view.node_id),
            match (view.reachable, view.role.as_str()) {
                (false, _) => Cell::text("UNREACHABLE").toned(Tone::Bad),
                (true, "leader") => Cell::text("leader").toned(Tone::Good),
                (true, role) => Cell::text(role),
            },
            Cell::count(view.term),
            Cell::count(view.leader),
            Cell::count(view.first),
            Cell::count(view.last),
            Cell::count(view.commit),
            Cell::count(progress.map(|peer| peer.lag_entries)),
            Cell::duration(progress.map(|peer| peer.lag_ms)),
            match progress.map(|peer| peer.in_sync) {
                Some(true) => Cell::text("yes"),
                Some(false) => Cell::text("NO").toned(Tone::Warn),
                None => Cell::none(),
            },
            Cell::duration(view.since_ms),
        ];

        grid.rows.push(Row {
            is_problem: !view.reachable,
            link: Some(Scope::Node(view.node_id)),
            ..Row::new(format!("node {}", view.node_id), cells)
        });
    }

    grid
}

fn group_row(group: &RaftGroup, cells: Vec<Cell>) -> Row {
    Row {
        is_problem: !group.problems.is_empty(),
        link: Some(Scope::Partition(group.name.clone())),
        ..Row::new(&group.name, cells)
    }
}

fn lag(group: &RaftGroup) -> Cell {
    let progress = leader(group).map(|view| &view.progress);
    let most = progress.and_then(|peers| peers.iter().map(|peer| peer.lag_entries).max());
    Cell::count(most)
}

fn since(group: &RaftGroup) -> Cell {
    Cell::duration(leader(group).and_then(|view| view.since_ms))
}

fn problems(group: &RaftGroup) -> Cell {
    if group.problems.is_empty() {
        Cell::default()
    } else {
        Cell::text(group.problems.join(" ")).toned(match group.leader {
            Some(_) => Tone::Warn,
            None => Tone::Bad,
        })
    }
}
