//! Every node's own view of Raft groups, side by side.

use chronik_admin::v1::{LeaderChanged, RaftGroup, RaftNode, RaftStatus, RaftView};

use crate::clock;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, duration_ms};

const GROUPS: [Column; 17] = [
    Column::text("raft group"),
    Column::number("id").wide(),
    Column::number("node"),
    Column::text("role"),
    Column::number("term"),
    Column::number("leader"),
    Column::number("commit"),
    Column::number("applied").wide(),
    Column::number("persisted").wide(),
    Column::number("first").wide(),
    Column::number("last"),
    Column::number("lag"),
    Column::text("lag time"),
    Column::text("since"),
    Column::text("elected").wide(),
    Column::text("reason").wide(),
    Column::text("problems"),
];

const NODES: [Column; 5] = [
    Column::number("node"),
    Column::text("state"),
    Column::number("leaders"),
    Column::number("followers"),
    Column::number("leaderless"),
];

/// Builds the output for the status of Raft groups.
pub(crate) fn render(status: &RaftStatus) -> Report {
    let mut report = Report::of("RaftStatus", &status.cluster_id, status);
    report.rows = Rows::Field("groups");
    report.headlines.push(headline(status));
    report.warnings = unreachable_warnings(status);
    if status.groups.is_empty() {
        report.tables.push(nodes(&status.nodes));
    } else {
        report.tables.push(groups(&status.groups));
    }
    report
}

fn headline(status: &RaftStatus) -> (Tone, String) {
    let total = status.total_groups;
    let healthy = status.healthy_groups;
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let nodes = status.nodes.len();
    let tone = if total == healthy && reachable == nodes {
        Tone::Good
    } else {
        Tone::Bad
    };
    let line = format!(
        "{healthy}/{total} Raft groups healthy   nodes {reachable}/{nodes}   (via node {})",
        status.queried_node
    );
    (tone, line)
}

fn unreachable_warnings(status: &RaftStatus) -> Vec<Warning> {
    let unreachable = status.nodes.iter().filter(|node| !node.reachable);
    unreachable
        .map(|node| Warning {
            code: "NODE_UNREACHABLE".to_owned(),
            message: format!(
                "node {} is unreachable from node {}: {}",
                node.node_id,
                status.queried_node,
                node.error.as_deref().unwrap_or_default()
            ),
        })
        .collect()
}

fn nodes(rows: &[RaftNode]) -> Table {
    let mut table = Table::new(&NODES);
    for row in rows {
        let state = if row.reachable {
            Cell::toned(Tone::Good, "reachable")
        } else {
            Cell::toned(Tone::Bad, "UNREACHABLE")
        };
        table.row(vec![
            row.node_id.into(),
            state,
            Cell::maybe(row.leaders),
            Cell::maybe(row.followers),
            Cell::maybe(row.leaderless),
        ]);
    }

    table
}

pub(crate) fn groups(groups: &[RaftGroup]) -> Table {
    let mut table = Table::new(&GROUPS);
    for group in groups {
        for view in &group.views {
            table.row(row(group, view));
        }
    }
    table
}

fn row(group: &RaftGroup, view: &RaftView) -> Vec<Cell> {
    let leader = group
        .views
        .iter()
        .find(|other| Some(other.node_id) == group.leader);
    let progress = leader.into_iter().flat_map(|leader| &leader.progress);
    let progress = progress
        .clone()
        .find(|progress| progress.node_id == view.node_id);
    let (lag, behind) = match progress {
        Some(progress) => {
            let tone = if progress.in_sync {
                Tone::Plain
            } else {
                Tone::Bad
            };
            let behind = match progress.lag_ms {
                0 => Cell::none(),
                ms => duration_ms(ms).into(),
            };
            (Cell::toned(tone, progress.lag_entries), behind)
        }
        None => (Cell::none(), Cell::none()),
    };

    let election = group.last_election.as_ref();
    let role = match view.role.as_str() {
        "leader" => Cell::toned(Tone::Good, "leader"),
        "unknown" => Cell::toned(Tone::Bad, "UNREACHABLE"),
        "candidate" | "absent" => Cell::toned(Tone::Warn, &view.role),
        role => Cell::from(role),
    };

    vec![
        group.name.as_str().into(),
        group.group_id.into(),
        view.node_id.into(),
        role,
        Cell::maybe(view.term),
        Cell::maybe(view.leader),
        Cell::maybe(view.commit),
        Cell::maybe(view.applied),
        Cell::maybe(view.persisted),
        Cell::maybe(view.first),
        Cell::maybe(view.last),
        lag,
        behind,
        Cell::maybe(view.since_ms.map(duration_ms)),
        Cell::maybe(election.map(|election| clock::rfc3339(election.at_ms))),
        election.map_or_else(Cell::none, change_reason),
        Cell::toned(Tone::Bad, group.problems.join(" ")),
    ]
}

/// Returns the cause of a leader change.
pub(crate) fn change_reason(change: &LeaderChanged) -> Cell {
    match (change.cause.as_str(), change.cause_node) {
        ("", _) => Cell::none(),
        ("operator", _) => "requested by an operator".into(),
        ("preferred", _) => "preferred leader election".into(),
        ("leaderless", _) => "no leader".into(),
        ("suspected", Some(node)) => format!("node {node} was unreachable").into(),
        ("reassigned", Some(node)) => format!("replica reassigned away from node {node}").into(),
        ("maintenance", Some(node)) => format!("node {node} is in maintenance").into(),
        ("cut_off", Some(node)) => format!("node {node} could not follow the metadata log").into(),
        ("stopping", Some(node)) => format!("node {node} shut down").into(),
        ("storage", Some(node)) => format!("node {node} could not write to disk").into(),
        (other, _) => other.into(),
    }
}
