//! Drawing primitives: text, framed panels, and the places that can be clicked.

use ratatui::buffer::Buffer;
use ratatui::layout::{Margin, Position, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::Span;
use ratatui::widgets::{Block, BorderType, Clear, Widget};

use crate::{Palette, Tone};

pub type Piece = (Tone, String);

/// What a click means in each part of a frame; later entries lie on top.
#[derive(Debug)]
pub struct Targets<Click>(Vec<(Rect, Click)>);

/// `Click` is what a view that uses the mouse attaches to its areas.
pub struct Canvas<'a, Click = ()> {
    buffer: &'a mut Buffer,
    pub palette: Palette,
    targets: Targets<Click>,
}

impl<Click> Default for Targets<Click> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<Click: Clone> Targets<Click> {
    pub fn find(&self, column: u16, row: u16) -> Option<Click> {
        let mut targets = self.0.iter().rev();
        let found = targets.find(|(area, _)| area.contains(Position::new(column, row)));
        found.map(|(_, click)| click.clone())
    }
}

impl<'a, Click> Canvas<'a, Click> {
    pub fn new(buffer: &'a mut Buffer, palette: Palette) -> Self {
        Canvas {
            buffer,
            palette,
            targets: Targets::default(),
        }
    }

    pub fn finish(self) -> Targets<Click> {
        self.targets
    }

    pub fn on_click(&mut self, area: Rect, click: Click) {
        self.targets.0.push((area, click));
    }

    /// Writes at the left of the area's first line, and returns the rest of that line. All text passes through here,
    /// and the buffer drops control characters.
    pub fn put(&mut self, area: Rect, text: &str, style: Style) -> Rect {
        if area.intersection(self.buffer.area).is_empty() {
            return area;
        }
        let style = Style::reset().patch(style);
        let x = self
            .buffer
            .set_stringn(area.x, area.y, text, area.width.into(), style)
            .0;
        skip(area, x - area.x)
    }

    /// Like [`Canvas::put`] for several pieces; a line that does not fit ends in an ellipsis.
    pub fn line(&mut self, mut area: Rect, pieces: &[Piece]) -> Rect {
        for (tone, text) in pieces {
            area = self.put(
                area,
                &shorten(text, area.width.into()),
                self.palette.style(*tone),
            );
        }
        area
    }

    pub fn line_at_right(&mut self, area: Rect, pieces: &[Piece]) {
        if let Some(indent) = area.width.checked_sub(line_width(pieces)) {
            self.line(skip(area, indent), pieces);
        }
    }

    pub fn lines(&mut self, area: Rect, lines: &[Piece]) {
        for (line, row) in lines.iter().zip(area.rows()) {
            self.line(row, std::slice::from_ref(line));
        }
    }

    /// Writes the first line of a page: what it is about, and as many facts as fit.
    pub fn heading(&mut self, area: Rect, title: &str, facts: &[String]) {
        let mut rest = self.line(area, &[(Tone::Strong, format!(" {title}"))]);
        for fact in facts {
            let pieces = [(Tone::Dim, format!(" · {fact}"))];
            if line_width(&pieces) <= rest.width {
                rest = self.line(rest, &pieces);
            }
        }
    }

    /// Draws a frame with a title, and returns the area inside it.
    pub fn panel(&mut self, area: Rect, title: &str, notes: &[Piece]) -> Rect {
        self.frame(area, Tone::Dim);
        let mut pieces = vec![(Tone::Strong, format!(" {title} "))];
        pieces.extend(
            notes
                .iter()
                .map(|(tone, note)| (*tone, format!(" {note} "))),
        );
        self.line(border(area, area.y), &pieces);
        area.inner(Margin::new(1, 1))
    }

    /// Clears an area, and draws its border in a tone.
    pub fn frame(&mut self, area: Rect, tone: Tone) {
        Clear.render(area, self.buffer);
        let block = Block::bordered().border_type(BorderType::Rounded);
        block
            .border_style(self.palette.style(tone))
            .render(area, self.buffer);
    }

    /// Writes into a panel's lower border, unless it does not fit.
    pub fn caption(&mut self, panel: Rect, pieces: &[Piece]) {
        self.line_at_right(border(panel, panel.bottom().saturating_sub(1)), pieces);
    }

    /// Writes a message in the middle of an area that has nothing else to show.
    pub fn placeholder(&mut self, area: Rect, lines: &[Piece]) {
        let area = area.inner(Margin::new(1, 0));
        let lines = wrap(lines, area.width.into());
        let above = usize::from(area.height).saturating_sub(lines.len()) / 2;
        for (line, row) in lines.iter().zip(area.rows().skip(above)) {
            let line = std::slice::from_ref(line);
            self.line(
                skip(row, row.width.saturating_sub(line_width(line)) / 2),
                line,
            );
        }
    }

    pub fn highlight(&mut self, area: Rect) {
        self.buffer.set_style(area, self.palette.selected());
    }

    /// Fades the page behind a dialog.
    pub fn recede(&mut self, area: Rect) {
        self.buffer
            .set_style(area, Style::reset().patch(self.palette.stale()));
    }

    /// Takes the colours out of everything but the selection.
    pub fn fade(&mut self, area: Rect) {
        for position in area.intersection(self.buffer.area).positions() {
            let cell = &mut self.buffer[position];
            if cell.bg == Color::Reset {
                cell.set_style(self.palette.stale());
            }
        }
    }
}

/// The part of a panel's horizontal border that can hold text.
pub fn border(panel: Rect, y: u16) -> Rect {
    Rect::new(
        panel.x + 1,
        y,
        panel.width.saturating_sub(2),
        panel.height.min(1),
    )
}

/// Returns an area without its first columns.
pub fn skip(area: Rect, columns: u16) -> Rect {
    let columns = columns.min(area.width);
    Rect {
        x: area.x + columns,
        width: area.width - columns,
        ..area
    }
}

pub fn width(text: &str) -> usize {
    if text.is_ascii() {
        text.len()
    } else {
        Span::raw(text).width()
    }
}

pub fn line_width(pieces: &[Piece]) -> u16 {
    let columns: usize = pieces.iter().map(|(_, text)| width(text)).sum();
    u16::try_from(columns).unwrap_or(u16::MAX)
}

/// Cuts a text to a width, with an ellipsis.
pub fn shorten(text: &str, space: usize) -> String {
    if width(text) <= space {
        return text.to_owned();
    }
    let mut used = 1;
    let kept = text.chars().take_while(|sign| {
        used += width(sign.encode_utf8(&mut [0; 4]));
        used <= space
    });
    kept.chain(['…']).collect()
}

/// Wraps long lines, keeping their indentation.
pub fn wrap(lines: &[Piece], width: usize) -> Vec<Piece> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_lines_keep_their_indentation() {
        let wrapped = |line: &str, width| {
            let lines = wrap(&[(Tone::Plain, line.to_owned())], width);
            lines.into_iter().map(|(_, line)| line).collect::<Vec<_>>()
        };
        assert_eq!(wrapped("short", 10), ["short"]);
        assert_eq!(wrapped("  one two three", 8), ["  one", "  two", "  three"]);
        assert_eq!(wrapped("abcdefghij", 4), ["abcd", "efgh", "ij"]);
        assert_eq!(
            wrapped("ähnlich wie üblich", 8),
            ["ähnlich", "wie", "üblich"]
        );
        assert_eq!(wrapped("", 4), [""]);
    }
}
