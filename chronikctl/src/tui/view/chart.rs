//! Values over time: charts with axes and marks, and sparklines.

use std::ops::Range;

use ratatui::layout::Constraint::Fill;
use ratatui::layout::{Layout, Rect};
use ratatui::style::Style;

use super::canvas::{Canvas, border, skip, width};
use crate::cluster::{NodeId, Reading};
use crate::output::Tone;
use crate::tui::series::{Metric, Series, Unit, Window};
use crate::tui::state::State;

/// The values at the bottom and the top of a chart.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Scale {
    floor: f64,
    top: f64,
}

const WINDOW_SECONDS: [u64; 8] = [30, 60, 120, 240, 600, 1200, 1800, 3600];
/// Narrower charts have abbreviated labels.
const WIDE: u16 = 44;
/// A Braille character has two columns of four dots; these are the bits of each, from the bottom.
const DOTS: [[u32; 4]; 2] = [[0x40, 0x04, 0x02, 0x01], [0x80, 0x20, 0x10, 0x08]];
/// A past spike of this many times the usual level is cut off, since it would flatten the rest of its chart.
const SPIKE_FACTOR: f64 = 4.0;
const MARK: &str = "▴";

/// Draws the charts of the cluster or of a node side by side, or in two rows if the area is tall.
pub(super) fn draw_metrics(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    node: Option<NodeId>,
    metrics: &[Metric],
) {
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
            draw(
                canvas,
                *area,
                state,
                title,
                *metric,
                state.observed().charts.metric(node, *metric),
            );
            quote_companion(canvas, *area, state, node, *metric);
        }
    }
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
                format!("{name} {} ", companion.unit().format_reading(reading)),
            )],
        );
    }
}

/// Draws a chart in a panel, with its current value at the top right.
pub(super) fn draw(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    title: &str,
    metric: Metric,
    series: Option<&Series>,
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
    let value = format!(" {} ", metric.unit().format_reading(newest));
    let style = choose_style(canvas, metric, newest.get().unwrap_or(f64::NAN));
    let top = border(area, area.y);
    canvas.put(
        skip(top, top.width.saturating_sub(value.len() as u16)),
        &value,
        style.bold(),
    );

    let unit = metric.unit();
    let margin = match unit {
        _ if inner.width < WIDE => "800ms".len(),
        Unit::Bytes | Unit::BytesPerSecond => "800 KiB/s".len(),
        _ => "0.20 ms".len(),
    };
    let mut plot = skip(inner, margin as u16 + 1);
    plot.height = plot.height.saturating_sub(1);
    if plot.height == 0 || plot.width < 8 {
        return;
    }

    let window = choose_window(state, series, plot.width);
    let values = series.resample(
        window,
        unit == Unit::Milliseconds || metric.counts_problems(),
    );
    let scale = choose_scale(&values, metric);
    draw_value_axis(canvas, inner, margin, scale, unit);
    draw_time_axis(canvas, plot, window);

    // A level that hardly moves would be a solid block.
    let is_line = scale.floor > 0.0
        || matches!(
            metric,
            Metric::Leaders | Metric::Size | Metric::Memory | Metric::Disk
        );
    let dots = place_dots(&values, scale, plot.height, is_line);
    let inferred_until = window.slice_of(series.inferred_until_ms());
    for (column, pair) in values.chunks(2).enumerate() {
        let style = if inferred_until.is_some_and(|slice| 2 * column < slice) {
            canvas.palette.inferred()
        } else {
            choose_style(canvas, metric, pair[0].max(pair[1]))
        };
        for (row, line) in (0..plot.height).rev().zip(skip(plot, column as u16).rows()) {
            let sign = braille(&dots[2 * column..], row);
            canvas.put(line, sign.encode_utf8(&mut [0; 4]), style);
        }
    }
    label_peak(canvas, plot, &values, scale, unit);
    draw_marks(canvas, plot, state, window);
}

/// Writes the value of a spike that is cut off at its top.
fn label_peak(canvas: &mut Canvas<'_>, plot: Rect, values: &[f64], scale: Scale, unit: Unit) {
    let beyond = values
        .iter()
        .enumerate()
        .filter(|(_, value)| **value > scale.top);
    if let Some((slice, peak)) = beyond.max_by(|first, second| first.1.total_cmp(second.1)) {
        let label = format!("↑{}", unit.format(*peak));
        let column = (slice as u16 / 2).min(plot.width.saturating_sub(width(&label) as u16));
        canvas.line(skip(plot, column), &[(Tone::Plain, label)]);
    }
}

/// A metric has the same colour on every page.
fn choose_style(canvas: &Canvas<'_>, metric: Metric, value: f64) -> Style {
    let palette = canvas.palette;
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
fn choose_window(state: &State, series: &Series, columns: u16) -> Window {
    let end_ms = series.end_ms().max(state.cluster().at_ms);
    let mut needed_ms = (series.span_ms() * 2 / 3).min(state.chart_seconds() * 1000);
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

    let top = match find_usual_level(values) {
        Some(usual) if max > SPIKE_FACTOR * usual && !metric.counts_problems() => {
            round_up(usual * 1.5, unit)
        }
        _ => round_up(max * 1.05, unit),
    };
    Scale {
        floor: 0.0,
        top: if unit == Unit::Percent {
            top.min(100.0)
        } else {
            top
        },
    }
}

/// Returns a level above most values and the newest one, unless that is zero.
fn find_usual_level(values: &[f64]) -> Option<f64> {
    let mut known: Vec<f64> = values
        .iter()
        .copied()
        .filter(|value| !value.is_nan())
        .collect();
    let newest = *known.last()?;
    known.sort_by(f64::total_cmp);

    let level = known[known.len() * 85 / 100].max(newest);
    if level > 0.0 { Some(level) } else { None }
}

fn draw_value_axis(canvas: &mut Canvas<'_>, area: Rect, margin: usize, scale: Scale, unit: Unit) {
    let last = area.height - 1;
    for (row, line) in (0..).zip(area.rows()) {
        let (label, tick) = if row == 0 {
            (format_label(unit, scale.top, margin), '┤')
        } else if row == last && scale.floor > 0.0 {
            (format_label(unit, scale.floor, margin), '└')
        } else if row == last {
            ("0".to_owned(), '└')
        } else if last >= 4 && row == last / 2 {
            (
                format_label(unit, (scale.floor + scale.top) / 2.0, margin),
                '┤',
            )
        } else {
            (String::new(), '│')
        };
        canvas.line(line, &[(Tone::Dim, format!("{label:>margin$}{tick}"))]);
    }
}

fn draw_time_axis(canvas: &mut Canvas<'_>, plot: Rect, window: Window) {
    let axis = Rect {
        y: plot.bottom(),
        height: 1,
        ..plot
    };
    canvas.line(axis, &[(Tone::Dim, "─".repeat(axis.width.into()))]);

    // If they fit, the labels are in the panel's border, which leaves the axis to the marks.
    let labels = Rect {
        y: axis.y + 1,
        ..axis
    };
    let seconds = window.length_ms / 1000;
    if axis.width < 24 {
        canvas.line(axis, &[(Tone::Dim, format_age(seconds))]);
        return;
    }
    canvas.line(labels, &[(Tone::Dim, format!(" {} ", format_age(seconds)))]);
    if axis.width >= 50 {
        canvas.line(
            skip(labels, axis.width / 2 - 3),
            &[(Tone::Dim, format!(" {} ", format_age(seconds / 2)))],
        );
    }
}

fn draw_marks(canvas: &mut Canvas<'_>, plot: Rect, state: &State, window: Window) {
    let axis = Rect {
        y: plot.bottom(),
        height: 1,
        ..plot
    };
    // Where marks fall into one cell, that of a failure is drawn last.
    let marks = state.observed().marks.iter();
    for mark in marks
        .clone()
        .chain(marks.filter(|mark| mark.tone == Tone::Bad))
    {
        if let Some(slice) = window.slice_of(mark.at_ms) {
            canvas.line(
                skip(axis, slice as u16 / 2),
                &[(mark.tone, MARK.to_owned())],
            );
        }
    }

    if let Some(slice) = state
        .selected_mark()
        .and_then(|mark| window.slice_of(mark.at_ms))
    {
        let column = skip(plot, slice as u16 / 2);
        canvas.highlight(Rect {
            width: 1,
            height: plot.height + 1,
            ..column
        });
    }
}

/// Returns the dots of each value, counted from the bottom. A known value has at least one. An area is filled below
/// it, and a line is joined to the previous value.
fn place_dots(values: &[f64], scale: Scale, rows: u16, is_line: bool) -> Vec<Range<usize>> {
    let mut dots = Vec::with_capacity(values.len());
    let mut previous: Option<usize> = None;
    for value in values {
        if value.is_nan() {
            previous = None;
            dots.push(0..0);
            continue;
        }

        let share = (value - scale.floor) / (scale.top - scale.floor);
        let height = (share * f64::from(rows) * 4.0).round().max(1.0) as usize;
        let from = if is_line {
            previous.unwrap_or(height)
        } else {
            1
        };
        dots.push(from.min(height) - 1..from.max(height));
        previous = Some(height);
    }
    dots
}

/// Returns the cell of a row, counted from the bottom, for the first two columns of dots.
fn braille(columns: &[Range<usize>], row: u16) -> char {
    let mut bits: u32 = 0;
    for (filled, dots) in columns.iter().zip(DOTS) {
        for (level, dot) in (usize::from(row) * 4..).zip(dots) {
            if filled.contains(&level) {
                bits |= dot;
            }
        }
    }

    if bits == 0 {
        return ' ';
    }
    char::from_u32(0x2800 + bits).unwrap_or(' ')
}

/// Returns a round number for the top of an axis.
fn round_up(value: f64, unit: Unit) -> f64 {
    let (least, base): (f64, f64) = match unit {
        Unit::Bytes | Unit::BytesPerSecond => (1024.0, 1024.0),
        Unit::Milliseconds => (0.2, 1000.0),
        Unit::Count | Unit::PerSecond | Unit::Percent => (4.0, 1000.0),
    };
    let value = value.max(least);
    let scale = base.powf((value.log(base) + 1e-9).floor());
    let steps = [1.0, 10.0, 100.0]
        .into_iter()
        .flat_map(|tens| [1.0, 1.2, 1.6, 2.0, 3.0, 4.0, 6.0, 8.0].map(|step| step * tens));
    let mut tops = steps.map(|step| step * scale);
    tops.find(|top| *top >= value).unwrap_or(base * scale)
}

fn format_label(unit: Unit, value: f64, space: usize) -> String {
    let label = unit
        .format(value)
        .replace(".0 ", " ")
        .replace(".0k", "k")
        .replace(".0M", "M");
    if width(&label) <= space && space > "800ms".len() {
        label
    } else {
        label
            .replace("0 ms", if value < 1.0 { "ms" } else { "0ms" })
            .replace(' ', "")
            .replace("iB", "")
            .replace("/s", "")
    }
}

fn format_age(seconds: u64) -> String {
    match seconds % 60 {
        0 => format!("-{}m", seconds / 60),
        _ => format!("-{seconds}s"),
    }
}

/// Renders a sparkline with the newest value at the right edge; the largest value shown nearly fills a cell, and unknown
/// values are blank.
pub(super) fn sparkline(values: &[f64], width: usize) -> String {
    // Without the full block, so that the sparklines of adjacent rows do not touch.
    const BARS: [char; 6] = ['▁', '▂', '▃', '▄', '▅', '▆'];

    let shown = &values[values.len().saturating_sub(width)..];
    let most = shown.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    let sign = |value: &f64| {
        if value.is_nan() {
            ' '
        } else {
            BARS[((value / most * 5.0).round() as usize).min(5)]
        }
    };
    " ".repeat(width - shown.len()) + &shown.iter().map(sign).collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_value_is_at_the_right_edge() {
        assert_eq!(sparkline(&[1.0, f64::NAN, 5.0], 5), "  ▂ ▆");
        assert_eq!(sparkline(&[9.0, 0.0, 3.0, 5.0], 3), "▁▄▆");
        assert_eq!(sparkline(&[0.0, 0.0], 2), "▁▁");
        assert_eq!(sparkline(&[], 2), "  ");
    }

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

    #[test]
    fn axes_end_at_round_numbers() {
        let top = |value, unit, space| format_label(unit, round_up(value, unit), space);
        assert_eq!(top(0.0, Unit::BytesPerSecond, 9), "1 KiB/s");
        assert_eq!(top(900_000.0, Unit::BytesPerSecond, 9), "1 MiB/s");
        assert_eq!(top(3.5e6, Unit::BytesPerSecond, 5), "4M");
        assert_eq!(top(0.31, Unit::Milliseconds, 5), "0.4ms");
        assert_eq!(top(130.0, Unit::Milliseconds, 7), "160 ms");
    }
}
