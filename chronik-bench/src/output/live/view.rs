//! Draws the state, without blocking, querying or changing anything; 80x24 is enough.

use chronik_tui::canvas::{Canvas, Piece, line_width, skip};
use chronik_tui::chart::{Plot, Scale, Shape, draw_current_value};
use chronik_tui::{Palette, Tone, Unit};
use ratatui::buffer::Buffer;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Margin, Rect};

use super::state::State;
use crate::collect::Row;
use crate::units::{grouped, latency};

const WINDOW_SECONDS: [u64; 4] = [30, 60, 120, 240];
/// The height from which the charts have two rows.
const TALL: u16 = 16;

struct Chart {
    title: &'static str,
    unit: Unit,
    /// The number of its colour, which is that of the similar chart in the dashboard.
    series: u64,
    read: fn(&Row) -> Option<f64>,
}

const ACKNOWLEDGED: Chart = Chart {
    title: "Acknowledged",
    unit: Unit::PerSecond,
    series: 0,
    read: |row| Some(row.acked as f64),
};
const CONSUMED: Chart = Chart {
    title: "Consumed",
    unit: Unit::PerSecond,
    series: 2,
    read: |row| Some(row.consumed as f64),
};
const OPERATIONS: Chart = Chart {
    title: "Operations",
    unit: Unit::PerSecond,
    series: 0,
    read: |row| Some(row.operations as f64),
};
const IN_FLIGHT: Chart = Chart {
    title: "In flight",
    unit: Unit::Count,
    series: 2,
    read: |row| Some(row.outstanding as f64),
};
const P99: Chart = Chart {
    title: "Latency, p99",
    unit: Unit::Milliseconds,
    series: 1,
    read: |row| Some(row.headline()?.1.p99 / 1e3),
};
const P50: Chart = Chart {
    title: "Latency, p50",
    unit: Unit::Milliseconds,
    series: 3,
    read: |row| Some(row.headline()?.1.p50 / 1e3),
};

pub(super) fn draw(buffer: &mut Buffer, state: &State, palette: Palette) {
    let area = buffer.area;
    let canvas = &mut Canvas::new(buffer, palette);

    let latency_rows = state
        .rows
        .iter()
        .map(|row| row.latency_us.len())
        .max()
        .unwrap_or(0);
    let table_rows = latency_rows.max(state.processes.len()).max(4) as u16;
    let table_height = (table_rows + 3).min(area.height * 2 / 5);
    let heights = [
        Length(1),
        Length(4),
        Fill(1),
        Length(table_height),
        Length(1),
    ];
    let [header, load, charts, tables, footer] = Layout::vertical(heights).areas(area);
    let [latencies, processes] = split_columns(tables);

    draw_header(canvas, header, state);
    draw_load(canvas, load, state);
    draw_charts(canvas, charts, state);
    draw_latencies(canvas, latencies, state);
    draw_processes(canvas, processes, state);
    draw_footer(canvas, footer, state);
}

fn draw_header(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let second = state.latest().map_or(0, |row| row.second + 1);
    let time = match state.expected_s {
        Some(expected_s) => format!(" {second} of {expected_s} s "),
        None => format!(" {second} s "),
    };
    let rest = draw_at_right(canvas, area, &[(Tone::Dim, time)]);

    let phase = if state.phase.is_empty() {
        "starting"
    } else {
        &state.phase
    };
    let is_failing = state.latest().is_some_and(|row| row.failed > 0);
    let badge = canvas
        .palette
        .badge(if is_failing { Tone::Bad } else { Tone::Accent });
    let rest = canvas.put(rest, &format!(" {} ", phase.to_uppercase()), badge);
    canvas.heading(rest, &state.title, &[]);
}

fn draw_footer(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let keys = [
        (Tone::Accent, " s".to_owned()),
        (Tone::Dim, " snapshot ".to_owned()),
        (Tone::Accent, " q".to_owned()),
        (Tone::Dim, " stop ".to_owned()),
    ];
    let rest = draw_at_right(canvas, area, &keys);
    canvas.line(skip(rest, 1), &[(Tone::Dim, state.remark.clone())]);
}

/// Returns the part of the line that is left.
fn draw_at_right(canvas: &mut Canvas<'_>, area: Rect, pieces: &[Piece]) -> Rect {
    canvas.line_at_right(area, pieces);
    Rect {
        width: area.width.saturating_sub(line_width(pieces)),
        ..area
    }
}

fn draw_load(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let inner = skip(canvas.panel(area, "Load", &[]), 1);
    let rates = state.latest().map(describe_rates).unwrap_or_default();
    canvas.lines(inner, &[(Tone::Strong, rates), describe_errors(state)]);
}

fn describe_rates(row: &Row) -> String {
    let mut parts = Vec::new();
    if row.failed > 0 {
        parts.push(format!("FAILED {}", grouped(row.failed as f64)));
    }
    if row.acked == 0 && row.operations > 0 {
        parts.push(format!("{} operations/s", grouped(row.operations as f64)));
    } else if row.acked > 0 || row.consumed == 0 {
        parts.push(format!("{} msg/s", grouped(row.acked as f64)));
        parts.push(format!("{:.1} MB/s", row.acked_bytes as f64 / 1e6));
    }

    if row.consumed > 0 {
        parts.push(format!("read {} msg/s", grouped(row.consumed as f64)));
    }
    parts.push(format!("in flight {}", grouped(row.outstanding as f64)));
    if row.blocked > 0 {
        parts.push(format!("blocked {}", grouped(row.blocked as f64)));
    }
    parts.join(" · ")
}

fn describe_errors(state: &State) -> Piece {
    if state.errors.is_empty() {
        return (Tone::Good, "no errors".to_owned());
    }
    let errors: Vec<String> = state
        .errors
        .iter()
        .map(|(name, count)| format!("{name} {}", grouped(*count as f64)))
        .collect();
    (Tone::Bad, errors.join(" · "))
}

/// The rates that this mode has are on the left, and the latencies on the right.
fn draw_charts(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let mut rates = [ACKNOWLEDGED, CONSUMED, OPERATIONS]
        .into_iter()
        .filter(|chart| state.rows.iter().any(|row| (chart.read)(row) > Some(0.0)));
    let mut rows = vec![[rates.next().unwrap_or(ACKNOWLEDGED), P99]];
    if area.height >= TALL {
        rows.push([rates.next().unwrap_or(IN_FLIGHT), P50]);
    }

    let areas = Layout::vertical(vec![Fill(1); rows.len()]).split(area);
    for ([rate, percentile], area) in rows.iter().zip(areas.iter()) {
        let [left, right] = split_columns(*area);
        draw_chart(canvas, left, state, rate);
        draw_chart(canvas, right, state, percentile);
    }
}

/// The left column is wider, so that the table of latencies fits into 80 columns.
fn split_columns(area: Rect) -> [Rect; 2] {
    Layout::horizontal([Fill(11), Fill(9)]).areas(area)
}

fn draw_chart(canvas: &mut Canvas<'_>, area: Rect, state: &State, chart: &Chart) {
    let inner = canvas.panel(area, chart.title, &[]);
    if state.rows.iter().find_map(chart.read).is_none() {
        return canvas.placeholder(inner, &[(Tone::Dim, "No data".to_owned())]);
    }

    let style = canvas.palette.series(chart.series);
    let newest = state.latest().and_then(chart.read).unwrap_or(f64::NAN);
    draw_current_value(
        canvas,
        area,
        &format!(" {} ", chart.unit.format(newest)),
        style,
    );
    let Some(plot) = Plot::fit(inner, chart.unit) else {
        return;
    };

    // As in the dashboard, the window grows a little late, so that the chart is never half empty.
    let needed = state.rows.len() as u64 * 2 / 3;
    let seconds = WINDOW_SECONDS
        .into_iter()
        .find(|seconds| *seconds >= needed)
        .unwrap_or(needed);
    let values = state.resample(seconds, usize::from(plot.area().width) * 2, chart.read);
    let scale = Scale::cutting_spikes(&values, chart.unit);
    plot.draw_axes(canvas, scale, seconds);
    plot.draw_values(canvas, &values, scale, Shape::Area, |_, _| style);

    if chart.unit == Unit::Milliseconds
        && let Some((name, _)) = state.latest().and_then(Row::headline)
    {
        canvas.caption(area, &[(Tone::Dim, format!(" {name} "))]);
    }
}

fn draw_latencies(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let mut rows = vec![["KIND", "P50", "P99", "MAX"].map(String::from)];
    if let Some(row) = state.latest() {
        for (name, found) in &row.latency_us {
            rows.push([
                name.clone(),
                latency(found.p50),
                latency(found.p99),
                latency(found.max),
            ]);
        }
    }
    draw_table(canvas, area, "Latency of the last second", &rows, [9, 9, 9]);
}

fn draw_processes(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let mut rows = vec![["PROCESS", "CPU", "RSS MB", "DISK MB/S"].map(String::from)];
    for (name, process) in &state.processes {
        rows.push([
            name.clone(),
            process
                .cores
                .map_or("-".to_owned(), |cores| format!("{cores:.2}")),
            process.resident_mb().map_or("-".to_owned(), grouped),
            process
                .written_mb_per_second
                .map_or("-".to_owned(), |rate| format!("{rate:.1}")),
        ]);
    }
    draw_table(canvas, area, "Processes", &rows, [6, 7, 10]);
}

/// The first row is the header. The numbers get their widths, and the name the rest.
fn draw_table(
    canvas: &mut Canvas<'_>,
    area: Rect,
    title: &str,
    rows: &[[String; 4]],
    widths: [usize; 3],
) {
    let inner = canvas.panel(area, title, &[]).inner(Margin::new(1, 0));
    let padding = usize::from(inner.width).saturating_sub(42) / 4;
    for ([name, numbers @ ..], line) in rows.iter().zip(inner.rows()) {
        let tone = if line.y == inner.y {
            Tone::Dim
        } else {
            Tone::Plain
        };
        let cells: Vec<Piece> = numbers
            .iter()
            .zip(widths.map(|width| width + padding))
            .map(|(number, width)| (tone, format!("{number:>width$}")))
            .collect();
        let rest = draw_at_right(canvas, line, &cells);
        canvas.line(rest, &[(tone, name.clone())]);
    }

    let hidden = rows.len().saturating_sub(inner.height.into());
    if hidden > 0 {
        canvas.caption(area, &[(Tone::Dim, format!(" {hidden} more "))]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::Update;
    use super::*;
    use crate::collect::RowLatency;
    use crate::sampling::HostRow;

    fn frame(state: &State, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal
            .draw(|frame| draw(frame.buffer_mut(), state, Palette::default()))
            .unwrap();
        terminal.backend().to_string()
    }

    fn state() -> State {
        let mut state = State::new("produce, open, 10,000/s", Some(Duration::from_secs(65)));
        state.apply(Update::Phase("measuring".to_owned()));
        for second in 0..20 {
            state.apply(Update::Row(Box::new(Row {
                second,
                acked: 10_000 + 50 * second,
                acked_bytes: 10_240_000,
                outstanding: 40,
                latency_us: BTreeMap::from([(
                    "ack-response".to_owned(),
                    RowLatency {
                        count: 10_000,
                        p50: 900.0,
                        p90: 1_200.0,
                        p99: 4_500.0,
                        p999: 9_000.0,
                        max: 1_200_000.0,
                    },
                )]),
                errors: BTreeMap::from([("MessageTimedOut".to_owned(), 2)]),
                ..Row::default()
            })));
            state.apply(Update::Host(Box::new(HostRow {
                at_s: second as f64,
                subject: "broker 1".to_owned(),
                cpu_seconds: Some(second as f64 * 0.75),
                resident_bytes: Some(123e6),
                ..HostRow::default()
            })));
        }

        state
    }

    #[test]
    fn a_small_screen_shows_everything_that_matters() {
        let text = frame(&state(), 80, 24);
        for word in [
            "10,950 msg/s",
            "20 of 65 s",
            "MEASURING",
            "in flight 40",
            "4.50 ms",
            "1.20 s",
            "broker 1",
            "0.75",
            "MessageTimedOut 40",
            "q stop",
        ] {
            assert!(text.contains(word), "{word} in\n{text}");
        }
    }

    #[test]
    fn an_empty_state_and_a_tiny_screen_render() {
        frame(&State::new("x", None), 80, 24);
        for width in [1, 10, 30, 200] {
            for height in [1, 4, 9, 14, 40] {
                frame(&state(), width, height);
            }
        }
    }
}
