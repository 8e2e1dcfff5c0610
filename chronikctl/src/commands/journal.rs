//! `chronikctl journal`: lists the changes made from this machine, newest last.

use std::fs;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::duration;
use crate::change::journal::Entry;
use crate::clock;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum number of entries
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    count: usize,
    /// Only entries newer than this duration
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
}

/// Changes, oldest first.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Journal {
    entries: Vec<Entry>,
}

const COLUMNS: [Column; 6] = [
    Column::text("time"),
    Column::text("user"),
    Column::text("context"),
    Column::text("outcome"),
    Column::text("command"),
    Column::text("request").wide(),
];

pub(crate) fn run(session: &Session, args: &Args) -> Report {
    let file = &session.settings.paths.journal;
    // A missing journal counts as empty.
    let text = fs::read_to_string(file).unwrap_or_default();
    let since = args.since.map_or_else(String::new, |since| {
        let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        clock::rfc3339(clock::wall_ms().saturating_sub(since))
    });
    let entries = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok());

    // RFC 3339 timestamps sort lexicographically.
    let mut entries: Vec<Entry> = entries.filter(|entry: &Entry| entry.ts >= since).collect();
    entries.drain(..entries.len().saturating_sub(args.count));
    if entries.is_empty() {
        note(&format!(
            "no changes recorded on this machine ({})",
            file.display()
        ));
    }

    let mut table = Table::new(&COLUMNS);
    for entry in &entries {
        let tone = if entry.outcome == "exit 0" {
            Tone::Good
        } else {
            Tone::Bad
        };
        table.row(vec![
            entry.ts.as_str().into(),
            entry.who.as_str().into(),
            entry.context.as_str().into(),
            Cell::toned(tone, &entry.outcome),
            typed(&entry.command).into(),
            entry.request_id.as_str().into(),
        ]);
    }

    let mut report = Report::of("Journal", "", &Journal { entries });
    report.rows = Rows::Field("entries");
    report.tables.push(table);
    report
}

/// The command as it would be typed.
fn typed(command: &[String]) -> String {
    let words = command.iter().skip(1);
    let words = words.map(|word| {
        if word.contains([' ', '"', '\'', '$']) {
            format!("{word:?}")
        } else {
            word.clone()
        }
    });
    format!("chronikctl {}", words.collect::<Vec<_>>().join(" "))
}
