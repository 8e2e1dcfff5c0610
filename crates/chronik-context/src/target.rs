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
    /// The advertised addresses of the brokers that have responded, or else `address`.
    pub brokers: Vec<String>,
    pub cluster_id: Option<String>,
    pub connector: Connector,
    /// Gives a new connector when a token has to be renewed.
    pub login: Login,
}

impl Target {
    pub fn connect(
        name: &str,
        client_id: &'static str,
        interaction: Interaction,
    ) -> Result<Target, Error> {
        let mut context = read_context(name)?;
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

        let mut problems = Vec::new();
        for address in context.bootstrap.clone() {
            match fetch_identity(&address, client_id, &connector) {
                Ok(identity) => {
                    context.check_cluster(&identity.cluster_id, &contexts_path())?;
                    if !identity.cluster_id.is_empty() {
                        context.cluster_id = Some(identity.cluster_id);
                    }

                    let mut brokers =
                        check_brokers(&context, identity.brokers, client_id, &connector)?;
                    if brokers.is_empty() {
                        brokers.push(address.clone());
                    }
                    return Ok(Target {
                        address,
                        brokers,
                        cluster_id: context.cluster_id,
                        connector,
                        login,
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
        let validate = format!("chronikctl context validate -c {name}");
        let hint = context.start_command().unwrap_or(&validate);
        Err(Error::new(ErrorKind::Unreachable, message).hint(hint))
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

/// What a broker says about its cluster.
struct ClusterIdentity {
    /// Empty if the broker does not know it yet.
    cluster_id: String,
    brokers: Vec<String>,
}

fn fetch_identity(
    address: &str,
    client_id: &'static str,
    connector: &Connector,
) -> Result<ClusterIdentity, ClientError> {
    let no_topics: &[&str] = &[];
    let mut connection = Connection::open_with(address, client_id, TIMEOUT, connector)?;
    let response = connection.call(
        METADATA_VERSION,
        &metadata_request(Some(no_topics)),
        TIMEOUT,
    )?;

    let cluster_id = response
        .cluster_id
        .as_deref()
        .unwrap_or_default()
        .to_owned();
    let metadata = chronik_client::Metadata::from(response);
    Ok(ClusterIdentity {
        cluster_id,
        brokers: metadata
            .brokers
            .iter()
            .map(|broker| broker.endpoint())
            .collect(),
    })
}

/// Returns the brokers that respond, and fails if one belongs to another cluster. That happens when an advertised
/// address, such as `localhost:9092`, means something else on this host.
fn check_brokers(
    context: &Context,
    addresses: Vec<String>,
    client_id: &'static str,
    connector: &Connector,
) -> Result<Vec<String>, Error> {
    let mut responding = Vec::new();
    for address in addresses {
        let Ok(identity) = fetch_identity(&address, client_id, connector) else {
            continue;
        };
        if let Err(mut error) = context.check_cluster(&identity.cluster_id, &contexts_path()) {
            error.message = format!("advertised broker {address}: {}", error.message);
            return Err(error);
        }
        responding.push(address);
    }
    Ok(responding)
}

fn read_context(name: &str) -> Result<Context, Error> {
    ContextFile::read(&contexts_path())?.get(name)
}
