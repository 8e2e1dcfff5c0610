//! The only module that prints: one result in any of six formats on standard output, and everything else on standard
//! error.

mod human;
mod progress;
mod style;
mod suggestion;
mod table;
mod units;
mod yaml;

use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use serde_json::{Value, json};

use crate::clock;
use crate::exit::{Failure, Verdict};

pub(crate) use chronik_context::prompt;
pub(crate) use chronik_tui::{Tone, bytes};
pub(crate) use human::{LAYOUT, duration_ms, escape, listed, nodes_are, operand, plural, quoted};
pub(crate) use progress::{PROGRESS_DELAY, Progress, STALLED_AFTER, Steps, stalled};
pub(crate) use style::Paint;
pub(crate) use suggestion::with_invocation;
pub(crate) use table::{Cell, Column, Table};
pub(crate) use units::{UNLIMITED, readable_value, unlimited_value};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Aligned columns, human-readable
    #[default]
    Table,
    /// The same with all columns
    Wide,
    /// One object
    Json,
    /// One object per row, one per line
    Jsonl,
    /// One object
    Yaml,
    /// Tab-separated rows
    Tsv,
}

/// When to use colours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Colour {
    /// On a terminal, unless the environment says otherwise
    #[default]
    Auto,
    Always,
    Never,
}

/// A command's result: machine-readable data, and human-readable lines and tables.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) kind: &'static str,
    pub(crate) cluster_id: String,
    pub(crate) data: Value,
    pub(crate) rows: Rows,
    /// Human-readable lines above the tables.
    pub(crate) headlines: Vec<(Tone, String)>,
    pub(crate) tables: Vec<Table>,
    /// Human-readable lines below the tables.
    pub(crate) footers: Vec<(Tone, String)>,
    /// The contents of a file, which are printed unchanged in place of lines and tables.
    pub(crate) document: Option<String>,
    pub(crate) warnings: Vec<Warning>,
    /// Why values in the data are null.
    pub(crate) unavailable: Vec<Value>,
    pub(crate) verdict: Verdict,
}

/// The lines of `jsonl`.
#[derive(Debug, Default)]
pub(crate) enum Rows {
    /// The result is not a list: one line.
    #[default]
    Single,
    /// The items of the list under this key in the data.
    Field(&'static str),
    /// Rows built from the data specifically for this format.
    Custom(Vec<Value>),
}

/// The wrapper around the data of every machine-readable result.
#[derive(Serialize)]
pub(crate) struct Envelope<'a> {
    cluster_id: &'a str,
    data: &'a Value,
    kind: &'static str,
    ts: String,
    #[serde(skip_serializing_if = "<[Value]>::is_empty")]
    unavailable: &'a [Value],
    v: u8,
    warnings: &'a [Warning],
}

/// A warning that accompanies a result.
#[derive(Clone, Debug, Serialize, schemars::JsonSchema)]
pub(crate) struct Warning {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// Output settings, determined once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    pub(crate) columns: Vec<String>,
    pub(crate) headers: bool,
    pub(crate) paint: Paint,
    /// Width at which lines are truncated; none disables truncation.
    pub(crate) width: Option<usize>,
}

/// The reader closed the pipe: nothing more should be written.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BrokenPipe;

impl Report {
    /// A report whose data is `data`.
    pub(crate) fn of(kind: &'static str, cluster_id: &str, data: &impl Serialize) -> Report {
        Report {
            kind,
            cluster_id: cluster_id.to_owned(),
            data: serde_json::to_value(data).expect("reports serialize to JSON"),
            ..Report::default()
        }
    }

    /// A report whose human-readable form is `data` as TOML, for a command that reads it back.
    pub(crate) fn of_document(
        kind: &'static str,
        cluster_id: &str,
        data: &impl Serialize,
    ) -> Report {
        Report {
            document: Some(toml::to_string(data).expect("documents serialize to TOML")),
            ..Report::of(kind, cluster_id, data)
        }
    }

    /// Starts the commands that the report suggests with `invocation`.
    pub(crate) fn set_invocation(&mut self, invocation: &str) {
        for (_, line) in self.headlines.iter_mut().chain(&mut self.footers) {
            *line = with_invocation(line, invocation);
        }
        for warning in &mut self.warnings {
            warning.message = with_invocation(&warning.message, invocation);
        }
        for table in &mut self.tables {
            table.set_invocation(invocation);
        }

        suggestion::set_invocation(&mut self.data, invocation);
        if let Rows::Custom(rows) = &mut self.rows {
            for row in rows {
                suggestion::set_invocation(row, invocation);
            }
        }
    }

    pub(crate) fn envelope(&self) -> Envelope<'_> {
        Envelope {
            cluster_id: &self.cluster_id,
            data: &self.data,
            kind: self.kind,
            ts: clock::now(),
            unavailable: &self.unavailable,
            v: 1,
            warnings: &self.warnings,
        }
    }

    /// Returns one pretty-printed JSON object.
    pub(crate) fn json(&self) -> String {
        let text = serde_json::to_string_pretty(&self.envelope());
        text.expect("a report serializes to JSON") + "\n"
    }

    fn lines(&self) -> String {
        let of_each = |rows: &[Value]| rows.iter().map(|row| format!("{row}\n")).collect();
        match &self.rows {
            Rows::Field(list) => of_each(self.data[list].as_array().map_or(&[], Vec::as_slice)),
            Rows::Custom(rows) => of_each(rows),
            Rows::Single => {
                let text = serde_json::to_string(&self.envelope());
                text.expect("a report serializes to JSON") + "\n"
            }
        }
    }
}

impl Printer {
    /// Writes a report to standard output and its warnings to standard error.
    pub(crate) fn report(&self, report: &Report) -> Result<(), Failure> {
        let text = self.render(report)?;
        if !self.has_envelope(report) {
            for warning in &report.warnings {
                let line = format!("warning: {}", escape(&warning.message, &[]));
                write_note(&self.paint_errors().paint(Tone::Warn, &line));
            }
        }

        // A reader that closes the pipe early is not an error.
        _ = print(&text);
        Ok(())
    }

    /// The text of a report.
    pub(crate) fn render(&self, report: &Report) -> Result<String, Failure> {
        if let Some(document) = &report.document
            && !self.has_envelope(report)
        {
            return Ok(document.clone());
        }

        Ok(match self.format {
            Format::Json => report.json(),
            Format::Yaml => yaml::document(&json!(report.envelope())),
            Format::Jsonl => report.lines(),
            Format::Tsv => self
                .main_table(report)?
                .map_or_else(String::new, |table| table.tsv(self.headers)),
            Format::Table | Format::Wide if !self.columns.is_empty() => {
                let table = self.main_table(report)?;
                table.map_or_else(String::new, |table| self.aligned(&table))
            }
            Format::Table | Format::Wide => self.page(report),
        })
    }

    /// Prints an error to the stream on which the reader of this format expects it.
    pub(crate) fn failure(&self, failure: &Failure) {
        let envelope = json!({ "kind": "Error", "v": 1, "error": failure.body() });
        match self.format {
            Format::Json => _ = print(&format!("{envelope:#}\n")),
            Format::Jsonl => _ = print(&format!("{envelope}\n")),
            Format::Yaml => _ = print(&yaml::document(&envelope)),
            _ => {
                let paint = self.paint_errors();
                let error = &failure.error;
                write_note(&format!(
                    "{} {}",
                    paint.paint(Tone::Bad, "error:"),
                    escape(&error.message, LAYOUT)
                ));
                if !error.hint.is_empty() {
                    write_note(&format!(
                        "{} {}",
                        paint.paint(Tone::Dim, " next:"),
                        escape(&error.hint, LAYOUT)
                    ));
                }
            }
        }
    }

    pub(crate) fn is_human_readable(&self) -> bool {
        matches!(self.format, Format::Table | Format::Wide)
    }

    /// Whether a column is selected for output.
    pub(crate) fn shows(&self, column: &str) -> bool {
        let mut columns = self.columns.iter();
        self.columns.is_empty() || columns.any(|shown| shown.eq_ignore_ascii_case(column))
    }

    /// Whether the output itself includes the warnings.
    fn has_envelope(&self, report: &Report) -> bool {
        match self.format {
            Format::Json | Format::Yaml => true,
            Format::Jsonl => matches!(report.rows, Rows::Single),
            Format::Table | Format::Wide | Format::Tsv => false,
        }
    }

    fn paint_errors(&self) -> Paint {
        if io::stderr().is_terminal() {
            self.paint
        } else {
            Paint::default()
        }
    }

    fn page(&self, report: &Report) -> String {
        let mut text = String::new();
        let line = |(tone, line): &(Tone, String)| {
            format!("{}\n", self.paint.paint(*tone, &escape(line, &['\t'])))
        };
        text.extend(report.headlines.iter().map(line));

        // Skip empty tables: column headers alone say nothing.
        for table in report.tables.iter().filter(|table| !table.is_empty()) {
            if !text.is_empty() {
                text.push('\n');
            }
            text.push_str(&self.aligned(table));
        }

        if !report.footers.is_empty() && !text.is_empty() {
            text.push('\n');
        }
        text.extend(report.footers.iter().map(line));
        text
    }

    fn aligned(&self, table: &Table) -> String {
        let is_wide = self.format == Format::Wide || !self.columns.is_empty();
        table.aligned(is_wide, self.headers, self.paint, self.width)
    }

    fn main_table(&self, report: &Report) -> Result<Option<Table>, Failure> {
        let Some(table) = report.tables.first() else {
            return Ok(None);
        };
        if self.columns.is_empty() {
            Ok(Some(table.clone()))
        } else {
            table.select(&self.columns).map(Some)
        }
    }
}

/// Whether a full-screen view owns the terminal, which a printed line would corrupt.
static IS_MUTED: AtomicBool = AtomicBool::new(false);
/// How the commands that a note suggests begin.
static NOTE_INVOCATION: OnceLock<String> = OnceLock::new();

/// Starts the commands that later notes suggest with `invocation`.
pub(crate) fn set_note_invocation(invocation: String) {
    _ = NOTE_INVOCATION.set(invocation);
}

/// One line on standard error. It may quote a name that a client has chosen, or a broker's message.
pub(crate) fn note(line: &str) {
    let invocation = NOTE_INVOCATION.get().map_or("chronikctl", String::as_str);
    write_note(&escape(&with_invocation(line, invocation), &[]));
}

fn write_note(line: &str) {
    if !IS_MUTED.load(Ordering::Relaxed) {
        // A closed standard error cannot be reported anywhere.
        _ = writeln!(io::stderr(), "{line}");
    }
}

/// Suppresses notes while a full-screen view owns the terminal.
pub(crate) fn mute_notes(is_muted: bool) {
    IS_MUTED.store(is_muted, Ordering::Relaxed);
}

/// Text on standard output.
pub(crate) fn print(text: &str) -> Result<(), BrokenPipe> {
    print_bytes(text.as_bytes())
}

/// Bytes on standard output, as they are.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), BrokenPipe> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(BrokenPipe),
        Err(error) => {
            // Truncated output must not pass for complete output, whatever the command's outcome.
            note(&format!("cannot write to standard output: {error}"));
            std::process::exit(1);
        }
    }
}

#[cfg(test)]
mod tests;
