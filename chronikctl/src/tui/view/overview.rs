//! The overview: is the cluster well, how busy is it, and which consumer groups are behind.

use std::cmp::Reverse;

use ratatui::layout::Constraint::{Fill, Length, Percentage};
use ratatui::layout::{Layout, Margin, Rect};

use super::canvas::{Canvas, border, skip};
use super::chart::{self, Chart};
use super::{map, pages, table};
use crate::output::Tone;
use crate::tui::keys::KeyCommand;
use crate::tui::screens::Screen;
use crate::tui::series::Metric;
use crate::tui::state::{Click, Scope, State};
use crate::tui::{topics, verdict};

/// The title for wide and for narrow panels, the charted metric, and one that is only quoted.
const CHARTS: [(&str, &str, Metric, Option<Metric>); 4] = [
    (
        "Throughput in",
        "In",
        Metric::BytesIn,
        Some(Metric::RecordsIn),
    ),
    ("Throughput out", "Out", Metric::BytesOut, None),
    (
        "Produce latency, p99",
        "Produce",
        Metric::ProduceP99,
        Some(Metric::ProduceP50),
    ),
    (
        "Fetch latency, p99",
        "Fetch",
        Metric::FetchP99,
        Some(Metric::FetchP50),
    ),
];
const CHART_SECONDS: u64 = 240;
/// Lower bodies have no panel for events.
const EVENTS_FROM: u16 = 30;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let has_events = area.height >= EVENTS_FROM;
    let health = if has_events { 4 } else { 3 };
    let [health, rest] = Layout::vertical([Length(health), Fill(1)]).areas(area);
    let nodes = state.grid().rows.len().min(99) as u16 + 3;
    let nodes = nodes.max(rest.height / 5).max(6).min(rest.height / 3);
    let listed = state
        .data()
        .topics
        .topics
        .len()
        .max(state.groups().len())
        .min(99) as u16
        + 3;

    let lists = listed
        .max(6)
        .min(rest.height * if has_events { 5 } else { 7 } / 21);
    let events = if has_events { rest.height / 6 + 1 } else { 0 };
    let [charts, nodes, lists, events] =
        Layout::vertical([Fill(1), Length(nodes), Length(lists), Length(events)]).areas(rest);
    draw_health(canvas, health, state);

    let areas: [Rect; 4] = if charts.height >= 16 {
        let columns = Layout::horizontal([Fill(1); 2]).areas::<2>(charts);
        let [[bytes_in, bytes_out], [produce, fetch]] =
            columns.map(|column| Layout::vertical([Fill(1); 2]).areas(column));
        [bytes_in, bytes_out, produce, fetch]
    } else {
        Layout::horizontal([Fill(1); 4]).areas(charts)
    };

    for (number, area) in areas.into_iter().enumerate() {
        draw_chart(canvas, area, state, number);
    }
    let share = if area.width < 120 { 64 } else { 50 };
    let [nodes, partitions] = Layout::horizontal([Percentage(share), Fill(1)]).areas(nodes);
    pages::draw_rows(canvas, nodes, state, "Nodes");
    map::draw(canvas, partitions, state);

    let [topics, groups] = Layout::horizontal([Fill(1); 2]).areas(lists);
    draw_busiest(canvas, topics, state);
    draw_lagging(canvas, groups, state);
    if has_events {
        pages::draw_events(canvas, events, state, "Recent events", None);
    }
    if state.is_stale() && state.data().at_ms > 0 {
        canvas.fade(rest);
    }
}

fn draw_health(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let verdict = verdict::assess(state);
    canvas.frame(area, verdict.tone);
    let title = if verdict.tone == Tone::Good {
        Tone::Strong
    } else {
        verdict.tone
    };
    canvas.line(
        border(area, area.y),
        &[(title, format!(" {} ", capitalize(&verdict.cause)))],
    );

    let mut lines = vec![(Tone::Plain, capitalize(&verdict.effect))];
    match verdict.next.as_str() {
        "" => lines.push((Tone::Dim, describe_cluster(state))),
        next => lines.push((Tone::Accent, format!("Next: {next}"))),
    }

    lines.retain(|(_, line)| !line.is_empty());
    canvas.lines(area.inner(Margin::new(2, 1)), &lines);
    canvas.on_click(area, Click::Key(KeyCommand::Explain));
}

fn capitalize(text: &str) -> String {
    let mut signs = text.chars();
    signs
        .next()
        .into_iter()
        .flat_map(char::to_uppercase)
        .chain(signs)
        .collect()
}

fn describe_cluster(state: &State) -> String {
    let cluster = &state.data().cluster;
    let statuses = cluster.nodes.iter().filter_map(|row| row.status.as_ref());
    let mut versions: Vec<&str> = statuses.map(|status| status.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();

    if versions.is_empty() {
        String::new()
    } else {
        format!(
            "Cluster {}, version {}",
            cluster.cluster_id,
            versions.join(" and ")
        )
    }
}

fn draw_chart(canvas: &mut Canvas<'_>, area: Rect, state: &State, number: usize) {
    let (long, short, metric, quoted) = CHARTS[number];
    let history = &state.observed().history;
    let newest = |metric: Metric| {
        if state.is_stale() {
            "-".to_owned()
        } else {
            metric.unit().format(history.newest(metric, None))
        }
    };

    let inner = canvas.panel(area, if area.width >= 36 { long } else { short }, &[]);
    let style = canvas.palette.series(number as u64);
    let value = format!(" {} ", newest(metric));
    let top = border(area, area.y);
    canvas.put(
        skip(top, top.width.saturating_sub(value.len() as u16)),
        &value,
        style.bold(),
    );

    match quoted {
        Some(Metric::RecordsIn) => canvas.caption(
            area,
            &[(
                Tone::Dim,
                format!(" records {} ", newest(Metric::RecordsIn)),
            )],
        ),
        Some(median) if area.width >= 36 => {
            canvas.caption(area, &[(Tone::Dim, format!(" p50 {} ", newest(median)))])
        }
        Some(_) => canvas.caption(area, &[(Tone::Dim, " p99 latency ".to_owned())]),
        None => {}
    }

    let chart = Chart {
        history,
        metric,
        node: None,
        max_seconds: CHART_SECONDS,
        style,
    };
    chart::draw(canvas, inner, &chart);
    canvas.on_click(area, Click::Key(KeyCommand::Screen(7)));
}

fn draw_busiest(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let observed = state.observed();
    let inner = canvas.panel(
        area,
        "Busiest topics",
        &pages::describe_missing_sizes(state),
    );
    let mut busiest: Vec<_> = observed
        .data
        .topics
        .topics
        .iter()
        .filter(|topic| !topic.internal)
        .collect();
    let count = busiest.len();
    busiest.sort_by_cached_key(|topic| {
        let rates = observed
            .trends
            .topic(&topic.topic_id)
            .and_then(|trend| trend.rates);
        let traffic = rates.map_or(0.0, |rates| rates.bytes_in + rates.bytes_out);
        Reverse((traffic as u64, topic.usage.map(|usage| usage.size_bytes)))
    });
    busiest.truncate(inner.height.saturating_sub(1).into());
    if busiest.is_empty() {
        return pages::draw_absence(canvas, inner, state, None, pages::NO_TOPICS);
    }

    canvas.caption(
        area,
        &[(Tone::Dim, format!(" {} of {count} ", busiest.len()))],
    );

    let columns: &[&str] = match area.width {
        ..56 => &["topic", "size", "in"],
        56..76 => &["topic", "size", "in", "out", "traffic"],
        _ => &["topic", "size", "in", "out", "records", "traffic"],
    };
    let grid = topics::topic_grid(observed, busiest).narrowed(columns);
    table::draw_static(canvas, inner, &grid, |row| {
        Some(Click::Open(Screen::Topic, Scope::Topic(row.id.to_string())))
    });
}

fn draw_lagging(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let polled = &state.observed().groups;
    let inner = canvas.panel(
        area,
        "Most lagging groups",
        &pages::describe_missing_groups(state),
    );
    let mut lagging: Vec<_> = state.groups().iter().collect();
    lagging.sort_by_key(|group| Reverse(group.lag));
    lagging.truncate(inner.height.saturating_sub(1).into());

    if lagging.is_empty() {
        return pages::draw_absence(
            canvas,
            inner,
            state,
            Some(polled.status()),
            pages::NO_GROUPS,
        );
    }

    canvas.caption(
        area,
        &[(
            Tone::Dim,
            format!(" {} of {} ", lagging.len(), state.groups().len()),
        )],
    );

    let columns: &[&str] = match area.width {
        ..56 => &["group", "lag", "trend"],
        56..76 => &["group", "lag", "behind", "trend", "history"],
        _ => &["group", "members", "lag", "behind", "trend", "history"],
    };
    let grid = topics::group_grid(state.observed(), lagging.into_iter()).narrowed(columns);
    table::draw_static(canvas, inner, &grid, |row| {
        Some(Click::Open(
            Screen::ConsumerGroup,
            Scope::ConsumerGroup(row.id.to_string()),
        ))
    });
    if polled.failure.is_some() {
        canvas.fade(inner);
    }
}
