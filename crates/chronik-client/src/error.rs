//! Why a request got no response, and why an operation on a cluster failed.

use std::fmt::Display;
use std::io;

use chronik_security::credentials::ConnectError;
use chronik_security::sasl;
use kafka_protocol::ResponseError;

/// After [`Self::InvalidRequest`], [`Self::NotSent`], [`Self::Authentication`], [`Self::WrongCluster`] and
/// [`Self::Unsupported`] the request has certainly had no effect; after any other error its outcome is unknown. A request
/// that the broker rejects is not an error here: its response carries an error code.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot encode the request: {0}")]
    InvalidRequest(String),
    /// No byte of the request was written to the socket.
    #[error("the request was not sent: {0}")]
    NotSent(io::Error),
    #[error("the request timed out")]
    Timeout,
    #[error("the connection was lost before the response arrived: {0}")]
    Disconnected(io::Error),
    #[error("invalid response: {0}")]
    InvalidResponse(String),
    /// One side refused the other's certificate, or only one side uses TLS.
    #[error("{0}")]
    Tls(String),
    #[error("authentication failed: {0}")]
    Authentication(String),
    #[error("{address} belongs to cluster {found}, not to {expected}")]
    WrongCluster {
        address: String,
        expected: String,
        found: String,
    },
    #[error("the broker offers no usable version of the Kafka API with key {0}")]
    Unsupported(i16),
}

/// A failure of [`Brokers`](crate::Brokers) or of the [`Cleaner`](crate::Cleaner).
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error("{address}: {cause}")]
    Request {
        address: String,
        cause: Box<ClientError>,
    },
    #[error("no broker responds ({0})")]
    Unreachable(String),
    #[error("{action} failed: {code}")]
    Rejected { action: String, code: ResponseError },
    #[error("a partition has no leader")]
    NoLeader,
    #[error("topic {topic} has no number for {key}")]
    NoConfig { topic: String, key: String },
    #[error("a broker does not know topic {0}")]
    NotListed(String),
    #[error("the cluster still lists a deleted topic")]
    StillListed,
    #[error("the members of group {0} have not left or timed out")]
    HasMembers(String),
}

/// Turns the error code of a response into an error.
pub fn check_code(action: &str, error_code: i16) -> Result<(), BrokerError> {
    match ResponseError::try_from_code(error_code) {
        None => Ok(()),
        Some(code) => Err(BrokerError::Rejected {
            action: action.to_owned(),
            code,
        }),
    }
}

impl BrokerError {
    pub fn request(address: &str, cause: ClientError) -> Self {
        Self::Request {
            address: address.to_owned(),
            cause: Box::new(cause),
        }
    }

    /// Whether the user lacks an ACL.
    pub fn is_denied(&self) -> bool {
        matches!(
            self,
            Self::Rejected {
                code: ResponseError::TopicAuthorizationFailed
                    | ResponseError::GroupAuthorizationFailed
                    | ResponseError::ClusterAuthorizationFailed,
                ..
            }
        )
    }
}

impl ClientError {
    pub(crate) fn invalid_request(cause: impl Display) -> Self {
        Self::InvalidRequest(cause.to_string())
    }

    /// A failed login leaves the caller's request unsent.
    pub(crate) fn during_login(self) -> Self {
        let (kind, cause) = match self {
            Self::Timeout => (io::ErrorKind::TimedOut, "the login timed out".to_owned()),
            Self::Disconnected(error) => (
                error.kind(),
                format!("the connection was lost during the login: {error}"),
            ),
            other => return other,
        };
        Self::NotSent(io::Error::new(kind, cause))
    }

    pub fn invalid_response(cause: impl Display) -> Self {
        Self::InvalidResponse(cause.to_string())
    }
}

impl From<ConnectError> for ClientError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Io(error) => Self::NotSent(error),
            ConnectError::Tls(error) => Self::Tls(error.to_string()),
        }
    }
}

impl From<sasl::Error> for ClientError {
    fn from(error: sasl::Error) -> Self {
        Self::Authentication(error.to_string())
    }
}
