//! The client's side of a SASL login, without I/O.

use std::time::{Duration, Instant};

use chronik_security::credentials::Sasl;
use chronik_security::{Mechanism, sasl};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use crate::{ClientError, text};

/// The part of a session after which the Java client also logs in again.
const RENEWAL_PERCENT: u64 = 85;

/// One login: the handshake, then [`Self::next_request`] and [`Self::accept`] until there is no further request.
pub struct Login {
    mechanism: Mechanism,
    /// The message that was not sent yet.
    message: Option<Vec<u8>>,
    client: sasl::Client,
    started: Instant,
    lifetime_ms: i64,
}

impl Login {
    /// Of both requests: the first with SaslAuthenticate, and the first with a session lifetime.
    pub const VERSION: i16 = 1;

    pub fn start(sasl: &Sasl, extensions: &[(String, String)]) -> Result<Self, ClientError> {
        let (client, message) = match sasl {
            Sasl::Password {
                mechanism,
                user,
                password,
            } => sasl::Client::start(*mechanism, user, password)?,
            Sasl::Token(token) => sasl::Client::start_with_token(token, extensions)?,
        };

        Ok(Self {
            mechanism: sasl.mechanism(),
            message: Some(message),
            client,
            started: Instant::now(),
            lifetime_ms: 0,
        })
    }

    pub fn handshake(&self) -> SaslHandshakeRequest {
        SaslHandshakeRequest::default().with_mechanism(text(self.mechanism.name()))
    }

    pub fn accept_handshake(&self, response: &SaslHandshakeResponse) -> Result<(), ClientError> {
        let problem = match ResponseError::try_from_code(response.error_code) {
            None => return Ok(()),
            Some(ResponseError::UnsupportedSaslMechanism) if !response.mechanisms.is_empty() => {
                let offered: Vec<&str> = response
                    .mechanisms
                    .iter()
                    .map(|name| name.as_str())
                    .collect();
                format!(
                    "the listener does not offer {}; use one of {}",
                    self.mechanism,
                    offered.join(", ")
                )
            }
            Some(error) => {
                format!("the listener offers no SASL ({error}); connect without a user or token")
            }
        };
        Err(ClientError::Authentication(problem))
    }

    pub fn next_request(&mut self) -> Option<SaslAuthenticateRequest> {
        Some(SaslAuthenticateRequest::default().with_auth_bytes(self.message.take()?.into()))
    }

    pub fn accept(&mut self, response: &SaslAuthenticateResponse) -> Result<(), ClientError> {
        if response.error_code != 0 {
            let reason = response
                .error_message
                .as_deref()
                .unwrap_or("check the credentials");
            let mechanism = self.mechanism;
            let reason = reason.replace(char::is_control, " ");
            return Err(ClientError::Authentication(format!(
                "the broker refused the {mechanism} login: {reason}"
            )));
        }

        self.message = self.client.next(&response.auth_bytes)?;
        self.lifetime_ms = response.session_lifetime_ms;
        Ok(())
    }

    /// When to log in again; `None` if the session does not end.
    pub fn renewal(&self) -> Option<Instant> {
        let lifetime_ms = u64::try_from(self.lifetime_ms).ok().filter(|ms| *ms > 0)?;
        self.started.checked_add(Duration::from_millis(
            lifetime_ms.saturating_mul(RENEWAL_PERCENT) / 100,
        ))
    }
}
