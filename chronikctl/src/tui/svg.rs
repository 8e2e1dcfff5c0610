//! A frame as an SVG image of a dark terminal.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};

/// The size of a cell and of the margin, in pixels.
const WIDTH: u32 = 8;
const HEIGHT: u32 = 16;
const MARGIN: u32 = 8;
const FOREGROUND: &str = "#d8dee9";
const BACKGROUND: &str = "#14171c";

/// Lines, blocks and dots are drawn as shapes, because fonts differ in whether they have them and whether they join.
pub(super) fn render(buffer: &Buffer) -> String {
    let mut backgrounds = String::new();
    let mut texts = String::new();
    let mut shapes: BTreeMap<String, String> = BTreeMap::new();
    for (row, cells) in (0..).zip(buffer.content.chunks(buffer.area.width.into())) {
        let mut x = MARGIN;
        let y = MARGIN + row * HEIGHT;
        for run in cells.chunk_by(|first, second| first.style() == second.style()) {
            let first = &run[0];
            let length = run.len() as u32 * WIDTH;
            let colour = format_colour(first.fg);
            if first.bg != Color::Reset {
                let fill = format_colour(first.bg);
                _ = write!(
                    backgrounds,
                    r#"<path fill="{fill}" d="M{x} {y}h{length}v{HEIGHT}h-{length}z"/>"#
                );
            }

            let mut positions = String::new();
            let mut text = String::new();
            for cell in run {
                match outline(cell, x, y) {
                    Some(path) => shapes.entry(colour.clone()).or_default().push_str(&path),
                    None if cell.symbol() == " " => {}
                    None => {
                        cell.symbol()
                            .chars()
                            .for_each(|_| _ = write!(positions, " {x}"));
                        text.push_str(
                            &cell
                                .symbol()
                                .replace('&', "&amp;")
                                .replace('<', "&lt;")
                                .replace('>', "&gt;"),
                        );
                    }
                }
                x += WIDTH;
            }

            if !text.is_empty() {
                let weight = if first.modifier.contains(Modifier::BOLD) {
                    r#" font-weight="bold""#
                } else {
                    ""
                };
                let positions = positions.trim_start();
                let y = y + 12;
                _ = writeln!(
                    texts,
                    r#"<text x="{positions}" y="{y}" fill="{colour}"{weight}>{text}</text>"#
                );
            }
        }
    }

    let shapes = shapes
        .iter()
        .map(|(fill, path)| format!("<path fill=\"{fill}\" d=\"{path}\"/>\n"));
    let width = u32::from(buffer.area.width) * WIDTH + 2 * MARGIN;
    let height = u32::from(buffer.area.height) * HEIGHT + 2 * MARGIN;

    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-size=\"13\" \
         font-family=\"Menlo, 'DejaVu Sans Mono', Consolas, monospace\">\n\
         <rect width=\"{width}\" height=\"{height}\" rx=\"8\" fill=\"{BACKGROUND}\"/>\n{backgrounds}\n{}{texts}</svg>\n",
        shapes.collect::<String>()
    )
}

/// Returns the path of a line, block or Braille character.
fn outline(cell: &Cell, x: u32, y: u32) -> Option<String> {
    let left = (0, 8, 5, 1);
    let right = (4, 8, 4, 1);
    let up = (4, 0, 1, 9);
    let down = (4, 8, 1, 8);
    let sign = cell.symbol().chars().next()?;
    let rectangles = match sign {
        '─' => vec![(0, 8, WIDTH, 1)],
        '━' => vec![(0, 6, WIDTH, 5)],
        '│' => vec![(4, 0, 1, HEIGHT)],
        '▮' => vec![(1, 3, WIDTH - 2, 10)],
        '▌' => vec![(0, 0, WIDTH / 2, HEIGHT)],
        '┤' => vec![(4, 0, 1, HEIGHT), left],
        '╭' => vec![right, down],
        '╮' => vec![left, down],
        '╰' | '└' => vec![right, up],
        '╯' => vec![left, up],
        '▁'..='█' => {
            let height = 2 * (u32::from(sign) - u32::from('▁') + 1);
            vec![(0, HEIGHT - height, WIDTH - 1, height)]
        }
        '\u{2800}'..='\u{28ff}' => {
            let dots = [
                (0, 0),
                (0, 1),
                (0, 2),
                (1, 0),
                (1, 1),
                (1, 2),
                (0, 3),
                (1, 3),
            ]
            .into_iter()
            .zip(0..);
            let dots = dots.filter(|(_, bit)| u32::from(sign) >> bit & 1 == 1);
            dots.map(|((column, row), _)| (4 * column, 4 * row, 3, 3))
                .collect()
        }
        _ => return None,
    };

    Some(
        rectangles
            .into_iter()
            .map(|(dx, dy, width, height)| {
                format!("M{} {}h{width}v{height}h-{width}z", x + dx, y + dy)
            })
            .collect(),
    )
}

/// The palette uses only the colour cube and the greys of xterm's 256 colours.
fn format_colour(colour: Color) -> String {
    let level = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
    let [red, green, blue] = match colour {
        Color::Indexed(index @ 232..) => [8 + 10 * (index - 232); 3],
        Color::Indexed(index @ 16..) => {
            [(index - 16) / 36, (index - 16) / 6 % 6, (index - 16) % 6].map(level)
        }
        _ => return FOREGROUND.to_owned(),
    };
    format!("#{red:02x}{green:02x}{blue:02x}")
}
