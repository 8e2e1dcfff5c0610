//! The screens that are a list of rows, with what they show beside or below it.

use chronik_admin::v1::ClusterEvent;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Margin, Rect};

use super::canvas::{Canvas, Piece, border};
use super::chart::{self, Chart};
use super::table::{self, Table};
use crate::clock;
use crate::output::{Tone, plural};
use crate::tui::data::{Polled, Status};
use crate::tui::grid::Grid;
use crate::tui::keys::KeyCommand;
use crate::tui::screens::Screen;
use crate::tui::series::Unit;
use crate::tui::state::{Click, Scope, State};
use crate::tui::{metrics, topics};
use crate::views::events;

pub(super) const NO_TOPICS: &str = "No topics yet; press a to create one";
pub(super) const NO_GROUPS: &str = "No consumer groups";
const RAFT_LEGEND: &str = "L leader  f follower  l learner  c? candidate  x down";
/// Wider screens show the second panel beside the rows.
const WIDE: u16 = 130;
const METRICS_SECONDS: u64 = 3600;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let page = state.page();
    let fitted = state.grid().rows.len().min(999) as u16 + 3;
    let stack = |upper: u16| Layout::vertical([Length(upper), Fill(1)]).areas(area);
    let beside = |left: u16| Layout::horizontal([Length(left), Fill(1)]).areas(area);
    let below_rows = || stack(fitted.clamp(7, area.height * 2 / 3));
    let [rows, second] = match page.screen {
        Screen::Topic | Screen::Messages if area.width >= WIDE => beside(area.width - 62),
        Screen::Metrics if area.width >= WIDE => beside(62),
        Screen::Messages | Screen::Metrics => stack(area.height / 2),
        Screen::Raft if area.height < 30 => stack(area.height),
        Screen::Reassign if state.operations().is_empty() => stack(area.height),
        Screen::Raft
        | Screen::RaftGroup
        | Screen::Reassign
        | Screen::Topic
        | Screen::ConsumerGroup => below_rows(),
        _ => stack(area.height),
    };
    draw_rows(canvas, rows, state, &page.title());

    match (page.screen, &page.scope) {
        _ if second.is_empty() => {}
        (Screen::RaftGroup, Some(Scope::RaftGroup(name))) => {
            draw_events(canvas, second, state, "Events", Some(name))
        }
        (Screen::Raft, _) => {
            let name = state.selected_id().unwrap_or_default();
            draw_events(
                canvas,
                second,
                state,
                &format!("Events of {name}"),
                Some(&name),
            );
        }
        (Screen::Reassign, _) => {
            let inner = canvas.panel(second, "Operations", &[]);
            canvas.lines(inner.inner(Margin::new(1, 0)), &state.operations());
        }
        (Screen::Topic, _) => {
            draw_detail(
                canvas,
                second,
                state,
                "Settings (e)",
                &topics::settings(state),
                "No settings",
            );
            canvas.on_click(second, Click::Key(KeyCommand::Config));
        }
        (Screen::ConsumerGroup, _) => draw_detail(
            canvas,
            second,
            state,
            "Members (v)",
            &topics::members(state),
            "No members",
        ),
        (Screen::Metrics, _) => draw_metric(canvas, second, state),
        _ => draw_message(canvas, second, state),
    }

    // The browser reads from the leaders, and reports their failures itself.
    if state.is_stale() && state.data().at_ms > 0 && page.screen != Screen::Messages {
        canvas.fade(area);
    }
}

/// Draws the page's rows in a panel.
pub(super) fn draw_rows(canvas: &mut Canvas<'_>, area: Rect, state: &State, title: &str) {
    let page = state.page();
    let (grid, indices) = state.rows();
    let inner = canvas.panel(area, title, &describe_rows(state));
    let status = match page.screen {
        Screen::Groups => Some(state.observed().groups.status()),
        Screen::Config | Screen::ConsumerGroup | Screen::Transactions => Some(detail_status(state)),
        Screen::Messages => Some(
            state
                .browser
                .as_ref()
                .map_or(Status::Loading, |browser| browser.status()),
        ),
        _ => None,
    };

    let footnotes = match (page.screen, &state.browser) {
        (Screen::Raft, _) => vec![(Tone::Dim, RAFT_LEGEND.to_owned())],
        (_, Some(browser)) => browser.describe_progress(),
        _ => Vec::new(),
    };
    let footnotes: Vec<Piece> = footnotes
        .into_iter()
        .map(|(tone, note)| (tone, format!(" {note} ")))
        .collect();
    canvas.line(border(area, area.bottom() - 1), &footnotes);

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
    if matches!(status, Some(Status::Failed(_))) {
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

/// Shows why there are no rows: they are loading, their source is unreachable, or there are none. Without a status,
/// they come from the main poll.
pub(super) fn draw_absence(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    status: Option<Status<'_>>,
    empty: &str,
) {
    let main = match &state.failure {
        Some(why) => Status::Failed(why),
        None if state.data().at_ms == 0 => Status::Loading,
        None => Status::Current,
    };
    let lines = match (status.unwrap_or(main), main) {
        (Status::Failed(why), _) | (Status::Loading, Status::Failed(why)) => {
            // The overview gives the cause once, in its first panel.
            let details = if state.page().screen == Screen::Overview {
                None
            } else {
                Some((Tone::Plain, why.to_owned()))
            };
            let heading = if state.failure.is_some() {
                "Unreachable; retrying"
            } else {
                "The request failed; retrying"
            };
            [(Tone::Bad, heading.to_owned())]
                .into_iter()
                .chain(details)
                .collect()
        }
        (Status::Loading, _) if state.options.is_replay => {
            vec![(Tone::Dim, "Not in the recording".to_owned())]
        }
        (Status::Loading, _) => vec![(Tone::Accent, "Loading…".to_owned())],
        (Status::Current, _) => vec![(Tone::Dim, empty.to_owned())],
    };
    canvas.placeholder(area, &lines);
}

fn detail_status(state: &State) -> Status<'_> {
    state.detail().map_or(Status::Loading, Polled::status)
}

fn describe_empty(state: &State) -> &'static str {
    let is_filtered = state
        .browser
        .as_ref()
        .is_some_and(|browser| !browser.query().filter.is_empty());
    match state.page().screen {
        Screen::Topics | Screen::Partitions => NO_TOPICS,
        Screen::Groups => NO_GROUPS,
        Screen::Reassign => "No reassignment is in progress",
        Screen::Transactions => "No transaction is open",
        Screen::Events => "No events yet",
        Screen::ConsumerGroup => "No committed offsets",
        Screen::Messages if is_filtered => {
            "No message matches so far; g searches from the start, esc clears the filter"
        }
        Screen::Messages => "No messages here yet; new ones appear as they are produced",
        _ => "It no longer exists",
    }
}

/// Returns what a panel's title says about its rows.
fn describe_rows(state: &State) -> Vec<Piece> {
    let page = state.page();
    let mut notes = Vec::new();
    if !page.filter.is_empty() {
        notes.push((Tone::Warn, format!("filter: {}", page.filter)));
    }
    if page.only_problems {
        notes.push((Tone::Warn, "only problems (z)".to_owned()));
    }

    if let Some(Polled {
        value: Some(_),
        failure: Some(why),
    }) = state.detail()
    {
        notes.push((Tone::Bad, format!("STALE: {why}")));
    }

    match (page.screen, &page.scope, &state.browser) {
        (Screen::Topics, ..) => notes.extend(describe_missing_sizes(state)),
        (Screen::Groups, ..) => notes.extend(describe_missing_groups(state)),
        (Screen::Transactions, ..) => {
            if let Some(detail) = state.detail().and_then(|detail| detail.value.as_ref()) {
                notes.extend(describe_missing(&detail.transactions.unreachable_nodes));
            }
        }
        (Screen::Topic, Some(Scope::Topic(name)), _) => {
            let grid = topics::topic_grid(
                state.observed(),
                state.data().topic(name).into_iter().collect(),
            );
            notes.extend(summarize(&grid, &["size", "in", "out", "records"]));
        }
        (Screen::ConsumerGroup, Some(Scope::ConsumerGroup(name)), _) => {
            let group = state.groups().iter().filter(|group| group.group == *name);
            notes.extend(summarize(
                &topics::group_grid(state.observed(), group),
                &["state", "lag", "behind", "trend"],
            ));
        }
        (Screen::Messages, _, Some(browser)) => {
            notes.extend(browser.describe(state.is_following()))
        }
        _ => {}
    }

    notes
}

/// Returns some cells of a grid's only row, with their column names.
fn summarize(grid: &Grid, columns: &[&str]) -> Vec<Piece> {
    let cells = grid
        .rows
        .iter()
        .flat_map(|row| row.cells.iter().zip(&grid.columns));
    let cells = cells.filter(|(_, column)| columns.contains(&column.name.as_str()));
    cells
        .map(|(cell, column)| (cell.tone, format!("{} {}", column.name, cell.text)))
        .collect()
}

pub(super) fn describe_missing_sizes(state: &State) -> Vec<Piece> {
    describe_missing(&state.data().topics.unreachable_nodes)
}

pub(super) fn describe_missing_groups(state: &State) -> Vec<Piece> {
    match &state.observed().groups {
        Polled {
            value: Some(_),
            failure: Some(why),
        } => vec![(Tone::Bad, format!("STALE: {why}"))],
        Polled {
            value: Some(lags), ..
        } => describe_missing(&lags.unreachable_nodes),
        _ => Vec::new(),
    }
}

fn describe_missing(nodes: &[u64]) -> Vec<Piece> {
    if nodes.is_empty() {
        return Vec::new();
    }

    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    vec![(Tone::Dim, format!("without node {}", ids.join(", ")))]
}

fn draw_detail(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    title: &str,
    grid: &Grid,
    empty: &str,
) {
    let inner = canvas.panel(area, title, &[]);
    if grid.rows.is_empty() {
        return draw_absence(canvas, inner, state, Some(detail_status(state)), empty);
    }

    table::draw_static(canvas, inner, grid, |_| None);
    if let more @ 1.. = (grid.rows.len() + 1).saturating_sub(inner.height.into()) {
        canvas.caption(area, &[(Tone::Dim, format!(" {more} more "))]);
    }
    if matches!(detail_status(state), Status::Failed(_)) {
        canvas.fade(inner);
    }
}

fn draw_metric(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let history = &state.observed().history;
    let id = state.selected_id().unwrap_or_default();
    let inner = canvas.panel(area, if id.is_empty() { "Chart" } else { &id }, &[]);
    if let Some((metric, node)) = history
        .keys()
        .find(|(metric, node)| metrics::row_id(*metric, *node) == id)
    {
        let style = canvas
            .palette
            .series(u64::from(metric.unit() == Unit::Milliseconds));
        let chart = Chart {
            history,
            metric,
            node,
            max_seconds: METRICS_SECONDS,
            style,
        };
        chart::draw(canvas, inner.inner(Margin::new(1, 0)), &chart);
    }
}

fn draw_message(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let (Some(browser), Some(message)) = (&state.browser, state.selected_message()) else {
        canvas.panel(area, "Message", &[]);
        return;
    };

    let inner = canvas
        .panel(area, &message.title(), &[])
        .inner(Margin::new(1, 0));
    let lines = message.lines(browser.format(), inner.width.into(), inner.height.into());
    canvas.lines(inner, &lines);
    if lines.len() > inner.height.into() {
        canvas.caption(area, &[(Tone::Dim, " enter shows all of it ".to_owned())]);
    }
}

/// Lists events, newest first; events with the same kind and timestamp share a line.
pub(super) fn draw_events(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    title: &str,
    group: Option<&str>,
) {
    let inner = canvas.panel(area, title, &[(Tone::Dim, "UTC".to_owned())]);
    let mut newest = state
        .events()
        .rev()
        .filter(|event| group.is_none() || event.group.as_deref() == group)
        .peekable();
    if newest.peek().is_none() {
        return draw_absence(canvas, inner, state, None, "No events yet");
    }

    for line in inner.inner(Margin::new(1, 0)).rows() {
        let Some(event) = newest.next() else { break };
        let is_alike =
            |next: &&ClusterEvent| (next.at_ms, &next.kind) == (event.at_ms, &event.kind);
        let more = match std::iter::from_fn(|| newest.next_if(is_alike)).count() {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        let pieces = [
            (
                Tone::Dim,
                format!("{}  ", &clock::rfc3339(event.at_ms)[11..19]),
            ),
            (events::tone(&event.kind), format!("{:<22} ", event.kind)),
            (Tone::Plain, event.message.clone()),
            (Tone::Dim, more),
        ];
        canvas.line(line, &pieces);
    }
}
