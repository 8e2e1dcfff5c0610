//! Rows and columns of a screen, with the user's filter and sort order. This module does not draw.

use compact_str::{CompactString, ToCompactString};

use super::series::{Series, Unit, Window};
use super::state::Scope;
use crate::cluster::{Reading, Why};
use crate::output::{Tone, duration_ms};

/// A sparkline has this many values, which cover between one and ten minutes.
const SPARKLINE_VALUES: usize = 30;

#[derive(Clone, Debug, Default)]
pub(crate) struct Grid {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<Row>,
}

#[derive(Clone, Debug)]
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) kind: ColumnKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnKind {
    Text,
    Number,
    /// A bar for the cell's number, which is a percentage, followed by its text.
    Gauge,
    Sparkline,
    /// The value of a record, as the last column. Other texts are shortened first, and JSON is coloured.
    Payload,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Row {
    /// The row's identity, which the selection follows when rows move.
    pub(crate) id: CompactString,
    pub(crate) cells: Vec<Cell>,
    pub(crate) is_problem: bool,
    /// The row no longer exists and is shown as last seen.
    pub(crate) is_gone: bool,
    /// The page that the row opens.
    pub(crate) link: Option<Scope>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cell {
    /// Short texts are stored inline, because all cells are rebuilt on every poll and searched on every key press.
    pub(crate) text: CompactString,
    pub(crate) tone: Tone,
    /// The numeric sort key, if the cell is not compared as text.
    pub(crate) number: Option<f64>,
    /// Values over time, drawn across the available width.
    pub(crate) series: Box<[f64]>,
    /// The broker cannot tell this value.
    is_not_offered: bool,
}

/// Terms of which every one must hold: `text`, `!text`, `field>n`, `field<n`, `field=text`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter {
    terms: Vec<Term>,
}

#[derive(Clone, Debug)]
struct Term {
    is_inverse: bool,
    condition: Condition,
}

#[derive(Clone, Debug)]
enum Condition {
    Text(String),
    Above(String, f64),
    Below(String, f64),
    Equal(String, String),
}

impl Grid {
    /// Creates columns by name; a name ends with `#` for numbers, `%` for gauges, `~` for sparklines, and `*` for
    /// payloads. A name means the same on every screen: `in` is bytes per second, and `rec in` is records per second.
    pub(crate) fn new(columns: &[&str]) -> Grid {
        let column = |name: &&str| Column {
            name: name.trim_end_matches(['#', '%', '~', '*']).to_owned(),
            kind: match name.chars().next_back() {
                Some('#') => ColumnKind::Number,
                Some('%') => ColumnKind::Gauge,
                Some('~') => ColumnKind::Sparkline,
                Some('*') => ColumnKind::Payload,
                _ => ColumnKind::Text,
            },
        };
        Grid {
            columns: columns.iter().map(column).collect(),
            rows: Vec::new(),
        }
    }

    /// Keeps only the named columns.
    pub(crate) fn narrowed(self, names: &[&str]) -> Grid {
        let is_kept: Vec<bool> = self
            .columns
            .iter()
            .map(|column| names.contains(&column.name.as_str()))
            .collect();
        self.keep_columns(&is_kept)
    }

    /// Hides the columns that the broker offers for no row.
    pub(crate) fn offered(self) -> Grid {
        let is_kept: Vec<bool> = (0..self.columns.len())
            .map(|at| self.rows.iter().any(|row| !row.cells[at].is_not_offered))
            .collect();
        self.keep_columns(&is_kept)
    }

    fn keep_columns(mut self, is_kept: &[bool]) -> Grid {
        retain_marked(&mut self.columns, is_kept);
        for row in &mut self.rows {
            retain_marked(&mut row.cells, is_kept);
        }
        self
    }

    /// Returns the indices of the rows that pass a filter, sorted by a column.
    pub(crate) fn arranged(
        &self,
        filter: &Filter,
        only_problems: bool,
        order: Option<(usize, bool)>,
    ) -> Vec<usize> {
        let is_shown = |index: &usize| {
            let row = &self.rows[*index];
            (!only_problems || row.is_problem) && filter.matches(&self.columns, row)
        };
        let mut indices: Vec<usize> = (0..self.rows.len()).filter(is_shown).collect();
        if let Some((column, is_inverted)) = order.filter(|(at, _)| *at < self.columns.len()) {
            indices.sort_by(|first, second| {
                let first = &self.rows[*first].cells[column];
                let second = &self.rows[*second].cells[column];
                let ordering = match (first.number, second.number) {
                    (Some(first), Some(second)) => first.total_cmp(&second),
                    (None, None) => first.text.cmp(&second.text),
                    (first, second) => first.is_some().cmp(&second.is_some()),
                };
                if is_inverted {
                    ordering.reverse()
                } else {
                    ordering
                }
            });
        }

        indices
    }
}

fn retain_marked<T>(items: &mut Vec<T>, is_kept: &[bool]) {
    let mut is_kept = is_kept.iter();
    items.retain(|_| is_kept.next() == Some(&true));
}

impl Row {
    pub(crate) fn new(id: impl ToCompactString, cells: Vec<Cell>) -> Row {
        Row {
            id: id.to_compact_string(),
            cells,
            ..Row::default()
        }
    }
}

impl Cell {
    pub(crate) fn text(text: impl ToCompactString) -> Cell {
        Cell {
            text: text.to_compact_string(),
            ..Cell::default()
        }
    }

    pub(crate) fn number(number: u64) -> Cell {
        Cell::measured(number as f64, number)
    }

    /// A cell that displays a text but is compared by a number.
    pub(crate) fn measured(number: f64, text: impl ToCompactString) -> Cell {
        Cell {
            number: Some(number),
            ..Cell::text(text)
        }
    }

    /// A measurement with its unit; zero is dimmed.
    pub(crate) fn quantity(unit: Unit, value: Option<f64>) -> Cell {
        match value.filter(|value| !value.is_nan()) {
            Some(value) if value <= 0.0 => {
                Cell::measured(value, unit.format(value)).toned(Tone::Dim)
            }
            Some(value) => Cell::measured(value, unit.format(value)),
            None => Cell::none(),
        }
    }

    /// Like [`Cell::quantity`], with a `~` before an estimate.
    pub(crate) fn reading(unit: Unit, reading: Reading<f64>) -> Cell {
        let mut cell = Cell::quantity(unit, reading.get());
        cell.is_not_offered = reading.why_unknown() == Some(Why::NotOffered);
        if reading.is_estimated() {
            cell.text.insert(0, '~');
        }
        cell
    }

    pub(crate) fn size(bytes: Reading<u64>) -> Cell {
        Cell::reading(Unit::Bytes, bytes.map(|bytes| bytes as f64))
    }

    pub(crate) fn count(count: Option<u64>) -> Cell {
        count.map_or_else(Cell::none, Cell::number)
    }

    pub(crate) fn offset(offset: Option<i64>) -> Cell {
        offset.map_or_else(Cell::none, |offset| Cell::measured(offset as f64, offset))
    }

    pub(crate) fn duration(ms: Option<u64>) -> Cell {
        ms.map_or_else(Cell::none, |ms| Cell::measured(ms as f64, duration_ms(ms)))
    }

    /// A gauge of how full something is.
    pub(crate) fn usage(percent: Reading<f64>) -> Cell {
        let cell = Cell::reading(Unit::Percent, percent);
        match percent.get() {
            Some(90.5..) => cell.toned(Tone::Bad),
            Some(80.5..) => cell.toned(Tone::Warn),
            Some(0.0..) => cell.toned(Tone::Good),
            _ => cell,
        }
    }

    pub(crate) fn sparkline(series: Option<&Series>) -> Cell {
        let Some(series) = series else {
            return Cell::default();
        };

        let window = Window {
            end_ms: series.end_ms(),
            length_ms: series.span_ms().clamp(60_000, 600_000),
            slices: SPARKLINE_VALUES,
        };
        let values = series.resample(window, false);
        let is_idle = !values.iter().any(|value| *value > 0.0);
        Cell {
            series: values.into(),
            tone: if is_idle { Tone::Dim } else { Tone::Accent },
            ..Cell::default()
        }
    }

    /// A cell whose column is hidden, unless another row has a value in it.
    pub(crate) fn not_offered() -> Cell {
        Cell {
            is_not_offered: true,
            ..Cell::none()
        }
    }

    /// The cell of a row without a problem. The column appears once a row has one.
    pub(crate) fn no_problem() -> Cell {
        Cell {
            is_not_offered: true,
            ..Cell::default()
        }
    }

    pub(crate) fn none() -> Cell {
        Cell::text("-").toned(Tone::Dim)
    }

    #[must_use]
    pub(crate) fn toned(mut self, tone: Tone) -> Cell {
        self.tone = tone;
        self
    }
}

impl Filter {
    pub(crate) fn parse(text: &str) -> Filter {
        Filter {
            terms: text.split_whitespace().map(Term::parse).collect(),
        }
    }

    fn matches(&self, columns: &[Column], row: &Row) -> bool {
        self.terms
            .iter()
            .all(|term| term.holds(columns, row) != term.is_inverse)
    }
}

impl Term {
    fn parse(text: &str) -> Term {
        let (is_inverse, text) = match text.strip_prefix('!') {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let numeric = |text: &str| text.parse::<f64>().ok();
        let named = |name: &str| name.to_lowercase();
        let condition = match text.find(['>', '<', '=']).filter(|at| *at > 0) {
            Some(at) => {
                let name = &text[..at];
                let value = &text[at + 1..];
                match (text.as_bytes()[at], numeric(value)) {
                    (b'>', Some(numeric)) => Condition::Above(named(name), numeric),
                    (b'<', Some(numeric)) => Condition::Below(named(name), numeric),
                    (b'=', _) => Condition::Equal(named(name), value.to_lowercase()),
                    // The term is still being typed, so it matches everything.
                    _ => Condition::Text(String::new()),
                }
            }
            None => Condition::Text(text.to_lowercase()),
        };

        Term {
            is_inverse,
            condition,
        }
    }

    fn holds(&self, columns: &[Column], row: &Row) -> bool {
        let cell = |name: &str| {
            let index = columns
                .iter()
                .position(|column| column.name.to_lowercase().replace(' ', "-") == name)?;
            row.cells.get(index)
        };
        let numeric = |name: &str| cell(name).and_then(|cell| cell.number);
        match &self.condition {
            Condition::Text(text) => row.cells.iter().any(|cell| contains(&cell.text, text)),
            Condition::Above(name, least) => numeric(name).is_some_and(|numeric| numeric > *least),
            Condition::Below(name, most) => numeric(name).is_some_and(|numeric| numeric < *most),
            Condition::Equal(name, text) => {
                cell(name).is_some_and(|cell| cell.text.to_lowercase() == *text)
            }
        }
    }
}

/// Case-insensitive search for a lowercase word. ASCII text, which most names are, is compared without conversion,
/// because this runs for every cell on every key press.
fn contains(text: &str, word: &str) -> bool {
    if !text.is_ascii() || !word.is_ascii() {
        return text.to_lowercase().contains(word);
    }
    let mut indices = text.as_bytes().windows(word.len().max(1));
    word.is_empty() || indices.any(|index| index.eq_ignore_ascii_case(word.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grid() -> Grid {
        let mut grid = Grid::new(&["partition", "behind by#"]);
        for (name, lag) in [("orders/0", 5), ("orders/1", 70), ("audit/0", 9)] {
            grid.rows.push(Row {
                is_problem: lag > 50,
                ..Row::new(name, vec![Cell::text(name), Cell::number(lag)])
            });
        }
        grid
    }

    fn shown(filter: &str) -> Vec<usize> {
        grid().arranged(&Filter::parse(filter), false, None)
    }

    #[test]
    fn filters_support_text_negation_and_comparisons() {
        assert_eq!(shown(""), [0, 1, 2]);
        assert_eq!(shown("ORDERS"), [0, 1]);
        assert_eq!(shown("!orders"), [2]);
        assert_eq!(shown("behind-by>8"), [1, 2]);
        assert_eq!(shown("orders behind-by<8"), [0]);
        assert_eq!(shown("partition=audit/0"), [2]);
        assert_eq!(shown("!partition=audit/0 behind-by>"), [0, 1]);
        assert_eq!(shown("nothing>3"), Vec::<usize>::new());
    }

    #[test]
    fn search_is_case_insensitive_beyond_ascii() {
        assert!(contains("Orders/7", "rs/7") && contains("ORDERS", "order") && contains("", ""));
        assert!(contains("Überweisung", "über") && !contains("orders", "orderss"));
    }

    #[test]
    fn numbers_sort_numerically() {
        let all = Filter::default();
        assert_eq!(grid().arranged(&all, false, Some((1, false))), [0, 2, 1]);
        assert_eq!(grid().arranged(&all, false, Some((1, true))), [1, 2, 0]);
        assert_eq!(grid().arranged(&all, true, None), [1]);
    }
}
