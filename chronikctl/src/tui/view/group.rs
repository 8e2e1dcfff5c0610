//! A consumer group's page: its verdict, its lag over time, and its partitions by member.

use chronik_admin::v1::GroupLag;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};

use super::Canvas;
use super::chart;
use super::panels::{self, fit_height};
use crate::output::{Tone, plural};
use crate::tui::series::{Metric, Unit};
use crate::tui::state::State;
use crate::tui::verdict;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State, row: &GroupLag) {
    let spare = area
        .height
        .saturating_sub(1 + fit_height(state.grid().rows.len()));
    let summary_height = spare.clamp((area.height / 3).max(9), (area.height / 2).max(11));
    let [heading, summary, partitions] =
        Layout::vertical([Length(1), Length(summary_height), Fill(1)]).areas(area);

    let facts = [
        row.state.clone(),
        plural(row.members, "member"),
        plural(row.partitions, "partition"),
        format!("coordinator {}", row.coordinator),
    ];
    canvas.heading(heading, &state.page().title(), &facts);
    draw_summary(canvas, summary, state, row, "Lag");
    panels::draw_rows(canvas, partitions, state, "Partitions by member");
}

/// Draws a group's verdict above the chart of its lag.
pub(super) fn draw_summary(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    row: &GroupLag,
    title: &str,
) {
    let observed = state.observed();
    let verdict = verdict::assess_group(observed, row);
    let rest = panels::draw_verdict(
        canvas,
        area,
        "Verdict",
        &verdict,
        area.height.saturating_sub(6).min(5),
    );
    chart::draw(
        canvas,
        rest,
        state,
        title,
        Metric::ConsumerLag,
        observed.charts.group(&row.group),
    );

    if let Some(verdict) = &row.verdict
        && let Some(produced) = verdict.produced_per_second
        && let Some(consumed) = verdict.consumed_per_second
    {
        let rates = format!(
            " in {}, consumed {} ",
            Unit::PerSecond.format(produced),
            Unit::PerSecond.format(consumed)
        );
        canvas.caption(rest, &[(Tone::Dim, rates)]);
    }
}
