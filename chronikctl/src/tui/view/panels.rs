//! The panels that several pages share: lists, verdicts and events, and what they show while they have no data.

use chronik_admin::v1::ClusterEvent;
use chronik_tui::canvas::{Piece, border, skip, wrap};
use ratatui::layout::{Margin, Rect};

use super::Canvas;
use super::table::{self, Table};
use crate::clock;
use crate::cluster::Part;
use crate::output::{Tone, duration_ms, listed, plural};
use crate::tui::data::Status;
use crate::tui::grid::Grid;
use crate::tui::keys::KeyCommand;
use crate::tui::observed::event_tone;
use crate::tui::rows::traffic;
use crate::tui::screens::Screen;
use crate::tui::state::{Click, Scope, State};
use crate::tui::verdict::Verdict;

/// A list without a selection.
pub(super) struct SideList<'a> {
    pub(super) title: &'a str,
    pub(super) grid: Grid,
    pub(super) status: Status<'a>,
    /// What it means that there are no rows.
    pub(super) empty: &'a str,
}

pub(super) const NO_TOPICS: &str = "No topics yet; press a to create one";
pub(super) const NO_GROUPS: &str = "No consumer groups";
const RAFT_LEGEND: &str = "L leader  f follower  l learner  c? candidate  x down";
/// The columns before the cause of a verdict: a bar, a label and a word.
const VERDICT_INDENT: u16 = 24;

/// The height of a panel with this many rows, its header and its borders.
pub(super) fn fit_height(rows: usize) -> u16 {
    rows.min(999) as u16 + 3
}

/// Returns the cause of a verdict, its effect and the next step, wrapped for an area of this width.
fn wrap_verdict(verdict: &Verdict, area_width: u16) -> Vec<Piece> {
    let tone = if verdict.needs_attention() {
        Tone::Strong
    } else {
        Tone::Plain
    };
    let mut lines = vec![(tone, verdict.cause.clone())];
    if !verdict.effect.is_empty() {
        lines.push((Tone::Dim, verdict.effect.clone()));
    }
    if !verdict.next.is_empty() {
        lines.push((Tone::Accent, format!("→ {}", verdict.next)));
    }
    wrap(&lines, area_width.saturating_sub(VERDICT_INDENT + 1).into())
}

/// Draws a verdict in at most `max_lines`, and returns the area below it.
pub(super) fn draw_verdict(
    canvas: &mut Canvas<'_>,
    area: Rect,
    label: &str,
    verdict: &Verdict,
    max_lines: u16,
) -> Rect {
    let mut lines = wrap_verdict(verdict, area.width);
    let height = lines.len().min(max_lines.min(area.height).into());
    if height > 0 && height < lines.len() && lines[height].0 == lines[height - 1].0 {
        // The cut is in the middle of a sentence.
        lines[height - 1].1.push('…');
    }

    let block = Rect {
        height: height as u16,
        ..area
    };
    canvas.lines(block, &vec![(verdict.tone, "▌".to_owned()); height]);
    let rest = canvas.line(skip(block, 1), &[(Tone::Dim, format!("{label:<11}"))]);
    canvas.put(
        rest,
        verdict.word,
        canvas.palette.style(verdict.tone).bold(),
    );
    canvas.lines(skip(block, VERDICT_INDENT), &lines);
    canvas.on_click(block, Click::Key(KeyCommand::Explain));

    Rect {
        y: block.bottom(),
        height: area.height - block.height,
        ..area
    }
}

/// Draws the page's rows in a panel.
pub(super) fn draw_rows(canvas: &mut Canvas<'_>, area: Rect, state: &State, title: &str) {
    let page = state.page();
    let (grid, indices) = state.rows();
    let status = page_status(state);
    let inner = canvas.panel(area, title, &describe_rows(state, status, &grid));
    match (page.screen, &state.browser) {
        (Screen::Raft, _) => draw_footnotes(canvas, area, &[(Tone::Dim, RAFT_LEGEND.to_owned())]),
        (_, Some(browser)) => draw_footnotes(canvas, area, &browser.describe_progress()),
        (Screen::Clients, _) if state.cluster().admin.is_some() => {
            draw_age(canvas, area, state, &[Part::Clients])
        }
        _ => draw_age(canvas, area, state, page.screen.parts()),
    }

    if indices.is_empty() {
        let empty = if grid.rows.is_empty() {
            describe_empty(state)
        } else {
            "No row matches; esc clears the filter, z shows all rows"
        };
        return draw_absence(canvas, inner, state, status, empty);
    }

    let selected = state.selected(&grid, &indices);
    let at = selected.unwrap_or(0);
    let space = usize::from(inner.height.saturating_sub(1)).max(1);
    page.height.set(space);
    let top = page.top.get().min(indices.len().saturating_sub(space));
    page.top.set(top.clamp((at + 1).saturating_sub(space), at));

    let table = Table {
        grid: &grid,
        indices: &indices,
        order: page.order,
        top: page.top.get(),
        selected,
    };

    table::draw(canvas, inner, &table, |row| {
        Some(Click::Row(row.id.to_string()))
    });
    if page.screen.parts().is_empty() && matches!(status, Status::Failed(_)) {
        canvas.fade(inner);
    }

    let count = if indices.len() == grid.rows.len() {
        format!(" {}/{} ", at + 1, indices.len())
    } else {
        format!(
            " {} of {} ",
            indices.len(),
            plural(grid.rows.len() as u64, "row")
        )
    };

    match page.screen {
        Screen::Overview if indices.len() <= space => {}
        _ => canvas.caption(area, &[(Tone::Dim, count)]),
    }
}

pub(super) fn draw_side_list(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    list: &SideList<'_>,
) {
    let inner = canvas.panel(area, list.title, &describe_failure(list.status, &list.grid));
    if list.grid.rows.is_empty() {
        return draw_absence(canvas, inner, state, list.status, list.empty);
    }

    table::draw_static(canvas, inner, &list.grid, |row| {
        row.link.clone().map(Click::Open)
    });
    if let more @ 1.. = (list.grid.rows.len() + 1).saturating_sub(inner.height.into()) {
        canvas.caption(area, &[(Tone::Dim, format!(" {more} more "))]);
    }
}

/// Says how old a panel's rows are, which come from the first part; and its sizes, which are polled rarely.
pub(super) fn draw_age(canvas: &mut Canvas<'_>, area: Rect, state: &State, parts: &[Part]) {
    let age_ms = |part: &Part| {
        Some(
            state
                .shown_ms()
                .saturating_sub(*state.cluster().loaded_at_ms.get(part)?),
        )
    };
    let Some(rows_ms) = parts.first().and_then(age_ms) else {
        return;
    };

    let mut text = format!("{} ago", format_seconds(rows_ms));
    if parts.contains(&Part::Sizes)
        && let Some(sizes_ms) = age_ms(&Part::Sizes)
        && sizes_ms > rows_ms + 5_000
    {
        text.push_str(&format!(", sizes {}", format_seconds(sizes_ms)));
    }
    draw_footnotes(canvas, area, &[(Tone::Dim, text)]);
}

fn format_seconds(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..60 => format!("{seconds}s"),
        _ => duration_ms(ms),
    }
}

fn draw_footnotes(canvas: &mut Canvas<'_>, area: Rect, notes: &[Piece]) {
    let pieces: Vec<Piece> = notes
        .iter()
        .map(|(tone, note)| (*tone, format!(" {note} ")))
        .collect();
    canvas.line(border(area, area.bottom().saturating_sub(1)), &pieces);
}

/// Shows why there are no rows: they are loading, they cannot be had, or there are none.
pub(super) fn draw_absence(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    status: Status<'_>,
    empty: &str,
) {
    let lines = match status {
        // The verdict gives the cause.
        _ if state.failure.is_some() && state.browser.is_none() => {
            vec![(Tone::Bad, "Unreachable; retrying")]
        }
        Status::Failed(why) => vec![(Tone::Warn, "Not available"), (Tone::Dim, why)],
        Status::Denied => vec![(Tone::Dim, "Not permitted")],
        Status::NotOffered(why) => {
            vec![(Tone::Dim, "Not offered by this broker"), (Tone::Dim, why)]
        }
        Status::Loading if state.options.is_replay => vec![(Tone::Dim, "Not in the recording")],
        Status::Loading => vec![(Tone::Accent, "Loading…")],
        Status::Current => vec![(Tone::Dim, empty)],
    };
    let lines: Vec<Piece> = lines
        .into_iter()
        .map(|(tone, line)| (tone, line.to_owned()))
        .collect();
    canvas.placeholder(area, &lines);
}

/// Whether the page's rows are there.
fn page_status(state: &State) -> Status<'_> {
    let page = state.page();
    let groups = &state.cluster().groups;
    match (page.screen, &page.scope) {
        (Screen::Clients, _) if state.cluster().admin.is_some() => traffic::status(state),
        (Screen::Config | Screen::Access, _) => state.detail_status(),
        (Screen::Messages, _) => state
            .browser
            .as_ref()
            .map_or(Status::Loading, |browser| browser.status()),
        (_, Some(Scope::ConsumerGroup(name)))
            if !groups.details.contains_key(name)
                && groups.rows.iter().any(|row| row.group == *name) =>
        {
            Status::Loading
        }
        (screen, _) => state
            .observed()
            .status(screen.parts().first().copied().unwrap_or(Part::Nodes)),
    }
}

fn describe_empty(state: &State) -> &'static str {
    let is_filtered = state
        .browser
        .as_ref()
        .is_some_and(|browser| !browser.query().filter.is_empty());
    match state.page().screen {
        Screen::Topics | Screen::Partitions => NO_TOPICS,
        Screen::Groups => NO_GROUPS,
        Screen::Clients if state.cluster().admin.is_some() => "No client is connected",
        Screen::Clients => "No group members or idempotent producers",
        Screen::Access => "No users, ACLs or quotas to show",
        Screen::Node => "No replicas",
        Screen::Reassign => "No reassignment is in progress",
        Screen::Transactions => "No transaction is open",
        Screen::Events => describe_no_events(state),
        Screen::ConsumerGroup => "No committed offsets",
        Screen::Messages if is_filtered => {
            "No message matches so far; g searches from the start, esc clears the filter"
        }
        Screen::Messages => "No messages here yet; new ones appear as they are produced",
        _ => "It no longer exists",
    }
}

fn describe_no_events(state: &State) -> &'static str {
    if state.cluster().admin.is_some() {
        "No events yet"
    } else {
        "No events since the dashboard started"
    }
}

/// Returns what a panel's title says about its rows.
fn describe_rows(state: &State, status: Status<'_>, grid: &Grid) -> Vec<Piece> {
    let page = state.page();
    let mut notes = Vec::new();
    if !page.filter.is_empty() {
        notes.push((Tone::Warn, format!("filter: {}", page.filter)));
    }
    if page.only_problems {
        notes.push((Tone::Warn, "only problems (z)".to_owned()));
    }

    match &state.browser {
        Some(browser) => notes.extend(browser.describe(state.is_following())),
        None => notes.extend(describe_failure(status, grid)),
    }
    if page.screen == Screen::Transactions
        && let Some(list) = state.cluster().transactions.known()
        && !list.unreachable_nodes.is_empty()
    {
        notes.push((
            Tone::Warn,
            format!("without node {}", listed(&list.unreachable_nodes)),
        ));
    }
    notes
}

/// A panel without rows shows the failure in their place.
fn describe_failure(status: Status<'_>, grid: &Grid) -> Vec<Piece> {
    match status {
        Status::Failed(why) if !grid.rows.is_empty() => vec![(Tone::Warn, why.to_owned())],
        _ => Vec::new(),
    }
}

/// Lists events, newest first; events with the same kind and timestamp share a line.
pub(super) fn draw_events(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    title: &str,
    partition: Option<&str>,
) {
    let inner = canvas.panel(area, title, &[(Tone::Dim, "UTC".to_owned())]);
    let mut newest = state
        .observed()
        .events
        .iter()
        .rev()
        .filter(|event| partition.is_none() || event.group.as_deref() == partition)
        .peekable();
    if newest.peek().is_none() {
        return draw_absence(
            canvas,
            inner,
            state,
            Status::Current,
            describe_no_events(state),
        );
    }

    for line in inner.inner(Margin::new(1, 0)).rows() {
        let Some(event) = newest.next() else { break };
        let is_alike =
            |next: &&ClusterEvent| (next.at_ms, &next.kind) == (event.at_ms, &event.kind);
        let more = match std::iter::from_fn(|| newest.next_if(is_alike)).count() {
            0 => String::new(),
            count => format!("×{} ", count + 1),
        };
        let pieces = [
            (
                Tone::Dim,
                format!("{}  ", &clock::rfc3339(event.at_ms)[11..19]),
            ),
            (event_tone(event), format!("{:<16} ", event.kind)),
            (Tone::Strong, more),
            (Tone::Plain, event.message.clone()),
        ];
        canvas.line(line, &pieces);
    }
}
