//! Turns `-c NAME` and `--token-from SOURCE` into addresses and credentials, before a command starts.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

use chronik_context::{Access, Interaction, Login, Port, Target};
use chronik_security::Secret;

use crate::cli::{Action, Cli, ClusterArguments, ContextArguments, LoadArguments};
use crate::client::{CLIENT_ID, ClientSettings, read_properties};
use crate::error::BenchError;
use crate::token::TokenSource;

/// What `-c` or `--token-from` stands for. It is empty if neither is given.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResolvedContext {
    /// The brokers that have responded with the context's cluster id, as `HOST:PORT,..`.
    pub(crate) brokers: Option<String>,
    pub(crate) cluster_id: Option<String>,
    /// The TLS and SASL properties for librdkafka.
    pub(crate) properties: Vec<(&'static str, Secret)>,
    pub(crate) token: Option<Arc<TokenSource>>,
}

/// Resolves the context of a command that plans loads. The others call [`ClusterArguments::connect`].
pub(crate) fn resolve(cli: &mut Cli) -> Result<(), BenchError> {
    match &mut cli.action {
        None => resolve_load(&mut cli.run.load),
        Some(Action::Run(arguments)) => resolve_load(&mut arguments.load),
        Some(Action::FindMax(arguments)) => resolve_load(&mut arguments.load),
        Some(Action::Suite(arguments)) => {
            let context = &mut arguments.cluster.context;
            context.resolve_for_load(arguments.safety.confirm.as_deref())
        }
        Some(Action::Agent(arguments)) => {
            let confirm = arguments.confirm.as_deref();
            arguments.context.resolve_for_load(confirm)
        }
        Some(_) => Ok(()),
    }
}

fn resolve_load(load: &mut LoadArguments) -> Result<(), BenchError> {
    load.context
        .resolve_for_load(load.safety.confirm.as_deref())?;
    if let Some(brokers) = &load.context.resolved.brokers {
        load.bootstrap_servers.clone_from(brokers);
    }
    Ok(())
}

impl ClusterArguments {
    pub(crate) fn names_cluster(&self) -> bool {
        self.bootstrap_servers.is_some() || self.context.name.is_some()
    }

    /// Returns the settings for clients of this cluster. With a context, it first logs in and checks the cluster id.
    pub(crate) fn connect(&self) -> Result<ClientSettings, BenchError> {
        let resolved = self.context.log_in()?;
        let Some(bootstrap) = resolved
            .brokers
            .as_ref()
            .or(self.bootstrap_servers.as_ref())
        else {
            return Err(BenchError::Usage(
                "--bootstrap-servers is required, or a context with -c".to_owned(),
            ));
        };

        let properties = read_properties(self.client_config.as_deref(), &self.properties)?;
        Ok(ClientSettings::for_tools(bootstrap)
            .with_user(properties)
            .with_context(&resolved))
    }
}

impl ContextArguments {
    /// Refuses a read-only context. A protected one needs its name, in `confirm` or at a prompt.
    pub(crate) fn confirm_change(&self, confirm: Option<&str>) -> Result<(), BenchError> {
        if let Some(name) = &self.name {
            Target::confirm_change(name, confirm)?;
        }
        Ok(())
    }

    /// Every load counts as a change: even one that only reads takes capacity from the cluster's applications.
    fn resolve_for_load(&mut self, confirm: Option<&str>) -> Result<(), BenchError> {
        self.confirm_change(confirm)?;
        self.resolved = self.log_in()?;
        Ok(())
    }

    /// A [`Login`] cannot move between threads, so the thread that will renew its token also creates it.
    fn log_in(&self) -> Result<ResolvedContext, BenchError> {
        if self.name.is_none() && self.token_from.is_none() {
            return Ok(ResolvedContext::default());
        }

        let arguments = self.clone();
        let (sender, receiver) = sync_channel(1);
        thread::spawn(move || match arguments.read_credentials() {
            Ok((resolved, login)) => {
                let token = resolved.token.clone();
                let _ = sender.send(Ok(resolved));
                if let Some(token) = token {
                    token.renew_forever(&login);
                }
            }
            Err(failed) => {
                let _ = sender.send(Err(failed));
            }
        });
        receiver.recv().expect("the login thread does not panic")
    }

    fn read_credentials(&self) -> Result<(ResolvedContext, Login), BenchError> {
        let Some(name) = &self.name else {
            return self.read_token();
        };

        let target = Target::connect(name, CLIENT_ID, Interaction::Allowed)?;
        let resolved = ResolvedContext {
            brokers: Some(target.brokers.join(",")),
            cluster_id: target.cluster_id,
            properties: target.connector.credentials().kafka_properties(),
            token: TokenSource::from_connector(&target.connector),
        };
        Ok((resolved, target.login))
    }

    fn read_token(&self) -> Result<(ResolvedContext, Login), BenchError> {
        let login = Login::new(Access {
            token_from: self.token_from.clone(),
            ..Access::default()
        });
        let Some(token) = TokenSource::from_connector(&login.connector(Port::Kafka)?) else {
            return Err(BenchError::Usage(
                "--token-from gave an API token, which only the admin port accepts; use a token of your identity provider"
                    .to_owned(),
            ));
        };

        let resolved = ResolvedContext {
            // The token is sent without TLS only if the user's properties say so.
            properties: vec![
                ("security.protocol", "sasl_ssl".into()),
                ("sasl.mechanism", "OAUTHBEARER".into()),
            ],
            token: Some(token),
            ..ResolvedContext::default()
        };
        Ok((resolved, login))
    }
}
