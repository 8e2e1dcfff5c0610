//! Draws the overlays above a page.

use ratatui::layout::Rect;
use ratatui::widgets::{Block, Clear, Widget};

use super::Canvas;
use crate::output::Tone;
use crate::tui::action::Action;
use crate::tui::keys::KEYS;
use crate::tui::overlay::Overlay;
use crate::tui::prompt::Entry;
use crate::tui::state::State;

type TonedLine = (Tone, String);

const PALETTE_ROWS: usize = 14;
const PALETTE_COLUMNS: usize = 56;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let Some(overlay) = &state.overlay else {
        return;
    };
    let (title, lines, hint) = match overlay {
        Overlay::Filter => return,
        Overlay::Help => ("Keys".to_owned(), help(), "any key closes this"),
        Overlay::Text { title, lines, from } => {
            let rest = lines.iter().skip(*from).cloned();
            (title.clone(), rest.collect(), "j k scroll, esc closes this")
        }
        Overlay::Prompt { typed, at } => {
            let space = usize::from(area.height).saturating_sub(5).min(PALETTE_ROWS);
            let lines = palette(state, typed, *at, space);
            let title = format!(":{typed}_");
            (title, lines, "type to search; arrows select, enter opens")
        }
        Overlay::Rate { typed } => {
            let line = (Tone::Strong, format!("{typed}_"));
            let hint = "such as 50MiB/s from each node, or none; enter shows the plan";
            ("Throttle reassignments".to_owned(), vec![line], hint)
        }
        Overlay::Actions { actions, at } => {
            let line = |(number, action): (usize, &Action)| {
                let (edge, tone) = match number == *at {
                    true => ("> ", Tone::Strong),
                    false => ("  ", Tone::Plain),
                };
                (tone, format!("{edge}{}", action.title()))
            };
            let mut lines: Vec<TonedLine> = actions.iter().enumerate().map(line).collect();
            lines.push((Tone::Plain, String::new()));
            lines.push((Tone::Dim, actions[*at].command()));
            ("Actions".to_owned(), lines, "enter shows the plan")
        }
        Overlay::Waiting(action) => {
            let line = (Tone::Dim, "requesting the plan".to_owned());
            (action.title(), vec![line], "esc closes this")
        }
        Overlay::Confirm {
            action,
            lines,
            name,
            typed,
        } => {
            let mut all = lines.clone();
            all.push((Tone::Plain, String::new()));
            all.push((Tone::Dim, action.command()));
            all.push(match name {
                None => (Tone::Strong, "y confirms, esc cancels".to_owned()),
                Some(name) => {
                    let line =
                        format!("{name} is protected. Type its name and press enter: {typed}_");
                    (Tone::Strong, line)
                }
            });
            (action.title(), all, "nothing has been changed yet")
        }
    };
    boxed(canvas, area, &title, &lines, hint);
}

/// Returns the entries around the selected one. As wide as the page allows, so that the box does not jump while the
/// user types.
fn palette(state: &State, typed: &str, at: usize, space: usize) -> Vec<TonedLine> {
    let entries = state.entries(typed);
    let last = entries.len().saturating_sub(space);
    let from = at.saturating_sub(space / 2).min(last);
    let line = |(number, entry): (usize, &Entry)| {
        let (edge, tone) = match number == at {
            true => ("> ", Tone::Strong),
            false => ("  ", Tone::Plain),
        };
        let width = PALETTE_COLUMNS;
        (tone, format!("{edge}{:<width$}", entry.title))
    };
    let shown = entries.iter().enumerate().skip(from).take(space);
    let mut lines: Vec<TonedLine> = shown.map(line).collect();
    if lines.is_empty() {
        lines.push((Tone::Dim, format!("{:<PALETTE_COLUMNS$}", "  no matches")));
    }
    lines
}

fn help() -> Vec<TonedLine> {
    let line = |(keys, what): &(&str, &str)| (Tone::Plain, format!("{keys:<14} {what}"));
    KEYS.iter().map(line).collect()
}

/// Wraps long lines, keeping their indentation.
fn wrapped(lines: &[TonedLine], width: usize) -> Vec<TonedLine> {
    let mut all = Vec::new();
    for (tone, line) in lines {
        let depth = line.chars().take_while(|sign| *sign == ' ').count();
        let mut rest: &str = line;
        let mut edge = String::new();
        loop {
            let space = width.saturating_sub(edge.len()).max(1);
            let Some((end, _)) = rest.char_indices().nth(space) else {
                all.push((*tone, format!("{edge}{rest}")));
                break;
            };
            // Break between words where possible.
            let cut = rest[..end].rfind(' ').filter(|at| *at > depth);
            let cut = cut.unwrap_or(end);
            all.push((*tone, format!("{edge}{}", &rest[..cut])));
            rest = rest[cut..].trim_start();
            edge = " ".repeat(depth.min(width / 2));
        }
    }
    all
}

fn boxed(canvas: &mut Canvas<'_>, area: Rect, title: &str, lines: &[TonedLine], hint: &str) {
    /// Width of the border plus one space on each side.
    const EDGES: u16 = 4;
    let lines = wrapped(lines, usize::from(area.width - EDGES));
    let widest = lines.iter().map(|(_, line)| line.chars().count());
    let widest = widest
        .max()
        .unwrap_or(0)
        .max(title.chars().count())
        .max(hint.len());
    let width = u16::try_from(widest)
        .unwrap_or(u16::MAX)
        .saturating_add(EDGES)
        .min(area.width);
    let height = u16::try_from(lines.len() + 3)
        .unwrap_or(u16::MAX)
        .min(area.height);
    let place = Rect {
        x: area.x + (area.width - width) / 2,
        y: area.y + (area.height - height) / 2,
        width,
        height,
    };
    Clear.render(place, canvas.buffer);
    let block = Block::bordered().title(format!(" {title} "));
    let inside = block.inner(place);
    block.render(place, canvas.buffer);
    let space = inside.height.saturating_sub(1);
    let inner = Rect {
        x: inside.x + 1,
        width: inside.width.saturating_sub(2),
        ..inside
    };
    for (line, at) in lines.iter().zip(0..space) {
        canvas.line(inner, inside.y + at, std::slice::from_ref(line));
    }
    let note = [(Tone::Dim, hint.to_owned())];
    canvas.line(inner, inside.bottom() - 1, &note);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_lines_keep_their_indentation() {
        let wrap = |line: &str, width| {
            let lines = wrapped(&[(Tone::Plain, line.to_owned())], width);
            lines.into_iter().map(|(_, line)| line).collect::<Vec<_>>()
        };
        assert_eq!(wrap("short", 10), ["short"]);
        assert_eq!(wrap("  one two three", 8), ["  one", "  two", "  three"]);
        assert_eq!(wrap("abcdefghij", 4), ["abcd", "efgh", "ij"]);
        assert_eq!(wrap("ähnlich wie üblich", 8), ["ähnlich", "wie", "üblich"]);
        assert_eq!(wrap("", 4), [""]);
    }
}
