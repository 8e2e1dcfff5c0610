//! Golden frames of every screen at three sizes and in three cluster states, compared by character and style.
//!
//! `RENEW_FRAMES=1 cargo test -p chronikctl frames` regenerates them; review the diff afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};

use super::fixture::{Scenario, frame, page, press};
use crate::tui::screens::Screen;

const SIZES: [(u16, u16); 3] = [(80, 24), (120, 40), (200, 60)];
const RENEW: &str = "RENEW_FRAMES";
const LEGEND: &str = "Lines that begin with | are the screen. Below them, lines that begin with : have a letter for each cell's style:
g good, w warning, b bad, s strong, d dim; a capital letter, or - for plain, where it is reversed.
";

#[test]
fn screen_frames_match_their_goldens() {
    let hidden = [Screen::Node, Screen::RaftGroup, Screen::ConsumerGroup];
    for screen in Screen::NUMBERED.into_iter().chain(hidden) {
        let name = format!("{screen:?}").to_lowercase();
        let mut text = LEGEND.to_owned();
        for scenario in Scenario::ALL {
            for size in SIZES {
                let buffer = frame(&page(scenario, screen), size.0, size.1);
                text.push_str(&format_frame(scenario.title(), size, &buffer));
            }
        }
        assert_same(&name, &text);
    }
}

#[test]
fn overlay_frames_match_their_goldens() {
    let overlays = [
        ("help", "?"),
        ("filter", "/orders lag>3"),
        ("palette", ":orders"),
        ("explanation", "2jX"),
        ("json", "y"),
        ("actions", "A"),
        ("waiting", "A\n"),
        ("frozen", "2f"),
    ];
    for (name, keys) in overlays {
        let mut text = LEGEND.to_owned();
        for size in SIZES {
            let mut state = page(Scenario::DeadNode, Screen::Overview);
            press(&mut state, keys);
            let buffer = frame(&state, size.0, size.1);
            text.push_str(&format_frame(Scenario::DeadNode.title(), size, &buffer));
        }
        assert_same(name, &text);
    }
}

fn assert_same(name: &str, actual: &str) {
    let path = folder().join(format!("{name}.txt"));
    #[expect(
        clippy::disallowed_methods,
        reason = "a test binary has no other way to receive an option"
    )]
    if std::env::var(RENEW).is_ok() {
        fs::create_dir_all(folder()).unwrap();
        fs::write(&path, actual).unwrap();
    }
    let golden = fs::read_to_string(&path).unwrap_or_default();
    let mut lines = actual.lines().zip(golden.lines()).zip(1..);
    let differs = lines.find(|((actual, golden), _)| actual != golden);
    assert!(
        golden == actual,
        "{} differs, first in {differs:#?}; if that is right: {RENEW}=1 cargo test -p chronikctl frames",
        path.display()
    );
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tui/tests/frames")
}

fn format_frame(state: &str, (width, height): (u16, u16), buffer: &Buffer) -> String {
    let mut text = format!("\n=== {state}, {width}x{height}\n");
    for y in 0..height {
        let cells = (0..width).map(|x| &buffer[(x, y)]);
        let signs: String = cells.clone().map(Cell::symbol).collect();
        let styles: String = cells.map(letter).collect();
        text.push_str(format!("|{}", signs.trim_end()).trim_end());
        text.push('\n');
        if !styles.trim_end().is_empty() {
            text.push_str(&format!(":{}\n", styles.trim_end()));
        }
    }
    text
}

/// Returns the letter for a style. A style without one is a bug.
fn letter(cell: &Cell) -> char {
    let is_bold = cell.modifier.contains(Modifier::BOLD);
    let is_reversed = cell.modifier.contains(Modifier::REVERSED);
    let known = Modifier::BOLD | Modifier::REVERSED;
    assert!(
        known.contains(cell.modifier) && cell.bg == Color::Reset,
        "{cell:?}"
    );
    let letter = match (cell.fg, is_bold) {
        (Color::Reset, false) if is_reversed => '-',
        (Color::Reset, false) => ' ',
        (Color::Reset, true) => 's',
        (Color::DarkGray, false) => 'd',
        (Color::Green, false) => 'g',
        (Color::Yellow, false) => 'w',
        (Color::Red, true) => 'b',
        _ => panic!("no letter for {cell:?}"),
    };
    match is_reversed {
        true => letter.to_ascii_uppercase(),
        false => letter,
    }
}
