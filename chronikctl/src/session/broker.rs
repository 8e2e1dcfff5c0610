//! Recognises Chronik at a Kafka address, and finds its admin API.

use std::fmt;
use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::NodeStatusRequest;
use chronik_context::{Port, is_loopback};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::Settings;
use crate::exit::Failure;
use crate::kafka::Kafka;

/// The pause before an admin port that could not be reached is tried again.
const UNREACHABLE_PAUSE: Duration = Duration::from_secs(60);
/// The pause after a refusal, each of which is a line in the node's audit log.
const REFUSED_PAUSE: Duration = Duration::from_secs(300);

/// The software that a cluster runs, and the ports on which this program uses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Broker {
    /// Chronik with its admin API.
    #[default]
    Chronik,
    /// Chronik without its admin API.
    ChronikKafkaPort,
    /// Any other broker that speaks the Kafka protocol.
    Kafka,
}

/// What was found behind the Kafka addresses of a context that has no admin address.
#[derive(Clone, Debug)]
pub(super) struct Discovery {
    pub(super) broker: Broker,
    /// The admin address of the node that responded, or the failure for the commands that need one.
    pub(super) admin: Result<String, Failure>,
    retry_at: Option<Instant>,
}

impl Broker {
    pub(crate) fn has_admin(self) -> bool {
        self == Broker::Chronik
    }
}

impl fmt::Display for Broker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Broker::Chronik => "Chronik",
            Broker::ChronikKafkaPort => "Chronik, Kafka port only",
            Broker::Kafka => "Kafka",
        })
    }
}

impl Discovery {
    pub(super) async fn run(settings: &Settings, kafka: &Kafka) -> Discovery {
        if !kafka.is_chronik() {
            let address = kafka.connected_address();
            let message = format!(
                "this command needs Chronik, and {address} is another Kafka-compatible broker"
            );
            return Discovery {
                broker: Broker::Kafka,
                admin: Err(Failure::not_offered(message)),
                retry_at: None,
            };
        }

        match verify_admin_address(settings, kafka).await {
            Ok(address) => Discovery {
                broker: Broker::Chronik,
                admin: Ok(address),
                retry_at: None,
            },
            Err(cause) => {
                let pause = if cause.error.retryable {
                    UNREACHABLE_PAUSE
                } else {
                    REFUSED_PAUSE
                };
                let failure = admin_port_needed(&cause.error.message)
                    .hint("give an admin address with --admin HOST:PORT");
                Discovery {
                    broker: Broker::ChronikKafkaPort,
                    admin: Err(failure),
                    retry_at: Some(Instant::now() + pause),
                }
            }
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.retry_at.is_none_or(|at| Instant::now() < at)
    }
}

/// The failure of a command that needs the admin API after `--admin none`.
pub(super) fn admin_port_off() -> Failure {
    admin_port_needed("the admin address is set to `none`")
}

fn admin_port_needed(cause: &str) -> Failure {
    Failure::not_offered(format!(
        "this command needs Chronik's admin port, which is not in use: {cause}"
    ))
}

/// Returns the admin address that the broker advertises, if the same cluster responds there and lets the caller in.
async fn verify_admin_address(settings: &Settings, kafka: &Kafka) -> Result<String, Failure> {
    if settings.context.is_admin_off {
        return Err(admin_port_off());
    }
    let Some(address) = kafka.admin_address() else {
        return Err(Failure::usage("the node does not advertise it"));
    };
    if is_loopback(address) && !is_loopback(kafka.connected_address()) {
        // On this machine that address belongs to another program, which must not get the credentials.
        return Err(Failure::usage(format!(
            "it listens on {address}, which only the node's own host can reach"
        )));
    }

    // Without TLS the admin port takes every caller for an administrator. A user who has chosen a login with few rights
    // must not get all of them unasked.
    let kafka_connector = settings.login.connector(Port::Kafka)?;
    if kafka_connector.credentials().sasl.is_some() && !settings.login.uses_tls() {
        return Err(Failure::usage("without TLS it would ignore your login"));
    }

    // The connector has the TLS settings of the Kafka connection, so there is no fallback to plaintext.
    let connector = settings.login.connector(Port::Admin)?;
    let client = Client::connect_with(address, settings.timeouts, &connector).await?;
    let status = client
        .with_timeout(client.node().status(NodeStatusRequest {}))
        .await?;
    if status.cluster_id != kafka.cluster_id {
        return Err(Failure::usage(format!(
            "{address} belongs to another cluster"
        )));
    }
    Ok(address.to_owned())
}
