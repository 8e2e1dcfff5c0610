//! A connection to one broker whose errors are failures that name the broker's address.

use std::time::Duration;

use chronik_admin::Code;
use chronik_client::{AsyncConnection, ClientError};
use kafka_protocol::protocol::Request;

use crate::exit::Failure;

pub(super) struct Connection {
    address: String,
    inner: AsyncConnection,
}

impl Connection {
    pub(super) async fn open(address: &str, timeout: Duration) -> Result<Connection, Failure> {
        let opened = AsyncConnection::open(address, "chronikctl", timeout).await;
        Ok(Connection {
            address: address.to_owned(),
            inner: opened.map_err(|error| failure(&error, address, timeout))?,
        })
    }

    pub(super) async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Failure> {
        let response = self.inner.call(version, request, timeout).await;
        response.map_err(|error| failure(&error, &self.address, timeout))
    }
}

fn failure(error: &ClientError, address: &str, timeout: Duration) -> Failure {
    match error {
        ClientError::InvalidRequest(_) => Failure::usage(error.to_string()),
        ClientError::NotSent(cause) => Failure::new(
            Code::Unreachable,
            format!("{address} cannot be reached: {cause}"),
        ),
        ClientError::Timeout => Failure::new(
            Code::Deadline,
            format!("{address} did not respond within {timeout:?}"),
        ),
        ClientError::Authentication(_) => {
            Failure::new(Code::Unauthenticated, format!("{address}: {error}"))
        }
        ClientError::Disconnected(_) | ClientError::Tls(_) => {
            Failure::new(Code::Unreachable, format!("{address}: {error}"))
        }
        ClientError::InvalidResponse(_) => {
            Failure::new(Code::Internal, format!("{address}: {error}"))
        }
    }
}
