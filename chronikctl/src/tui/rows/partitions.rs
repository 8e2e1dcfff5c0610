//! The rows about partitions: of the cluster, of a topic and of a node; and the replicas of one.

use std::cmp::Reverse;

use super::nodes::state_cell;
use crate::cluster::{Cluster, NodeId, Partition, Topic};
use crate::output::{Tone, listed};
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::series::Unit;
use crate::tui::state::Scope;

/// A partition is hot if it has this many times the median of its topic.
const HOT_FACTOR: f64 = 3.0;
/// With fewer records than this, the differences between partitions are chance.
const MIN_LOAD: f64 = 20.0;

/// Finds a partition by `TOPIC/PARTITION`.
pub(crate) fn find_partition<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a Partition> {
    let (topic, index) = name.rsplit_once('/')?;
    cluster.partition(topic, index.parse().ok()?)
}

pub(super) fn list_partitions(cluster: &Cluster) -> Grid {
    // What matters comes first: narrow screens cut the rest.
    let mut grid = Grid::new(&[
        "partition",
        "leader#",
        "replicas",
        "isr",
        "problem",
        "repl lag#",
        "rec in#",
        "size#",
        "end#",
    ]);
    let mut partitions: Vec<_> = cluster.partitions().collect();
    partitions.sort_by_key(|(topic, _)| topic.is_internal);

    for (topic, partition) in partitions {
        let cells = [
            leader_cell(partition),
            Cell::text(listed(&partition.replicas)),
            isr_cell(partition),
            problem_cell(topic, partition),
            lag_cell(partition),
            Cell::reading(Unit::PerSecond, partition.records_per_second),
            Cell::size(partition.size_bytes),
            Cell::offset(partition.end_offset.get()),
        ];
        grid.rows.push(create_row(topic, partition, cells));
    }
    grid.offered()
}

/// The bar compares each partition's share of the topic's traffic, or of its records while the topic is quiet.
pub(super) fn list_topic_partitions(cluster: &Cluster, name: &str) -> Grid {
    let mut grid = Grid::new(&[
        "partition",
        "leader#",
        "isr",
        "problem",
        "size#",
        "rec in#",
        "share%",
        "records#",
        "replicas",
        "start#",
        "end#",
    ]);
    let Some(topic) = cluster.topic(name) else {
        return grid;
    };

    let partitions = topic.partitions.iter();
    let mut loads: Vec<Option<f64>> = partitions
        .clone()
        .map(|partition| partition.records_per_second.get())
        .collect();
    if !loads.iter().flatten().any(|rate| *rate >= MIN_LOAD) {
        loads = partitions
            .clone()
            .map(|partition| Some(partition.records()? as f64))
            .collect();
    }

    for (partition, share) in partitions.zip(share_cells(&loads)) {
        let cells = [
            leader_cell(partition),
            isr_cell(partition),
            problem_cell(topic, partition),
            Cell::size(partition.size_bytes),
            Cell::reading(Unit::PerSecond, partition.records_per_second),
            share,
            Cell::quantity(
                Unit::Count,
                partition.records().map(|records| records as f64),
            ),
            Cell::text(listed(&partition.replicas)),
            Cell::offset(partition.start_offset.get()),
            Cell::offset(partition.end_offset.get()),
        ];
        grid.rows.push(create_row(topic, partition, cells));
    }
    grid.offered()
}

/// Returns a gauge for each load. The largest fills its bar, and the text is the share of the sum.
pub(super) fn share_cells(loads: &[Option<f64>]) -> Vec<Cell> {
    let mut known: Vec<f64> = loads.iter().flatten().copied().collect();
    known.sort_by(f64::total_cmp);
    let sum: f64 = known.iter().sum();
    if sum <= 0.0 {
        return vec![Cell::not_offered(); loads.len()];
    }

    let largest = known[known.len() - 1];
    let median = known[(known.len() - 1) / 2];
    let cells = loads.iter().map(|load| {
        let Some(load) = *load else {
            return Cell::none();
        };
        let tone = if load >= (HOT_FACTOR * median).max(MIN_LOAD) {
            Tone::Warn
        } else {
            Tone::Accent
        };
        Cell::measured(
            100.0 * load / largest,
            Unit::Percent.format(100.0 * load / sum),
        )
        .toned(tone)
    });
    cells.collect()
}

/// The partitions of which a node has a replica, the busiest first.
pub(super) fn list_node_partitions(cluster: &Cluster, node: NodeId) -> Grid {
    let mut grid = Grid::new(&["partition", "role", "rec in#", "size#", "isr", "problem"]);
    let mut held: Vec<_> = cluster
        .partitions()
        .filter(|(_, partition)| partition.replicas.contains(&node))
        .collect();
    held.sort_by_key(|(topic, partition)| {
        let rate = partition.records_per_second.get().unwrap_or(0.0);
        // Small changes of the rate must not make the rows change places.
        Reverse((
            (rate as u64).checked_ilog(4),
            !topic.is_internal,
            partition.size_bytes.get(),
        ))
    });

    for (topic, partition) in held {
        let cells = [
            role_cell(partition, node),
            Cell::reading(Unit::PerSecond, partition.records_per_second),
            Cell::size(partition.size_bytes),
            isr_cell(partition),
            problem_cell(topic, partition),
        ];
        grid.rows.push(create_row(topic, partition, cells));
    }
    grid.offered()
}

/// The replicas of one partition, as the Kafka protocol describes them.
pub(super) fn list_replicas(cluster: &Cluster, name: &str) -> Grid {
    let mut grid = Grid::new(&["node#", "role", "state", "in sync", "repl lag#", "rack"]);
    let Some(partition) = find_partition(cluster, name) else {
        return grid;
    };

    for id in partition.replicas.iter().chain(&partition.observers) {
        let node = cluster.node(*id);
        let is_observer = partition.observers.contains(id);
        let is_problem = !is_observer && !partition.in_sync.contains(id);
        let in_sync = if is_observer {
            Cell::none()
        } else if is_problem {
            Cell::text("NO").toned(Tone::Warn)
        } else {
            Cell::text("yes")
        };

        let lag = partition.lagging.iter().find(|lag| lag.node == *id);
        let cells = vec![
            Cell::number(*id),
            role_cell(partition, *id),
            node.map_or_else(Cell::none, |node| state_cell(cluster, node)),
            in_sync,
            Cell::count(lag.and_then(|lag| lag.entries.get())),
            node.and_then(|node| node.rack.as_ref())
                .map_or_else(Cell::not_offered, Cell::text),
        ];
        grid.rows.push(Row {
            is_problem,
            link: Some(Scope::Node(*id)),
            ..Row::new(format!("node {id}"), cells)
        });
    }
    grid.offered()
}

/// Returns a row that begins with the partition's name.
fn create_row(topic: &Topic, partition: &Partition, cells: impl IntoIterator<Item = Cell>) -> Row {
    let name = format!("{}/{}", topic.name, partition.index);
    let tone = if topic.is_internal {
        Tone::Dim
    } else {
        Tone::Plain
    };
    let cells = [Cell::text(&name).toned(tone)].into_iter().chain(cells);

    let mut row = Row::new(&name, cells.collect());
    row.is_problem = partition.leader.is_none() || partition.is_under_replicated();
    row.link = Some(Scope::Partition(name));
    row
}

fn leader_cell(partition: &Partition) -> Cell {
    match partition.leader {
        Some(node) => Cell::number(node),
        None => Cell::text("NONE").toned(Tone::Bad),
    }
}

fn role_cell(partition: &Partition, node: NodeId) -> Cell {
    if partition.leader == Some(node) {
        Cell::text("leader").toned(Tone::Accent)
    } else if partition.observers.contains(&node) {
        Cell::text("observer").toned(Tone::Dim)
    } else {
        Cell::text("follower").toned(Tone::Dim)
    }
}

fn isr_cell(partition: &Partition) -> Cell {
    if partition.in_sync.is_empty() {
        return Cell::none();
    }
    let tone = if partition.is_under_replicated() {
        Tone::Warn
    } else {
        Tone::Plain
    };
    Cell::text(listed(&partition.in_sync)).toned(tone)
}

/// The lag of the replica that is furthest behind.
fn lag_cell(partition: &Partition) -> Cell {
    let lags = partition.lagging.iter().filter_map(|lag| lag.entries.get());
    lags.max().map_or_else(Cell::not_offered, Cell::number)
}

fn problem_cell(topic: &Topic, partition: &Partition) -> Cell {
    if partition.leader.is_none() {
        return Cell::text("OFFLINE").toned(Tone::Bad);
    }
    if !partition.is_under_replicated() {
        return Cell::no_problem();
    }

    let config = topic.config.known();
    if config.is_some_and(|config| partition.in_sync.len() < config.min_insync_replicas) {
        Cell::text("BELOW MIN ISR").toned(Tone::Bad)
    } else {
        Cell::text("under-repl.").toned(Tone::Warn)
    }
}
