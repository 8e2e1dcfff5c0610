//! The only place of this program that prints.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

/// Prints a line, ignoring errors because the reader may have closed the pipe.
pub fn line(text: &str) {
    _ = writeln!(io::stdout(), "{text}");
}

/// The start of a step, easy to find in a long log.
pub fn heading(text: &str) {
    line(&format!("\n== {text}"));
}

/// Prints the error and its causes, and returns the exit code.
#[expect(
    clippy::print_stderr,
    reason = "this is a command line program's error"
)]
pub fn failure(error: &dyn Error) -> ExitCode {
    eprintln!("\nerror: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        eprintln!("  because: {cause}");
        source = cause.source();
    }
    ExitCode::FAILURE
}
