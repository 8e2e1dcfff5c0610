//! The list of metrics, of which the selected one is charted.

use crate::cluster::NodeId;
use crate::output::Tone;
use crate::tui::charts::Charts;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::series::Metric;
use crate::tui::state::Scope;

/// Builds a row for each series, cluster-wide ones first.
pub(super) fn list_metrics(charts: &Charts) -> Grid {
    let mut grid = Grid::new(&["metric", "scope", "now#", "max#", "history~"]);
    for (node, metric, series) in charts.metrics() {
        let is_problem = metric.counts_problems() && series.newest().get() > Some(0.0);
        let now = Cell::reading(metric.unit(), series.newest());
        let cells = vec![
            Cell::text(metric.title()),
            Cell::text(describe_scope(node)).toned(Tone::Dim),
            if is_problem {
                now.toned(Tone::Warn)
            } else {
                now
            },
            Cell::quantity(metric.unit(), series.max()),
            Cell::sparkline(Some(series)),
        ];
        grid.rows.push(Row {
            is_problem,
            link: node.map(Scope::Node),
            ..Row::new(name_series(metric, node), cells)
        });
    }
    grid
}

pub(crate) fn name_series(metric: Metric, node: Option<NodeId>) -> String {
    format!("{}: {}", metric.title(), describe_scope(node))
}

fn describe_scope(node: Option<NodeId>) -> String {
    node.map_or("cluster".to_owned(), |node| format!("node {node}"))
}
