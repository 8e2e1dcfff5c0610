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
pub(crate) mod files;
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
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod upgrade;
pub(crate) mod version;
pub(crate) mod wait;

use crate::cluster::lost_quorum;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Warning, note};
use crate::session::Session;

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

/// Replaces a failure that a lost quorum explains, and adds a warning to a partial or negative result.
pub(crate) async fn explain_outcome(
    session: &Session,
    outcome: Result<CommandOutput, Failure>,
) -> Result<CommandOutput, Failure> {
    let mut output = match outcome {
        Ok(output) => output,
        Err(failure) => return Err(lost_quorum::explain_failure(session, failure).await),
    };
    let verdict = match &output {
        CommandOutput::Report(report) => report.verdict,
        CommandOutput::Printed(verdict) => *verdict,
    };
    if matches!(verdict, Verdict::SomeFailed | Verdict::No)
        && let Some(lost) = lost_quorum::probe(session).await
    {
        let message = format!("{}; see {}", lost.error.message, lost.error.hint);
        match &mut output {
            CommandOutput::Report(report) => report.warnings.push(Warning {
                code: "NO_QUORUM".to_owned(),
                message,
            }),
            CommandOutput::Printed(_) => note(&format!("warning: {message}")),
        }
    }

    Ok(output)
}
