//! What the blocking operations of this crate need from a connection.

use std::time::Duration;

use kafka_protocol::protocol::Request;

use crate::{ClientError, Connection};

/// A blocking connection to one broker. [`Link`](crate::Link) implements this in order to show a tool every
/// failure and every error code of operations such as [`produce`](crate::produce).
pub trait Call {
    /// Sends a request once and waits for its response; the timeout covers both.
    fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError>;

    /// Receives each error code that an operation reads from a response, including 0, and returns it unchanged.
    fn observe(&self, error_code: i16) -> i16 {
        error_code
    }
}

impl Call for Connection {
    fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        Connection::call(self, version, request, timeout)
    }
}

/// Returns the entry of a response for the single topic or partition of its request.
pub fn first_entry<T>(entries: Vec<T>) -> Result<T, ClientError> {
    let entry = entries.into_iter().next();
    entry.ok_or_else(|| ClientError::invalid_response("the topic or partition is missing"))
}
