//! Tables: aligned for reading, or tab-separated for scripts.

use super::suggestion::{ADVICE_FIELDS, with_invocation};
use super::{Paint, Tone};
use crate::exit::Failure;

/// A column, by its name in lower case.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub(crate) name: &'static str,
    /// Shown only in wide output.
    pub(crate) is_wide: bool,
    /// Numeric, and therefore right-aligned.
    pub(crate) is_number: bool,
    /// Shown only if `--columns` names it, and in tab-separated output, whose columns never move.
    is_hidden: bool,
    shortens: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) tone: Tone,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
}

/// Marks a line that was truncated to the screen width.
const CUT: char = '>';
/// Between two columns.
const GAP: &str = "  ";
/// A shortened name keeps this many characters at each end.
const KEPT_CHARS: usize = 16;

impl Column {
    pub(crate) const fn text(name: &'static str) -> Column {
        Column {
            name,
            is_wide: false,
            is_number: false,
            is_hidden: false,
            shortens: false,
        }
    }

    pub(crate) const fn number(name: &'static str) -> Column {
        Column {
            is_number: true,
            ..Column::text(name)
        }
    }

    /// For names that clients choose. On a screen, a long one loses its middle unless the output is wide, because it
    /// would push the figures of all rows out of view.
    pub(crate) const fn shortened(name: &'static str) -> Column {
        Column {
            shortens: true,
            ..Column::text(name)
        }
    }

    pub(crate) const fn wide(self) -> Column {
        Column {
            is_wide: true,
            ..self
        }
    }
}

impl Cell {
    pub(crate) fn toned(tone: Tone, text: impl ToString) -> Cell {
        Cell {
            // Clients choose the names of consumer groups and members.
            text: super::escape(&text.to_string(), &['\t']),
            tone,
        }
    }

    /// A cell for an unknown or absent value.
    pub(crate) fn none() -> Cell {
        Cell::toned(Tone::Dim, "-")
    }

    /// A value, or a dash.
    pub(crate) fn maybe(value: Option<impl ToString>) -> Cell {
        value.map_or_else(Cell::none, Cell::from)
    }

    fn shorten(&mut self) {
        let chars: Vec<char> = self.text.chars().collect();
        if chars.len() > 2 * KEPT_CHARS + 1 {
            let start = String::from_iter(&chars[..KEPT_CHARS]);
            let end = String::from_iter(&chars[chars.len() - KEPT_CHARS..]);
            self.text = format!("{start}…{end}");
        }
    }
}

impl<T: ToString> From<T> for Cell {
    fn from(value: T) -> Cell {
        Cell::toned(Tone::Plain, value)
    }
}

impl Table {
    pub(crate) fn new(columns: &[Column]) -> Table {
        Table {
            columns: columns.to_vec(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn row(&mut self, row: Vec<Cell>) {
        assert_eq!(row.len(), self.columns.len(), "a cell for each column");
        self.rows.push(row);
    }

    /// Starts the commands that the table suggests with `invocation`.
    pub(super) fn set_invocation(&mut self, invocation: &str) {
        for (index, column) in self.columns.iter().enumerate() {
            if ADVICE_FIELDS.contains(&column.name) {
                for row in &mut self.rows {
                    row[index].text = with_invocation(&row[index].text, invocation);
                }
            }
        }
    }

    /// Hides columns that this broker cannot fill.
    pub(crate) fn hide(&mut self, names: &[&str]) {
        for column in &mut self.columns {
            column.is_hidden |= names.contains(&column.name);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the table with only these columns, in this order.
    pub(crate) fn select(&self, names: &[String]) -> Result<Table, Failure> {
        let index = |name: &String| {
            self.columns
                .iter()
                .position(|column| column.name.eq_ignore_ascii_case(name))
                .ok_or_else(|| {
                    let known: Vec<&str> = self.columns.iter().map(|column| column.name).collect();
                    Failure::usage(format!("there is no column {name:?}"))
                        .hint(format!("--columns {}", known.join(",")))
                })
        };
        let indices: Vec<usize> = names.iter().map(index).collect::<Result<_, _>>()?;

        Ok(Table {
            columns: indices
                .iter()
                .map(|index| Column {
                    is_hidden: false,
                    ..self.columns[*index]
                })
                .collect(),
            rows: self
                .rows
                .iter()
                .map(|row| indices.iter().map(|index| row[*index].clone()).collect())
                .collect(),
        })
    }

    /// Renders aligned columns, truncated to the screen width.
    pub(crate) fn aligned(
        &self,
        is_wide: bool,
        headers: bool,
        paint: Paint,
        width: Option<usize>,
    ) -> String {
        let shown: Vec<usize> = (0..self.columns.len())
            .filter(|index| !self.columns[*index].is_hidden)
            .filter(|index| is_wide || !self.columns[*index].is_wide)
            .collect();
        let heads = shown.iter().map(|index| Cell {
            text: self.columns[*index].name.to_uppercase(),
            tone: Tone::Strong,
        });
        let heads: Vec<Cell> = heads.collect();
        let rows = self
            .rows
            .iter()
            .map(|row| shown.iter().map(|index| row[*index].clone()).collect());
        let mut lines: Vec<Vec<Cell>> = Vec::new();
        if headers {
            lines.push(heads);
        }
        lines.extend(rows);

        if width.is_some() && !is_wide {
            for (cell, index) in lines
                .iter_mut()
                .flat_map(|line| line.iter_mut().zip(&shown))
            {
                if self.columns[*index].shortens {
                    cell.shorten();
                }
            }
        }

        let widest = |column: usize| {
            let widths = lines.iter().map(|line| line[column].text.chars().count());
            widths.max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..shown.len()).map(widest).collect();
        let mut text = String::new();

        for line in &lines {
            let last = line.len().saturating_sub(1);
            let padded = line.iter().enumerate().map(|(at, cell)| {
                let pad = " ".repeat(widths[at] - cell.text.chars().count());
                let gap = if at == 0 { "" } else { GAP };
                match (self.columns[shown[at]].is_number, at == last) {
                    (true, _) => format!("{gap}{pad}{}", cell.text),
                    (false, true) => format!("{gap}{}", cell.text),
                    (false, false) => format!("{gap}{}{pad}", cell.text),
                }
            });
            let padded: Vec<String> = padded.collect();
            let length = padded.concat().trim_end().chars().count();
            let cut_at = width.filter(|width| length > *width);
            let mut left = cut_at.map_or(usize::MAX, |width| width.saturating_sub(1));
            for (cell, padded) in line.iter().zip(&padded) {
                let fits: String = padded.chars().take(left).collect();
                left -= fits.chars().count();
                text.push_str(&paint.paint(cell.tone, &fits));
            }

            text.extend(cut_at.map(|_| CUT));
            text.truncate(text.trim_end_matches(' ').len());
            text.push('\n');
        }

        text
    }

    /// Renders all columns tab-separated; tabs in cells become spaces.
    pub(crate) fn tsv(&self, headers: bool) -> String {
        let heads: Vec<String> = self
            .columns
            .iter()
            .map(|column| column.name.to_owned())
            .collect();
        let plain = |cell: &Cell| cell.text.replace('\t', " ");
        let rows = self.rows.iter().map(|row| row.iter().map(plain).collect());
        let heading = if headers { Some(heads) } else { None };
        let lines = heading.into_iter().chain(rows);
        lines
            .map(|line: Vec<String>| format!("{}\n", line.join("\t")))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_client_id_leaves_room_for_the_figures() {
        let client_id = format!("shop-{}-producer", "é".repeat(100));
        let mut table = Table::new(&[Column::shortened("client-id"), Column::number("in/s")]);
        table.row(vec![client_id.as_str().into(), "7 KiB".into()]);

        let on_screen = table.aligned(false, false, Paint::default(), Some(80));
        assert!(on_screen.ends_with("-producer  7 KiB\n"), "{on_screen}");
        let piped = table.aligned(false, false, Paint::default(), None);
        assert!(piped.starts_with(&client_id), "{piped}");
    }
}
