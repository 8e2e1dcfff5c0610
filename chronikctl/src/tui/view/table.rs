//! Draws as many rows of a grid as fit.

use chronik_tui::canvas::{shorten, skip, width};
use chronik_tui::chart::sparkline;
use ratatui::layout::Rect;

use super::Canvas;
use crate::output::Tone;
use crate::tui::grid::{Cell, ColumnKind, Grid, Row};
use crate::tui::message::colour_preview;
use crate::tui::state::Click;

/// A grid's rows as they are arranged.
pub(super) struct Table<'a> {
    pub(super) grid: &'a Grid,
    pub(super) indices: &'a [usize],
    pub(super) order: Option<(usize, bool)>,
    /// Positions among the indices.
    pub(super) top: usize,
    pub(super) selected: Option<usize>,
}

/// The widths of the columns that fit.
struct Layout {
    /// For a gauge, that of its text.
    widths: Vec<usize>,
    bar: usize,
    gap: usize,
}

/// Marker in front of the selected row; the other rows are indented by its width.
pub(super) const ARROW: &str = "▸";
/// A text column is not shortened below this.
const MIN_TEXT: usize = 14;
/// The columns after this many are dropped before the gaps are narrowed.
const MAIN_COLUMNS: usize = 8;
const MAX_GAP: usize = 4;
const MIN_BAR: usize = 3;
const MAX_BAR: usize = 20;
const SPARKLINE: std::ops::RangeInclusive<usize> = 7..=30;

/// Draws all rows of a grid that has no selection.
pub(super) fn draw_static(
    canvas: &mut Canvas<'_>,
    area: Rect,
    grid: &Grid,
    click: impl Fn(&Row) -> Option<Click>,
) {
    let indices: Vec<usize> = (0..grid.rows.len()).collect();
    let table = Table {
        grid,
        indices: &indices,
        order: None,
        top: 0,
        selected: None,
    };
    draw(canvas, area, &table, click);
}

pub(super) fn draw(
    canvas: &mut Canvas<'_>,
    area: Rect,
    table: &Table<'_>,
    click: impl Fn(&Row) -> Option<Click>,
) {
    let layout = Layout::of(table, usize::from(area.width.saturating_sub(2)));
    let mut lines = area.rows();
    if let Some(line) = lines.next() {
        draw_header(canvas, line, table, &layout);
    }

    for ((at, index), line) in table.indices.iter().enumerate().skip(table.top).zip(lines) {
        let row = &table.grid.rows[*index];
        let mut rest = skip(
            Rect {
                width: line.width.saturating_sub(1),
                ..line
            },
            1,
        );

        let mut alarms = Vec::new();
        for ((cell, width), column) in row
            .cells
            .iter()
            .zip(&layout.widths)
            .zip(&table.grid.columns)
        {
            let style = canvas
                .palette
                .style(if row.is_gone { Tone::Dim } else { cell.tone });
            let text = match column.kind {
                ColumnKind::Sparkline => sparkline(&cell.series, *width),
                ColumnKind::Gauge => {
                    rest = draw_gauge(canvas, rest, cell, layout.bar);
                    pad(&cell.text, *width, true)
                }
                kind => pad(&cell.text, *width, kind == ColumnKind::Number),
            };
            if cell.tone == Tone::Bad && !row.is_gone {
                alarms.push((rest, text.clone()));
            }
            rest = if column.kind == ColumnKind::Payload && cell.tone == Tone::Plain {
                canvas.line(rest, &colour_preview(&text))
            } else {
                canvas.put(rest, &text, style)
            };
            rest = skip(rest, layout.gap as u16);
        }

        if table.selected == Some(at) {
            canvas.line(line, &[(Tone::Plain, ARROW.to_owned())]);
            canvas.highlight(line);
            // The worst row is often the first, and so the selected one. It must still look bad.
            for (place, text) in alarms {
                canvas.put(place, text.trim_end(), canvas.palette.badge(Tone::Bad));
            }
        }

        if let Some(click) = click(row) {
            canvas.on_click(line, click);
        }
    }
}

fn draw_header(canvas: &mut Canvas<'_>, line: Rect, table: &Table<'_>, layout: &Layout) {
    let mut rest = skip(line, 1);
    for (at, (column, width)) in table.grid.columns.iter().zip(&layout.widths).enumerate() {
        let width = width
            + if column.kind == ColumnKind::Gauge {
                layout.bar + 1
            } else {
                0
            };

        let name = pad(
            &heading(table, at),
            width,
            column.kind == ColumnKind::Number,
        );

        if table.selected.is_some() {
            canvas.on_click(
                Rect {
                    width: rest.width.min(width as u16),
                    ..rest
                },
                Click::Sort(at),
            );
        }

        rest = skip(canvas.line(rest, &[(Tone::Dim, name)]), layout.gap as u16);
    }
}

fn heading(table: &Table<'_>, at: usize) -> String {
    let mark = match table.order {
        Some((by, false)) if by == at => "↑",
        Some((by, true)) if by == at => "↓",
        _ => "",
    };
    format!("{}{mark}", table.grid.columns[at].name.to_uppercase())
}

fn draw_gauge(canvas: &mut Canvas<'_>, area: Rect, cell: &Cell, bar: usize) -> Rect {
    let Some(percent) = cell.number else {
        return skip(area, bar as u16 + 1);
    };
    let full = ((percent / 100.0 * bar as f64).round() as usize).min(bar);
    let pieces = [
        (cell.tone, "━".repeat(full)),
        (Tone::Dim, "─".repeat(bar - full) + " "),
    ];
    canvas.line(area, &pieces)
}

impl Layout {
    /// Widths cover all rows that pass the filter, so that columns keep their width while scrolling.
    fn of(table: &Table<'_>, space: usize) -> Layout {
        let kinds: Vec<ColumnKind> = table
            .grid
            .columns
            .iter()
            .map(|column| column.kind)
            .collect();

        let initial = |(at, kind): (usize, &ColumnKind)| match kind {
            ColumnKind::Sparkline => *SPARKLINE.start(),
            // The heading lies above the bar as well.
            ColumnKind::Gauge => "99 %".len(),
            _ => width(&heading(table, at)),
        };
        let mut widths: Vec<usize> = kinds.iter().enumerate().map(initial).collect();

        // Iterate row by row, in memory order: there may be many.
        for index in table.indices {
            for (widest, cell) in widths.iter_mut().zip(&table.grid.rows[*index].cells) {
                *widest = (*widest).max(width(&cell.text));
            }
        }

        let mut layout = Layout {
            widths,
            bar: MIN_BAR,
            gap: 2,
        };
        layout.shrink(&kinds, space);

        let mut spare = space.saturating_sub(layout.total(&kinds));
        let shown = &kinds[..layout.widths.len()];
        let gauges = shown
            .iter()
            .filter(|kind| **kind == ColumnKind::Gauge)
            .count();
        if let Some(share) = spare.checked_div(gauges) {
            layout.bar = (MIN_BAR + share).min(MAX_BAR);
            spare = 0;
        }

        if let Some(at) = shown.iter().position(|kind| *kind == ColumnKind::Sparkline) {
            layout.widths[at] = (layout.widths[at] + spare).min(*SPARKLINE.end());
        }

        let unused = space.saturating_sub(layout.total(&kinds));
        layout.gap = (layout.gap + unused / layout.widths.len().max(1)).min(MAX_GAP);
        layout
    }

    /// Makes the columns fit: cuts the last text, narrows the gaps, shortens long names, and drops columns from the
    /// right, so that no number is shown in part.
    fn shrink(&mut self, kinds: &[ColumnKind], space: usize) {
        let last = kinds.len().saturating_sub(1);
        let mut texts: Vec<usize> = (0..last)
            .filter(|at| kinds[*at] == ColumnKind::Text)
            .collect();
        texts.sort_by_key(|at| std::cmp::Reverse(self.widths[*at]));
        if kinds.last() == Some(&ColumnKind::Payload) {
            for at in &texts {
                self.shorten(*at, MIN_TEXT.max(space / 5), kinds, space);
            }
        }
        if matches!(kinds.last(), Some(ColumnKind::Text | ColumnKind::Payload)) {
            self.shorten(last, MIN_TEXT, kinds, space);
        }
        while self.total(kinds) > space && self.widths.len() > MAIN_COLUMNS {
            self.widths.pop();
        }
        texts.retain(|at| *at < self.widths.len());
        if self.total(kinds) > space {
            self.gap = 1;
        }
        for at in texts {
            self.shorten(at, MIN_TEXT.max(space / 4), kinds, space);
        }
        while self.total(kinds) > space && self.widths.len() > 1 {
            self.widths.pop();
        }
    }

    fn shorten(&mut self, at: usize, least: usize, kinds: &[ColumnKind], space: usize) {
        let excess = self.total(kinds).saturating_sub(space);
        self.widths[at] = self.widths[at]
            .saturating_sub(excess)
            .max(least.min(self.widths[at]));
    }

    fn total(&self, kinds: &[ColumnKind]) -> usize {
        let columns = self
            .widths
            .iter()
            .zip(kinds)
            .map(|(width, kind)| match kind {
                ColumnKind::Gauge => width + self.bar + 1 + self.gap,
                _ => width + self.gap,
            });
        columns.sum::<usize>().saturating_sub(self.gap)
    }
}

fn pad(text: &str, space: usize, is_right_aligned: bool) -> String {
    // The number of a partition says more than the end of its topic's name.
    let text = match text.rsplit_once('/') {
        Some((topic, index)) if index.parse::<u32>().is_ok() && space > index.len() + 1 => {
            format!("{}/{index}", shorten(topic, space - index.len() - 1))
        }
        _ => shorten(text, space),
    };
    let blanks = " ".repeat(space.saturating_sub(width(&text)));
    if is_right_aligned {
        blanks + &text
    } else {
        text + &blanks
    }
}
