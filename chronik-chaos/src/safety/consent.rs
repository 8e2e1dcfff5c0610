//! The flags with which a user agrees to changes of a deployed cluster, and the prompt that replaces them.

use chronik_context::{Context, prompt};
use clap::Args;

use super::Refusal;
use crate::cluster::{AttachError, Attachment};

const HEADING: &str = "Deployed clusters";

// A run never stores these flags, so a replay needs its own.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SafetyOptions {
    /// Checks the cluster and the agents, prints the plan, and stops.
    #[arg(long, help_heading = HEADING)]
    pub(crate) dry_run: bool,
    /// Allows faults that stop topics; the plan lists those topics. `--yes` never implies this.
    #[arg(long, help_heading = HEADING)]
    pub(crate) allow_outage: bool,
    /// Aborts and heals as soon as this shell command exits with 0. It runs on this machine every two seconds.
    #[arg(long, value_name = "COMMAND", help_heading = HEADING)]
    pub(crate) abort_if: Option<String>,
    #[command(flatten)]
    pub(crate) consent: Consent,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Consent {
    /// Changes the cluster without a prompt.
    #[arg(short, long, help_heading = HEADING)]
    pub(crate) yes: bool,
    /// The context's name, which a protected context needs in place of `--yes`.
    #[arg(long, value_name = "CONTEXT", help_heading = HEADING)]
    pub(crate) confirm: Option<String>,
}

impl Consent {
    /// Refuses a read-only context and a wrong `--confirm`. Returns whether `--confirm` names the context.
    pub(super) fn check_context(&self, attachment: &Attachment) -> Result<bool, AttachError> {
        Ok(attachment
            .context()?
            .check_change(self.confirm.as_deref())?)
    }

    pub(crate) fn obtain(&self, attachment: &Attachment, question: &str) -> Result<(), Refusal> {
        self.obtain_for(&attachment.context()?, question)
    }

    pub(crate) fn obtain_for(&self, context: &Context, question: &str) -> Result<(), Refusal> {
        let is_confirmed = context
            .check_change(self.confirm.as_deref())
            .map_err(AttachError::from)?;
        if is_confirmed {
            return Ok(());
        }

        if context.protect {
            let confirmed = chronik_context::Target::confirm_change(&context.name, None);
            return confirmed.map_err(|error| Refusal::Attach(error.into()));
        }

        if self.yes {
            return Ok(());
        }
        let reply = prompt(&format!("{question} [y/N]")).unwrap_or_default();
        match reply.to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Refusal::NoConsent),
        }
    }
}
