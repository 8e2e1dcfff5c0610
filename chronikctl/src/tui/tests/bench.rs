//! Measures key press latency: `cargo test --release -p chronikctl filter_keystroke -- --ignored --nocapture` prints
//! it.

use std::time::{Duration, Instant};

use super::fixture::{data, frame, press, with};
use crate::tui::data::Update;
use crate::tui::screens::Screen;
use crate::tui::state::Event;

const PARTITIONS: u64 = 10_000;
const ROUNDS: usize = 20;

#[test]
#[ignore = "prints how long a key takes; nothing is asserted"]
fn filter_keystroke_latency_with_10000_partitions() {
    let whole = data(PARTITIONS, true);
    let mut state = with(whole.clone(), Screen::Partitions);
    // A frame has always been drawn before the user types.
    frame(&state, 200, 60);

    let mut between = Vec::new();
    let mut polls = Vec::new();
    let mut after = Vec::new();
    for _ in 0..ROUNDS {
        press(&mut state, "/");
        for letter in ["o", "r", "d", "e", "r", "s", "/", "7"] {
            let begun = Instant::now();
            press(&mut state, letter);
            frame(&state, 200, 60);
            between.push(begun.elapsed());
        }

        press(&mut state, "\x1b");
        let update = Event::Update(Update::Polled(Box::new(whole.clone())));
        let begun = Instant::now();
        state.update(update);
        polls.push(begun.elapsed());
        press(&mut state, "/");

        let begun = Instant::now();
        press(&mut state, "7");
        frame(&state, 200, 60);
        after.push(begun.elapsed());
        press(&mut state, "\x1b");
    }

    println!("{PARTITIONS} partitions, 200x60, from a filter keystroke to its frame");
    print("between two polls", between);
    print("the first after a poll", after);
    println!("{PARTITIONS} partitions, the cost of a poll");
    print("from the response to the rows", polls);
}

fn print(what: &str, mut times: Vec<Duration>) {
    times.sort();
    let median = times[times.len() / 2];
    let most = times[times.len() - 1];
    println!(
        "{what}: median {median:.1?}, longest {most:.1?} of {}",
        times.len()
    );
}
