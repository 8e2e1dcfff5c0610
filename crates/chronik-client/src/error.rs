//! Why a request got no response.

use std::fmt::Display;
use std::io;

use chronik_security::credentials::ConnectError;
use chronik_security::sasl;

/// After [`Self::InvalidRequest`], [`Self::NotSent`] and [`Self::Authentication`] the request has certainly had no effect;
/// after any other error its outcome is unknown. A request that the broker rejects is not an error here: its response
/// carries an error code.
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
