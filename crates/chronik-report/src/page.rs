//! An HTML page that is built from top to bottom.

use std::fmt::Write as _;

use crate::line_chart::THEME;
use crate::table::Table;
use crate::text::escape;

const PAGE_STYLE: &str = include_str!("page.css");

/// How a word is coloured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Good,
    Bad,
    Doubt,
    Soft,
}

impl Tone {
    /// Returns the CSS class that every page defines for this tone.
    pub fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Bad => "bad",
            Self::Doubt => "doubt",
            Self::Soft => "soft",
        }
    }
}

/// The methods escape their text, except where a parameter is called `html` or `css`.
pub struct Page {
    title: String,
    style: String,
    body: String,
}

impl Page {
    pub fn new(title: &str) -> Self {
        Self {
            title: escape(title),
            style: format!("{THEME}{PAGE_STYLE}"),
            body: String::new(),
        }
    }

    /// Adds rules for elements that only this page has.
    pub fn add_style(&mut self, css: &str) {
        self.style.push_str(css);
    }

    pub fn add_html(&mut self, html: &str) {
        _ = writeln!(self.body, "{html}");
    }

    pub fn add_heading(&mut self, text: &str) {
        _ = writeln!(self.body, "<h2>{}</h2>", escape(text));
    }

    pub fn add_paragraph(&mut self, text: &str) {
        _ = writeln!(self.body, "<p>{}</p>", escape(text));
    }

    /// Adds a paragraph of minor importance.
    pub fn add_note(&mut self, text: &str) {
        _ = writeln!(self.body, "<p class=\"soft\">{}</p>", escape(text));
    }

    pub fn add_preformatted(&mut self, text: &str) {
        _ = writeln!(self.body, "<pre>{}</pre>", escape(text));
    }

    /// Adds a highlighted word, such as "pass", followed by what it is about.
    pub fn add_verdict(&mut self, tone: Tone, word: &str, subject: &str) {
        _ = writeln!(
            self.body,
            "<p><span class=\"chip {}\">{}</span>{}</p>",
            tone.class(),
            escape(word),
            escape(subject)
        );
    }

    /// Adds a list, unless it is empty.
    pub fn add_list(&mut self, items: &[String]) {
        if items.is_empty() {
            return;
        }

        self.body.push_str("<ul>\n");
        for item in items {
            _ = writeln!(self.body, "<li>{}</li>", escape(item));
        }
        self.body.push_str("</ul>\n");
    }

    /// Adds a table, unless it has no rows.
    pub fn add_table(&mut self, table: &Table) {
        if !table.is_empty() {
            self.body.push_str(&table.html());
        }
    }

    /// Adds rendered charts, side by side where the window is wide enough.
    pub fn add_charts(&mut self, html: impl IntoIterator<Item = String>) {
        self.body.push_str("<div class=\"charts\">\n");
        for chart in html {
            _ = writeln!(self.body, "<div>{chart}</div>");
        }
        self.body.push_str("</div>\n");
    }

    /// Adds a section that shows only its summary until the reader opens it.
    pub fn add_details(&mut self, summary: &str, add_content: impl FnOnce(&mut Self)) {
        _ = writeln!(self.body, "<details><summary>{}</summary>", escape(summary));
        add_content(self);
        self.body.push_str("</details>\n");
    }

    pub fn render(self) -> String {
        let Self { title, style, body } = self;
        // Without an icon of its own, a browser would request one.
        format!(
            "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\
             <link rel=\"icon\" href=\"data:,\"><title>{title}</title>\n<style>\n{style}</style></head>\n\
             <body>\n<h1>{title}</h1>\n{body}</body></html>\n"
        )
    }
}
