//! A table that is written as Markdown and as HTML from the same cells.

use std::fmt::Write as _;

use crate::page::Tone;
use crate::text::escape;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    head: Vec<String>,
    rows: Vec<Vec<Cell>>,
    is_text: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    text: String,
    html: String,
    tone: Option<Tone>,
}

impl Cell {
    /// A cell whose text is coloured in HTML.
    pub fn toned(tone: Tone, text: &str) -> Self {
        Self {
            tone: Some(tone),
            ..Self::from(text)
        }
    }

    /// A cell of markup, such as links. It is not escaped, and it is empty in Markdown.
    pub fn html(html: String) -> Self {
        Self {
            text: String::new(),
            html,
            tone: None,
        }
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self {
            html: escape(&text),
            text,
            tone: None,
        }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::from(text.to_owned())
    }
}

impl Table {
    /// A table whose first column has names, and whose other columns have numbers.
    pub fn new<const N: usize>(head: [&str; N]) -> Self {
        Self {
            head: head.map(str::to_owned).to_vec(),
            rows: Vec::new(),
            is_text: false,
        }
    }

    /// A table whose columns all have text. It may wrap from the third column on.
    pub fn of_text<const N: usize>(head: [&str; N]) -> Self {
        Self {
            is_text: true,
            ..Self::new(head)
        }
    }

    pub fn row<C: Into<Cell>, const N: usize>(&mut self, cells: [C; N]) {
        self.rows.push(cells.map(Into::into).to_vec());
    }

    /// Adds a column, with a cell for each row.
    pub fn column(&mut self, head: &str, cells: impl IntoIterator<Item = String>) {
        self.head.push(head.to_owned());
        for (row, cell) in self.rows.iter_mut().zip(cells) {
            row.push(cell.into());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn markdown(&self) -> String {
        let mut text = format!("| {} |\n|", self.head.join(" | "));
        text.push_str(&"---|".repeat(self.head.len()));
        text.push('\n');

        for row in &self.rows {
            let cells: Vec<String> = row
                .iter()
                .map(|cell| cell.text.replace('|', "\\|"))
                .collect();
            _ = writeln!(text, "| {} |", cells.join(" | "));
        }
        text
    }

    /// HTML allows the end tags of cells to be omitted.
    pub(crate) fn html(&self) -> String {
        let class = if self.is_text { "text" } else { "numbers" };
        let mut html = format!("<div class=\"wide\"><table class=\"{class}\">\n<tr>");
        for head in &self.head {
            _ = write!(html, "<th>{}", escape(head));
        }
        html.push_str("</tr>\n");

        for row in &self.rows {
            html.push_str("<tr>");
            for cell in row {
                match cell.tone {
                    Some(tone) => _ = write!(html, "<td class=\"{}\">", tone.class()),
                    None => html.push_str("<td>"),
                }
                html.push_str(&cell.html);
            }
            html.push_str("</tr>\n");
        }

        html + "</table></div>\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_escaped_in_markdown_and_html() {
        let mut table = Table::new(["name", "n"]);
        table.row(["a|b <c>", "1"]);
        assert_eq!(
            table.markdown(),
            "| name | n |\n|---|---|\n| a\\|b <c> | 1 |\n"
        );
        assert!(table.html().contains("<tr><td>a|b &lt;c&gt;<td>1</tr>"));
    }
}
