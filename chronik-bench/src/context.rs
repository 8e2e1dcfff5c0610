//! Replaces `-c NAME` with the addresses and credentials of that context of `chronikctl`, before a command starts.

use chronik_context::{Interaction, Target};
use chronik_security::credentials::Sasl;

use crate::cli::{Action, Cli, ContextArguments, LoadArguments};
use crate::error::BenchError;

pub(crate) fn resolve(cli: &mut Cli) -> Result<(), BenchError> {
    match &mut cli.action {
        None => resolve_load(&mut cli.run.load)?,
        Some(Action::Run(arguments)) => resolve_load(&mut arguments.load)?,
        Some(Action::FindMax(arguments)) => resolve_load(&mut arguments.load)?,
        Some(Action::Verify(arguments)) => {
            if let Some(brokers) = connect(&mut arguments.context)? {
                arguments.bootstrap_servers = brokers;
            }
        }
        Some(Action::Doctor(arguments)) => {
            if let Some(brokers) = connect(&mut arguments.context)? {
                arguments.bootstrap_servers = Some(brokers);
            }
        }
        Some(_) => {}
    }
    Ok(())
}

/// Every load counts as a change: even one that only reads creates consumer groups.
fn resolve_load(load: &mut LoadArguments) -> Result<(), BenchError> {
    if let Some(name) = &load.context.name {
        Target::confirm_change(name, load.confirm.as_deref())?;
    }
    if let Some(brokers) = connect(&mut load.context)? {
        load.bootstrap_servers = brokers;
    }
    Ok(())
}

/// Fills in the credentials and returns the brokers, if a context is named.
fn connect(context: &mut ContextArguments) -> Result<Option<String>, BenchError> {
    let Some(name) = &context.name else {
        return Ok(None);
    };

    let target = Target::connect(name, "chronik-bench", Interaction::Allowed)?;
    let credentials = target.connector.credentials();
    if matches!(credentials.sasl, Some(Sasl::Token(_))) {
        return Err(BenchError::Usage(format!(
            "context {name} logs in with a token, which chronik-bench cannot do; use a context with a password or a certificate"
        )));
    }
    context.credentials = credentials.kafka_properties();
    Ok(Some(target.brokers.join(",")))
}

impl ContextArguments {
    /// Puts the context's credentials, if there are any, before the properties that the user has given.
    pub(crate) fn add_credentials(&self, given: Vec<(String, String)>) -> Vec<(String, String)> {
        let credentials = self
            .credentials
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.expose().to_owned()));
        credentials.chain(given).collect()
    }
}
