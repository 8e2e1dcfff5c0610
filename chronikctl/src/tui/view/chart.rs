//! Values over time: area charts with axes, and sparklines.

use ratatui::layout::Rect;
use ratatui::style::Style;

use super::canvas::{Canvas, skip, width};
use crate::output::Tone;
use crate::tui::series::{History, Metric, Unit};

pub(super) struct Chart<'a> {
    pub(super) history: &'a History,
    pub(super) metric: Metric,
    pub(super) node: Option<u64>,
    /// The longest time that the chart grows to as the history does.
    pub(super) max_seconds: u64,
    pub(super) style: Style,
}

const WINDOW_SECONDS: [u64; 8] = [30, 60, 120, 240, 600, 1200, 1800, 3600];
/// Narrower charts have abbreviated labels.
const WIDE: u16 = 30;
/// A Braille character has two columns of four dots; these are the bits of each, from the bottom.
const DOTS: [[u32; 4]; 2] = [[0x40, 0x04, 0x02, 0x01], [0x80, 0x20, 0x10, 0x08]];

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, chart: &Chart<'_>) {
    let unit = chart.metric.unit();
    let rows = area.height.saturating_sub(1);
    let margin = match (area.width >= WIDE, unit) {
        (true, Unit::BytesPerSecond) => "800 KiB/s".len(),
        (true, _) => "0.20 ms".len(),
        (false, _) => "800ms".len(),
    };
    let columns = usize::from(area.width).saturating_sub(margin + 1);
    if rows == 0 || columns < 8 {
        return;
    }

    let mut windows = WINDOW_SECONDS
        .into_iter()
        .filter(|seconds| *seconds <= chart.max_seconds);
    // Growing a little late keeps the chart from being half empty.
    let seconds = windows.find(|seconds| seconds * 1500 >= chart.history.span_ms());
    let seconds = seconds.unwrap_or(chart.max_seconds);
    let values = resample(chart, seconds * 1000, columns * 2);
    let top = round_up(values.iter().copied().fold(0.0, f64::max), unit);
    for (row, line) in (0..rows).rev().zip(area.rows()) {
        let is_labelled = row + 1 == rows || (rows >= 4 && row == (rows - 1) / 2);
        let value = if row + 1 == rows { top } else { top / 2.0 };
        let (label, tick) = if is_labelled {
            (format_label(unit, value, margin), '┤')
        } else {
            (String::new(), '│')
        };
        let rest = canvas.line(line, &[(Tone::Dim, format!("{label:>margin$}{tick}"))]);
        let cells = values.chunks(2).map(|pair| braille(pair, top, rows, row));
        canvas.put(rest, &cells.collect::<String>(), chart.style);
    }

    let axis = Rect {
        y: area.y + rows,
        height: 1,
        ..area
    };
    canvas.line(
        axis,
        &[(Tone::Dim, format!("{:>margin$}└{}", 0, "─".repeat(columns)))],
    );

    let axis = skip(axis, margin as u16 + 1);
    canvas.line(axis, &[(Tone::Dim, format!("{} ", format_age(seconds)))]);
    if columns >= 20 {
        canvas.line(
            skip(axis, axis.width / 2 - 3),
            &[(Tone::Dim, format!(" {} ", format_age(seconds / 2)))],
        );
    }

    canvas.line_at_right(axis, &[(Tone::Dim, " now".to_owned())]);
}

/// Returns one value per slice of the window, oldest first: the worst latency, or else the mean.
fn resample(chart: &Chart<'_>, window_ms: u64, count: usize) -> Vec<f64> {
    let mut slices = vec![(0.0, 0.0, f64::NAN); count];
    let mut samples = chart.history.samples(chart.metric, chart.node).peekable();
    let end_ms = samples.peek().map_or(0, |(at_ms, _)| *at_ms);
    let slice_of =
        |at_ms: u64| ((end_ms - at_ms).min(window_ms) * count as u64 / window_ms) as usize;
    while let Some((at_ms, value)) = samples.next().filter(|(at_ms, _)| slice_of(*at_ms) < count) {
        // A sample stands for the time since the previous one.
        let since_ms = samples
            .peek()
            .map_or(at_ms.saturating_sub(1000), |(at_ms, _)| *at_ms);
        if value.is_nan() {
            continue;
        }

        let covered = slice_of(at_ms)..slice_of(since_ms).max(slice_of(at_ms) + 1);
        for (sum, weight, max) in &mut slices[covered] {
            *sum += value;
            *weight += 1.0;
            *max = value.max(*max);
        }
    }

    let is_latency = chart.metric.unit() == Unit::Milliseconds;
    let values = slices.into_iter().rev();
    values
        .map(|(sum, weight, max)| if is_latency { max } else { sum / weight })
        .collect()
}

/// Returns the cell of a row, counted from the bottom, for two values. A known value has at least one dot.
fn braille(pair: &[f64], top: f64, rows: u16, row: u16) -> char {
    let mut bits = 0;
    for (value, dots) in pair.iter().zip(DOTS).filter(|(value, _)| !value.is_nan()) {
        let height = (value / top * f64::from(rows) * 4.0).round().max(1.0) as usize;
        bits += dots
            .iter()
            .take(height.saturating_sub(usize::from(row) * 4))
            .sum::<u32>();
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
        Unit::Count | Unit::PerSecond | Unit::Percent => (10.0, 1000.0),
    };
    let value = value.max(least);
    let scale = base.powf((value.log(base) + 1e-9).floor());
    let steps = [1.0, 10.0, 100.0]
        .into_iter()
        .flat_map(|tens| [1.0, 2.0, 4.0, 6.0, 8.0].map(|step| step * tens));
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
    fn axes_end_at_round_numbers() {
        let top = |value, unit, space| format_label(unit, round_up(value, unit), space);
        assert_eq!(top(0.0, Unit::BytesPerSecond, 9), "1 KiB/s");
        assert_eq!(top(900_000.0, Unit::BytesPerSecond, 9), "1 MiB/s");
        assert_eq!(top(3e6, Unit::BytesPerSecond, 5), "4M");
        assert_eq!(top(0.31, Unit::Milliseconds, 5), "0.4ms");
        assert_eq!(top(130.0, Unit::Milliseconds, 7), "200 ms");
    }
}
