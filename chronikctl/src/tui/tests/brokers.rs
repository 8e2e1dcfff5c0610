//! What differs between brokers and users: the sources of history, what is unknown, and what is polled.

use super::fixture::{NOW_MS, Scenario, data, frame, page, press, samples, text, with};
use crate::cluster::{Part, Reading};
use crate::output::Tone;
use crate::tui::action::{Choice, all_actions};
use crate::tui::data::{Past, Update};
use crate::tui::focus::Focus;
use crate::tui::screens::Screen;
use crate::tui::series::Metric;
use crate::tui::state::Event;
use crate::tui::view::Palette;

#[test]
fn a_stalled_group_shows_beside_healthy_on_every_tab() {
    for screen in Screen::NUMBERED {
        let shown = text(&page(Scenario::Kafka, screen));
        assert!(
            shown.starts_with(" HEALTHY   GROUP STALLED  local │ Kafka │ nodes 3/3"),
            "{shown}"
        );
    }

    let mut state = page(Scenario::Kafka, Screen::Overview);
    press(&mut state, ":problem billing\n\n");
    assert_eq!(state.page().title(), "Group billing");
}

#[test]
fn kafka_has_no_column_or_action_that_it_cannot_offer() {
    let state = page(Scenario::Kafka, Screen::Overview);
    let shown = text(&state);
    assert!(
        !shown.contains("CPU") && !shown.contains("latency"),
        "{shown}"
    );
    assert!(shown.contains("~234 KiB/s"), "{shown}");

    let actions: Vec<String> = all_actions(&state).iter().map(Choice::title).collect();
    assert_eq!(
        actions,
        [
            "create a topic…",
            "move leaders to their preferred replicas"
        ]
    );
}

#[test]
fn a_missing_right_is_named_once_and_its_values_are_neither_zero_nor_green() {
    let state = page(Scenario::Denied, Screen::Overview);
    let shown = text(&state);
    assert_eq!(
        shown.matches("Describe on the cluster").count(),
        1,
        "{shown}"
    );
    assert!(
        !shown.contains("0 B") && !shown.contains("No consumer groups"),
        "{shown}"
    );

    let green = Palette { is_coloured: true }.style(Tone::Good).fg;
    assert_ne!(Some(frame(&state, 120, 40)[(1, 0)].bg), green);
}

#[test]
fn charts_open_with_the_history_of_all_nodes() {
    let mut state = with(data(4, true), Screen::Overview);
    let nodes = vec![samples(1, 3_600), samples(2, 3_600), samples(3, 60)];
    state.update(Event::Update(Update::Past(Past::Samples {
        at_ms: NOW_MS,
        nodes,
    })));

    let series = state
        .observed()
        .charts
        .metric(None, Metric::BytesIn)
        .unwrap();
    assert_eq!(series.newest(), Reading::Measured(3_000.0));
    assert!(text(&state).contains("-10m"));
    press(&mut state, "w");
    assert!(text(&state).contains("-60m"));
}

#[test]
fn the_lag_chart_of_a_group_outlives_its_coordinator() {
    let mut state = page(Scenario::Kafka, Screen::Groups);
    let mut returned = state.cluster().clone();
    let mut missing = returned.clone();
    missing.at_ms += 5_000;
    missing.groups.rows.clear();
    returned.at_ms += 10_000;
    for cluster in [missing, returned] {
        state.update(Event::Update(Update::Polled(Box::new(cluster))));
    }

    assert_eq!(
        state.observed().charts.group("billing").unwrap().span_ms(),
        70_000
    );
}

#[test]
fn brackets_step_through_the_marks() {
    let mut state = page(Scenario::DeadNode, Screen::Overview);
    press(&mut state, "[[");
    let shown = text(&state);
    assert!(
        shown.contains("▴ 18:55:35 node 3 is unreachable, and 1 more"),
        "{shown}"
    );

    press(&mut state, "]");
    assert!(state.selected_mark().is_none());
}

#[test]
fn only_what_is_on_screen_is_polled_and_no_idle_partition_is_woken() {
    let mut cluster = data(3, true);
    cluster.topics[0].partitions[1].records_per_second = Reading::Measured(0.0);
    let mut state = with(cluster.clone(), Screen::Overview);
    let overview = Focus::of(&state);
    assert!(!overview.want.has(Part::Raft) && overview.subject.is_none());

    press(&mut state, "2\n");
    let topic = Focus::of(&state);
    assert!(topic.is_urgent_after(&overview));
    assert_eq!(topic.want.visible_topics, ["orders"]);
    assert_eq!(topic.want.clients.topic, "orders");
    assert!(topic.written.is_empty());

    // Without the admin API, the partitions are asked for their producers.
    cluster.admin = None;
    state.update(Event::Update(Update::Polled(Box::new(cluster))));
    assert_eq!(Focus::of(&state).written["orders"], [0, 2].into());
}

#[test]
fn a_restart_is_not_called_safe_before_every_raft_group_is_loaded() {
    let mut cluster = data(3, true);
    cluster.admin.as_mut().unwrap().raft.groups.clear();
    let mut state = with(cluster, Screen::Nodes);
    press(&mut state, "\n");
    assert!(
        text(&state).contains("Restart    UNKNOWN"),
        "{}",
        text(&state)
    );

    state.update(Event::Update(Update::Polled(Box::new(data(3, true)))));
    assert!(text(&state).contains("Restart    SAFE"), "{}", text(&state));
}
