//! Prompts the user interactively; nothing in the environment can answer on the user's behalf.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use chronik_security::Secret;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use crate::{Error, ErrorKind};

/// Prompts on the terminal; returns none if there is no terminal.
pub fn prompt(call: &str) -> Option<String> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return None;
    }
    // Standard error is a terminal: if it breaks now, the empty answer below declines.
    _ = write!(io::stderr(), "{call} ");
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    Some(read.map(|_| line.trim().to_owned()).unwrap_or_default())
}

/// Prompts without echo; returns none if there is no terminal. Standard input may be a pipe, as for `produce`.
pub(crate) fn prompt_secret(question: &str) -> Result<Option<Secret>, Error> {
    let terminal = match (io::stderr().is_terminal(), io::stdin().is_terminal()) {
        (false, _) => return Ok(None),
        (true, true) => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        (true, false) => File::open("/dev/tty"),
    };
    let Ok(line) = terminal.and_then(|terminal| read_without_echo(&terminal, question)) else {
        return Ok(None);
    };

    match line.expose().strip_suffix('\n') {
        None => Err(Error::new(
            ErrorKind::Interrupted,
            "interrupted at the password prompt",
        )),
        Some("") => Err(Error::usage("no password: the entry is empty")),
        Some(secret) => Ok(Some(secret.into())),
    }
}

/// Returns the line with the character that ended it.
fn read_without_echo(mut terminal: &File, question: &str) -> io::Result<Secret> {
    let before = tcgetattr(terminal)?;
    let mut silent = before.clone();
    // Ctrl-C ends the line and not the process, which would leave the terminal without echo.
    silent
        .local_modes
        .remove(LocalModes::ECHO | LocalModes::ISIG);
    silent.special_codes[SpecialCodeIndex::VEOL] = before.special_codes[SpecialCodeIndex::VINTR];
    tcsetattr(terminal, OptionalActions::Now, &silent)?;
    _ = write!(io::stderr(), "{question} ");

    // A terminal returns one line per read, of at most this length.
    let mut line = [0; 4096];
    let count = terminal.read(&mut line);
    tcsetattr(terminal, OptionalActions::Now, &before)?;
    _ = writeln!(io::stderr());
    Ok(Secret::new(String::from_utf8_lossy(&line[..count?])))
}
