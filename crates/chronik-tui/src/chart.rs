//! Values over time: charts with axes, and sparklines. An unknown value is NaN.

use std::ops::Range;

use ratatui::layout::Rect;
use ratatui::style::Style;

use crate::canvas::{Canvas, border, skip, width};
use crate::{Tone, Unit};

/// The values at the bottom and the top of a chart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scale {
    pub floor: f64,
    pub top: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Area,
    Line,
}

/// The layout of a chart inside its panel.
#[derive(Clone, Copy, Debug)]
pub struct Plot {
    inner: Rect,
    /// The width of the labels of the value axis.
    margin: usize,
    area: Rect,
    unit: Unit,
}

/// Narrower charts have abbreviated labels.
const WIDE: u16 = 44;
/// A shorter time axis has its label on it, since the panel's border has no space for both the label and a caption.
const LONG_AXIS: u16 = 24;
/// A Braille character has two columns of four dots; these are the bits of each, from the bottom.
const DOTS: [[u32; 4]; 2] = [[0x40, 0x04, 0x02, 0x01], [0x80, 0x20, 0x10, 0x08]];
/// A past spike of this many times the usual level is cut off, since it would flatten the rest of its chart.
const SPIKE_FACTOR: f64 = 4.0;

impl Scale {
    /// From zero to a round number above all values.
    pub fn covering(values: &[f64], unit: Unit) -> Scale {
        let max = values.iter().copied().fold(0.0, f64::max);
        Scale::up_to(max * 1.05, unit)
    }

    /// Like [`Scale::covering`], but a past spike may exceed it.
    pub fn cutting_spikes(values: &[f64], unit: Unit) -> Scale {
        let max = values.iter().copied().fold(0.0, f64::max);
        match find_usual_level(values) {
            Some(usual) if max > SPIKE_FACTOR * usual => Scale::up_to(usual * 1.5, unit),
            _ => Scale::covering(values, unit),
        }
    }

    fn up_to(value: f64, unit: Unit) -> Scale {
        let mut top = round_up(value, unit);
        if unit == Unit::Percent {
            top = top.min(100.0);
        }
        Scale { floor: 0.0, top }
    }
}

impl Plot {
    /// Returns `None` if the inside of the panel is too small for a chart.
    pub fn fit(inner: Rect, unit: Unit) -> Option<Plot> {
        let margin = match unit {
            _ if inner.width < WIDE => "800ms".len(),
            Unit::Bytes | Unit::BytesPerSecond => "800 KiB/s".len(),
            _ => "0.20 ms".len(),
        };
        let mut area = skip(inner, margin as u16 + 1);
        area.height = area.height.saturating_sub(1);
        if area.height == 0 || area.width < 8 {
            return None;
        }
        Some(Plot {
            inner,
            margin,
            area,
            unit,
        })
    }

    /// The part without the axes. Each of its columns shows two values.
    pub fn area(self) -> Rect {
        self.area
    }

    /// Returns the cell for a mark in this column: on the time axis, or above it where the axis has its label.
    pub fn place_mark(self, column: u16) -> Rect {
        let is_on_label = self.area.width < LONG_AXIS && usize::from(column) < "-10m".len();
        let y = self.area.bottom() - u16::from(is_on_label);
        Rect::new(self.area.x + column, y, 1, 1)
    }

    pub fn draw_axes<Click>(self, canvas: &mut Canvas<'_, Click>, scale: Scale, seconds: u64) {
        draw_value_axis(canvas, self.inner, self.margin, scale, self.unit);
        draw_time_axis(canvas, self.area, seconds);
    }

    /// `choose_style` gets the index of a column's first value, and the larger of its two values.
    pub fn draw_values<Click>(
        self,
        canvas: &mut Canvas<'_, Click>,
        values: &[f64],
        scale: Scale,
        shape: Shape,
        choose_style: impl Fn(usize, f64) -> Style,
    ) {
        let area = self.area;
        let dots = place_dots(values, scale, area.height, shape);
        for (column, [first, second]) in values.as_chunks::<2>().0.iter().enumerate() {
            let style = choose_style(2 * column, first.max(*second));
            for (row, line) in (0..area.height).rev().zip(skip(area, column as u16).rows()) {
                let sign = braille(&dots[2 * column..], row);
                canvas.put(line, sign.encode_utf8(&mut [0; 4]), style);
            }
        }
        label_peak(canvas, area, values, scale, self.unit);
    }
}

/// Writes a value at the top right of a chart's panel.
pub fn draw_current_value<Click>(
    canvas: &mut Canvas<'_, Click>,
    panel: Rect,
    value: &str,
    style: Style,
) {
    let top = border(panel, panel.y);
    canvas.put(
        skip(top, top.width.saturating_sub(value.len() as u16)),
        value,
        style.bold(),
    );
}

/// Writes the value of a spike that is cut off at its top.
fn label_peak<Click>(
    canvas: &mut Canvas<'_, Click>,
    plot: Rect,
    values: &[f64],
    scale: Scale,
    unit: Unit,
) {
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

fn draw_value_axis<Click>(
    canvas: &mut Canvas<'_, Click>,
    area: Rect,
    margin: usize,
    scale: Scale,
    unit: Unit,
) {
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

fn draw_time_axis<Click>(canvas: &mut Canvas<'_, Click>, plot: Rect, seconds: u64) {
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
    if axis.width < LONG_AXIS {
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

/// Returns the dots of each value, counted from the bottom. A known value has at least one. An area is filled below
/// it, and a line is joined to the previous value.
fn place_dots(values: &[f64], scale: Scale, rows: u16, shape: Shape) -> Vec<Range<usize>> {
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
        let from = if shape == Shape::Line {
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
pub fn round_up(value: f64, unit: Unit) -> f64 {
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
pub fn sparkline(values: &[f64], width: usize) -> String {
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
        assert_eq!(top(3.5e6, Unit::BytesPerSecond, 5), "4M");
        assert_eq!(top(0.31, Unit::Milliseconds, 5), "0.4ms");
        assert_eq!(top(130.0, Unit::Milliseconds, 7), "160 ms");
    }
}
