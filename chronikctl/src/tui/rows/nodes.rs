//! The rows about nodes: all of them, and the resources, latencies and properties of one.

use chronik_admin::v1::{NodeSample, NodeStatus};

use crate::cluster::latency::{Pressure, phase_mean_ms};
use crate::cluster::{Cluster, Node, NodeId, NodeState, Reading, Why};
use crate::output::{Tone, bytes, duration_ms};
use crate::tui::charts::fullest_disk_percent;
use crate::tui::data::Detail;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::series::{Metric, Unit};
use crate::tui::state::{Scope, State};

const COLUMNS: [&str; 13] = [
    "node#", "state", "disk%", "cpu%", "leaders%", "rec in#", "size#", "parts#", "memory#",
    "uptime#", "role", "rack", "address",
];

/// The columns of the overview.
pub(super) fn summarize_nodes(state: &State) -> Grid {
    list_nodes(state).narrowed(&["node", "state", "disk", "cpu", "leaders", "rec in", "size"])
}

pub(super) fn list_nodes(state: &State) -> Grid {
    let cluster = state.cluster();
    let mut grid = Grid::new(&COLUMNS);
    grid.rows = cluster
        .nodes
        .iter()
        .map(|node| create_row(state, node))
        .collect();

    for (id, seen_ms) in &state.seen {
        if cluster.node(*id).is_none() {
            let since = duration_ms(state.shown_ms().saturating_sub(*seen_ms));
            let row = create_blank_row(*id, Cell::text(format!("gone for {since}")));
            grid.rows.push(Row {
                is_gone: true,
                ..row
            });
        }
    }
    grid.offered()
}

fn create_row(state: &State, node: &Node) -> Row {
    if state.is_stale() {
        return create_blank_row(node.id, Cell::text("unknown").toned(Tone::Bad));
    }

    let cluster = state.cluster();
    let charts = &state.observed().charts;
    let id = Some(node.id);
    let status = cluster
        .node_row(node.id)
        .and_then(|row| row.status.as_ref());
    let disk = if node.state == NodeState::Up || node.state == NodeState::NotReady {
        Cell::usage(fullest_disk_percent(node))
    } else {
        Cell::not_offered()
    };
    let is_problem = node.state != NodeState::Up || disk.tone == Tone::Bad;

    let most_leaders = cluster
        .nodes
        .iter()
        .filter_map(|other| other.leaders.get())
        .max();
    let leaders = node.leaders.get().map_or_else(Cell::none, |count| {
        let percent = 100.0 * count as f64 / most_leaders.unwrap_or(0).max(1) as f64;
        Cell::measured(percent, count).toned(Tone::Accent)
    });
    let role = if cluster.controller.get() == id {
        Cell::text("controller")
    } else {
        Cell::not_offered()
    };

    let cells = vec![
        Cell::number(node.id),
        state_cell(cluster, node),
        disk,
        Cell::usage(charts.newest(id, Metric::Cpu)),
        leaders,
        Cell::reading(Unit::PerSecond, charts.newest(id, Metric::RecordsIn)),
        Cell::size(node.size_bytes),
        Cell::count(node.replicas.get()),
        Cell::reading(Unit::Bytes, charts.newest(id, Metric::Memory)),
        status.map_or_else(Cell::not_offered, |status| {
            Cell::duration(Some(status.uptime_ms))
        }),
        role,
        node.rack
            .as_ref()
            .map_or_else(Cell::not_offered, Cell::text),
        node.address
            .as_ref()
            .map_or_else(Cell::none, Cell::text)
            .toned(Tone::Dim),
    ];
    Row {
        is_problem,
        link: Some(Scope::Node(node.id)),
        ..Row::new(format!("node {}", node.id), cells)
    }
}

/// A node of which only the state is known.
fn create_blank_row(id: NodeId, state: Cell) -> Row {
    let mut cells = vec![Cell::number(id), state];
    cells.resize_with(COLUMNS.len(), Cell::not_offered);
    Row {
        is_problem: true,
        link: Some(Scope::Node(id)),
        ..Row::new(format!("node {id}"), cells)
    }
}

pub(crate) fn state_cell(cluster: &Cluster, node: &Node) -> Cell {
    let is_drained = cluster.node_row(node.id).is_some_and(|row| row.drained);
    match node.state {
        NodeState::Up if node.maintenance_ms.is_some() => {
            Cell::text("MAINTENANCE").toned(Tone::Warn)
        }
        NodeState::Up if is_drained => Cell::text("DRAINED").toned(Tone::Warn),
        NodeState::Up => Cell::text("ready").toned(Tone::Good),
        NodeState::NotReady => Cell::text("NOT READY").toned(Tone::Warn),
        NodeState::UnreachableFromHere => Cell::text("NO RESPONSE").toned(Tone::Warn),
        NodeState::Down => Cell::text("DOWN").toned(Tone::Bad),
    }
}

pub(crate) fn list_disks(node: &Node) -> Grid {
    let mut grid = Grid::new(&["state", "used%", "free#", "total#", "path"]);
    for disk in node.disks.known().into_iter().flatten() {
        let percent = disk.used_percent().map(|percent| percent as f64);
        let state = if disk.is_offline {
            Cell::text("OFFLINE").toned(Tone::Bad)
        } else {
            Cell::no_problem()
        };
        let cells = vec![
            state,
            Cell::usage(Reading::measured_or(percent, Why::NotOffered)),
            Cell::size(disk.available_bytes),
            Cell::size(disk.total_bytes),
            Cell::text(&disk.path).toned(Tone::Dim),
        ];
        grid.rows.push(Row::new(&disk.path, cells));
    }
    grid.offered()
}

/// The oldest and the newest sample of the page's node.
pub(crate) fn find_samples(state: &State) -> Option<[&NodeSample; 2]> {
    let Detail::Node(node) = state.detail()? else {
        return None;
    };
    Some([node.samples.first()?, node.samples.last()?])
}

/// The mean time of a request in each phase. Unlike percentiles, means can be compared and added.
pub(crate) fn list_phases(state: &State) -> Grid {
    let mut grid = Grid::new(&["phase", "mean%"]);
    let Some([first, last]) = find_samples(state) else {
        return grid;
    };

    let mut means = Vec::new();
    for time in &last.phases {
        if let Some(mean_ms) = phase_mean_ms(first, last, &time.phase) {
            means.push((&time.phase, mean_ms));
        }
    }

    let longest_ms = means
        .iter()
        .map(|(_, ms)| *ms)
        .fold(f64::MIN_POSITIVE, f64::max);
    for (phase, ms) in means {
        let gauge = Cell::measured(100.0 * ms / longest_ms, Unit::Milliseconds.format(ms));
        grid.rows.push(Row::new(
            phase,
            vec![Cell::text(phase), gauge.toned(Tone::Accent)],
        ));
    }
    grid
}

/// The share of the time during which some task of the node's machine has waited for each resource.
pub(crate) fn list_pressure(state: &State) -> Grid {
    let mut grid = Grid::new(&["for", "waiting%"]);
    let Some([first, last]) = find_samples(state) else {
        return grid;
    };
    let Some(pressure) = Pressure::between(first, last) else {
        return grid;
    };

    for (resource, percent) in pressure.by_resource() {
        let tone = if percent >= Pressure::HIGH_PERCENT {
            Tone::Warn
        } else {
            Tone::Good
        };
        let gauge = Cell::quantity(Unit::Percent, Some(percent)).toned(tone);
        grid.rows
            .push(Row::new(resource, vec![Cell::text(resource), gauge]));
    }
    grid
}

pub(super) fn list_properties(cluster: &Cluster, id: NodeId) -> Grid {
    let mut grid = Grid::new(&["property", "value"]);
    let Some(node) = cluster.node(id) else {
        return grid;
    };

    add_property(&mut grid, "state", &state_cell(cluster, node).text);
    for (name, value) in [
        ("error", &node.error),
        ("rack", &node.rack),
        ("kafka", &node.address),
    ] {
        if let Some(value) = value {
            add_property(&mut grid, name, value);
        }
    }

    if let Some(row) = cluster.node_row(id) {
        add_property(&mut grid, "peer", &row.peer_address);
        if let Some(ms) = row.unreachable_ms {
            add_property(&mut grid, "unreachable for", &duration_ms(ms));
        }
        if let Some(status) = &row.status {
            add_status(&mut grid, status);
        }
    }

    for (name, value) in node.overrides.known().into_iter().flatten() {
        add_property(&mut grid, name, value);
    }
    grid
}

fn add_status(grid: &mut Grid, status: &NodeStatus) {
    add_property(grid, "admin", &status.admin_address);
    add_property(grid, "version", &status.version);
    add_property(grid, "incarnation", &status.incarnation.to_string());
    add_property(grid, "uptime", &duration_ms(status.uptime_ms));
    add_property(
        grid,
        "metadata version",
        &status.catalog_version.to_string(),
    );
    add_property(grid, "CPUs", &status.cpus.to_string());
    add_property(grid, "memory", &bytes(status.resident_bytes));
    add_property(grid, "log level", &status.log_level);

    for peer in &status.peers {
        let liveness = if peer.alive {
            "reachable"
        } else {
            "UNREACHABLE"
        };
        let since = peer.since_ms.map(duration_ms).unwrap_or_default();
        add_property(
            grid,
            &format!("peer {}", peer.node_id),
            &format!("{liveness} for {since}"),
        );
    }
}

fn add_property(grid: &mut Grid, name: &str, value: &str) {
    let cells = vec![Cell::text(name).toned(Tone::Dim), Cell::text(value)];
    grid.rows.push(Row::new(name, cells));
}
