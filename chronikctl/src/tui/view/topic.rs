//! A topic's page: its traffic, its partitions, who reads and writes it, and the settings that it overrides.

use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};

use super::Canvas;
use super::chart;
use super::panels::{self, SideList, fit_height};
use crate::cluster::{Part, Topic};
use crate::output::{Tone, plural};
use crate::tui::data::Status;
use crate::tui::keys::KeyCommand;
use crate::tui::rows::{clients, groups, topics, traffic};
use crate::tui::series::{Metric, Unit, format_reading};
use crate::tui::state::{Click, State};

/// A wider page has the groups and producers beside the partitions.
const WIDE: u16 = 140;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State, topic: &Topic) {
    let readers = SideList {
        title: "Groups",
        grid: groups::list_topic_groups(state.cluster(), &topic.name),
        status: state.observed().status(Part::Groups),
        empty: "No group reads it",
    };
    let writers = list_writers(state);

    let [heading, body] = Layout::vertical([Length(1), Fill(1)]).areas(area);
    canvas.heading(heading, &state.page().title(), &describe_topic(topic));
    // The chart grows into the space that the lists do not need.
    let spare = body
        .height
        .saturating_sub(fit_height(topic.partitions.len()) + fit_height(2));
    let summary_height = spare.min(body.height * 2 / 5).max(body.height / 4).max(6);
    let [summary, rest] = Layout::vertical([Length(summary_height), Fill(1)]).areas(body);
    draw_summary(canvas, summary, state, topic, "Records in");

    let [partitions, groups, producers] = if area.width >= WIDE {
        let [partitions, side] = split(rest);
        let [groups, producers] = Layout::vertical([Fill(1); 2]).areas(side);
        [partitions, groups, producers]
    } else {
        let listed = readers.grid.rows.len().max(writers.grid.rows.len()).max(1);
        let height = fit_height(listed).min((rest.height / 3).max(5));
        let [partitions, below] = Layout::vertical([Fill(1), Length(height)]).areas(rest);
        let [groups, producers] = split(below);
        [partitions, groups, producers]
    };
    panels::draw_rows(canvas, partitions, state, "Partitions");
    panels::draw_side_list(canvas, groups, state, &readers);
    panels::draw_side_list(canvas, producers, state, &writers);
}

fn list_writers(state: &State) -> SideList<'_> {
    if state.cluster().admin.is_some() {
        let is_incomplete = traffic::find_list(state).is_some_and(|list| list.may_lack_traffic);
        return SideList {
            title: if is_incomplete {
                "Producers (may be incomplete)"
            } else {
                "Producers"
            },
            grid: traffic::list_producers(state).narrowed(&["client", "in", "batch", "last write"]),
            status: traffic::status(state),
            empty: "None is writing",
        };
    }

    SideList {
        title: "Idempotent producers",
        grid: clients::list_producers(state).narrowed(&["client", "parts", "last write"]),
        status: state.detail_status(),
        empty: "None is writing",
    }
}

/// Draws a topic's traffic beside the settings that it overrides.
pub(super) fn draw_summary(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    topic: &Topic,
    title: &str,
) {
    let [left, right] = split(area);
    chart::draw(
        canvas,
        left,
        state,
        title,
        Metric::RecordsIn,
        state.observed().charts.topic(&topic.name),
    );

    let mut rates = Vec::new();
    for (direction, rate) in [("in", topic.rates.bytes_in), ("out", topic.rates.bytes_out)] {
        if rate.known().is_some() {
            rates.push((
                Tone::Dim,
                format!(
                    " {direction} {} ",
                    format_reading(Unit::BytesPerSecond, rate)
                ),
            ));
        }
    }
    canvas.caption(left, &rates);

    let status = match state.observed().status(Part::Configs) {
        _ if topic.config.known().is_some() => Status::Current,
        Status::Current => Status::Loading,
        status => status,
    };
    let overrides = SideList {
        title: "Overrides (e)",
        grid: topics::list_overrides(topic),
        status,
        empty: "All settings are defaults",
    };
    panels::draw_side_list(canvas, right, state, &overrides);
    canvas.on_click(right, Click::Key(KeyCommand::Config));
}

fn split(area: Rect) -> [Rect; 2] {
    Layout::horizontal([Fill(1), Length((area.width / 3).max(36))]).areas(area)
}

fn describe_topic(topic: &Topic) -> Vec<String> {
    let mut facts = vec![
        plural(topic.partitions.len() as u64, "partition"),
        plural(topic.replication_factor() as u64, "replica"),
    ];
    if let Some(config) = topic.config.known() {
        facts.push(format!("min ISR {}", config.min_insync_replicas));
    }
    if topic.size_bytes.known().is_some() {
        facts.push(format_reading(
            Unit::Bytes,
            topic.size_bytes.map(|bytes| bytes as f64),
        ));
    }
    if let Some(bytes @ 1..) = topic.remote_bytes.get() {
        facts.push(format!(
            "{} in the bucket",
            Unit::Bytes.format(bytes as f64)
        ));
    }
    facts
}
