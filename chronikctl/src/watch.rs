//! Repeats a read-only command: as redrawn frames on a terminal, and as lines otherwise.

use std::io::{self, IsTerminal};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use crate::cli::{self, Cli};
use crate::commands::CommandOutput;
use crate::commands::catalog::{self, Printing};
use crate::exit::{Failure, Verdict};
use crate::output::{Format, Printer, Tone, escape, note, print};
use crate::session::Session;

/// Moves the cursor home and clears the screen below it.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Repeats the command until the reader closes the pipe. A failure is shown and the command is retried.
pub(crate) async fn run(
    session: &Session,
    typed: &Cli,
    every: Duration,
) -> Result<Verdict, Failure> {
    if catalog::entry(&typed.path).is_none_or(|entry| entry.printing != Printing::Repeatable) {
        return Err(Failure::usage(
            "--watch works only with read-only commands that print one result",
        ));
    }
    let printer = &session.settings.printer;
    if matches!(printer.format, Format::Json | Format::Yaml) {
        let message = "--watch prints a stream, which -o json and -o yaml cannot represent";
        return Err(Failure::usage(message).hint("-o jsonl"));
    }

    let is_plain = session.settings.plain;
    let is_screen = io::stdout().is_terminal() && printer.is_human_readable() && !is_plain;
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let text = match cli::run(session, &typed.command).await {
            Ok(CommandOutput::Report(report)) => printer.render(&report)?,
            Ok(CommandOutput::Printed(verdict)) => return Ok(verdict),
            Err(failure) if failure.error.retryable => render_failure(printer, &failure, is_screen),
            Err(failure) => return Err(failure),
        };
        let text = if is_screen { frame(&text) } else { text };
        if print(&text).is_err() {
            return Ok(Verdict::Yes);
        }
    }
}

/// Truncates the text to the screen height.
fn frame(text: &str) -> String {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
    let rows = size.map_or(24, |size| usize::from(size.ws_row)).max(2);
    let lines: Vec<&str> = text.lines().take(rows - 1).collect();
    format!("{CLEAR}{}\n", lines.join("\n"))
}

fn render_failure(printer: &Printer, failure: &Failure, is_screen: bool) -> String {
    if is_screen {
        let line = format!("no response: {}", escape(&failure.error.message, &[]));
        return format!("{}\n", printer.paint.paint(Tone::Bad, &line));
    }
    note(&format!("no response: {}", failure.error.message));
    String::new()
}
