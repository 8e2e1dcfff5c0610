//! Draws the map of partitions: a label for each topic, followed by a cell for each of its partitions.

use std::cmp::Reverse;

use chronik_tui::canvas::{Piece, line_width, shorten, skip, width};
use ratatui::layout::{Margin, Rect};
use ratatui::style::Style;

use super::Canvas;
use super::panels;
use crate::cluster::Part;
use crate::output::Tone;
use crate::tui::map::{Condition, PartitionMap, Tile, TopicTiles};
use crate::tui::state::{Click, Scope, State};

/// In the order of `Condition`: the symbol, its tone, and a long and a short name.
const CONDITIONS: [(Condition, &str, Tone, &str, &str); 5] = [
    (Condition::InSync, "▮", Tone::Good, "in sync", "ok"),
    (
        Condition::Reassigning,
        "◇",
        Tone::Accent,
        "reassigning",
        "move",
    ),
    (Condition::NewLeader, "◆", Tone::Accent, "new leader", "new"),
    (
        Condition::UnderReplicated,
        "▲",
        Tone::Warn,
        "under-replicated",
        "isr",
    ),
    (Condition::Offline, "✖", Tone::Bad, "offline", "off"),
];
const MAX_LABEL: usize = 20;
/// The least width of a topic's label and cells.
const MIN_SLOT: u16 = 34;

/// The height of a panel of this width that has a line for every topic.
pub(super) fn needed_height(map: &PartitionMap, panel_width: u16) -> u16 {
    let columns = max_columns(panel_width.saturating_sub(4));
    map.topics.len().div_ceil(columns).min(99) as u16 + 2
}

fn max_columns(space: u16) -> usize {
    usize::from(space / MIN_SLOT).max(1)
}

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let map = &state.observed().map;
    let mode = if state.is_map_by_leader {
        "by leader (v)"
    } else {
        "by state (v)"
    };
    let inner = canvas
        .panel(area, "Partitions", &[(Tone::Dim, mode.to_owned())])
        .inner(Margin::new(1, 0));
    if map.topics.is_empty() {
        return panels::draw_absence(
            canvas,
            inner,
            state,
            state.observed().status(Part::Topics),
            "No partitions",
        );
    }
    if state.is_stale() {
        canvas.caption(area, &[(Tone::Dim, " ? unknown ".to_owned())]);
    } else {
        canvas.caption(area, &describe_conditions(map, area.width));
    }

    let rows = usize::from(inner.height).max(1);
    let columns = map
        .topics
        .len()
        .div_ceil(rows)
        .min(max_columns(inner.width));
    let slots = assign_slots(map, rows * columns);
    let slot_width = (inner.width + 2) / columns as u16;
    for (column, slots) in (0..).zip(slots.chunks(rows)) {
        let labels: Vec<String> = slots.iter().map(|topics| label_slot(topics)).collect();
        let widest = labels.iter().map(|label| width(label)).max().unwrap_or(0);
        let label_width = widest.min(MAX_LABEL).min(usize::from(slot_width) / 2);

        let area = Rect {
            width: slot_width.saturating_sub(2),
            ..skip(inner, column * slot_width)
        };
        for ((topics, label), line) in slots.iter().zip(&labels).zip(area.rows()) {
            canvas.line(line, &[(Tone::Dim, shorten(label, label_width))]);
            if let [topic] = topics[..] {
                canvas.on_click(line, Click::Open(Scope::Topic(topic.name.clone())));
            }
            draw_tiles(canvas, skip(line, label_width as u16 + 1), state, topics);
        }
    }
}

/// Gives each topic a slot. If there are too few, the topics in the worst condition get one, and the others share the
/// last.
fn assign_slots(map: &PartitionMap, count: usize) -> Vec<Vec<&TopicTiles>> {
    let mut topics: Vec<&TopicTiles> = map.topics.iter().collect();
    let mut others = None;
    if topics.len() > count {
        topics.sort_by_cached_key(|topic| {
            Reverse(topic.tiles.iter().map(|tile| tile.condition).max())
        });
        others = Some(topics.split_off(count - 1));
    }
    topics
        .into_iter()
        .map(|topic| vec![topic])
        .chain(others)
        .collect()
}

fn label_slot(topics: &[&TopicTiles]) -> String {
    match topics {
        [topic] => topic.name.clone(),
        _ => format!("{} more", topics.len()),
    }
}

/// If the line is too short, each cell shows the worst of several partitions, and their number follows.
fn draw_tiles(canvas: &mut Canvas<'_>, mut line: Rect, state: &State, topics: &[&TopicTiles]) {
    let tiles: Vec<(&str, &Tile)> = topics
        .iter()
        .flat_map(|topic| topic.tiles.iter().map(|tile| (topic.name.as_str(), tile)))
        .collect();
    let space = usize::from(line.width);
    let mut per_cell = 1;
    if tiles.len() > space {
        let suffix = format!(" ×{}", tiles.len());
        per_cell = tiles
            .len()
            .div_ceil(space.saturating_sub(width(&suffix)).max(1));
    }

    for chunk in tiles.chunks(per_cell) {
        let Some((topic, tile)) = chunk.iter().max_by_key(|(_, tile)| tile.condition) else {
            continue;
        };
        let partition = Scope::Partition(format!("{topic}/{}", tile.index));
        canvas.on_click(Rect { width: 1, ..line }, Click::Open(partition));
        let (symbol, style) = appearance(canvas, state, tile);
        line = canvas.put(line, &symbol, style);
    }
    if per_cell > 1 {
        canvas.line(line, &[(Tone::Dim, format!(" ×{per_cell}"))]);
    }
}

fn appearance(canvas: &Canvas<'_>, state: &State, tile: &Tile) -> (String, Style) {
    let (_, symbol, tone, ..) = CONDITIONS[tile.condition as usize];
    match tile.leader {
        _ if state.is_stale() => ("?".to_owned(), Style::new()),
        Some(node) if state.is_map_by_leader && tile.condition != Condition::Offline => (
            (node % 10).to_string(),
            canvas.palette.series(node.wrapping_sub(1)),
        ),
        _ => (symbol.to_owned(), canvas.palette.style(tone)),
    }
}

/// Names the conditions that occur, with their counts.
fn describe_conditions(map: &PartitionMap, space: u16) -> Vec<Piece> {
    let mut long = Vec::new();
    let mut short = Vec::new();
    for (condition, symbol, tone, long_name, short_name) in CONDITIONS {
        let count = map.count(condition);
        if count > 0 {
            long.extend([
                (tone, format!(" {symbol}")),
                (Tone::Dim, format!(" {count} {long_name} ")),
            ]);
            short.extend([
                (tone, format!(" {symbol}")),
                (Tone::Dim, format!(" {count} {short_name} ")),
            ]);
        }
    }

    if line_width(&long) + 2 <= space {
        long
    } else {
        short
    }
}
