//! The errors of commands and their exit codes.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use chronik_client::{BrokerError, ClientError};
use chronik_context::ErrorKind;
use chronik_local::LocalError;
use chronik_security::tls::TlsError;
use rdkafka::error::KafkaError;

use crate::exit::Exit;
use crate::secrets;
use crate::units::UnitError;

/// Every failure names what failed and, where there is one, the next step.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Unit(#[from] UnitError),
    #[error("{action} at {bootstrap} failed")]
    Cluster {
        action: String,
        bootstrap: String,
        #[source]
        source: Box<KafkaError>,
    },
    #[error(
        "no Kafka broker responded at {bootstrap} within {timeout:?} ({reason}); check that the cluster is running \
         and that --bootstrap-servers names its Kafka port; TLS and SASL are set with --client-config FILE"
    )]
    Unreachable {
        bootstrap: String,
        timeout: Duration,
        reason: String,
    },
    #[error(transparent)]
    Broker(BrokerError),
    #[error(
        "the broker at {address} belongs to cluster {found}, not to cluster {expected}; check the addresses that the \
         brokers advertise"
    )]
    WrongCluster {
        address: String,
        expected: String,
        found: String,
    },
    #[error(
        "librdkafka does not accept the token; check that sasl.mechanism is OAUTHBEARER, and that the token's source \
         gives nothing but the token"
    )]
    InvalidToken,
    #[error("cannot create a Kafka client with this configuration")]
    Client(#[source] Box<KafkaError>),
    #[error("{action} failed: {code}")]
    Rejected { action: String, code: String },
    #[error("topic {topic} does not exist; check its name, or create it first")]
    NoTopic { topic: String },
    #[error(
        "topic {topic} exists and may belong to an application: {finding}. Nothing was written. Name a new topic with \
         --topic, or add --write-to-existing {argument} if its consumers may receive test records"
    )]
    ExistingTopic {
        topic: String,
        finding: String,
        /// The value of `--topic`.
        argument: String,
    },
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is not a chronik-bench result")]
    NotAResult {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("no results in {0}")]
    NoResults(PathBuf),
    #[error(transparent)]
    Local(Box<LocalError>),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Context(#[from] chronik_context::Error),
    #[error("interrupted")]
    Interrupted,
    #[error("no response from agent {address}, which serves one run at a time")]
    Agent {
        address: String,
        #[source]
        source: io::Error,
    },
    #[error("{0}")]
    CouldNotRun(String),
}

impl From<LocalError> for BenchError {
    fn from(source: LocalError) -> Self {
        Self::Local(Box::new(source))
    }
}

impl From<BrokerError> for BenchError {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::Rejected { action, code } => Self::Rejected {
                action,
                code: code.to_string(),
            },
            BrokerError::Request { address, cause } => match *cause {
                ClientError::WrongCluster {
                    expected, found, ..
                } => Self::WrongCluster {
                    address,
                    expected,
                    found,
                },
                cause @ ClientError::Unsupported(_) => Self::Rejected {
                    action: format!("a request to {address}"),
                    code: cause.to_string(),
                },
                cause => Self::Broker(BrokerError::request(&address, cause)),
            },
            other => Self::Broker(other),
        }
    }
}

impl BenchError {
    pub(crate) fn file(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            action,
            path: path.into(),
            source,
        }
    }

    pub(crate) fn cluster(action: &str, bootstrap: &str) -> impl FnOnce(KafkaError) -> Self {
        move |source| Self::Cluster {
            action: action.to_owned(),
            bootstrap: bootstrap.to_owned(),
            source: Box::new(source),
        }
    }

    pub(crate) fn broker(address: &str) -> impl FnOnce(ClientError) -> Self {
        move |cause| BrokerError::request(address, cause).into()
    }

    pub(crate) fn agent(address: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Agent {
            address: address.to_owned(),
            source,
        }
    }

    pub(crate) fn client(source: KafkaError) -> Self {
        Self::Client(Box::new(secrets::redact_error(source)))
    }

    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_)
            | Self::Unit(_)
            | Self::Tls(_)
            | Self::InvalidToken
            | Self::WrongCluster { .. }
            | Self::ExistingTopic { .. }
            | Self::NotAResult { .. }
            | Self::NoResults(_) => Exit::Usage,
            Self::Context(error) => match error.kind {
                ErrorKind::Usage | ErrorKind::Blocked | ErrorKind::WrongCluster => Exit::Usage,
                ErrorKind::Unauthenticated | ErrorKind::Unreachable => Exit::CouldNotRun,
                ErrorKind::Interrupted => Exit::Interrupted,
            },
            Self::Interrupted => Exit::Interrupted,
            _ => Exit::CouldNotRun,
        }
    }
}
