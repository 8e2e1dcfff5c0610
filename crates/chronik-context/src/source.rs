//! Reads passwords and tokens: from a file, a variable, a command or the terminal, never from a flag.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use chronik_security::Secret;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::Error;
use crate::config;
use crate::prompt::prompt_secret;

/// As much as fits into a SASL message.
const MAX_SECRET_BYTES: usize = 64 << 10;

/// Where a password or token is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    File(PathBuf),
    Variable(String),
    /// A line for `/bin/sh`; the secret is the first line that it prints.
    Command(String),
}

/// Whether reading a secret may involve the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interaction {
    Allowed,
    /// The terminal is in use: there is no prompt, and a command is killed after this time.
    Forbidden(Duration),
}

impl Source {
    pub(crate) fn parse(text: &str) -> Option<Source> {
        match text.split_once(':')? {
            (_, "") => None,
            ("file", path) => Some(Source::File(path.into())),
            ("env", name) if !name.contains('=') => Some(Source::Variable(name.to_owned())),
            ("command", line) => Some(Source::Command(line.to_owned())),
            _ => None,
        }
    }

    /// `what` is `password` or `token`.
    pub(crate) fn read(&self, what: &str, interaction: Interaction) -> Result<Secret, Error> {
        let read = match self {
            Source::File(path) => Secret::read(path).map_err(|error| error.to_string()),
            // The name is not quoted: `env:$NAME` is an easy mistake, and puts the secret there.
            Source::Variable(name) => config::read_variable(name)
                .map(Secret::new)
                .ok_or_else(|| "its environment variable is not set".to_owned()),
            Source::Command(line) => run_command(line, interaction)
                .map_err(|error| format!("its command failed: {error}")),
        };
        read.map_err(|cause| {
            Error::usage(format!("no {what}: {cause}")).hint("chronikctl context show --explain")
        })
    }
}

/// Reads the password that a user is to get: from a file, from standard input if that is `-`, or else from two prompts.
pub fn read_new_password(user: &str, file: Option<&Path>) -> Result<Secret, Error> {
    let read = match file {
        Some(file) if file == Path::new("-") => read_first_line(io::stdin()),
        Some(file) => Secret::read(file),
        None => {
            let ask = |question: &str| {
                prompt_secret(question)?.ok_or_else(|| {
                    Error::usage("there is no terminal for the password prompt")
                        .hint("add --password-file FILE, or --password-file - for standard input")
                })
            };
            let password = ask(&format!("New password for {user}:"))?;
            if ask("Repeat it:")? == password {
                Ok(password)
            } else {
                Err(io::Error::other("the two entries differ"))
            }
        }
    };
    read.map_err(|error| Error::usage(format!("no password: {error}")))
}

fn run_command(line: &str, interaction: Interaction) -> io::Result<Secret> {
    let mut command = Command::new("/bin/sh");
    // Standard input may hold the records for `produce`.
    command
        .args(["-c", line])
        .stdin(Stdio::null())
        .stdout(Stdio::piped());

    let mut limit = Duration::MAX;
    if let Interaction::Forbidden(timeout) = interaction {
        // Outside the foreground process group it cannot read from the terminal.
        command.stderr(Stdio::null()).process_group(0);
        limit = timeout;
    }

    let mut child = command.spawn()?;
    let pid = Pid::from_child(&child);
    let (sender, outcome) = sync_channel(1);
    thread::spawn(move || {
        let secret = read_first_line(child.stdout.take().expect("it is piped"));
        _ = sender.send(child.wait().and_then(|status| {
            if status.success() {
                secret
            } else {
                Err(io::Error::other(status.to_string()))
            }
        }));
    });
    outcome.recv_timeout(limit).unwrap_or_else(|_| {
        _ = kill_process_group(pid, Signal::KILL);
        Err(io::Error::other(format!("it did not end within {limit:?}")))
    })
}

/// Password managers print further fields on the following lines.
fn read_first_line(input: impl Read) -> io::Result<Secret> {
    let text = Secret::new(io::read_to_string(input.take(MAX_SECRET_BYTES as u64))?);
    match text.expose().lines().next().unwrap_or_default() {
        "" => Err(io::Error::other("the first line is empty")),
        line if line.len() == MAX_SECRET_BYTES => {
            Err(io::Error::other("the first line is too long"))
        }
        line => Ok(line.into()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_command_gives_its_first_line_and_a_failure_quotes_nothing() {
        let read = |line: &str, interaction| {
            Source::Command(line.to_owned()).read("password", interaction)
        };
        let secret = read("echo hunter2; echo url", Interaction::Allowed).unwrap();
        assert_eq!(secret.expose(), "hunter2");

        for (line, interaction) in [
            ("echo hunter2; exit 1", Interaction::Allowed),
            ("true hunter2", Interaction::Allowed),
            (
                "echo hunter2; sleep 600",
                Interaction::Forbidden(Duration::ZERO),
            ),
        ] {
            let message = read(line, interaction).unwrap_err().message;
            assert!(!message.contains("hunter2"), "{message}");
        }
    }

    proptest! {
        #[test]
        fn a_source_has_a_known_prefix(text in "(file:|env:|command:)?.*") {
            let is_known = ["file:", "env:", "command:"].iter().any(|prefix| text.starts_with(prefix));
            prop_assert!(Source::parse(&text).is_none() || is_known);
        }
    }
}
