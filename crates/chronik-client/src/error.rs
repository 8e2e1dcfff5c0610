//! Why a request got no response.

use std::fmt::Display;
use std::io;

/// After [`Self::InvalidRequest`] and [`Self::NotSent`] the request has certainly had no effect; after any other error
/// its outcome is unknown. A request that the broker rejects is not an error here: its response carries an error code.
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
}

impl ClientError {
    pub(crate) fn invalid_request(cause: impl Display) -> Self {
        Self::InvalidRequest(cause.to_string())
    }

    pub fn invalid_response(cause: impl Display) -> Self {
        Self::InvalidResponse(cause.to_string())
    }
}
