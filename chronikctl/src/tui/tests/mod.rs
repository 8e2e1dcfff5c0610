//! Scripts of updates and key presses, and the resulting frames.

mod bench;
mod brokers;
mod fixture;
mod frames;
mod layout;

use std::time::Duration;

use chronik_admin::v1::{OperationList, ReassignmentProgress};
use proptest::prelude::*;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::Rect;
use ratatui::style::Color;

use super::action::{Action, Choice};
use super::data::Update;
use super::message::Message;
use super::overlay::Overlay;
use super::replay::ReplayControl;
use super::screens::Screen;
use super::state::{Effect, Event, State};
use super::view::{self, Palette};
use super::{form, snapshot, svg};
use crate::cluster::{Cluster, Part, Unavailable, Why};
use crate::output::Tone;
use crate::records::LogPosition;
use fixture::{
    NOW_MS, Scenario, copied, data, deliver, frame, operations, page, press, started, text, with,
};

/// Returns the command of the one plan that was requested.
fn requested(effects: &[Effect]) -> String {
    match effects {
        [Effect::Plan(action)] => action.command("chronikctl"),
        _ => panic!("{effects:?}"),
    }
}

/// Clicks on the first occurrence of a text.
fn click(state: &mut State, wanted: &str) {
    let mut buffer = Buffer::empty(Rect::new(0, 0, 120, 40));
    let targets = view::render(&mut buffer, state, Palette::default());
    let shown = snapshot::text(&buffer);
    let mut lines = shown.lines().zip(0..);
    let found = lines.find_map(|(line, y)| Some((line[..line.find(wanted)?].chars().count(), y)));
    let (x, y) = found.unwrap_or_else(|| panic!("{shown}"));
    state.update(Event::Click(targets.find(x as u16, y).unwrap()));
}

#[test]
fn stale_data_never_looks_healthy() {
    let green = Palette { is_coloured: true }.style(Tone::Good).fg;
    let failure = Event::Update(Update::Failed("connection refused".to_owned()));
    // A poll that hangs reports no failure.
    for (event, word) in [
        (failure, " UNREACHABLE "),
        (Event::Tick(NOW_MS + 60_000), " STALE "),
    ] {
        let mut state = page(Scenario::Healthy, Screen::Overview);
        assert!(text(&state).starts_with(" HEALTHY  local │ Chronik │ nodes 3/3"));
        state.update(event);
        for key in "123456789".chars() {
            press(&mut state, &key.to_string());
            let buffer = frame(&state, 120, 40);
            let shown = snapshot::text(&buffer);
            assert!(
                shown.starts_with(word) && shown.contains("nodes ?/3"),
                "{shown}"
            );
            assert!(
                !shown.contains("HEALTHY") && !shown.contains("ready"),
                "{shown}"
            );
            let mut colours = buffer.content.iter().flat_map(|cell| [cell.fg, cell.bg]);
            assert!(colours.all(|colour| Some(colour) != green), "{shown}");
        }

        let fresh = Cluster {
            at_ms: state.now_ms,
            ..data(6, true)
        };
        state.update(Event::Update(Update::Polled(Box::new(fresh))));
        assert!(text(&state).starts_with(" HEALTHY "));
    }
}

#[test]
fn loading_empty_and_unreachable_are_different_displays() {
    let mut state = started(Screen::Topics);
    assert!(text(&state).starts_with(" CONNECTING ") && text(&state).contains("Loading…"));
    state.update(Event::Update(Update::Failed(
        "connection refused".to_owned(),
    )));
    assert!(text(&state).contains("Unreachable; retrying") && !text(&state).contains("Loading"));

    let mut empty = data(0, true);
    empty.topics.clear();
    empty.loaded_at_ms.remove(&Part::Groups);
    state.update(Event::Update(Update::Polled(Box::new(empty.clone()))));
    assert!(text(&state).contains("No topics yet"));

    press(&mut state, "3");
    assert!(text(&state).contains("Loading…"));
    empty.unavailable.push(Unavailable {
        part: Part::Groups,
        why: Why::Unreachable,
        message: "no coordinator".to_owned(),
    });
    state.update(Event::Update(Update::Polled(Box::new(empty))));
    assert!(text(&state).contains("no coordinator"));
    state.update(Event::Update(Update::Polled(Box::new(data(0, true)))));
    assert!(text(&state).contains("No consumer groups"));
}

#[test]
fn the_map_shows_a_failover_for_ten_seconds_and_any_number_of_partitions() {
    let mut state = with(data(4, true), Screen::Overview);
    assert!(text(&state).contains("orders ▮▮◇▮"), "{}", text(&state));
    for (after_ms, expected) in [(1_000, "orders ◆✖◇▲"), (11_000, "orders ▲✖◇▲")] {
        let mut later = data(4, false);
        later.at_ms += after_ms;
        later.topics[0].partitions[0].leader = Some(2);
        state.update(Event::Update(Update::Polled(Box::new(later))));
        assert!(text(&state).contains(expected), "{}", text(&state));
    }

    press(&mut state, "v");
    assert!(text(&state).contains("orders 2✖12"), "{}", text(&state));
    let large = text(&with(data(10_000, false), Screen::Overview));
    assert!(
        large.contains("▲ ×") && large.contains("orders ✖▲▲"),
        "{large}"
    );
}

#[test]
fn every_screen_has_one_selection_and_works_without_colour() {
    for screen in Screen::NUMBERED {
        let state = page(Scenario::Rebalance, screen);
        for (width, height) in [(80, 24), (120, 40), (300, 90)] {
            let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
            view::render(&mut buffer, &state, Palette::default());
            let text = snapshot::text(&buffer);
            assert_eq!(text.matches('▸').count(), 1, "{text}");
            assert!(text.lines().last().unwrap().contains("? help"), "{text}");
            let mut colours = buffer.content.iter().flat_map(|cell| [cell.fg, cell.bg]);
            assert!(colours.all(|colour| colour == Color::Reset));
        }
    }

    let small = snapshot::text(&frame(&with(data(4, true), Screen::Raft), 79, 24));
    assert!(small.starts_with("terminal too small: 80x24 is required"));
}

#[test]
fn clicks_switch_screens_select_sort_and_open() {
    let mut state = page(Scenario::Healthy, Screen::Overview);
    click(&mut state, "billing");
    assert_eq!(state.page().title(), "Group billing");
    click(&mut state, "3 Groups");
    click(&mut state, "billing");
    assert_eq!(state.selected_id().as_deref(), Some("billing"));
    click(&mut state, "LAG");
    assert_eq!(state.rows().1, [1, 0]);
    click(&mut state, "billing");
    assert_eq!(state.page().title(), "Group billing");
}

#[test]
fn the_browser_follows_pauses_and_stays_bounded() {
    let mut state = with(data(4, true), Screen::Topics);
    let is_request = |effects: &[Effect], is_tail| matches!(effects, [Effect::ReadMessages(it)] if it.is_tail == is_tail);
    assert!(is_request(&press(&mut state, "m"), true));
    let huge = vec![b'x'; 10 << 20];
    for round in 0..20 {
        let value: &[u8] = if round < 10 { b"small" } else { &huge };
        let count = if round < 10 { 500 } else { 64 };
        let messages = (0..count).map(|at| Message::sample(round * 500 + at, b"k", value));
        assert!(is_request(&deliver(&mut state, messages.collect()), true));
        assert!(state.grid().rows.len() <= if round < 17 { 2000 } else { 400 });
    }
    assert_eq!(state.selected_id().as_deref(), Some("0 9563"));
    // Moving up stops following; reading stops a little further on, and the selected message stays.
    press(&mut state, "k");
    let messages = (0..150).map(|at| Message::sample(10_000 + at, b"k", b"v"));
    assert_eq!(deliver(&mut state, messages.collect()), []);
    assert_eq!(state.selected_id().as_deref(), Some("0 9562"));
    assert!(
        text(&state).contains("10.0 MiB; the first 64.0 KiB are shown"),
        "{}",
        text(&state)
    );

    let generation = state.browser.as_ref().unwrap().query().generation;
    assert_eq!(press(&mut state, "osoon\n"), []);
    assert!(text(&state).contains("is not a position"));
    let effects = press(&mut state, "\x08\x08\x08\x0842\t3\n");
    let [Effect::ReadMessages(request)] = effects.as_slice() else {
        panic!("{effects:?}")
    };
    assert_eq!(
        (request.query.from, request.query.partition),
        (Some(LogPosition::Offset(42)), Some(3))
    );
    // A page of the previous query is dropped.
    state.update(Event::Messages(generation, Err("late".to_owned())));
    assert!(text(&state).contains("Loading…"), "{}", text(&state));
}

#[test]
fn marked_messages_are_resent_through_the_command_line() {
    let mut state = with(data(4, true), Screen::Topics);
    press(&mut state, "m");
    deliver(
        &mut state,
        (0..5).map(|at| Message::sample(at, b"k", b"v")).collect(),
    );
    press(&mut state, "xkxkxxkx");
    assert!(text(&state).contains("3 marked"), "{}", text(&state));

    // An empty target is refused.
    assert_eq!(press(&mut state, "a\n\n"), []);
    let mut effects = press(&mut state, "retries\n");
    let command = requested(&effects);
    assert!(command.contains("--records=0:1,0:3-4"), "{command}");
    assert!(command.contains("--resend-to=retries"), "{command}");
    assert!(command.contains("--topic-id="), "{command}");

    let Some(Effect::Plan(action)) = effects.pop() else {
        panic!("no plan was requested");
    };
    planned(&mut state, (action, Ok(Vec::new())));
    press(&mut state, "y");
    assert!(!text(&state).contains("3 marked"), "{}", text(&state));
}

#[test]
fn marks_outlast_a_jump_but_not_their_topic() {
    let mut state = with(data(4, true), Screen::Topics);
    press(&mut state, "m");
    deliver(&mut state, vec![Message::sample(0, b"k", b"v")]);
    press(&mut state, "xg");
    deliver(&mut state, vec![Message::sample(0, b"k", b"v")]);
    assert!(text(&state).contains("1 marked"), "{}", text(&state));

    press(&mut state, "g");
    let browser = state.browser.as_mut().unwrap();
    let page = super::browser::MessagePage {
        topic_id: uuid::Uuid::from_u128(7),
        ..Default::default()
    };
    browser.receive(browser.query().generation, Ok(page));
    assert_eq!(browser.marked_records().range_count(), 0);
}

#[test]
fn names_and_records_cannot_control_the_terminal_or_break_the_image() {
    let hostile = "\x1b]0;owned\x07\x1b[2J\u{9b}</text>&";
    let mut state = with(data(4, true), Screen::Topics);
    state.options.context = hostile.to_owned();
    press(&mut state, "m");
    deliver(
        &mut state,
        vec![Message::sample(0, hostile.as_bytes(), hostile.as_bytes())],
    );

    for keys in ["", "\n", "v", "v"] {
        press(&mut state, keys);
        let buffer = frame(&state, 160, 48);
        assert!(
            !buffer
                .content
                .iter()
                .any(|cell| cell.symbol().contains(char::is_control))
        );
        assert!(snapshot::text(&buffer).contains(r"\u001b]0;owned\u0007"));
        assert!(svg::render(&buffer).contains("&lt;/text&gt;&amp;"));
    }
}

#[test]
fn topics_and_groups_are_changed_by_their_equivalent_commands() {
    for (screen, keys, expected) in [
        (
            Screen::Topics,
            ":create a\nevents\t6\t\tretention.ms=1d\n",
            "topic create events --partitions 6 --config retention.ms=1d",
        ),
        (
            Screen::Topics,
            ":create a\n--yes\n",
            "topic create -- --yes",
        ),
        (
            Screen::Topics,
            "aj\n12\n",
            "topic add-partitions orders --total 12",
        ),
        (Screen::Topic, "ajj\n", "topic delete orders"),
        (
            Screen::Config,
            "\n\x08\x087d\n",
            "topic alter orders --set retention.ms=7d",
        ),
        (
            Screen::Config,
            "\n\x08\x08\n",
            "topic alter orders --reset retention.ms",
        ),
        (
            Screen::Groups,
            "a\n10m\torders\n",
            "group seek audit --to 10m --topic orders",
        ),
        (Screen::ConsumerGroup, "aj\n", "group delete billing"),
        (Screen::Transactions, "a\n", "txn abort payments-1"),
    ] {
        let mut state = page(Scenario::Healthy, screen);
        assert_eq!(
            requested(&press(&mut state, keys)),
            format!("chronikctl {expected}")
        );
    }

    // Input that the command or the cluster rejects stays in the form.
    let mut state = page(Scenario::Healthy, Screen::Topics);
    assert_eq!(press(&mut state, "aj\nx\n"), []);
    assert!(
        text(&state).contains("invalid value 'x'"),
        "{}",
        text(&state)
    );

    let Some(Effect::Plan(action)) = press(&mut state, "\x082\n").pop() else {
        panic!()
    };

    state.update(Event::Planned(action, Err("it has 4 already".to_owned())));
    assert!(text(&state).contains("it has 4 already") && text(&state).contains("2_"));
    assert_eq!(
        press(&mut state, "\x1bc\n"),
        [Effect::SwitchContext("prod".to_owned())]
    );
}

#[test]
fn every_action_is_a_valid_command() {
    for screen in [
        Screen::Partition,
        Screen::Reassign,
        Screen::Topics,
        Screen::Groups,
    ] {
        for choice in crate::tui::action::all_actions(&page(Scenario::Rebalance, screen)) {
            let Choice::Act(action @ Action::Command { .. }) = choice else {
                continue;
            };
            form::parse(action.arguments()).unwrap();
        }
    }
}

#[test]
fn the_raft_matrix_shows_each_role_as_a_letter() {
    let state = with(data(2, false), Screen::Raft);
    let text = text(&state);
    let row = |name: &str| {
        let line = text
            .lines()
            .find(|line| line.contains(name))
            .unwrap()
            .trim_matches('│');
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };

    assert_eq!(
        row("orders/0"),
        "▸orders/0 7 L f x 40 1m01s UNDER_REPLICATED"
    );
    assert_eq!(row("orders/1"), "orders/1 7 f f x - - LEADERLESS");
}

#[test]
fn rows_are_filtered_drilled_into_and_left_again() {
    let mut state = with(data(20, false), Screen::Partitions);
    press(&mut state, "/orders/1");
    assert!(matches!(state.overlay, Some(Overlay::Filter)));
    assert!(text(&state).contains("11 of 20 rows"));

    press(&mut state, "\n");
    assert_eq!(state.overlay, None);
    press(&mut state, "j\n");
    assert_eq!(state.page().title(), "Partition orders/10");
    assert!(text(&state).contains("UNREACHABLE"));

    press(&mut state, "j\n");
    assert_eq!(state.page().title(), "Node 2");
    press(&mut state, "\x1b\x1b");
    assert_eq!(state.selected_id().as_deref(), Some("orders/10"));

    press(&mut state, "\x1b");
    assert!(text(&state).contains("/20 "));
    press(&mut state, "z/leader=none\n");
    assert!(text(&state).contains("1 of 20 rows"));
}

#[test]
fn a_selection_follows_its_row_and_lost_nodes_stay() {
    let mut state = with(data(4, true), Screen::Overview);
    press(&mut state, "G");
    assert_eq!(state.selected_id().as_deref(), Some("node 3"));
    let mut without = data(4, true);
    without.at_ms += 12_000;
    without.nodes.remove(0);
    without.nodes.remove(1);
    state.update(Event::Update(Update::Polled(Box::new(without))));
    assert_eq!(state.selected_id().as_deref(), Some("node 3"));
    assert!(text(&state).contains("gone for 12.0s"));
}

#[test]
fn a_frozen_view_is_unchanged_while_polling_continues() {
    let mut state = with(data(4, true), Screen::Raft);
    press(&mut state, "f");
    let mut newer = data(4, false);
    newer.at_ms += 3_000;
    state.update(Event::Tick(NOW_MS + 3_000));
    state.update(Event::Update(Update::Polled(Box::new(newer))));

    let frozen = text(&state);
    assert!(
        frozen.contains("[FROZEN 3.0s]") && !frozen.contains("LEADERLESS"),
        "{frozen}"
    );

    // Frozen rows are still filtered.
    press(&mut state, "/orders/3\n");
    assert!(text(&state).contains("1 of 4 rows"));
    press(&mut state, "\x1bf");
    assert!(text(&state).contains("LEADERLESS"));

    state.update(Event::Update(Update::Failed(
        "no node is reachable".to_owned(),
    )));
    let failed = text(&state);
    assert!(
        failed.contains("no node responds: no node is reachable") && failed.contains("orders/3")
    );
}

/// Delivers a plan that the view is waiting for.
fn planned(state: &mut State, (action, plan): (Action, Result<Vec<(Tone, String)>, String>)) {
    state.overlay = Some(Overlay::Waiting(action.clone(), None));
    state.update(Event::Planned(action, plan));
}

#[test]
fn the_selected_client_gets_a_quota() {
    for (scenario, entity) in [
        (Scenario::Healthy, "--user=User:alice --client-id=checkout"),
        (Scenario::Kafka, "--client-id=audit-1"),
    ] {
        let mut state = page(scenario, Screen::Clients);
        assert_eq!(
            requested(&press(&mut state, "a1MiB/s\n")),
            format!("chronikctl quota set {entity} producer_byte_rate=1MiB/s")
        );
    }
}

#[test]
fn clients_that_were_polled_for_another_view_are_not_shown() {
    let mut state = page(Scenario::Healthy, Screen::Clients);
    assert!(text(&state).contains("checkout"));

    press(&mut state, "v");
    assert!(text(&state).contains("Loading"), "{}", text(&state));
}

#[test]
fn an_action_is_planned_then_confirmed_then_done() {
    let mut state = with(data(4, true), Screen::Partitions);
    assert_eq!(press(&mut state, "A"), []);
    let shown = text(&state);
    assert!(
        shown.contains("chronikctl raft step-down orders/0"),
        "{shown}"
    );
    let Some(Effect::Plan(step_down)) = press(&mut state, "\n").pop() else {
        panic!()
    };
    let plan = vec![(Tone::Plain, "leader node 1 -> node 2".to_owned())];
    planned(&mut state, (step_down.clone(), Ok(plan.clone())));
    assert!(text(&state).contains("leader node 1 -> node 2"));
    assert_eq!(press(&mut state, "n\x1b"), []);
    // The plan arrives after the user has moved on to something else.
    state.update(Event::Planned(step_down.clone(), Ok(plan.clone())));
    assert_eq!(state.overlay, None);
    planned(&mut state, (step_down.clone(), Ok(plan.clone())));
    assert_eq!(press(&mut state, "y"), [Effect::Confirm]);
    assert_eq!(press(&mut state, "q"), []);
    assert!(text(&state).contains("q again"));
    assert_eq!(press(&mut state, "c\n"), []);
    state.update(Event::Done(Ok("orders/0: node 2 leads".to_owned())));
    assert!(text(&state).contains("orders/0: node 2 leads"));

    state.options.is_protected = true;
    planned(&mut state, (step_down.clone(), Ok(plan)));
    assert_eq!(press(&mut state, "y\nloca"), []);
    press(&mut state, "\x1b");
    let again = vec![];
    planned(&mut state, (step_down.clone(), Ok(again)));
    assert_eq!(press(&mut state, "local\n"), [Effect::Confirm]);
    planned(&mut state, (step_down, Err("TARGET_LAGGING".to_owned())));
    assert!(text(&state).contains("TARGET_LAGGING"));

    press(&mut state, "\x1b");
    state.options.is_read_only = true;
    press(&mut state, "A");
    assert!(text(&state).contains("read-only"));
}

#[test]
fn a_viewer_is_named_in_the_header_and_offered_no_actions() {
    let mut state = with(data(4, true), Screen::Overview);
    state.update(Event::Identified(chronik_admin::v1::Identity {
        principal: "User:alice".to_owned(),
        role: Some("viewer".to_owned()),
        ..Default::default()
    }));
    press(&mut state, "A");

    let shown = text(&state);
    assert!(
        shown.contains("as alice (viewer)") && shown.contains("your role is viewer"),
        "{shown}"
    );
}

#[test]
fn reassignments_show_progress_rate_and_stall_cause() {
    let mut state = with(data(4, true), Screen::Reassign);
    for second in 1..=4 {
        let mut later = data(4, true);
        later.at_ms += second * 1000;
        operations(&mut later).operations[0].reassignments[0] = ReassignmentProgress {
            group: "orders/2".to_owned(),
            ..copied(420 + second * 10)
        };
        state.update(Event::Update(Update::Polled(Box::new(later))));
    }

    let shown = text(&state);
    assert!(shown.contains("━─") && shown.contains("46 %"), "{shown}");
    assert!(
        shown.contains("operation 77: 0/1 partition, 460 MiB of 1000 MiB, 10.0 MiB/s, 54.0s left"),
        "{shown}"
    );

    let mut stalled = data(4, true);
    stalled.at_ms += 30_000;
    operations(&mut stalled).operations[0].reassignments[0].entries_done = Some(460);
    operations(&mut stalled).operations[0].reassignments[0].bytes_done = Some(460 << 20);
    state.update(Event::Update(Update::Polled(Box::new(stalled))));

    let shown = text(&state);
    assert!(
        shown.contains("STALLED for 26.0s: orders/2: node 4 is unreachable"),
        "{shown}"
    );
}

#[test]
fn reassignments_are_throttled_paused_and_cancelled_as_actions() {
    let mut state = with(data(4, true), Screen::Reassign);
    assert_eq!(press(&mut state, "T5MiB"), []);
    assert!(text(&state).contains("5MiB_"), "{}", text(&state));
    // The input is invalid at first.
    assert_eq!(press(&mut state, "/h\n"), []);
    assert!(text(&state).contains("is not a rate"));
    let backspace = KeyEvent::new(KeyCode::Backspace, KeyModifiers::NONE);
    state.update(Event::Key(backspace));
    let Some(Effect::Plan(throttle)) = press(&mut state, "s\n").pop() else {
        panic!()
    };
    let plan = vec![(
        Tone::Plain,
        "no limit -> 5.0 MiB/s from each node".to_owned(),
    )];
    planned(&mut state, (throttle.clone(), Ok(plan.clone())));
    let shown = text(&state);
    assert!(
        shown.contains("chronikctl rebalance throttle 5MiB/s"),
        "{shown}"
    );
    assert_eq!(press(&mut state, "y"), [Effect::Confirm]);
    state.update(Event::Done(Ok("throttle set".to_owned())));

    assert_eq!(
        requested(&press(&mut state, "p")),
        "chronikctl rebalance pause 77"
    );
    press(&mut state, "\x1b");
    let mut paused = data(4, true);
    operations(&mut paused).operations[0].paused = true;
    operations(&mut paused).throttle_bytes_per_second = Some(5 << 20);
    state.update(Event::Update(Update::Polled(Box::new(paused))));
    let shown = text(&state);
    assert!(shown.contains("420 MiB of 1000 MiB, paused"), "{shown}");
    assert!(
        shown.contains("throttle: 5.0 MiB/s from each node"),
        "{shown}"
    );
    assert_eq!(
        requested(&press(&mut state, "p")),
        "chronikctl rebalance resume 77"
    );
    press(&mut state, "\x1b");
    assert_eq!(
        requested(&press(&mut state, "C")),
        "chronikctl rebalance cancel 77 --no-wait"
    );
    press(&mut state, "\x1bAG");
    let shown = text(&state);
    assert!(
        shown.contains("operation 77: roll back all reassignments"),
        "{shown}"
    );
    press(&mut state, "\x1b");

    // The keys do nothing on other screens, without reassignments, or in a read-only view.
    press(&mut state, "1C");
    assert!(text(&state).contains("this key works only on the Events tab"));
    state.options.is_read_only = true;
    press(&mut state, "7T");
    assert!(text(&state).contains("this dashboard is read-only"));
    state.options.is_read_only = false;
    let mut still = data(4, true);
    *operations(&mut still) = OperationList::default();
    state.update(Event::Update(Update::Polled(Box::new(still))));
    assert_eq!(press(&mut state, "p"), []);
    assert!(text(&state).contains("no operation in progress to pause"));
}

#[test]
fn problems_are_explained_and_visited() {
    let mut state = with(data(4, false), Screen::Overview);
    press(&mut state, "X");
    assert!(text(&state).contains("NODE_UNREACHABLE: node 3 is unreachable"));
    press(&mut state, "\x1bn");
    assert_eq!(state.selected_id().as_deref(), Some("node 3"));

    press(&mut state, "n");
    assert_eq!(state.selected_id().as_deref(), Some("orders/1"));
    assert!(text(&state).contains("problem 2 of 2: LEADERLESS orders/1"));
    press(&mut state, "N");
    assert_eq!(state.selected_id().as_deref(), Some("node 3"));

    press(&mut state, "nn");
    assert_eq!(state.selected_id().as_deref(), Some("node 3"));
    press(&mut state, "n");
    press(&mut state, "X");

    let why = text(&state);
    assert!(
        why.contains("node 3 is unreachable") && why.contains("node 1 is follower"),
        "{why}"
    );

    press(&mut state, "\x1by");
    assert!(text(&state).contains("\"group_id\": 1025"));
    press(&mut state, "\x1b?");
    assert!(text(&state).contains("freeze the display"));
}

#[test]
fn keys_change_the_poll_interval_and_quit() {
    let mut state = with(data(1, true), Screen::Raft);
    press(&mut state, "+--+");
    assert_eq!(state.interval, Duration::from_secs(2));
    assert_eq!(press(&mut state, "q"), [Effect::Quit]);
    let control = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    press(&mut state, "/");
    assert_eq!(state.update(Event::Key(control)), [Effect::Quit]);
}

#[test]
fn the_palette_opens_pages_and_offers_actions() {
    let mut state = with(data(20, false), Screen::Overview);
    press(&mut state, ":");
    assert!(text(&state).contains("▸screen Overview"));
    press(&mut state, "part 17\n");
    assert_eq!(state.page().title(), "Partition orders/17");

    press(&mut state, ":problem leaderless\n");
    assert_eq!(state.selected_id().as_deref(), Some("orders/1"));
    press(&mut state, ":topic orders\n");
    assert_eq!(state.page().title(), "Topic orders");

    press(&mut state, ":freeze\n");
    assert!(text(&state).contains("FROZEN"));
    press(&mut state, ":no such thing");
    assert!(text(&state).contains("no matches"));
    assert_eq!(press(&mut state, "\n\x1b"), []);
    assert_eq!(
        press(&mut state, ":rebal\n"),
        [Effect::Plan(Action::Rebalance)]
    );

    press(&mut state, "\x1b");
    state.options.is_read_only = true;
    press(&mut state, ":rebal");
    assert!(text(&state).contains("no matches"));
}

#[test]
fn nodes_are_drained_and_undrained_as_actions() {
    let mut state = with(data(4, true), Screen::Overview);
    press(&mut state, "jA");
    let shown = text(&state);
    assert!(
        shown.contains("drain node 2") && shown.contains("chronikctl node drain 2 --no-wait"),
        "{shown}"
    );
    assert_eq!(
        requested(&press(&mut state, "\n")),
        "chronikctl node drain 2 --no-wait"
    );

    press(&mut state, "\x1b\nAj");
    assert_eq!(
        requested(&press(&mut state, "\n")),
        "chronikctl node undrain 2 --no-wait"
    );

    press(&mut state, "\x1bAjj");
    assert_eq!(
        requested(&press(&mut state, "\n")),
        "chronikctl snapshot create --node 2 --no-wait"
    );

    // A replica's row is about its node too.
    press(&mut state, "\x1b6j\nA");
    let shown = text(&state);
    assert!(
        shown.contains("step-down") && shown.contains("drain node 1"),
        "{shown}"
    );
}

#[test]
fn maintenance_is_an_action_on_kafka_too() {
    let mut state = page(Scenario::Kafka, Screen::Nodes);
    press(&mut state, "A");
    assert_eq!(
        requested(&press(&mut state, "\n")),
        "chronikctl node maintenance start 1 --within 1m"
    );
}

#[test]
fn a_replay_changes_speed_pauses_and_seeks() {
    let mut state = with(data(4, true), Screen::Raft);
    assert_eq!(press(&mut state, "p,>E"), []);
    state.options.is_replay = true;
    let pace = |speed, is_paused| Effect::ReplayControl(ReplayControl::Speed { speed, is_paused });
    assert_eq!(
        press(&mut state, "+p-p"),
        [
            pace(2.0, false),
            pace(2.0, true),
            pace(1.0, true),
            pace(1.0, false)
        ]
    );

    let by_a_minute = Effect::ReplayControl(ReplayControl::By(-60_000));
    assert_eq!(
        press(&mut state, "<,."),
        [
            by_a_minute,
            pace(1.0, true),
            Effect::ReplayControl(ReplayControl::Back),
            Effect::ReplayControl(ReplayControl::Step)
        ]
    );
    assert!(text(&state).contains("[REPLAY 18:55:40 x1, PAUSED]"));

    press(&mut state, "jf");
    state.update(Event::Seeked);
    let mut earlier = data(4, false);
    earlier.at_ms -= 600_000;
    state.update(Event::Update(Update::Polled(Box::new(earlier))));

    let shown = text(&state);
    assert!(
        shown.contains("[REPLAY 18:45:40") && shown.contains("LEADERLESS"),
        "{shown}"
    );
    assert_eq!(state.observed().events.len(), 0);
    assert_eq!(state.selected_id().as_deref(), Some("orders/1"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn no_key_or_update_panics(
        steps in prop::collection::vec((any::<u8>(), 0u64..6, any::<bool>()), 1..60),
        size in prop_oneof![Just((80, 24)), (80_u16..200, 24_u16..60)],
        scenario in prop::sample::select(&Scenario::ALL[..]),
    ) {
        let mut state = page(scenario, Screen::Overview);
        const KEYS: &[u8] = b"123456789[]wjkgG \n\x1b/SIzfnNXyA+-?ya>9!q:p,.ETCmeovc\t";
        for (byte, groups, is_healthy) in steps {
            let key = char::from(KEYS[usize::from(byte) % KEYS.len()]);
            press(&mut state, &key.to_string());
            if byte == 200 {
                state.update(Event::Seeked);
            }
            if byte > 200 {
                state.update(Event::Update(Update::Polled(Box::new(data(groups, is_healthy)))));
            }
            deliver(&mut state, vec![Message::sample(byte.into(), &[byte], &[byte])]);
            frame(&state, size.0, size.1);
        }
    }
}
