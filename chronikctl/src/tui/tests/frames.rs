//! Golden frames of every screen at two sizes and in five cluster states, compared by character and style.
//!
//! `RENEW_FRAMES=1 cargo test -p chronikctl frames` regenerates them; review the diff afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};

use super::fixture::{Scenario, frame, page, press};
use crate::output::Tone;
use crate::tui::screens::Screen;
use crate::tui::view::Palette;

const SIZES: [(u16, u16); 2] = [(80, 24), (160, 48)];
const RENEW: &str = "RENEW_FRAMES";
const LEGEND: &str = "Lines that begin with | are the screen. Below them, lines that begin with : have a letter for each cell's style:
g good, w warning, b bad, s strong, d dim, a accent, c a series; a capital letter for a badge, and # for the selection.
";

#[test]
fn screen_frames_match_their_goldens() {
    let hidden = [
        Screen::Node,
        Screen::Properties,
        Screen::Partition,
        Screen::ConsumerGroup,
        Screen::Topic,
        Screen::Config,
        Screen::Messages,
    ];
    for screen in Screen::NUMBERED
        .into_iter()
        .chain(Screen::UNNUMBERED)
        .chain(hidden)
    {
        let name = format!("{screen:?}").to_lowercase();
        let mut text = LEGEND.to_owned();
        for scenario in Scenario::ALL {
            // The wide layout needs only one state.
            for size in SIZES
                .into_iter()
                .take(1 + usize::from(scenario == Scenario::DeadNode))
            {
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
        ("explanation", "6jX"),
        ("json", "y"),
        ("actions", "A"),
        ("waiting", "A\n"),
        ("frozen", "6vf"),
        ("mark", "["),
        ("form", ":create a topic\nevents\tx\n"),
    ];
    for (name, keys) in overlays {
        let mut text = LEGEND.to_owned();
        for size in SIZES.into_iter().take(1) {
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

fn letter(cell: &Cell) -> char {
    let palette = Palette { is_coloured: true };
    let tones = [
        (Tone::Good, 'g'),
        (Tone::Warn, 'w'),
        (Tone::Bad, 'b'),
        (Tone::Dim, 'd'),
        (Tone::Accent, 'a'),
    ];

    let of = |colour| {
        tones
            .iter()
            .find(|(tone, _)| palette.style(*tone).fg == Some(colour))
    };
    match (of(cell.bg), of(cell.fg)) {
        (Some((_, letter)), _) => letter.to_ascii_uppercase(),
        _ if cell.bg != Color::Reset => '#',
        (_, Some((_, letter))) => *letter,
        _ if cell.fg != Color::Reset => 'c',
        _ if cell.modifier.contains(Modifier::BOLD) => 's',
        _ => ' ',
    }
}
