//! The screens that are a list of rows, with what they show beside or below it.

use chronik_admin::v1::GroupLag;
use chronik_tui::canvas::{Piece, wrap};
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Margin, Rect};

use super::Canvas;
use super::panels::{self, SideList, fit_height};
use super::{chart, group, node, topic};
use crate::output::Tone;
use crate::tui::data::Status;
use crate::tui::focus::MAX_CLIENT_GROUPS;
use crate::tui::rows::{access, events, metrics, traffic};
use crate::tui::screens::Screen;
use crate::tui::state::{Scope, State};
use crate::views::clients::{KAFKA_NOTE, describe_sum, describe_total};

/// Wider screens show the second panel beside the rows.
const WIDE: u16 = 130;
/// The least height of what is shown below a list about its selected row.
const MIN_PREVIEW: u16 = 8;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let page = state.page();
    let cluster = state.cluster();
    if let (Screen::Topic, Some(Scope::Topic(name))) = (page.screen, &page.scope)
        && let Some(topic) = cluster.topic(name)
    {
        topic::draw(canvas, area, state, topic);
    } else if let (Screen::Node, Some(Scope::Node(id))) = (page.screen, &page.scope)
        && let Some(node) = cluster.node(*id)
    {
        node::draw(canvas, area, state, node);
    } else if let Some(Scope::ConsumerGroup(name)) = &page.scope
        && let Some(row) = find_group(state, name)
    {
        group::draw(canvas, area, state, row);
    } else {
        draw_list(canvas, area, state);
    }

    // The browser reads from the leaders, and reports their failures itself.
    if state.is_stale() && cluster.at_ms > 0 && page.screen != Screen::Messages {
        canvas.fade(area);
    }
}

fn find_group<'a>(state: &'a State, name: &str) -> Option<&'a GroupLag> {
    state
        .cluster()
        .groups
        .rows
        .iter()
        .find(|row| row.group == name)
}

fn draw_list(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let page = state.page();
    let area = match page.screen {
        Screen::Events => draw_reassignments(canvas, area, state),
        Screen::Reassign => draw_notes(canvas, area, &state.describe_operations()),
        Screen::Access => draw_notes(canvas, area, &access::describe_gaps(state)),
        Screen::Clients => draw_notes(canvas, area, &describe_clients(state)),
        _ => area,
    };

    let [rows, preview] = split_list(area, state);
    panels::draw_rows(canvas, rows, state, &page.title());
    if !preview.is_empty() {
        draw_preview(canvas, preview, state);
    }
}

/// Returns the area of the rows, and that of the selected row's preview. A small screen has a preview only if the rows
/// leave space for it.
fn split_list(area: Rect, state: &State) -> [Rect; 2] {
    let spare = area
        .height
        .saturating_sub(fit_height(state.grid().rows.len()));
    let preview_height = match state.page().screen {
        Screen::Messages if area.width >= WIDE => {
            return Layout::horizontal([Fill(1), Length(62)]).areas(area);
        }
        Screen::Messages | Screen::Metrics => area.height / 2,
        _ if state.selected_id().is_none() => 0,
        Screen::Nodes | Screen::Partition if spare >= MIN_PREVIEW => spare,
        Screen::Topics | Screen::Groups | Screen::Nodes | Screen::Raft
            if area.height >= 30 || spare >= MIN_PREVIEW =>
        {
            spare.clamp(area.height / 3, area.height / 2)
        }
        _ => 0,
    };
    Layout::vertical([Fill(1), Length(preview_height)]).areas(area)
}

fn draw_preview(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let page = state.page();
    match (
        page.screen,
        page.scope.clone().or_else(|| state.selected_link()),
    ) {
        (Screen::Metrics, _) => draw_metric(canvas, area, state),
        (_, Some(Scope::Topic(name))) => {
            if let Some(topic) = state.cluster().topic(&name) {
                topic::draw_summary(canvas, area, state, topic, &format!("Records into {name}"));
            }
        }
        (_, Some(Scope::ConsumerGroup(name))) => {
            if let Some(row) = find_group(state, &name) {
                group::draw_summary(canvas, area, state, row, &format!("Lag of {name}"));
            }
        }
        (_, Some(Scope::Node(id))) => node::draw_comparison(canvas, area, state, id),
        (_, Some(Scope::Partition(name))) => {
            panels::draw_events(
                canvas,
                area,
                state,
                &format!("Events of {name}"),
                Some(&name),
            );
        }
        (_, Some(Scope::Records { .. }) | None) => draw_message(canvas, area, state),
    }
}

/// Writes lines above a list, and returns the area below them.
fn draw_notes(canvas: &mut Canvas<'_>, area: Rect, notes: &[Piece]) -> Rect {
    let lines = wrap(notes, usize::from(area.width) - 2);
    let height = lines.len().min(usize::from(area.height) / 3) as u16;
    let [notes, rest] = Layout::vertical([Length(height), Fill(1)]).areas(area);
    canvas.lines(notes.inner(Margin::new(1, 0)), &lines);
    rest
}

/// Draws the running reassignments, if there are any, and returns the area below them.
fn draw_reassignments(canvas: &mut Canvas<'_>, area: Rect, state: &State) -> Rect {
    let grid = events::list_reassignments(state.cluster());
    if grid.rows.is_empty() {
        return area;
    }

    let area = draw_notes(canvas, area, &state.describe_operations());
    let height = fit_height(grid.rows.len()).min(area.height / 2);
    let [upper, rest] = Layout::vertical([Length(height), Fill(1)]).areas(area);
    let list = SideList {
        title: "Reassignments (v)",
        grid,
        status: Status::Current,
        empty: "",
    };
    panels::draw_side_list(canvas, upper, state, &list);
    rest
}

fn describe_clients(state: &State) -> Vec<Piece> {
    if state.cluster().admin.is_some() {
        let Some(list) = traffic::find_list(state) else {
            return Vec::new();
        };
        let mut notes = vec![(Tone::Dim, describe_total(list))];
        if list.remainder.is_some() {
            notes.push((
                Tone::Warn,
                format!("Not listed: {}", describe_sum(list.remainder.iter())),
            ));
        }
        return notes;
    }

    let mut notes = vec![(Tone::Dim, KAFKA_NOTE.to_owned())];
    let active = state
        .cluster()
        .groups
        .rows
        .iter()
        .filter(|row| row.members > 0)
        .count();
    if active > MAX_CLIENT_GROUPS {
        let line = format!(
            "These are the members of {MAX_CLIENT_GROUPS} of {active} groups; 3 lists all groups."
        );
        notes.push((Tone::Warn, line));
    }
    if let Status::Failed(why) = state.detail_status() {
        notes.push((Tone::Warn, format!("Producers are unknown: {why}")));
    }
    notes
}

fn draw_metric(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let name = state.selected_id().unwrap_or_default();
    let mut all = state.observed().charts.metrics();
    if let Some((_, metric, series)) =
        all.find(|(node, metric, _)| metrics::name_series(*metric, *node) == name)
    {
        chart::draw(canvas, area, state, &name, metric, Some(series));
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
    for (line, row) in lines.iter().zip(inner.rows()) {
        canvas.line(row, line);
    }
    if lines.len() > inner.height.into() {
        canvas.caption(area, &[(Tone::Dim, " enter shows all of it ".to_owned())]);
    }
}
