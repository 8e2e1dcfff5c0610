//! The colours shared by all screens. Text or a symbol always conveys the same information.
//!
//! The terminal's own foreground and background are kept, and every other colour is of medium brightness, so that one
//! palette is legible on both light and dark terminals.

use ratatui::style::{Color, Modifier, Style};

/// The semantic style of a piece of text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
    Dim,
    Strong,
    /// Titles, keys and other things to look at first that are neither good nor bad.
    Accent,
    /// A number, a boolean or `null` in JSON.
    Literal,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Palette {
    pub is_coloured: bool,
}

/// For charts and nodes. Green, amber and red are reserved for states.
const SERIES: [u8; 7] = [32, 134, 37, 137, 169, 101, 67];
const WHITE: Color = Color::Indexed(231);
const BLACK: Color = Color::Indexed(16);

impl Palette {
    pub fn style(self, tone: Tone) -> Style {
        let (colour, modifier, without_colour) = match tone {
            Tone::Plain => return Style::new(),
            Tone::Strong => return Style::new().add_modifier(Modifier::BOLD),
            Tone::Dim => (244, Modifier::empty(), Modifier::DIM),
            Tone::Accent => (32, Modifier::empty(), Modifier::empty()),
            Tone::Literal => (134, Modifier::empty(), Modifier::empty()),
            Tone::Good => (35, Modifier::empty(), Modifier::empty()),
            Tone::Warn => (172, Modifier::empty(), Modifier::BOLD),
            Tone::Bad => (196, Modifier::BOLD, Modifier::BOLD),
        };
        if self.is_coloured {
            Style::new()
                .fg(Color::Indexed(colour))
                .add_modifier(modifier)
        } else {
            Style::new().add_modifier(without_colour)
        }
    }

    /// The colour of the chart or node with this number.
    pub fn series(self, number: u64) -> Style {
        if self.is_coloured {
            Style::new().fg(Color::Indexed(SERIES[number as usize % SERIES.len()]))
        } else {
            Style::new()
        }
    }

    /// The part of a chart that is inferred from the timestamps of records: the colour of the first series, dimmed.
    pub fn inferred(self) -> Style {
        if self.is_coloured {
            Style::new().fg(Color::Indexed(60))
        } else {
            Style::new().add_modifier(Modifier::DIM)
        }
    }

    /// A word on a background of the tone's colour.
    pub fn badge(self, tone: Tone) -> Style {
        let style = Style::reset().add_modifier(Modifier::BOLD);
        match self.style(tone).fg {
            Some(colour) if matches!(tone, Tone::Bad | Tone::Accent) => style.bg(colour).fg(WHITE),
            Some(colour) => style.bg(colour).fg(BLACK),
            None => style.add_modifier(Modifier::REVERSED),
        }
    }

    /// The one highlight for the selected row, tab, menu line and field.
    pub fn selected(self) -> Style {
        if self.is_coloured {
            Style::reset().fg(WHITE).bg(Color::Indexed(25))
        } else {
            Style::reset().add_modifier(Modifier::REVERSED)
        }
    }

    /// Replaces the style of data that may no longer be true.
    pub fn stale(self) -> Style {
        self.style(Tone::Dim).remove_modifier(Modifier::BOLD)
    }
}
