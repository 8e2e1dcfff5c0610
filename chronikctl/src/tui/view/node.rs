//! A node's page: whether it can be restarted, its traffic and resources, and its busiest partitions and clients.

use ratatui::layout::Constraint::{Fill, Length, Percentage};
use ratatui::layout::{Layout, Rect};

use super::Canvas;
use super::chart;
use super::panels::{self, SideList, fit_height};
use crate::cluster::clients::Grouping;
use crate::cluster::{Node, NodeId, NodeState, Part};
use crate::output::{duration_ms, plural};
use crate::tui::data::Status;
use crate::tui::rows::{clients, nodes, traffic};
use crate::tui::series::Metric;
use crate::tui::state::State;
use crate::tui::verdict;

const MIN_CHART_HEIGHT: u16 = 8;
const CHRONIK_CHARTS: [Metric; 4] = [
    Metric::BytesIn,
    Metric::BytesOut,
    Metric::ProduceP99,
    Metric::Cpu,
];
const KAFKA_CHARTS: [Metric; 3] = [Metric::RecordsIn, Metric::Leaders, Metric::Size];

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State, node: &Node) {
    let [heading, rest] = Layout::vertical([Length(1), Fill(1)]).areas(area);
    canvas.heading(heading, &state.page().title(), &describe_node(state, node));
    let rest = if node.state == NodeState::Up {
        panels::draw_verdict(
            canvas,
            rest,
            "Restart",
            &verdict::assess_restart(state, node.id),
            2,
        )
    } else {
        panels::draw_verdict(canvas, rest, "State", &verdict::assess_lost_node(node), 2)
    };

    let resources = list_resources(state, node);
    let rows = resources
        .iter()
        .map(|list| list.grid.rows.len())
        .max()
        .unwrap_or(0);
    let resources_height = fit_height(rows.max(1)).min((rest.height / 3).max(6));
    let heights = [
        Length((rest.height / 3).max(6)),
        Length(resources_height),
        Fill(1),
    ];
    let [charts, middle, lists] = Layout::vertical(heights).areas(rest);
    draw_charts(canvas, charts, state, node.id);

    let widths = [Fill(8), Fill(7), Fill(5)];
    let areas = Layout::horizontal(&widths[..resources.len()]).split(middle);
    for (list, area) in resources.iter().zip(areas.iter()) {
        panels::draw_side_list(canvas, *area, state, list);
    }

    let [partitions, side] = Layout::horizontal([Percentage(60), Fill(1)]).areas(lists);
    panels::draw_rows(canvas, partitions, state, "Busiest partitions");
    panels::draw_side_list(
        canvas,
        side,
        state,
        &list_clients(state, node.id, side.width),
    );
}

/// The Kafka protocol tells only about consumers.
fn list_clients(state: &State, id: NodeId, width: u16) -> SideList<'_> {
    if state.cluster().admin.is_some() {
        return SideList {
            title: "Busiest clients",
            grid: traffic::list_clients(state, Grouping::Client)
                .narrowed(&["client", "in", "out", "requests"]),
            status: traffic::status(state),
            empty: "No client is connected",
        };
    }

    let columns: &[&str] = if width < 56 {
        &["group", "rec in"]
    } else {
        &["client", "group", "parts", "rec in", "lag"]
    };
    SideList {
        title: "Busiest consumers",
        grid: clients::list_members(state.cluster(), Some(id)).narrowed(columns),
        status: state.observed().status(Part::Groups),
        empty: "No group reads from it",
    }
}

/// Draws a row of charts for the selected node, and for as many of its neighbours as fit.
pub(super) fn draw_comparison(
    canvas: &mut Canvas<'_>,
    area: Rect,
    state: &State,
    selected: NodeId,
) {
    // Narrower charts have no space for the node in their titles.
    let rows = if area.width >= 140 {
        (area.height / MIN_CHART_HEIGHT).max(1)
    } else {
        1
    };
    let mut pages = state.cluster().nodes.chunks(rows.into());
    let Some(nodes) = pages.find(|nodes| nodes.iter().any(|node| node.id == selected)) else {
        return;
    };

    let areas = Layout::vertical(vec![Fill(1); nodes.len()]).split(area);
    for (node, area) in nodes.iter().zip(areas.iter()) {
        draw_charts(canvas, *area, state, node.id);
    }
}

fn draw_charts(canvas: &mut Canvas<'_>, area: Rect, state: &State, id: NodeId) {
    let metrics: &[Metric] = if state.cluster().admin.is_some() {
        &CHRONIK_CHARTS
    } else {
        &KAFKA_CHARTS
    };
    chart::draw_metrics(canvas, area, state, Some(id), metrics);
}

/// The Kafka protocol tells only about the disks.
fn list_resources<'a>(state: &'a State, node: &Node) -> Vec<SideList<'a>> {
    let disks = SideList {
        title: "Disks",
        grid: nodes::list_disks(node),
        status: match node.disks.known() {
            Some(_) => Status::Current,
            None => state.observed().status(Part::Sizes),
        },
        empty: "Unknown",
    };
    if state.cluster().admin.is_none() {
        return vec![disks];
    }

    let phases = SideList {
        title: "Latency by phase, 1m",
        grid: nodes::list_phases(state),
        status: state.detail_status(),
        empty: "No requests",
    };
    let pressure = SideList {
        title: "Host pressure",
        grid: nodes::list_pressure(state),
        status: state.detail_status(),
        empty: "Not reported by its kernel",
    };
    vec![phases, disks, pressure]
}

fn describe_node(state: &State, node: &Node) -> Vec<String> {
    let cluster = state.cluster();
    let mut facts: Vec<String> = node.address.iter().cloned().collect();
    if cluster.controller.get() == Some(node.id) {
        facts.push("controller".to_owned());
    }
    if let Some(leaders) = node.leaders.get()
        && let Some(replicas) = node.replicas.get()
    {
        facts.push(format!(
            "leads {leaders} of {}",
            plural(replicas, "replica")
        ));
    }
    facts.extend(node.rack.iter().map(|rack| format!("rack {rack}")));

    if let Some([_, newest]) = nodes::find_samples(state)
        && node.state == NodeState::Up
    {
        facts.push(format!("up {}", duration_ms(newest.uptime_ms)));
        facts.push(plural(newest.connections, "connection"));
    }
    facts
}
