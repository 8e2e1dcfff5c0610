//! The commands, one file per verb, and a machine-readable list of them.

pub(crate) mod api;
pub(crate) mod backup;
pub(crate) mod bundle;
pub(crate) mod catalog;
pub(crate) mod cert;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod consume;
pub(crate) mod context;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod help_json;
pub(crate) mod journal;
pub(crate) mod leaders;
pub(crate) mod man;
pub(crate) mod migrate;
pub(crate) mod node;
pub(crate) mod output_schema;
pub(crate) mod partition;
pub(crate) mod produce;
pub(crate) mod raft;
pub(crate) mod rebalance;
pub(crate) mod security;
pub(crate) mod snapshot;
pub(crate) mod storage;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod upgrade;
pub(crate) mod version;
pub(crate) mod wait;

use crate::exit::Verdict;
use crate::output::Report;

/// The result of a command.
pub(crate) enum CommandOutput {
    /// Output that is yet to be printed.
    Report(Box<Report>),
    /// The command printed its output while it ran.
    Printed(Verdict),
}

impl From<Report> for CommandOutput {
    fn from(report: Report) -> CommandOutput {
        CommandOutput::Report(Box::new(report))
    }
}
