//! The list of metrics, of which the selected one is charted.

use super::grid::{Cell, Grid, Row};
use super::series::{History, Metric};
use crate::output::Tone;

/// Builds a row for each series, cluster-wide ones first.
pub(super) fn grid(history: &History) -> Grid {
    let mut grid = Grid::new(&["metric", "scope", "now#", "max#"]);
    let mut keys: Vec<_> = history.keys().collect();
    keys.sort_by_key(|(_, node)| node.is_some());
    for (metric, node) in keys {
        let now = history.newest(metric, node);
        let max = history
            .samples(metric, node)
            .map(|(_, value)| value)
            .reduce(f64::max);
        let is_bad = metric == Metric::Leaderless && now > 0.0;
        let now = Cell::quantity(metric.unit(), Some(now));
        let cells = vec![
            Cell::text(metric.title()),
            Cell::text(describe_scope(node)).toned(Tone::Dim),
            if is_bad { now.toned(Tone::Bad) } else { now },
            Cell::quantity(metric.unit(), max),
        ];

        grid.rows.push(Row {
            is_problem: is_bad,
            ..Row::new(row_id(metric, node), cells)
        });
    }

    grid
}

pub(super) fn row_id(metric: Metric, node: Option<u64>) -> String {
    format!("{}: {}", metric.title(), describe_scope(node))
}

fn describe_scope(node: Option<u64>) -> String {
    node.map_or("cluster".to_owned(), |node| format!("node {node}"))
}
