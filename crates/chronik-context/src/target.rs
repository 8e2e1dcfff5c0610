//! A context as the target of `chronik-bench` or `chronik-chaos`.
//!
//! These tools use a context only if it is named, never the current one: a load or a fault must not reach the cluster
//! that the user has merely looked at last.

use std::time::Duration;

use chronik_client::{ClientError, Connection, metadata_request};
use chronik_security::credentials::Connector;

use crate::{
    Context, ContextFile, Error, ErrorKind, Interaction, Login, Port, contexts_path, prompt,
};

const TIMEOUT: Duration = Duration::from_secs(10);
const METADATA_VERSION: i16 = 8;

/// The cluster of a context, after it has responded with the pinned id.
#[derive(Debug)]
pub struct Target {
    /// The first of the context's Kafka addresses that responded.
    pub address: String,
    /// The addresses of all brokers, as that one lists them.
    pub brokers: Vec<String>,
    pub connector: Connector,
}

impl Target {
    pub fn connect(
        name: &str,
        client_id: &'static str,
        interaction: Interaction,
    ) -> Result<Target, Error> {
        let context = read_context(name)?;
        if context.bootstrap.is_empty() {
            return Err(
                Error::usage(format!("context {name} has no Kafka address")).hint(format!(
                    "repeat `chronikctl context add {name}` with -b HOST:PORT"
                )),
            );
        }
        let login = Login::new(context.access.clone());
        login.load(interaction)?;
        let connector = login.connector(Port::Kafka)?;

        let no_topics: &[&str] = &[];
        let request = metadata_request(Some(no_topics));
        let mut problems = Vec::new();
        for address in &context.bootstrap {
            let connection = Connection::open_with(address, client_id, TIMEOUT, &connector);
            match connection
                .and_then(|mut connection| connection.call(METADATA_VERSION, &request, TIMEOUT))
            {
                Ok(response) => {
                    let cluster_id = response.cluster_id.as_deref().unwrap_or_default();
                    context.check_cluster(cluster_id, &contexts_path())?;
                    let metadata = chronik_client::Metadata::from(response);
                    return Ok(Target {
                        address: address.clone(),
                        brokers: metadata
                            .brokers
                            .iter()
                            .map(|broker| broker.endpoint())
                            .collect(),
                        connector,
                    });
                }
                // Every broker would refuse the login.
                Err(error @ ClientError::Authentication(_)) => {
                    return Err(login.record_refusal(Port::Kafka, &format!("{address}: {error}")));
                }
                Err(error) => problems.push(format!("{address}: {error}")),
            }
        }

        let message = format!(
            "no broker of context {name} responds: {}",
            problems.join("; ")
        );
        Err(Error::new(ErrorKind::Unreachable, message)
            .hint(format!("chronikctl context validate -c {name}")))
    }

    /// Refuses a read-only context. A protected one needs its name, as the value of `--confirm` or at a prompt.
    pub fn confirm_change(name: &str, confirm: Option<&str>) -> Result<(), Error> {
        let context = read_context(name)?;
        let is_confirmed = context.check_change(confirm)?;
        if is_confirmed || !context.protect {
            return Ok(());
        }

        let reply = prompt(&format!("{name} is protected. Type its name to continue:"));
        if reply.as_deref() == Some(name) {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Blocked,
            format!("PROTECTED: context {name} is protected"),
        )
        .hint(format!("add --confirm {name}")))
    }
}

fn read_context(name: &str) -> Result<Context, Error> {
    ContextFile::read(&contexts_path())?.get(name)
}
