//! The overview: is the cluster well, are its consumers, and how busy is it.

use ratatui::layout::Constraint::{Fill, Length, Percentage};
use ratatui::layout::{Layout, Margin, Rect};

use super::Canvas;
use super::panels::{self, SideList, fit_height};
use super::{chart, map};
use crate::cluster::Part;
use crate::output::Tone;
use crate::tui::focus::OVERVIEW_ROWS;
use crate::tui::keys::KeyCommand;
use crate::tui::rows::{groups, topics};
use crate::tui::series::Metric;
use crate::tui::state::{Click, State};
use crate::tui::verdict;

const CHRONIK_CHARTS: [Metric; 4] = [
    Metric::BytesIn,
    Metric::BytesOut,
    Metric::ProduceP99,
    Metric::FetchP99,
];
/// The Kafka protocol tells neither bytes out nor latencies.
const KAFKA_CHARTS: [Metric; 4] = [
    Metric::RecordsIn,
    Metric::RecordsConsumed,
    Metric::ConsumerLag,
    Metric::UnderReplicated,
];
/// A lower body has shorter verdicts, and no panel for events.
const TALL: u16 = 32;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let is_tall = area.height >= TALL;
    let rest = draw_verdicts(canvas, area, state, is_tall);
    let cluster = state.cluster();

    // Lists get the height that they need, up to a limit, and the charts get the rest.
    let halves = Layout::horizontal([Percentage(if area.width < 120 { 60 } else { 50 }), Fill(1)]);
    let [_, map_column] = halves.areas(rest);
    let limit = if is_tall {
        rest.height / 4
    } else {
        rest.height / 3
    }
    .max(6);
    let map_height = map::needed_height(&state.observed().map, map_column.width);
    let nodes_height = fit_height(state.grid().rows.len())
        .max(map_height)
        .min(limit);
    let user_topics = cluster
        .topics
        .iter()
        .filter(|topic| !topic.is_internal)
        .count();
    let listed = user_topics
        .max(cluster.groups.rows.len())
        .clamp(2, OVERVIEW_ROWS);
    let news = state
        .observed()
        .events
        .len()
        .max(2 * state.observed().findings.len());
    let events_height = if is_tall {
        fit_height(news.saturating_sub(1)).min(rest.height / 6 + 1)
    } else {
        0
    };
    let heights = [
        Fill(1),
        Length(nodes_height),
        Length(fit_height(listed).min(limit)),
        Length(events_height),
    ];
    let [charts, nodes, lists, events] = Layout::vertical(heights).areas(rest);

    let metrics = if cluster.admin.is_some() {
        CHRONIK_CHARTS
    } else {
        KAFKA_CHARTS
    };
    chart::draw_metrics(canvas, charts, state, None, &metrics);
    canvas.on_click(charts, Click::Key(KeyCommand::Screen(8)));

    let [nodes, partitions] = halves.areas(nodes);
    panels::draw_rows(canvas, nodes, state, "Nodes");
    map::draw(canvas, partitions, state);

    let [topics, groups] = Layout::horizontal([Fill(1); 2]).areas(lists);
    draw_busiest(canvas, topics, state);
    draw_groups(canvas, groups, state);
    if is_tall {
        draw_findings_and_events(canvas, events, state);
    }

    if state.is_stale() && cluster.at_ms > 0 {
        canvas.fade(rest);
    }
}

/// Returns the area below the verdicts.
fn draw_verdicts(canvas: &mut Canvas<'_>, area: Rect, state: &State, is_tall: bool) -> Rect {
    let cluster = verdict::assess_cluster(state);
    let consumers = verdict::assess_consumers(state);
    // A small screen has one spare line, for the first verdict that needs it.
    let (cluster_lines, consumer_lines) = if is_tall {
        (2, 2)
    } else if cluster.needs_attention() {
        (2, 1)
    } else if consumers.needs_attention() {
        (1, 2)
    } else {
        (1, 1)
    };

    let rest = panels::draw_verdict(canvas, area, "Cluster", &cluster, cluster_lines);
    panels::draw_verdict(canvas, rest, "Consumers", &consumers, consumer_lines)
}

fn draw_busiest(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let observed = state.observed();
    let ranked = topics::rank_topics(&observed.cluster);
    let shown = &ranked[..ranked.len().min(area.height.saturating_sub(3).into())];
    let columns: &[&str] = match area.width {
        ..56 => &["topic", "rec in", "traffic"],
        56..76 => &["topic", "size", "rec in", "in", "traffic"],
        _ => &["topic", "size", "rec in", "in", "out", "traffic"],
    };

    let list = SideList {
        title: "Busiest topics",
        grid: topics::list_topics(observed, shown).narrowed(columns),
        status: observed.status(Part::Topics),
        empty: panels::NO_TOPICS,
    };
    panels::draw_side_list(canvas, area, state, &list);
    panels::draw_age(canvas, area, state, &[Part::Rates, Part::Sizes]);
    draw_count(canvas, area, shown.len(), ranked.len());
}

fn draw_groups(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let observed = state.observed();
    let ranked = groups::rank_groups(&observed.cluster);
    let shown = &ranked[..ranked.len().min(area.height.saturating_sub(3).into())];
    let columns: &[&str] = match area.width {
        ..56 => &["group", "status", "lag", "behind"],
        56..76 => &["group", "status", "lag", "behind", "history"],
        _ => &["group", "status", "members", "lag", "behind", "history"],
    };

    let list = SideList {
        title: "Consumer groups",
        grid: groups::list_groups(observed, shown).narrowed(columns),
        status: observed.status(Part::Groups),
        empty: panels::NO_GROUPS,
    };
    panels::draw_side_list(canvas, area, state, &list);
    panels::draw_age(canvas, area, state, &[Part::Groups]);
    draw_count(canvas, area, shown.len(), ranked.len());
}

fn draw_count(canvas: &mut Canvas<'_>, area: Rect, shown: usize, total: usize) {
    if shown < total {
        canvas.caption(area, &[(Tone::Dim, format!(" {shown} of {total} "))]);
    }
}

fn draw_findings_and_events(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let findings = &state.observed().findings;
    if findings.is_empty() {
        return panels::draw_events(canvas, area, state, "Recent events", None);
    }

    let [left, right] = Layout::horizontal([Fill(1); 2]).areas(area);
    panels::draw_events(canvas, right, state, "Recent events", None);

    let notes = [(Tone::Dim, "X explains".to_owned())];
    let inner = canvas
        .panel(left, "Findings", &notes)
        .inner(Margin::new(1, 0));
    let has_space = 2 * findings.len() <= usize::from(inner.height);
    let mut lines = Vec::new();
    for finding in findings {
        lines.push([
            (verdict::finding_tone(finding), "● ".to_owned()),
            (Tone::Plain, finding.message.clone()),
        ]);
        if has_space && !finding.advice.is_empty() {
            lines.push([
                (Tone::Dim, "  → ".to_owned()),
                (Tone::Dim, finding.advice.clone()),
            ]);
        }
    }
    for (pieces, line) in lines.iter().zip(inner.rows()) {
        canvas.line(line, pieces);
    }
    draw_count(canvas, left, inner.height.into(), findings.len());
    canvas.on_click(left, Click::Key(KeyCommand::Explain));
}
