//! What must agree between screens and between charts, and what must stay legible at 80 columns.

use std::collections::BTreeMap;

use chronik_admin::v1::ClusterEvent;

use super::fixture::{NOW_MS, Scenario, data, deliver, frame, page, press, text, with};
use crate::tui::data::Update;
use crate::tui::message::Message;
use crate::tui::screens::Screen;
use crate::tui::snapshot;
use crate::tui::state::{Event, State};

fn narrow_text(state: &State) -> String {
    snapshot::text(&frame(state, 80, 24))
}

#[test]
fn a_column_has_the_same_unit_on_every_screen() {
    let mut units = BTreeMap::new();
    for screen in [
        Screen::Topics,
        Screen::Groups,
        Screen::Clients,
        Screen::Nodes,
        Screen::Partitions,
        Screen::Topic,
        Screen::Node,
    ] {
        for scenario in [Scenario::Healthy, Scenario::Kafka] {
            let grid = page(scenario, screen).grid();
            let cells = grid
                .rows
                .iter()
                .flat_map(|row| grid.columns.iter().zip(&row.cells));
            for (column, cell) in cells.filter(|(_, cell)| cell.number.is_some()) {
                let unit = ["B/s", "/s", "B"]
                    .into_iter()
                    .find(|unit| cell.text.ends_with(*unit));
                let known = units.entry(column.name.clone()).or_insert(unit);
                assert_eq!(*known, unit, "{} in {screen:?}", column.name);
            }
        }
    }
}

/// On Kafka, only the records in have a history from before the dashboard started.
#[test]
fn neighbouring_charts_share_their_time_span() {
    let shown = narrow_text(&page(Scenario::Kafka, Screen::Overview));
    let spans: Vec<&str> = shown
        .split("└-")
        .skip(1)
        .filter_map(|rest| rest.split('─').next())
        .collect();
    assert!(spans.len() > 1, "{shown}");
    assert!(spans.iter().all(|span| *span == spans[0]), "{shown}");
}

#[test]
fn a_mark_does_not_cover_the_label_of_the_time_axis() {
    let mut state = page(Scenario::Healthy, Screen::Overview);
    let marks_before = narrow_text(&state).matches('▴').count();
    state.update(Event::Update(Update::Events(vec![ClusterEvent {
        at_ms: NOW_MS - 55_000,
        kind: "NODE_JOINED".to_owned(),
        ..ClusterEvent::default()
    }])));

    let shown = narrow_text(&state);
    assert_eq!(shown.matches("└-1m").count(), 4, "{shown}");
    assert_eq!(shown.matches('▴').count(), marks_before + 4, "{shown}");
}

#[test]
fn the_legend_of_the_map_counts_an_under_replicated_partition_with_a_new_leader() {
    let mut state = with(data(4, true), Screen::Overview);
    let mut later = data(4, false);
    later.at_ms += 1_000;
    later.topics[0].partitions[0].leader = Some(2);
    state.update(Event::Update(Update::Polled(Box::new(later))));

    let shown = text(&state);
    assert!(shown.contains("◆✖◇▲") && shown.contains("▲ 2 "), "{shown}");
}

#[test]
fn the_value_of_a_message_gets_half_of_a_narrow_screen() {
    let mut state = with(data(4, true), Screen::Topics);
    press(&mut state, "m");
    let value = format!(r#"{{"note":"{}"}}"#, "x".repeat(100));
    deliver(
        &mut state,
        vec![Message::sample(123_456, &[b'k'; 36], value.as_bytes())],
    );

    let shown = narrow_text(&state);
    let expected = format!(r#"{{"note":"{}"#, "x".repeat(29));
    assert!(shown.contains(&expected), "{shown}");
}
