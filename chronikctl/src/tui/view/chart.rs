//! The dashboard's charts: the window, scale and colour of each metric, and the marks of events.

use chronik_tui::Palette;
use chronik_tui::canvas::skip;
use chronik_tui::chart::{Plot, Scale, Shape, draw_current_value, round_up};
use ratatui::layout::Constraint::Fill;
use ratatui::layout::{Layout, Rect};
use ratatui::style::Style;

use super::Canvas;
use crate::cluster::{NodeId, Reading};
use crate::output::Tone;
use crate::tui::series::{Metric, Series, Unit, Window, format_reading};
use crate::tui::state::State;

const WINDOW_SECONDS: [u64; 8] = [30, 60, 120, 240, 600, 1200, 1800, 3600];
const MARK: &str = "▴";

/// Draws the charts of the cluster or of a node side by side, or in two rows if the area is tall.
pub(super) fn draw_metrics(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    node: Option<NodeId>,
    metrics: &[Metric],
) {
    let span_ms = find_common_span_ms(state, node, metrics);
    let per_row = if area.height >= 16 && metrics.len() == 4 {
        2
    } else {
        metrics.len()
    };
    let rows = Layout::vertical(vec![Fill(1); metrics.len().div_ceil(per_row)]).split(area);
    for (metrics, row) in metrics.chunks(per_row).zip(rows.iter()) {
        let areas = Layout::horizontal(vec![Fill(1); metrics.len()]).split(*row);
        for (metric, area) in metrics.iter().zip(areas.iter()) {
            // The current value needs its space too.
            let space = usize::from(area.width).saturating_sub(16);
            let prefix = node.map(|id| format!("Node {id}: ")).unwrap_or_default();
            let titles =
                [metric.title(), metric.short_title()].map(|name| format!("{prefix}{name}"));
            let title = titles.iter().find(|title| title.len() <= space);
            let title = title.map_or(metric.short_title(), String::as_str);
            let series = state.observed().charts.metric(node, *metric);
            draw_spanning(canvas, *area, state, title, *metric, series, span_ms);
            quote_companion(canvas, *area, state, node, *metric);
        }
    }
}

/// Returns the longest history of these metrics, so that neighbouring charts show the same time. The charts of several
/// nodes are neighbours too.
fn find_common_span_ms(state: &State, node: Option<NodeId>, metrics: &[Metric]) -> u64 {
    let mut span_ms = 0;
    for (owner, metric, series) in state.observed().charts.metrics() {
        if owner.is_some() == node.is_some() && metrics.contains(&metric) {
            span_ms = series.span_ms().max(span_ms);
        }
    }
    span_ms
}

/// Writes the current value of a related metric below a chart.
fn quote_companion(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    node: Option<NodeId>,
    metric: Metric,
) {
    let (name, companion) = match metric {
        Metric::BytesIn => (" records", Metric::RecordsIn),
        Metric::RecordsIn => ("", Metric::BytesIn),
        Metric::ProduceP99 => (" p50", Metric::ProduceP50),
        Metric::FetchP99 => (" p50", Metric::FetchP50),
        Metric::UnderReplicated => (" offline", Metric::Offline),
        Metric::Cpu => (" memory", Metric::Memory),
        _ => return,
    };

    let reading = state.observed().charts.newest(node, companion);
    if let Some(value) = reading.get()
        && !state.is_stale()
    {
        let tone = if companion.counts_problems() && value > 0.0 {
            Tone::Bad
        } else {
            Tone::Dim
        };
        canvas.caption(
            area,
            &[(
                tone,
                format!("{name} {} ", format_reading(companion.unit(), reading)),
            )],
        );
    }
}

/// Draws a chart that has no neighbours.
pub(super) fn draw(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    title: &str,
    metric: Metric,
    series: Option<&Series>,
) {
    let span_ms = series.map_or(0, Series::span_ms);
    draw_spanning(canvas, area, state, title, metric, series, span_ms);
}

/// Draws a chart in a panel, with its current value at the top right. Its window is chosen for a history of `span_ms`.
fn draw_spanning(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    title: &str,
    metric: Metric,
    series: Option<&Series>,
    span_ms: u64,
) {
    let inner = canvas.panel(area, title, &[]);
    let Some(series) = series.filter(|series| series.max().is_some()) else {
        let is_idle = metric.unit() == Unit::Milliseconds
            && series.is_some_and(|series| series.span_ms() > 0);
        let text = if is_idle { "No requests" } else { "No data" };
        return canvas.placeholder(inner, &[(Tone::Dim, text.to_owned())]);
    };

    let newest = if state.is_stale() {
        Reading::default()
    } else {
        series.newest()
    };
    let value = format!(" {} ", format_reading(metric.unit(), newest));
    let style = choose_style(canvas.palette, metric, newest.get().unwrap_or(f64::NAN));
    draw_current_value(canvas, area, &value, style);

    let unit = metric.unit();
    let Some(plot) = Plot::fit(inner, unit) else {
        return;
    };

    let window = choose_window(state, series, span_ms, plot.area().width);
    let values = series.resample(
        window,
        unit == Unit::Milliseconds || metric.counts_problems(),
    );
    let scale = choose_scale(&values, metric);
    plot.draw_axes(canvas, scale, window.length_ms / 1000);

    // A level that hardly moves would be a solid block.
    let is_line = scale.floor > 0.0
        || matches!(
            metric,
            Metric::Leaders | Metric::Size | Metric::Memory | Metric::Disk
        );
    let shape = if is_line { Shape::Line } else { Shape::Area };
    let inferred_until = window.slice_of(series.inferred_until_ms());
    let palette = canvas.palette;
    plot.draw_values(canvas, &values, scale, shape, |slice, value| {
        if inferred_until.is_some_and(|until| slice < until) {
            palette.inferred()
        } else {
            choose_style(palette, metric, value)
        }
    });
    draw_marks(canvas, plot, state, window);
}

/// A metric has the same colour on every page.
fn choose_style(palette: Palette, metric: Metric, value: f64) -> Style {
    match metric {
        _ if value.is_nan() => palette.style(Tone::Dim),
        Metric::UnderReplicated | Metric::Offline if value <= 0.0 => palette.style(Tone::Good),
        Metric::UnderReplicated => palette.style(Tone::Warn),
        Metric::Offline => palette.style(Tone::Bad),
        Metric::RecordsIn | Metric::BytesIn => palette.series(0),
        Metric::ConsumerLag | Metric::ProduceP99 | Metric::ProduceP50 | Metric::Leaders => {
            palette.series(1)
        }
        Metric::RecordsConsumed | Metric::BytesOut | Metric::Size | Metric::Disk => {
            palette.series(2)
        }
        Metric::FetchP99 | Metric::FetchP50 | Metric::Cpu | Metric::Memory => palette.series(3),
    }
}

/// The window grows with the history, a little late so that the chart is never half empty. It always has the selected
/// mark.
fn choose_window(state: &State, series: &Series, span_ms: u64, columns: u16) -> Window {
    let end_ms = series.end_ms().max(state.cluster().at_ms);
    let mut needed_ms = (span_ms * 2 / 3).min(state.chart_seconds() * 1000);
    if let Some(mark) = state.selected_mark() {
        needed_ms = needed_ms.max(end_ms.saturating_sub(mark.at_ms) + 1);
    }

    let seconds = WINDOW_SECONDS
        .into_iter()
        .find(|seconds| seconds * 1000 >= needed_ms);
    Window {
        end_ms,
        length_ms: seconds.unwrap_or(3600) * 1000,
        slices: usize::from(columns) * 2,
    }
}

/// A chart begins at zero. Only a large amount that changes little, such as the lag of a group that is far behind, gets
/// a higher floor; otherwise its trend could not be seen.
fn choose_scale(values: &[f64], metric: Metric) -> Scale {
    let unit = metric.unit();
    let max = values.iter().copied().fold(0.0, f64::max);
    let min = values.iter().copied().fold(max, f64::min);
    let is_amount = matches!(metric, Metric::ConsumerLag | Metric::Memory | Metric::Size);
    if is_amount && min > 0.7 * max && min < max {
        let step = round_up(max / 25.0, unit);
        return Scale {
            floor: (min / step).floor() * step,
            top: (max / step).ceil() * step,
        };
    }

    if metric.counts_problems() {
        Scale::covering(values, unit)
    } else {
        Scale::cutting_spikes(values, unit)
    }
}

fn draw_marks(canvas: &mut Canvas<'_>, plot: Plot, state: &State, window: Window) {
    // Where marks fall into one cell, that of a failure is drawn last.
    let marks = state.observed().marks.iter();
    for mark in marks
        .clone()
        .chain(marks.filter(|mark| mark.tone == Tone::Bad))
    {
        if let Some(slice) = window.slice_of(mark.at_ms) {
            canvas.line(
                plot.place_mark(slice as u16 / 2),
                &[(mark.tone, MARK.to_owned())],
            );
        }
    }

    if let Some(slice) = state
        .selected_mark()
        .and_then(|mark| window.slice_of(mark.at_ms))
    {
        let column = skip(plot.area(), slice as u16 / 2);
        canvas.highlight(Rect {
            width: 1,
            height: column.height + 1,
            ..column
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_lag_shows_its_trend_and_a_rate_begins_at_zero() {
        let values = [f64::NAN, 95_000.0, 99_000.0];
        assert_eq!(
            choose_scale(&values, Metric::ConsumerLag),
            Scale {
                floor: 92_000.0,
                top: 100_000.0
            }
        );
        assert_eq!(
            choose_scale(&values, Metric::RecordsIn),
            Scale {
                floor: 0.0,
                top: 120_000.0
            }
        );
    }

    #[test]
    fn only_a_past_spike_is_cut_off() {
        let mut values = [100.0; 40];
        values[10] = 9_000.0;
        assert_eq!(choose_scale(&values, Metric::RecordsIn).top, 160.0);
        values[39] = 9_000.0;
        assert_eq!(choose_scale(&values, Metric::RecordsIn).top, 10_000.0);
    }
}
