//! Draws the overlays above a page.

use std::cell::Cell;

use chronik_tui::canvas::{Piece, border, line_width, wrap};
use ratatui::layout::{Margin, Rect};

use super::Canvas;
use super::table::ARROW;
use crate::output::Tone;
use crate::tui::action::{Action, Choice};
use crate::tui::form::Form;
use crate::tui::keys::{KEYS, SYMBOLS};
use crate::tui::overlay::{Overlay, Reading};
use crate::tui::prompt;
use crate::tui::state::{Click, State};

/// The content of a box.
#[derive(Default)]
struct Dialog<'a> {
    title: String,
    /// Lines that scroll or can be selected, each at most as wide as the box.
    lines: Vec<Vec<Piece>>,
    from: usize,
    /// The scroll position, instead of `from`.
    scroll: Option<&'a Cell<usize>>,
    selected: Option<usize>,
    /// Lines at the bottom that are always visible.
    footer: Vec<Piece>,
    hint: &'static str,
}

const PALETTE_ROWS: usize = 14;
/// Boxes for input have a constant width, so that they do not jump while the user types.
const INPUT_WIDTH: usize = 72;
const MAX_WIDTH: usize = 120;
/// The border and one space on each side.
const EDGES: u16 = 4;

pub(super) fn draw(canvas: &mut Canvas<'_>, area: Rect, state: &State) {
    let space = usize::from(area.width - EDGES).min(MAX_WIDTH);
    let command = |action: &Action| {
        (
            Tone::Accent,
            format!("$ {}", action.command(&state.options.program)),
        )
    };

    let dialog = match &state.overlay {
        None | Some(Overlay::Filter) => return,
        Some(Overlay::Reading(reading, from)) => read(state, reading, from, space),
        Some(Overlay::Prompt { typed, at }) => {
            let titles = prompt::entries(state, typed)
                .into_iter()
                .map(|entry| entry.title);
            let mut dialog = menu(
                format!(":{typed}_"),
                titles,
                *at,
                "type to search; enter opens",
            );
            dialog.from = at.saturating_sub(PALETTE_ROWS - 1);
            dialog.lines.resize(dialog.from + PALETTE_ROWS, Vec::new());
            dialog
        }
        Some(Overlay::Menu { title, choices, at }) => Dialog {
            footer: match &choices[*at] {
                Choice::Act(action) => vec![command(action)],
                _ => vec![Piece::default()],
            },
            ..menu(
                (*title).to_owned(),
                choices.iter().map(Choice::title),
                *at,
                "enter continues, esc closes",
            )
        },
        Some(Overlay::Form(form)) => fill(form, form.action().as_ref().map(command)),
        Some(Overlay::Waiting(action, _)) => Dialog {
            title: action.title().to_owned(),
            lines: vec![vec![(Tone::Accent, "Requesting the plan…".to_owned())]],
            hint: "esc closes",
            ..Dialog::default()
        },
        Some(Overlay::Confirm {
            action,
            lines,
            typed,
            from,
        }) => {
            let question = if state.options.is_protected {
                format!(
                    "{} is protected. Type its name and press enter: {typed}_",
                    state.options.context
                )
            } else {
                "y confirms, esc cancels".to_owned()
            };
            Dialog {
                title: action.title().to_owned(),
                lines: to_lines(wrap(lines, space)),
                scroll: Some(from),
                footer: vec![command(action), (Tone::Warn, question)],
                hint: "nothing has been changed yet",
                ..Dialog::default()
            }
        }
    };
    canvas.recede(area);
    draw_dialog(canvas, area, &dialog, space);
}

fn read<'a>(state: &State, reading: &Reading, from: &'a Cell<usize>, space: usize) -> Dialog<'a> {
    let mut hint = "j k scroll, esc closes";
    let (title, lines) = match (reading, &state.browser, state.selected_message()) {
        (Reading::Text(title, lines), _, _) => (title.clone(), to_lines(wrap(lines, space))),
        (Reading::Message, Some(browser), Some(message)) => {
            hint = "j k scroll, v changes the format, esc closes";
            (
                message.title(),
                message.lines(browser.format(), space, usize::MAX),
            )
        }
        _ => {
            let line = |(keys, what): &(&str, &str)| (Tone::Plain, format!("{keys:<12} {what}"));
            let heading = [Piece::default(), (Tone::Strong, "Symbols".to_owned())];
            (
                "Keys".to_owned(),
                to_lines(
                    KEYS.iter()
                        .map(line)
                        .chain(heading)
                        .chain(SYMBOLS.iter().map(line)),
                ),
            )
        }
    };

    Dialog {
        title,
        lines,
        scroll: Some(from),
        hint,
        ..Dialog::default()
    }
}

fn menu(
    title: String,
    titles: impl Iterator<Item = String>,
    at: usize,
    hint: &'static str,
) -> Dialog<'static> {
    let mut lines: Vec<Piece> = titles.map(|title| (Tone::Plain, title)).collect();
    let selected = if lines.is_empty() { None } else { Some(at) };
    if lines.is_empty() {
        lines.push((Tone::Dim, "no matches".to_owned()));
    }

    Dialog {
        title,
        lines: to_lines(lines),
        selected,
        hint,
        ..Dialog::default()
    }
}

fn fill(form: &Form, command: Option<Piece>) -> Dialog<'static> {
    let fields = form.fields().iter().zip(&form.values).enumerate();
    let lines = fields.map(|(at, ((label, _), value))| {
        // The end of a long input stays visible.
        let hidden = value.chars().count().saturating_sub(INPUT_WIDTH - 14);
        let value: String = value.chars().skip(hidden).collect();
        (
            Tone::Plain,
            format!(
                "{label:<11} {value}{}",
                if at == form.at { "_" } else { "" }
            ),
        )
    });

    let mut footer = vec![(Tone::Dim, form.fields()[form.at].1.to_owned())];
    let hint = match command {
        Some(_) => "tab: next field, enter shows the plan, esc closes",
        None => "enter applies, esc closes",
    };
    footer.extend(command);
    footer.extend(form.error.clone().map(|error| (Tone::Bad, error)));

    Dialog {
        title: form.title(),
        lines: to_lines(lines),
        from: 0,
        scroll: None,
        selected: Some(form.at),
        footer,
        hint,
    }
}

/// Makes each piece a line of its own.
fn to_lines(pieces: impl IntoIterator<Item = Piece>) -> Vec<Vec<Piece>> {
    pieces.into_iter().map(|piece| vec![piece]).collect()
}

fn draw_dialog(canvas: &mut Canvas<'_>, area: Rect, dialog: &Dialog<'_>, space: usize) {
    let widest = if dialog.selected.is_none() {
        let lines = dialog.lines.iter().map(Vec::as_slice);
        let all = lines.chain(dialog.footer.chunks(1));
        usize::from(all.map(line_width).max().unwrap_or(0))
    } else {
        0
    };
    let columns = widest.max(INPUT_WIDTH).min(space);
    let mut footer = wrap(&dialog.footer, columns);
    footer.truncate(usize::from(area.height) / 2);
    if !footer.is_empty() {
        footer.insert(0, Piece::default());
    }

    let rows = usize::from(area.height) - 2 - footer.len();
    let mut from = dialog.from.max(
        dialog
            .selected
            .map_or(0, |at| (at + 1).saturating_sub(rows)),
    );
    if let Some(scroll) = dialog.scroll {
        from = scroll.get().min(dialog.lines.len().saturating_sub(rows));
        scroll.set(from);
    }

    let lines = &dialog.lines[from.min(dialog.lines.len())..];
    let (shown, hidden) = lines.split_at(lines.len().min(rows));
    let width = columns as u16 + EDGES;
    let height = (shown.len() + footer.len() + 2) as u16;
    let place = Rect::new(
        area.x + (area.width - width) / 2,
        area.y + (area.height - height) / 3,
        width,
        height,
    );
    canvas.frame(place, Tone::Accent);
    canvas.line(
        border(place, place.y),
        &[(Tone::Strong, format!(" {} ", dialog.title))],
    );

    let more = match hidden.len() {
        0 => String::new(),
        count => format!(" ↓ {count} more lines;"),
    };
    canvas.caption(
        place,
        &[
            (Tone::Warn, more),
            (Tone::Dim, format!(" {} ", dialog.hint)),
        ],
    );
    let content = shown.iter().map(Vec::as_slice).chain(footer.chunks(1));
    for (line, row) in content.zip(place.inner(Margin::new(2, 1)).rows()) {
        canvas.line(row, line);
    }

    let Some(selected) = dialog.selected else {
        return;
    };

    for (at, line) in (from..from + shown.len()).zip(place.inner(Margin::new(1, 1)).rows()) {
        canvas.on_click(line, Click::Line(at));
        if at == selected {
            canvas.line(line, &[(Tone::Plain, ARROW.to_owned())]);
            canvas.highlight(line);
        }
    }
}
