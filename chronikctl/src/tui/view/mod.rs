//! Draws a state. Nothing here blocks or sends requests, and only scroll positions are adjusted.

mod chart;
mod group;
mod map;
mod node;
mod overlays;
mod overview;
mod pages;
mod panels;
mod table;
mod topic;

use chronik_tui::canvas::{self, Piece, line_width, skip};
use ratatui::buffer::Buffer;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};

use super::keys::KeyCommand;
use super::overlay::Overlay;
use super::screens::Screen;
use super::state::{Click, State};
use super::verdict;
use crate::clock;
use crate::cluster::{NodeState, Why};
use crate::output::{Tone, duration_ms};

pub(crate) use chronik_tui::Palette;

pub(crate) type Targets = canvas::Targets<Click>;
type Canvas<'a> = canvas::Canvas<'a, Click>;

/// Minimum screen size; smaller screens only show a message.
const MIN_SIZE: (u16, u16) = (80, 24);

/// Draws a frame, and returns what can be clicked in it.
pub(crate) fn render(buffer: &mut Buffer, state: &State, palette: Palette) -> Targets {
    let area = buffer.area;
    let mut canvas = Canvas::new(buffer, palette);
    if area.width < MIN_SIZE.0 || area.height < MIN_SIZE.1 {
        let (width, height) = MIN_SIZE;
        canvas.line(
            area,
            &[(
                Tone::Warn,
                format!("terminal too small: {width}x{height} is required"),
            )],
        );
        return canvas.finish();
    }

    let alerts = list_alerts(state);
    // A tall screen keeps a line for an alert, so that the page does not jump when one appears.
    let strip_height = (alerts.len() as u16).max(u16::from(area.height >= 40));
    let heights = [
        Length(1),
        Length(1),
        Length(strip_height),
        Fill(1),
        Length(1),
    ];
    let [header, tabs, strip, body, footer] = Layout::vertical(heights).areas(area);
    draw_header(&mut canvas, header, state);
    draw_tabs(&mut canvas, tabs, state);
    for (alert, line) in alerts.iter().zip(strip.rows()) {
        canvas.line(line, alert);
    }
    canvas.on_click(strip, Click::Key(KeyCommand::Explain));

    if state.page().screen == Screen::Overview {
        overview::draw(&mut canvas, body, state);
    } else {
        pages::draw(&mut canvas, body, state);
    }

    draw_footer(&mut canvas, footer, state);
    overlays::draw(&mut canvas, body, state);
    canvas.finish()
}

/// Returns the lines below the tabs: what is wrong with the cluster, and the rights that this page lacks.
fn list_alerts(state: &State) -> Vec<Vec<Piece>> {
    let screen = state.page().screen;
    let mut alerts = Vec::new();
    let verdict = verdict::assess_cluster(state);
    // The overview has the whole verdict.
    if verdict.needs_attention() && screen != Screen::Overview {
        alerts.push(vec![
            (verdict.tone, format!(" ! {}", verdict.cause)),
            (Tone::Dim, format!("  {}", verdict.effect)),
        ]);
    }

    let mut rights: Vec<&str> = Vec::new();
    for part in screen.parts() {
        if let Some(missing) = state.cluster().why_unavailable(*part)
            && missing.why == Why::Denied
        {
            let right = missing
                .message
                .trim_start_matches("this user lacks the right ");
            if !rights.contains(&right) {
                rights.push(right);
            }
        }
    }
    if !rights.is_empty() {
        alerts.push(vec![
            (Tone::Warn, " Missing rights: ".to_owned()),
            (Tone::Dim, rights.join(", ")),
        ]);
    }
    alerts
}

fn draw_header(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let options = &state.options;
    let verdict = verdict::assess_cluster(state);
    let mut rest = canvas.put(
        area,
        &format!(" {} ", verdict.word),
        canvas.palette.badge(verdict.tone),
    );
    // A stalled group is never hidden behind HEALTHY, on any page.
    let troubled = state
        .cluster()
        .groups
        .rows
        .iter()
        .filter(|row| row.is_problem())
        .count();
    if troubled > 0 && !state.is_stale() {
        let consumers = verdict::assess_consumers(state);
        let badge = match troubled {
            1 => format!(" GROUP {} ", consumers.word),
            _ => format!(" GROUP {} +{} ", consumers.word, troubled - 1),
        };
        rest = canvas.put(skip(rest, 1), &badge, canvas.palette.badge(consumers.tone));
    }

    let mut pieces = vec![(Tone::Strong, format!(" {}", options.context))];
    pieces.extend(state.identity.iter().map(|identity| {
        let user = identity.principal.trim_start_matches("User:");
        let role = identity.role.as_deref();
        (
            Tone::Plain,
            format!(" as {user} ({})", role.unwrap_or("no role")),
        )
    }));

    let mut mark = |text: String| pieces.push((Tone::Warn, format!(" [{text}]")));
    let flags = [
        (options.is_protected, "PROTECTED"),
        (options.is_read_only, "READ-ONLY"),
        (options.is_recording, "REC"),
    ];
    flags
        .into_iter()
        .filter(|(is_set, _)| *is_set)
        .for_each(|(_, name)| mark(name.to_owned()));

    if options.is_replay {
        let paused = if state.play.is_paused { ", PAUSED" } else { "" };
        let time = clock::rfc3339(state.shown_ms());
        let speed = state.play.speed;
        mark(format!("REPLAY {} x{speed}{paused}", &time[11..19]));
    }

    if let Some(since) = state.frozen_for() {
        mark(format!("FROZEN {}", duration_ms(since.as_millis() as u64)));
    }
    let mut rest = canvas.line(rest, &pieces);
    for (tone, fact) in describe_cluster(state) {
        let pieces = [(Tone::Dim, " │ ".to_owned()), (tone, fact)];
        if line_width(&pieces) <= rest.width {
            rest = canvas.line(rest, &pieces);
        }
    }

    if !options.is_replay {
        let time = clock::rfc3339(state.shown_ms());
        canvas.line_at_right(rest, &[(Tone::Dim, format!("  {} UTC ", &time[11..19]))]);
    }
}

/// Returns the facts of the header, the most important first. Old data says nothing about the nodes.
fn describe_cluster(state: &State) -> Vec<Piece> {
    let cluster = state.cluster();
    let count = cluster.nodes.len();
    if count == 0 {
        return Vec::new();
    }
    if state.is_stale() {
        let age = format!("last response {} ago", duration_ms(state.age_ms()));
        return vec![(Tone::Bad, format!("nodes ?/{count}")), (Tone::Bad, age)];
    }

    let reachable = cluster
        .nodes
        .iter()
        .filter(|node| matches!(node.state, NodeState::Up | NodeState::NotReady))
        .count();
    let tone = if reachable < count {
        Tone::Bad
    } else {
        Tone::Plain
    };
    let mut facts = vec![
        (Tone::Plain, cluster.describe_broker().to_owned()),
        (tone, format!("nodes {reachable}/{count}")),
    ];
    if let Some(node) = cluster.controller.get() {
        facts.push((Tone::Plain, format!("controller {node}")));
    } else if cluster
        .quorum
        .known()
        .is_some_and(|quorum| quorum.leader.is_none())
    {
        facts.push((Tone::Bad, "NO CONTROLLER".to_owned()));
    }
    facts
}

fn draw_tabs(canvas: &mut Canvas<'_>, mut area: Rect, state: &State) {
    let end = if area.width < 105 { "" } else { " " };
    let title = if area.width < 87 {
        Screen::short_title
    } else {
        Screen::title
    };
    for (at, screen) in Screen::NUMBERED.into_iter().enumerate() {
        let pieces = [
            (Tone::Accent, format!("{end}{}", at + 1)),
            (Tone::Plain, format!(" {}{end}", title(screen))),
        ];
        let tab = Rect {
            width: line_width(&pieces),
            ..area
        };
        area = skip(canvas.line(area, &pieces), 1);
        canvas.on_click(tab, Click::Key(KeyCommand::Screen(at)));
        if screen == state.pages()[0].screen.tab() {
            canvas.highlight(tab);
        }
    }
}

fn draw_footer(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let page = state.page();
    if matches!(state.overlay, Some(Overlay::Filter)) {
        let syntax = match page.screen {
            Screen::Messages => "text  !text  key=text  .value.total > 100",
            _ => "text  !text  field>n  field<n  field=text",
        };
        let hint = format!("   ({syntax}; enter keeps it, esc clears it)");
        canvas.line(
            area,
            &[
                (Tone::Strong, format!(" /{}_", page.filter)),
                (Tone::Dim, hint),
            ],
        );
        return;
    }

    if let Some((tone, line)) = &state.status_line {
        canvas.line(area, &[(*tone, format!(" {line}"))]);
        return;
    }

    if let Some(mark) = state.selected_mark() {
        let more = match mark.events - 1 {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        let pieces = [
            (
                mark.tone,
                format!(" ▴ {} ", &clock::rfc3339(mark.at_ms)[11..19]),
            ),
            (Tone::Strong, mark.message.clone()),
            (Tone::Dim, format!("{more}   [ ] other marks, esc closes")),
        ];
        canvas.line(area, &pieces);
        return;
    }

    let has_admin = state.cluster().admin.is_some();
    let keys = match page.screen {
        _ if state.options.is_replay => "p pause|, back|. step|< > a minute|E end|+ - speed",
        Screen::Overview => {
            ": go to|X explain|n next problem|[] marks|a actions|w span|v map|c context|f freeze"
        }
        Screen::Topics | Screen::Topic => {
            "enter open|m messages|e settings|a actions|/ filter|S sort|[] marks|: go to"
        }
        Screen::Groups => "enter open|X explain|a seek, delete|/ filter|z problems|S sort|[] marks",
        Screen::Nodes | Screen::Node => {
            "enter open|e properties|[] marks|a actions|w span|/ filter|S sort"
        }
        Screen::Clients if has_admin => {
            "a quota|v group by|enter topic|/ filter|z problems|S sort|y JSON|f freeze"
        }
        Screen::Clients => "a quota|enter open|/ filter|S sort|: go to|f freeze",
        Screen::Metrics => "[] marks|w span|/ filter|enter open|f freeze",
        Screen::Access | Screen::Properties => "/ filter|S sort|y JSON|: go to",
        Screen::Events if state.operations().is_empty() => {
            "enter open|/ filter|z problems|v reassignments|f freeze"
        }
        Screen::Events => "T throttle|p pause|C cancel|v reassignments|enter open|/ filter",
        Screen::Partitions if has_admin => {
            "enter open|v Raft|/ filter|z problems|X explain|a actions|m messages|S sort"
        }
        Screen::Raft => "enter open|v partitions|/ filter|z problems|X explain|a actions|S sort",
        Screen::Config => "enter change|/ filter|a actions",
        Screen::ConsumerGroup => {
            "m next messages|a seek, delete|v members|X explain|/ filter|S sort"
        }
        Screen::Messages => "enter open|/ filter|o jump|g start|G live|v format|f pause|x mark",
        Screen::Transactions => "a abort|/ filter|z old ones|y JSON|S sort|: go to",
        Screen::Reassign if has_admin => {
            "T throttle|p pause|C cancel|v events|a actions|enter open|/ filter"
        }
        Screen::Partitions | Screen::Partition => {
            "enter open|/ filter|z problems|X explain|a actions|m messages|S sort|: go to"
        }
        _ => "enter open|/ filter|S sort|a actions|: go to|f freeze",
    };

    let describe = |entry: &str| {
        let (key, what) = entry.split_once(' ').unwrap_or_default();
        [
            (Tone::Accent, format!(" {key}")),
            (Tone::Dim, format!(" {what} ")),
        ]
    };
    let always = [describe("? help"), describe("q quit")].concat();
    canvas.line_at_right(area, &always);

    let mut rest = Rect {
        width: area.width - line_width(&always),
        ..area
    };
    let back = if state.pages().len() > 1 {
        Some("esc back")
    } else {
        None
    };
    for pieces in back.into_iter().chain(keys.split('|')).map(describe) {
        if line_width(&pieces) > rest.width {
            break;
        }
        rest = canvas.line(rest, &pieces);
    }
}
