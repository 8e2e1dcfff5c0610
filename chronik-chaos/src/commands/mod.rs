//! One file per subcommand.

pub(crate) mod agent;
pub(crate) mod campaign;
pub(crate) mod check;
pub(crate) mod compare;
pub(crate) mod diff;
pub(crate) mod doctor;
pub(crate) mod drill;
pub(crate) mod fuzz;
pub(crate) mod heal;
pub(crate) mod inside;
pub(crate) mod launch;
pub(crate) mod list;
pub(crate) mod proxy;
pub(crate) mod replay;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod selftest;
pub(crate) mod shrink;
pub(crate) mod soak;
pub(crate) mod trace;

use std::io;
use std::path::PathBuf;

use chronik_local::LocalError;

use crate::cli::DeployedTarget;
use crate::cluster::{AttachError, Inventory};
use crate::output;
use crate::run::RunError;
use crate::safety::Refusal;
use crate::scenario::ScenarioError;
use crate::verdict::VerdictError;

/// The command could not do its work; misbehavior of the cluster is not a command error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    Scenario(#[from] ScenarioError),
    #[error("{0}")]
    Usage(String),
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A deployed cluster or one of its hosts could not be reached or healed.
    #[error("{0}")]
    Remote(String),
    /// The proxy or the application under test could not run.
    #[error("{0}")]
    Proxy(String),
    #[error("cannot start the run's processes")]
    Processes(#[source] io::Error),
    #[error("the run ended without a result; its directory is {0}")]
    NoResult(PathBuf),
    #[error(
        "{0} consecutive runs ended without a result; check this machine with `chronik-chaos doctor`"
    )]
    NoResults(u32),
    #[error("cannot clean up after the run")]
    Cleanup(#[source] io::Error),
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Ends a command after it has printed its plan.
    #[error("dry run: nothing was changed")]
    DryRun,
    #[error(transparent)]
    Run(#[from] RunError),
    #[error(transparent)]
    Verdict(#[from] VerdictError),
    #[error(transparent)]
    Local(#[from] LocalError),
}

impl CommandError {
    /// 2 is the code for usage errors; all other errors here mean that nothing was run.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            CommandError::Scenario(_) | CommandError::Usage(_) => 2,
            CommandError::Refused(
                Refusal::NoConsent
                | Refusal::Attach(AttachError::Context(_) | AttachError::Ambiguous),
            ) => 2,
            CommandError::DryRun => 0,
            _ => 3,
        }
    }

    fn remote(error: AttachError) -> Self {
        CommandError::Remote(output::chain(&error))
    }

    fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |source| CommandError::File {
            action,
            path: path.into(),
            source,
        }
    }
}

/// An exit code, or the error that prevented a verdict.
pub(crate) type CommandResult = Result<u8, CommandError>;

/// Returns the inventory with the flags applied.
fn read_inventory(flags: &DeployedTarget) -> Result<Inventory, CommandError> {
    let text = flags.target.as_deref().unwrap_or_default();
    let mut found =
        Inventory::find(text).map_err(|error| CommandError::Usage(output::chain(&error)))?;
    found.upload |= flags.upload;

    if let Some(path) = flags.client_config.clone().or(found.client_config.take()) {
        // `heal` and `replay` may run in another directory.
        found.client_config =
            Some(std::path::absolute(&path).map_err(CommandError::file("find", &path))?);
    }
    if let Some(name) = &flags.context
        && *found.context.get_or_insert_with(|| name.clone()) != *name
    {
        return Err(CommandError::Usage(format!(
            "{text} is for another context than {name}"
        )));
    }
    Ok(found)
}
