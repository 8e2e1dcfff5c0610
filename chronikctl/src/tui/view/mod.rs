//! Draws a state. Nothing here blocks, sends requests or changes the state.

mod overlays;
mod palette;
mod table;

use chronik_admin::v1::{ClusterEvent, Reason};
use ratatui::Frame;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

use super::screens::Screen;
use super::state::{Scope, State};
use crate::clock;
use crate::output::{Tone, duration_ms};

pub(crate) use palette::Palette;

/// Minimum screen height for showing the selected Raft group's timeline, and the timeline's height.
const TIMELINE_FROM: u16 = 30;
const TIMELINE: u16 = 8;
/// Minimum screen size; smaller screens only show a message.
pub(crate) const MIN_SIZE: (u16, u16) = (80, 24);

/// Screens narrower than this get shorter labels.
const WIDE_FROM: u16 = 100;

/// Draws everything.
pub(crate) fn draw(frame: &mut Frame<'_>, state: &State, palette: Palette) {
    let area = frame.area();
    render(frame.buffer_mut(), area, state, palette);
}

pub(crate) fn render(buffer: &mut Buffer, area: Rect, state: &State, palette: Palette) {
    let mut canvas = Canvas { buffer, palette };
    if area.width < MIN_SIZE.0 || area.height < MIN_SIZE.1 {
        let (width, height) = MIN_SIZE;
        let line = format!("terminal too small: {width}x{height} is required");
        canvas.line(area, area.y, &[(Tone::Warn, line)]);
        return;
    }
    canvas.line(area, area.y, &header(state, area.width));
    canvas.line(
        area,
        area.y + 1,
        &problem_line(state, usize::from(area.width)),
    );
    canvas.line(area, area.y + 2, &tabs(state, area.width));
    let body = Rect {
        y: area.y + 3,
        height: area.height - 4,
        ..area
    };
    body_of(&mut canvas, body, state);
    canvas.line(area, area.bottom() - 1, &footer(state));
    overlays::draw(&mut canvas, body, state);
}

/// A buffer and the colours to fill it with.
pub(super) struct Canvas<'a> {
    buffer: &'a mut Buffer,
    palette: Palette,
}

impl Canvas<'_> {
    /// One line of pieces, cut at the right edge.
    fn line(&mut self, area: Rect, y: u16, pieces: &[(Tone, String)]) {
        let mut x = area.x;
        for (tone, text) in pieces {
            let left = usize::from(area.right().saturating_sub(x));
            let style = self.palette.style(*tone);
            x = self.buffer.set_stringn(x, y, text, left, style).0;
        }
    }
}

fn header(state: &State, width: u16) -> Vec<(Tone, String)> {
    let data = state.data();
    let options = &state.options;
    let mut pieces = vec![(Tone::Strong, options.context.clone())];
    let mut mark = |is_set: bool, tone: Tone, text: &str| {
        if is_set {
            pieces.push((tone, format!(" [{text}]")));
        }
    };
    mark(options.is_protected, Tone::Warn, "PROTECTED");
    mark(options.is_read_only, Tone::Dim, "READ-ONLY");
    if options.is_replay {
        let paused = if state.play.is_paused { ", PAUSED" } else { "" };
        let time = clock::rfc3339(state.shown_ms());
        let speed = state.play.speed;
        mark(
            true,
            Tone::Warn,
            &format!("REPLAY {} x{speed}{paused}", &time[11..19]),
        );
    }
    if let Some(since) = state.frozen_for() {
        let ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        mark(true, Tone::Warn, &format!("FROZEN {}", duration_ms(ms)));
    }
    if data.at_ms == 0 {
        pieces.push((Tone::Dim, " | waiting for data".to_owned()));
        return pieces;
    }
    let health = data.cluster.health.as_ref();
    pieces.push(match health.is_some_and(|health| health.healthy) {
        true => (Tone::Good, " | healthy".to_owned()),
        false => (Tone::Bad, " | UNHEALTHY".to_owned()),
    });
    let nodes = &data.cluster.nodes;
    let reachable = nodes.iter().filter(|row| row.reachable).count();
    let tone = if reachable < nodes.len() {
        Tone::Bad
    } else {
        Tone::Plain
    };
    pieces.push((tone, format!(" | nodes {reachable}/{}", nodes.len())));
    let count = |leaders: Option<u64>| leaders.map_or("-".to_owned(), |count| count.to_string());
    let leaders: Vec<String> = data.leaders().map(count).collect();
    pieces.push((Tone::Plain, format!(" | leaders {}", leaders.join("/"))));
    let meta = data.cluster.metadata_leader.as_ref();
    pieces.push(
        match meta.and_then(|leader| Some((leader.node_id?, leader.term))) {
            Some((node, term)) => (Tone::Plain, format!(" | meta on {node}, term {term}")),
            None => (Tone::Bad, " | meta LEADERLESS".to_owned()),
        },
    );
    let interval = u64::try_from(state.interval.as_millis()).unwrap_or(u64::MAX);
    let age = state.shown_ms().saturating_sub(data.at_ms);
    let is_old = age > interval.saturating_mul(3).max(3_000);
    let age = format!("{} old", duration_ms(age));
    // In a replay, the recording's time is shown at the front.
    let text = match width < WIDE_FROM || state.options.is_replay {
        true => format!(" | {age}"),
        false => format!(" | every {}, {age}", duration_ms(interval)),
    };
    pieces.push((if is_old { Tone::Bad } else { Tone::Dim }, text));
    pieces
}

/// Summarizes the problems in one line: as sentences if they fit, otherwise as codes with counts.
fn problem_line(state: &State, width: usize) -> Vec<(Tone, String)> {
    const HINT: &str = "   (n: next)";
    if let Some(why) = &state.failure {
        return vec![(Tone::Bad, format!("! POLL FAILED: {why}"))];
    }
    let health = state.data().cluster.health.as_ref();
    let reasons = health.map_or(&[][..], |health| &health.reasons);
    if health.is_none() {
        return Vec::new();
    }
    if reasons.is_empty() {
        return vec![(Tone::Dim, "no problems found".to_owned())];
    }
    let text = |describe: fn(&Reason) -> String| {
        let text: Vec<String> = reasons.iter().map(describe).collect();
        text.join("   ")
    };
    let sentences = text(|reason| format!("! {}", reason.message));
    let line = match sentences.chars().count() + HINT.len() <= width {
        true => sentences,
        false => text(|reason| format!("! {} {}", reason.code, reason.count)),
    };
    vec![(Tone::Bad, line), (Tone::Dim, HINT.to_owned())]
}

/// The numbered screen tabs. The current one is in brackets, which replace the surrounding spaces.
fn tabs(state: &State, width: u16) -> Vec<(Tone, String)> {
    let page = state.page();
    let is_here = |screen: Screen| screen == page.screen && page.scope.is_none();
    let between = if width < WIDE_FROM { "" } else { " " };
    let mut pieces = Vec::new();
    let mut before = " ";
    for (screen, number) in Screen::NUMBERED.into_iter().zip(1..) {
        let name = format!("{number} {}", screen.title());
        let (tone, edge, after) = match is_here(screen) {
            true => (Tone::Strong, "[", "]"),
            false => (Tone::Dim, before, " "),
        };
        pieces.push((tone, format!("{edge}{name}")));
        before = after;
        if !between.is_empty() || after == "]" {
            pieces.push((tone, after.to_owned()));
            before = between;
        }
    }
    pieces
}

fn footer(state: &State) -> Vec<(Tone, String)> {
    use super::overlay::Overlay;
    let page = state.page();
    if matches!(state.overlay, Some(Overlay::Filter)) {
        let hint = "   (text  !text  field>n  field<n  field=text; enter keeps it, esc clears it)";
        return vec![
            (Tone::Strong, format!("/{}_", page.filter)),
            (Tone::Dim, hint.to_owned()),
        ];
    }
    let mut pieces = Vec::new();
    if let Some((tone, line)) = &state.status_line {
        pieces.push((*tone, format!("{line}   ")));
    }
    let out = if state.depth() > 1 { "esc back  " } else { "" };
    if state.options.is_replay {
        let keys = "? help  p pause  , . step  < > a minute  E end  + - speed  q quit";
        pieces.push((Tone::Dim, format!("{out}{keys}")));
        return pieces;
    }
    let keys = match page.screen {
        Screen::Reassign => {
            "? help  / filter  enter open  A actions  T throttle  p pause  C cancel  q quit"
        }
        _ => "? help  : palette  / filter  enter open  f freeze  X explain  A actions  q quit",
    };
    let keys = format!("{out}{keys}");
    pieces.push((Tone::Dim, keys));
    pieces
}

fn body_of(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let page = state.page();
    // A page's content other than its rows goes in the lower part.
    let (below, lines) = match page.screen {
        Screen::Overview => ("Recent events", recent(state, None)),
        Screen::Raft if area.height >= TIMELINE_FROM => {
            let group = state.selected_id().unwrap_or_default();
            (
                "Events of the selected Raft group",
                recent(state, Some(&group)),
            )
        }
        Screen::RaftGroup => match &page.scope {
            Some(Scope::RaftGroup(name)) => ("Events", recent(state, Some(name))),
            _ => ("", Vec::new()),
        },
        Screen::Reassign => {
            let lines = state.operations().into_iter();
            let lines = lines.map(|(tone, line)| vec![(tone, format!("  {line}"))]);
            ("Operations", lines.collect())
        }
        _ => ("", Vec::new()),
    };
    if below.is_empty() {
        table::draw(canvas, area, state);
        return;
    }
    let grid = state.grid();
    let wanted = u16::try_from(grid.rows.len() + 3).unwrap_or(u16::MAX);
    let upper = match page.screen {
        Screen::Raft => wanted.min(area.height - TIMELINE),
        _ => wanted.min(area.height * 2 / 3),
    };
    table::draw(
        canvas,
        Rect {
            height: upper,
            ..area
        },
        state,
    );
    let title = [(Tone::Strong, below.to_owned())];
    canvas.line(area, area.y + upper, &title);
    let height = area.height.saturating_sub(upper + 1);
    if lines.is_empty() {
        let nothing = [(Tone::Dim, "  none".to_owned())];
        canvas.line(area, area.y + upper + 1, &nothing);
    }
    for (line, at) in lines.into_iter().zip(0..height) {
        canvas.line(area, area.y + upper + 1 + at, &line);
    }
}

/// Lists events, newest first; events with the same kind and timestamp share a line.
fn recent(state: &State, group: Option<&str>) -> Vec<Vec<(Tone, String)>> {
    const MAX_EVENTS: usize = 5_000;
    let is_wanted = |event: &&ClusterEvent| group.is_none() || event.group.as_deref() == group;
    let newest = state.events().rev().filter(is_wanted).take(MAX_EVENTS);
    let line = |event: &ClusterEvent, alike: usize| {
        let time = clock::rfc3339(event.at_ms);
        let tone = crate::commands::events::tone(&event.kind);
        let more = match alike {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        vec![
            (Tone::Dim, format!("  {}  ", &time[11..23])),
            (tone, format!("{:<22} ", event.kind)),
            (Tone::Plain, event.message.clone()),
            (Tone::Dim, more),
        ]
    };
    // Collapse simultaneous events of one kind into one line.
    let mut merged: Vec<(&ClusterEvent, usize)> = Vec::new();
    for event in newest {
        let same = |last: &ClusterEvent| (last.at_ms, &last.kind) == (event.at_ms, &event.kind);
        match merged.last_mut().filter(|(last, _)| same(last)) {
            Some((_, alike)) => *alike += 1,
            None => merged.push((event, 0)),
        }
    }
    merged
        .into_iter()
        .map(|(event, alike)| line(event, alike))
        .collect()
}
