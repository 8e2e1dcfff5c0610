//! Draws the map with one cell per partition, as large as the space allows.

use ratatui::layout::{Margin, Rect};
use ratatui::style::Style;

use super::canvas::{Canvas, Piece, line_width, shorten, skip, width};
use crate::output::Tone;
use crate::tui::map::{Condition, Tile};
use crate::tui::screens::Screen;
use crate::tui::state::{Click, Scope, State};

const CONDITIONS: [(Condition, &str, Tone, &str, &str); 5] = [
    (Condition::InSync, "■", Tone::Good, "in sync", "ok"),
    (
        Condition::Reassigning,
        "◇",
        Tone::Accent,
        "reassigning",
        "move",
    ),
    (
        Condition::UnderReplicated,
        "▲",
        Tone::Warn,
        "under-replicated",
        "isr",
    ),
    (Condition::NewLeader, "◆", Tone::Accent, "new leader", "new"),
    (Condition::Offline, "✖", Tone::Bad, "offline", "off"),
];
const MAX_LABEL: usize = 20;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let map = &state.observed().map;
    let tiles: Vec<Tile> = map.tiles().copied().collect();
    let inner = area.inner(Margin::new(2, 1));
    let columns = usize::from(inner.width).max(1);
    let rows = usize::from(inner.height).max(1);
    let per_cell = tiles.len().div_ceil(columns * rows).max(1);
    let mode = if state.is_map_by_leader {
        "by leader (v)"
    } else {
        "by state (v)"
    };
    let note = match per_cell {
        1 => mode.to_owned(),
        _ => format!("{per_cell} per cell, {mode}"),
    };
    canvas.panel(area, "Partitions", &[(Tone::Dim, note)]);
    if tiles.is_empty() {
        return super::pages::draw_absence(canvas, inner, state, None, "No partitions");
    }
    if state.is_stale() {
        canvas.caption(area, &[(Tone::Dim, " ? unknown ".to_owned())]);
    } else {
        canvas.caption(area, &legend(&tiles, area.width));
    }

    // With a label for each topic if that fits.
    let label = map
        .topics
        .iter()
        .map(|(name, _)| width(name))
        .max()
        .unwrap_or(0);
    let label = label.min(MAX_LABEL).min(columns / 3) + 1;
    let per_line = columns.saturating_sub(label).div_ceil(2).max(1);
    let lines = map.topics.iter().flat_map(|(name, tiles)| {
        let chunks = tiles.chunks(per_line).enumerate();
        chunks.map(move |(at, tiles)| (if at == 0 { name.as_str() } else { "" }, tiles))
    });
    if lines.clone().nth(rows).is_none() {
        for ((name, tiles), line) in lines.zip(inner.rows()) {
            canvas.line(line, &[(Tone::Dim, shorten(name, label - 1))]);
            draw_tiles(canvas, skip(line, label as u16), state, tiles, 2);
        }
        return;
    }
    let step = if tiles.len() <= columns.div_ceil(2) * rows {
        2
    } else {
        1
    };
    let worst = tiles
        .chunks(per_cell)
        .filter_map(|tiles| tiles.iter().max_by_key(|tile| tile.condition));
    let worst: Vec<Tile> = worst.copied().collect();
    for (tiles, line) in worst.chunks(columns.div_ceil(step)).zip(inner.rows()) {
        draw_tiles(canvas, line, state, tiles, step as u16);
    }
}

fn draw_tiles(canvas: &mut Canvas<'_>, mut line: Rect, state: &State, tiles: &[Tile], step: u16) {
    for tile in tiles {
        let (symbol, style) = appearance(canvas, state, tile);
        canvas.put(line, &symbol, style);
        let name = state.data().raft.groups[tile.group].name.clone();
        canvas.on_click(
            Rect {
                width: step,
                ..line
            },
            Click::Open(Screen::RaftGroup, Scope::RaftGroup(name)),
        );
        line = skip(line, step);
    }
}

fn appearance(canvas: &Canvas<'_>, state: &State, tile: &Tile) -> (String, Style) {
    let (_, symbol, tone, ..) = CONDITIONS[tile.condition as usize];
    match tile.leader {
        _ if state.is_stale() => ("?".to_owned(), Style::new()),
        Some(node) if state.is_map_by_leader => (
            (node % 10).to_string(),
            canvas.palette.series(node.wrapping_sub(1)),
        ),
        _ => (symbol.to_owned(), canvas.palette.style(tone)),
    }
}

/// Names the conditions that occur, with their counts.
fn legend(tiles: &[Tile], space: u16) -> Vec<Piece> {
    let build = |is_short: bool| -> Vec<Piece> {
        let entries = CONDITIONS
            .iter()
            .flat_map(|(condition, symbol, tone, long, short)| {
                let count = tiles
                    .iter()
                    .filter(|tile| tile.condition == *condition)
                    .count();
                let name = if is_short { short } else { long };
                let pieces = [
                    (*tone, format!(" {symbol}")),
                    (Tone::Dim, format!(" {count} {name} ")),
                ];
                pieces.into_iter().filter(move |_| count > 0)
            });
        entries.collect()
    };
    let long = build(false);
    if line_width(&long) + 2 <= space {
        long
    } else {
        build(true)
    }
}
