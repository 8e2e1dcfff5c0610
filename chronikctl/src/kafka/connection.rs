//! A connection to one broker whose errors are failures that name the broker's address.

use std::time::Duration;

use chronik_admin::Code;
use chronik_client::{AsyncConnection, ClientError};
use chronik_security::credentials::Connector;
use chronik_security::tls::names_refusal;
use kafka_protocol::protocol::Request;

use crate::exit::Failure;
use crate::login::{Login, Port};

pub(super) struct Connection {
    address: String,
    inner: AsyncConnection,
    login: Login,
    /// The credentials with which it was opened.
    connector: Connector,
}

impl Connection {
    pub(super) async fn open(
        address: &str,
        timeout: Duration,
        login: &Login,
    ) -> Result<Connection, Failure> {
        let connector = login.connector(Port::Kafka)?;
        let opened = Box::pin(AsyncConnection::open_with(
            address,
            chronik_admin::CTL_CLIENT_ID,
            timeout,
            &connector,
        ))
        .await;

        Ok(Connection {
            address: address.to_owned(),
            inner: opened.map_err(|error| {
                login.record_refusal(Port::Kafka, failure(&error, address, timeout))
            })?,
            login: login.clone(),
            connector,
        })
    }

    pub(super) async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Failure> {
        // The connection would log in again with the old token or password.
        if self.login.connector(Port::Kafka)?.credentials().sasl
            != self.connector.credentials().sasl
        {
            *self = Box::pin(Connection::open(&self.address, timeout, &self.login)).await?;
        }

        let response = self.inner.call(version, request, timeout).await;
        response.map_err(|error| {
            self.login
                .record_refusal(Port::Kafka, failure(&error, &self.address, timeout))
        })
    }

    /// A SASL listener closes a connection that has not logged in, and gives no reason.
    pub(super) fn explain_first_failure(&self, mut failure: Failure) -> Failure {
        let error = &mut failure.error;
        if self.connector.credentials().sasl.is_none()
            && error.code == Code::Unreachable
            && !names_refusal(&error.message)
        {
            error
                .message
                .push_str(" (if the listener requires SASL, log in with --sasl-user or a JWT)");
        }
        failure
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
