//! The rows of the Events tab: what has happened, and the reassignments that are running.

use chronik_admin::v1::ReassignmentProgress;

use crate::clock;
use crate::cluster::Cluster;
use crate::output::{Tone, listed};
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::observed::{Observed, event_tone};
use crate::tui::series::Unit;
use crate::tui::state::Scope;

/// Newest first, since that is what the user looks for.
pub(super) fn list_events(observed: &Observed) -> Grid {
    let mut grid = Grid::new(&["time", "kind", "message"]);
    for (number, event) in observed.events.iter().enumerate().rev() {
        let time = clock::rfc3339(event.at_ms);
        let tone = event_tone(event);
        let cells = vec![
            Cell::measured(event.at_ms as f64, &time[11..23]).toned(Tone::Dim),
            Cell::text(&event.kind).toned(tone),
            Cell::text(&event.message),
        ];
        let partition = event.group.clone().map(Scope::Partition);
        grid.rows.push(Row {
            is_problem: matches!(tone, Tone::Bad | Tone::Warn),
            link: partition.or(event.node_id.map(Scope::Node)),
            ..Row::new(format!("{} {number}", event.at_ms), cells)
        });
    }
    grid
}

pub(crate) fn list_reassignments(cluster: &Cluster) -> Grid {
    let Some(admin) = &cluster.admin else {
        return list_kafka_reassignments(cluster);
    };

    let mut grid = Grid::new(&[
        "operation#",
        "partition",
        "from",
        "to",
        "copied%",
        "entries#",
        "waiting for",
    ]);
    for operation in &admin.operations.operations {
        for reassignment in &operation.reassignments {
            grid.rows
                .push(reassignment_row(operation.operation_id, reassignment));
        }
    }
    grid
}

/// Kafka has no operations, and shows progress only as the lag of the new replicas.
fn list_kafka_reassignments(cluster: &Cluster) -> Grid {
    let mut grid = Grid::new(&["partition", "adding", "removing", "records left#", "size#"]);
    for reassignment in cluster.reassignments.known().into_iter().flatten() {
        let name = format!("{}/{}", reassignment.topic, reassignment.partition);
        let partition = cluster.partition(&reassignment.topic, reassignment.partition);
        let left = partition
            .into_iter()
            .flat_map(|partition| &partition.lagging)
            .filter(|lag| reassignment.adding.contains(&lag.node))
            .filter_map(|lag| lag.entries.get())
            .max();

        let cells = vec![
            Cell::text(&name),
            Cell::text(listed(&reassignment.adding)),
            Cell::text(listed(&reassignment.removing)),
            Cell::count(left),
            partition.map_or_else(Cell::none, |partition| Cell::size(partition.size_bytes)),
        ];
        grid.rows.push(Row {
            link: Some(Scope::Partition(name.clone())),
            ..Row::new(name, cells)
        });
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
        Cell::text(listed(&reassignment.from)),
        Cell::text(listed(&reassignment.to)),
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
        link: Some(Scope::Partition(reassignment.group.clone())),
        ..Row::new(&reassignment.group, cells)
    }
}
