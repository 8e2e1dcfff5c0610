//! `chronikctl journal`: lists the changes made from this machine, newest last.

mod undo;

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::duration;
use crate::change::journal::{self, Entry};
use crate::clock;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum number of entries
    #[arg(
        short = 'n',
        long = "limit",
        value_name = "COUNT",
        default_value_t = 20
    )]
    count: usize,
    /// Only entries newer than this duration
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Undoes a change of offsets, settings, ACLs or quotas; exits 12 if a value has changed again since
    #[command(
        after_help = "Examples:\n  chronikctl journal undo    # the last change to this cluster\n  chronikctl journal undo 3f9c21ab --dry-run"
    )]
    Undo(undo::Args),
}

/// Changes, oldest first.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Journal {
    entries: Vec<Entry>,
}

const COLUMNS: [Column; 7] = [
    Column::text("id"),
    Column::text("time"),
    Column::text("user"),
    Column::text("context"),
    Column::text("outcome"),
    Column::text("command"),
    Column::text("request").wide(),
];

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    match &args.verb {
        Some(Verb::Undo(args)) => Box::pin(undo::run(session, args)).await,
        None => list(session, args),
    }
}

fn list(session: &Session, args: &Args) -> Result<Report, Failure> {
    let file = &session.settings.paths.journal;
    let mut entries = journal::read(file)?;
    let since = args.since.map_or_else(String::new, |since| {
        let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        clock::rfc3339(clock::wall_ms().saturating_sub(since))
    });

    // RFC 3339 timestamps sort lexicographically.
    entries.retain(|entry| entry.ts >= since);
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
            entry.id().into(),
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
    Ok(report)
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
