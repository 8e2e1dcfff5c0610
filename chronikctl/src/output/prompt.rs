//! Prompts the user interactively; nothing in the environment can answer on the user's behalf.

use std::io::{self, BufRead, IsTerminal, Write};

/// Prompts on the terminal; returns none if there is no terminal.
pub(crate) fn prompt(call: &str) -> Option<String> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return None;
    }
    // Standard error is a terminal: if it breaks now, the empty answer below declines.
    _ = write!(io::stderr(), "{call} ");
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    Some(read.map(|_| line.trim().to_owned()).unwrap_or_default())
}
