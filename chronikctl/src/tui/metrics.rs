//! The screen of metrics over time.

use super::grid::{Cell, Grid, Row};
use super::series::Metric;
use super::state::State;
use crate::output::{Tone, bytes, duration_ms};

/// Builds a sparkline for each metric, cluster-wide ones first.
pub(super) fn grid(state: &State) -> Grid {
    let mut grid = Grid::new(&["metric", "scope", "now#", "max#", "history"]);
    let is_known = |value: &f64| !value.is_nan();
    for (metric, node, values) in state.history().iter() {
        let now = values.back().copied().filter(is_known);
        let max = values.iter().copied().filter(is_known).reduce(f64::max);
        let cell = |value: Option<f64>| {
            value.map_or_else(Cell::none, |value| {
                Cell::measured(value, format_value(metric, value))
            })
        };
        let is_bad = metric == Metric::LeaderlessGroups && now.is_some_and(|now| now > 0.0);
        let is_unreachable = |node| state.data().node(node).is_some_and(|row| !row.reachable);
        let now = match (node, now) {
            (Some(node), None) if is_unreachable(node) => Cell::text("unknown").toned(Tone::Warn),
            (_, now) => cell(now).toned(if is_bad { Tone::Bad } else { Tone::Plain }),
        };
        let of = match node {
            None => Cell::text("cluster"),
            Some(node) => Cell::text(format!("node {node}")).toned(Tone::Dim),
        };
        let series = Cell::series(values.iter().copied()).toned(Tone::Good);
        let id = format!("{} of {}", metric.title(), of.text);
        let cells = vec![Cell::text(metric.title()), of, now, cell(max), series];
        grid.rows.push(Row {
            is_problem: is_bad,
            ..Row::new(id, cells)
        });
    }
    grid.rows.sort_by_key(|row| row.cells[1].text != "cluster");
    grid
}

fn format_value(metric: Metric, value: f64) -> String {
    match metric {
        Metric::ProducedBytes | Metric::FetchedBytes | Metric::Memory => bytes(value as u64),
        Metric::Disk => format!("{value:.0} %"),
        Metric::ResponseTime => duration_ms(value as u64),
        _ => format!("{value:.0}"),
    }
}
