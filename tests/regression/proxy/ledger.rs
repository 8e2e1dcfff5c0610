//! One correct application, written for each client library, that checks its own records.
//!
//! Its arguments are the bootstrap servers, a name, the group protocol and the mode. The name is its topic, client id,
//! group id and transactional id. In each round it writes the round's number to all three partitions, polls, commits
//! its offsets, and prints `written W read R`. In the transactional mode a round is a transaction, which follows an
//! aborted one.
//!
//! It exits with an error if a number is missing, out of order, stored twice or from an aborted transaction. The same
//! offset may be delivered again. After SIGTERM it reads all that it has written and prints `balanced`. Its judgement
//! is therefore independent of the proxy's.

use std::process::Command;
use std::sync::LazyLock;

use crate::support::{JAVA_CLIENTS, go, java, python};

pub(super) const PARTITIONS: i32 = 3;

/// Each library with each group protocol that it has.
pub(super) const CLIENTS: [Client; 7] = [
    Client::new("java", "classic"),
    Client::new("java", "consumer"),
    Client::new("librdkafka", "classic"),
    Client::new("librdkafka", "consumer"),
    Client::new("franz-go", "classic"),
    Client::new("franz-go", "consumer"),
    Client::new("kafka-python", "classic"),
];

#[derive(Clone, Copy)]
pub(super) struct Client {
    library: &'static str,
    pub(super) protocol: &'static str,
}

impl Client {
    const fn new(library: &'static str, protocol: &'static str) -> Self {
        Self { library, protocol }
    }

    pub(super) fn name(self, prefix: &str) -> String {
        format!("{prefix}-{}-{}", self.library, self.protocol)
    }

    pub(super) fn command(self, bootstrap: &str, name: &str, mode: &str) -> Command {
        // Each look-up starts Maven or Python to check the installation, so it is done only once.
        static JAVA: LazyLock<Command> = LazyLock::new(|| java(JAVA_CLIENTS[1], "Ledger"));
        static GO: LazyLock<Command> = LazyLock::new(|| go("franz-go-ledger"));
        static PYTHON: LazyLock<Command> = LazyLock::new(|| python("ledger.py"));

        let mut command = match self.library {
            "java" => copy_command(&JAVA),
            "franz-go" => copy_command(&GO),
            library => {
                let mut command = copy_command(&PYTHON);
                command.arg(library);
                command
            }
        };
        command.args([bootstrap, name, self.protocol, mode]);
        command
    }
}

fn copy_command(original: &Command) -> Command {
    let mut copy = Command::new(original.get_program());
    copy.args(original.get_args());
    copy
}

/// How many rounds the application has written, and how many of them it has read back.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) written: u64,
    pub(super) read: u64,
}

pub(super) fn last_progress(output: &str) -> Progress {
    let last = output.lines().rev().find_map(|line| {
        let (written, read) = line.strip_prefix("written ")?.split_once(" read ")?;
        Some(Progress {
            written: written.parse().ok()?,
            read: read.parse().ok()?,
        })
    });
    last.unwrap_or_default()
}

pub(super) fn is_balanced(output: &str) -> bool {
    last_progress(output).written > 0 && output.lines().any(|line| line == "balanced")
}
