//! Builds the rows of each screen from the cluster state.

use chronik_admin::v1::{ClusterEvent, NodeRow, RaftGroup, RaftView, ReassignmentProgress};
use compact_str::{CompactString, ToCompactString};

use super::browser::Browser;
use super::data::Data;
use super::grid::{Cell, Grid, Row};
use super::series::{Metric, Unit};
use super::state::{Scope, State};
use super::{metrics, topics};
use crate::clock;
use crate::cluster::transactions;
use crate::diagnosis::raft::leader;
use crate::output::{Tone, bytes, duration_ms};
use crate::views::events;

/// One kind of page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Screen {
    Overview,
    Raft,
    Partitions,
    Topics,
    Groups,
    Reassign,
    Events,
    Metrics,
    Transactions,
    /// One node; reached from a row.
    #[value(skip)]
    Node,
    /// One Raft group with its replicas; reached from a row.
    #[value(skip)]
    RaftGroup,
    /// One consumer group with its committed offsets; reached from a row.
    #[value(skip)]
    ConsumerGroup,
    /// One topic with its partitions; reached from a row.
    #[value(skip)]
    Topic,
    /// One topic's settings.
    #[value(skip)]
    Config,
    /// The message browser.
    #[value(skip)]
    Messages,
}

impl Screen {
    /// The screens bound to number keys.
    pub(crate) const NUMBERED: [Screen; 9] = [
        Screen::Overview,
        Screen::Raft,
        Screen::Partitions,
        Screen::Topics,
        Screen::Groups,
        Screen::Reassign,
        Screen::Events,
        Screen::Metrics,
        Screen::Transactions,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Screen::Overview => "Overview",
            Screen::Raft => "Raft",
            Screen::Partitions => "Partitions",
            Screen::Topics => "Topics",
            Screen::Groups => "Groups",
            Screen::Reassign => "Reassign",
            Screen::Events => "Events",
            Screen::Metrics => "Metrics",
            Screen::Transactions => "Transactions",
            Screen::Node => "Node",
            Screen::RaftGroup => "Partition",
            Screen::ConsumerGroup => "Group",
            Screen::Topic => "Topic",
            Screen::Config => "Settings",
            Screen::Messages => "Messages",
        }
    }

    /// The title on a screen that is too narrow for all tabs.
    pub(crate) fn short_title(self) -> &'static str {
        match self {
            Screen::Partitions => "Parts",
            Screen::Transactions => "Txns",
            _ => self.title(),
        }
    }
}

/// The rows of a screen, before any filter.
pub(crate) fn grid(state: &State, screen: Screen, scope: Option<&Scope>) -> Grid {
    let data = state.data();
    match screen {
        Screen::Overview => nodes(state, data),
        Screen::Raft => raft(data),
        Screen::Partitions => partitions(data),
        Screen::Topics => topics::topics(state.observed()),
        Screen::Groups => topics::groups(state.observed()),
        Screen::Reassign => reassignments(data),
        Screen::Events => event_rows(state, scope),
        Screen::Metrics => metrics::grid(&state.observed().history),
        Screen::Transactions => transactions(state),
        Screen::Node => scope.map(|scope| node(data, scope)).unwrap_or_default(),
        Screen::RaftGroup => scope.map(|scope| replicas(data, scope)).unwrap_or_default(),
        Screen::ConsumerGroup => topics::positions(state),
        Screen::Topic => topics::partitions(state, &state.selected_topic().unwrap_or_default()),
        Screen::Config => topics::settings(state),
        Screen::Messages => state
            .browser
            .as_ref()
            .map(Browser::grid)
            .unwrap_or_default(),
    }
}

fn nodes(state: &State, data: &Data) -> Grid {
    let mut grid = Grid::new(&[
        "node#", "state", "disk%", "cpu%", "leaders%", "memory#", "uptime#",
    ]);
    for row in &data.cluster.nodes {
        grid.rows.push(node_row(state, row));
    }

    let is_listed = |id: &u64| data.cluster.nodes.iter().any(|row| row.node_id == *id);
    for (id, seen_ms) in state.seen.iter().filter(|(id, _)| !is_listed(id)) {
        let since = duration_ms(state.shown_ms().saturating_sub(*seen_ms));
        let mut cells = vec![
            Cell::number(*id),
            Cell::text(format!("gone for {since}")).toned(Tone::Dim),
        ];
        cells.resize_with(grid.columns.len(), Cell::none);
        grid.rows.push(Row {
            is_gone: true,
            ..Row::new(format!("node {id}"), cells)
        });
    }

    grid
}

fn node_row(state: &State, row: &NodeRow) -> Row {
    let id = format!("node {}", row.node_id);
    let status = if state.is_stale() {
        None
    } else {
        row.status.as_ref()
    };
    let Some(status) = status else {
        let word = if state.is_stale() {
            "unknown"
        } else {
            "UNREACHABLE"
        };
        let mut cells = vec![Cell::number(row.node_id), Cell::text(word).toned(Tone::Bad)];
        cells.resize_with(7, Cell::none);
        return Row {
            is_problem: true,
            ..Row::new(id, cells)
        };
    };

    let usage = |percent: Option<f64>| {
        let cell = Cell::quantity(Unit::Percent, percent);
        match percent {
            Some(90.5..) => cell.toned(Tone::Bad),
            Some(75.0..) => cell.toned(Tone::Warn),
            Some(0.0..) => cell.toned(Tone::Good),
            _ => cell,
        }
    };
    let disk = usage(status.disk.as_ref().map(|disk| disk.used_percent.into()));
    let is_full = disk.tone == Tone::Bad;
    let share = 100.0 * status.leaders as f64 / state.data().raft.total_groups.max(1) as f64;
    let cells = vec![
        Cell::number(row.node_id),
        match (status.ready, row.drained) {
            (true, false) => Cell::text("ready").toned(Tone::Good),
            (true, true) => Cell::text("DRAINED").toned(Tone::Warn),
            (false, _) => Cell::text("NOT READY").toned(Tone::Warn),
        },
        disk,
        usage(Some(
            state
                .observed()
                .history
                .newest(Metric::Cpu, Some(row.node_id)),
        )),
        Cell::measured(share, status.leaders).toned(Tone::Accent),
        Cell::measured(status.resident_bytes as f64, bytes(status.resident_bytes)),
        Cell::measured(status.uptime_ms as f64, duration_ms(status.uptime_ms)),
    ];

    Row {
        is_problem: !status.ready || status.leaderless > 0 || is_full,
        ..Row::new(id, cells)
    }
}

/// A matrix of Raft groups by nodes: a letter for each node's role, and its lag.
fn raft(data: &Data) -> Grid {
    let mut columns = vec!["raft group".to_owned(), "term#".to_owned()];
    let ids: Vec<u64> = data.raft.nodes.iter().map(|node| node.node_id).collect();
    columns.extend(ids.iter().map(|id| format!("n{id}")));
    columns.extend([
        "lag#".to_owned(),
        "since#".to_owned(),
        "problems".to_owned(),
    ]);

    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let mut grid = Grid::new(&columns);
    for group in &data.raft.groups {
        let mut cells = vec![Cell::text(&group.name), known(group.term)];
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

fn partitions(data: &Data) -> Grid {
    // What matters comes first: narrow screens cut the rest.
    let mut grid = Grid::new(&[
        "partition",
        "leader#",
        "replicas",
        "isr",
        "lag#",
        "since#",
        "problems",
        "term#",
        "committed#",
    ]);

    let is_wanted = |group: &&RaftGroup| group.name != "meta";
    grid.rows.reserve(data.raft.groups.len());
    for group in data.raft.groups.iter().filter(is_wanted) {
        grid.rows.push(group_row(group, partition_cells(group)));
    }
    grid
}

pub(super) fn partition_cells(group: &RaftGroup) -> Vec<Cell> {
    let view = leader(group);
    // Without a leader, any replica knows the voters.
    let knows = |view: &&RaftView| view.reachable && !view.voters.is_empty();
    let voters = view.or_else(|| group.views.iter().find(knows));
    let (replicas, count) = match voters {
        Some(view) => (listed(view.voters.iter().copied()), view.voters.len()),
        None => {
            let held = group.views.iter().map(|view| view.node_id);
            (listed(held), group.views.len())
        }
    };

    let progress = view.map_or(&[][..], |view| &view.progress);
    let in_sync = progress.iter().filter(|peer| peer.in_sync);
    let is_healthy = in_sync.clone().count() >= count;
    let in_sync = listed(in_sync.map(|peer| peer.node_id));
    vec![
        Cell::text(&group.name),
        match group.leader {
            Some(node) => Cell::number(node),
            None => Cell::text("NONE").toned(Tone::Bad),
        },
        Cell::text(replicas),
        match (view, is_healthy) {
            (None, _) => Cell::none(),
            (_, true) => Cell::text(in_sync),
            (_, false) => Cell::text(in_sync).toned(Tone::Warn),
        },
        lag(group),
        since(group),
        problems(group),
        known(group.term),
        known(view.and_then(|view| view.commit)),
    ]
}

fn reassignments(data: &Data) -> Grid {
    let mut grid = Grid::new(&[
        "operation#",
        "partition",
        "from",
        "to",
        "copied%",
        "entries#",
        "waiting for",
    ]);

    for operation in &data.operations.operations {
        for reassignment in &operation.reassignments {
            grid.rows
                .push(reassignment_row(operation.operation_id, reassignment));
        }
    }
    grid
}

fn reassignment_row(operation: u64, reassignment: &ReassignmentProgress) -> Row {
    let copied = match (reassignment.entries_done, reassignment.entries_total) {
        (Some(done), Some(total)) => Some((done, total)),
        _ => None,
    };
    let share = copied.map(|(done, total)| done as f64 / total.max(1) as f64);
    let cells = vec![
        Cell::number(operation),
        Cell::text(&reassignment.group),
        Cell::text(listed(reassignment.from.iter().copied())),
        Cell::text(listed(reassignment.to.iter().copied())),
        share.map_or_else(Cell::none, |share| {
            Cell::quantity(Unit::Percent, Some((share * 100.0).floor())).toned(Tone::Accent)
        }),
        copied.map_or_else(Cell::none, |(done, total)| {
            Cell::measured(done as f64, format!("{done}/{total}"))
        }),
        match reassignment.waiting_for.as_str() {
            "" => Cell::none(),
            why => Cell::text(why).toned(Tone::Warn),
        },
    ];

    Row {
        is_problem: !reassignment.waiting_for.is_empty(),
        ..Row::new(&reassignment.group, cells)
    }
}

fn transactions(state: &State) -> Grid {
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
        let age = duration_cell(transaction.age_ms);
        let cells = vec![
            Cell::text(&transaction.transactional_id),
            Cell::text(&transaction.state),
            if is_problem {
                age.toned(Tone::Warn)
            } else {
                age
            },
            duration_cell(transactions::time_left_ms(transaction)),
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

fn event_rows(state: &State, scope: Option<&Scope>) -> Grid {
    let mut grid = Grid::new(&["time", "kind", "message"]);
    let is_wanted = |event: &&ClusterEvent| match scope {
        Some(Scope::RaftGroup(name)) => event.group.as_deref() == Some(name),
        Some(Scope::Node(node)) => event.node_id == Some(*node),
        _ => true,
    };

    // Newest first, since that is what the user looks for.
    let newest = state.events().enumerate();
    let newest = newest.filter(|(_, event)| is_wanted(event));
    for (number, event) in newest.collect::<Vec<_>>().into_iter().rev() {
        let time = clock::rfc3339(event.at_ms);
        let tone = events::tone(&event.kind);
        let cells = vec![
            Cell::measured(event.at_ms as f64, &time[11..23]),
            Cell::text(&event.kind).toned(tone),
            Cell::text(&event.message),
        ];
        grid.rows.push(Row {
            is_problem: matches!(tone, Tone::Bad | Tone::Warn),
            ..Row::new(format!("{} {number}", event.at_ms), cells)
        });
    }

    grid
}

fn node(data: &Data, scope: &Scope) -> Grid {
    let mut grid = Grid::new(&["property", "value"]);
    let Scope::Node(id) = scope else { return grid };
    let mut add_row = |name: &str, value: String| {
        let cells = vec![Cell::text(name).toned(Tone::Dim), Cell::text(value)];
        grid.rows.push(Row::new(name, cells));
    };
    let Some(row) = data.node(*id) else {
        add_row("state", "removed from the cluster".to_owned());
        return grid;
    };
    let Some(status) = &row.status else {
        add_row("state", "UNREACHABLE".to_owned());
        add_row("error", row.error.clone().unwrap_or_default());
        add_row(
            "unreachable for",
            row.unreachable_ms
                .map_or_else(|| "-".to_owned(), duration_ms),
        );
        add_row("kafka", row.kafka_address.clone());
        add_row("peer", row.peer_address.clone());
        return grid;
    };

    let ready = if status.ready { "ready" } else { "NOT READY" };
    add_row(
        "state",
        [&[ready.to_owned()], &status.reasons[..]]
            .concat()
            .join("; "),
    );
    if row.drained {
        add_row("replicas", "not assigned: the node is drained".to_owned());
    }
    if let Some(ms) = row.response_time_ms {
        add_row("response time", duration_ms(ms));
    }

    add_row("incarnation", status.incarnation.to_string());
    add_row("version", status.version.clone());
    add_row("uptime", duration_ms(status.uptime_ms));
    add_row("metadata version", status.catalog_version.to_string());
    add_row("leaders", status.leaders.to_string());
    add_row("followers", status.followers.to_string());
    add_row("leaderless", status.leaderless.to_string());
    add_row("memory", bytes(status.resident_bytes));
    if let Some(disk) = &status.disk {
        let free = bytes(disk.available_bytes);
        let line = format!("{} % used, {free} free, {}", disk.used_percent, disk.path);
        add_row("disk", line);
    }

    add_row(
        "rack",
        status.rack.clone().unwrap_or_else(|| "-".to_owned()),
    );
    add_row("kafka", status.kafka_address.clone());
    add_row("peer", status.peer_address.clone());
    add_row("admin", status.admin_address.clone());
    add_row("log level", status.log_level.clone());

    for peer in &status.peers {
        let alive = if peer.alive {
            "reachable"
        } else {
            "UNREACHABLE"
        };
        let since = peer.since_ms.map(duration_ms).unwrap_or_default();
        add_row(
            &format!("peer {}", peer.node_id),
            format!("{alive} for {since}"),
        );
    }

    grid
}

/// A Raft group as each of its nodes sees it.
fn replicas(data: &Data, scope: &Scope) -> Grid {
    let mut grid = Grid::new(&[
        "node#",
        "role",
        "term#",
        "leader#",
        "first#",
        "last#",
        "committed#",
        "lag#",
        "lag time#",
        "in sync",
        "since#",
    ]);

    let Scope::RaftGroup(name) = scope else {
        return grid;
    };
    let Some(group) = data.group(name) else {
        return grid;
    };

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
            known(view.term),
            known(view.leader),
            known(view.first),
            known(view.last),
            known(view.commit),
            known(progress.map(|peer| peer.lag_entries)),
            duration_cell(progress.map(|peer| peer.lag_ms)),
            match progress.map(|peer| peer.in_sync) {
                Some(true) => Cell::text("yes"),
                Some(false) => Cell::text("NO").toned(Tone::Warn),
                None => Cell::none(),
            },
            duration_cell(view.since_ms),
        ];

        grid.rows.push(Row {
            is_problem: !view.reachable,
            ..Row::new(format!("node {}", view.node_id), cells)
        });
    }

    grid
}

pub(super) fn group_row(group: &RaftGroup, cells: Vec<Cell>) -> Row {
    Row {
        is_problem: !group.problems.is_empty(),
        ..Row::new(&group.name, cells)
    }
}

fn lag(group: &RaftGroup) -> Cell {
    let progress = leader(group).map(|view| &view.progress);
    let most = progress.and_then(|peers| peers.iter().map(|peer| peer.lag_entries).max());
    known(most)
}

fn since(group: &RaftGroup) -> Cell {
    duration_cell(leader(group).and_then(|view| view.since_ms))
}

fn known(number: Option<u64>) -> Cell {
    number.map_or_else(Cell::none, Cell::number)
}

pub(super) fn duration_cell(ms: Option<u64>) -> Cell {
    ms.map_or_else(Cell::none, |ms| Cell::measured(ms as f64, duration_ms(ms)))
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

fn listed(nodes: impl Iterator<Item = u64>) -> CompactString {
    let mut text = CompactString::default();
    for node in nodes {
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(&node.to_compact_string());
    }
    text
}
