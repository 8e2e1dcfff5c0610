//! Why the proxy gives up a connection.

use std::io;

use chronik_client::ClientError;
use chronik_security::tls;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The client or the broker closed the connection, which is not worth a message.
    #[error("the connection was closed")]
    Closed,
    /// The user is told about this one.
    #[error("{0}")]
    Problem(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        tls::explain(&error).map_or(Self::Closed, Self::Problem)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Problem(error.to_string())
    }
}
