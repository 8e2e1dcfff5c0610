//! The SASL login of a connection, and its re-authentication (KIP-368): one small message at a time, in bounded time.

mod negotiation;

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_security::{Mechanism, oauth};
use kafka_protocol::messages::{ApiKey, SaslAuthenticateResponse, SaslHandshakeResponse};
use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::api::api_versions;
use super::codec::frame::{FrameError, FrameReader, api_key};
use super::codec::header::Header;
use super::codec::response::Response;
use super::connection::{ConnectionError, Wait};
use super::dispatch::{self, Body, CloseReason};
use super::error_code::ErrorCode;
use super::request_context::Client;
use super::{KafkaContext, stopped};
use crate::audit::Outcome;
use crate::auth::{Identity, LoginError, Method, SaslExchange, SaslStep};
use crate::limits::LOGIN_TIMEOUT;
use crate::telemetry::metrics::{Direction, ErrorNumber};
use negotiation::{Action, Message, Negotiation};

const LOGIN_APIS: [ApiKey; 3] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
];
/// Clients convert a session's lifetime to nanoseconds, which a token that practically never expires would overflow.
const LONGEST_SESSION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The result of a login.
pub(super) struct Session {
    pub(super) identity: Identity,
    pub(super) expires_at: Option<Instant>,
}

/// A connection with no request in flight, whose client logs in. If the client has done so before, it must use the same
/// principal and mechanism.
pub(super) struct Login<'a, R, W> {
    kafka: &'a KafkaContext,
    client: &'a Client,
    reader: &'a mut FrameReader<R>,
    target: &'a mut W,
    /// Of the message that is being answered; a raw token has none.
    header: Option<Header>,
}

impl<'a, R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Login<'a, R, W> {
    pub(super) fn new(
        kafka: &'a KafkaContext,
        client: &'a Client,
        reader: &'a mut FrameReader<R>,
        target: &'a mut W,
    ) -> Self {
        Login {
            kafka,
            client,
            reader,
            target,
            header: None,
        }
    }

    /// `handshake` is the first message, if it has been read already. After an error, close the connection.
    pub(super) async fn run(
        mut self,
        handshake: Option<BytesMut>,
        mut stopping: watch::Receiver<bool>,
    ) -> Result<Session, ConnectionError> {
        // Boxed, so that a connection does not keep the state of its login for life.
        let negotiated = timeout(LOGIN_TIMEOUT, Box::pin(self.negotiate(handshake)));
        tokio::select! {
            () = stopped(&mut stopping) => Err(ConnectionError::Stopping),
            session = negotiated => session.unwrap_or(Err(ConnectionError::Timeout { wait: Wait::Login, limit: LOGIN_TIMEOUT })),
        }
    }

    async fn negotiate(
        &mut self,
        mut handshake: Option<BytesMut>,
    ) -> Result<Session, ConnectionError> {
        let offered = match self.client.identity.method() {
            Method::Sasl(mechanism) => vec![mechanism],
            _ => self.client.listener.settings().mechanisms.clone(),
        };
        let mut negotiation = Negotiation::new(&offered);
        let mut exchange = None;
        loop {
            let (bytes, _reservation) = match handshake.take() {
                Some(bytes) => (bytes, None),
                None => match self.reader.next_for_login(self.kafka.login_budget()).await {
                    Ok(Some(frame)) => (frame.bytes, Some(frame.reservation)),
                    Ok(None) => return Err(ConnectionError::LeftDuringLogin),
                    Err(error @ FrameError::TooLarge { .. }) => {
                        self.record_refusal(
                            "a message is larger than the 64 KiB that a login may send at once",
                        );
                        return Err(error.into());
                    }
                    Err(error) => return Err(error.into()),
                },
            };
            let message = self.decode(bytes, negotiation.expects_raw_token())?;

            match negotiation.handle_message(message) {
                Action::ListVersions(request) => {
                    let version = self.header.as_ref().map_or(0, |header| header.version);
                    let response = api_versions::handle(
                        version,
                        request.as_deref(),
                        &self.kafka.broker().view().catalog,
                        &self.client.meter,
                    );
                    // Decoded tagged fields take many times the frame's memory, and the client decides how long the write takes.
                    drop(request);
                    self.respond(ErrorCode::None, &response).await?;
                }
                Action::AcceptHandshake => {
                    self.respond_to_handshake(ErrorCode::None, &offered).await?
                }
                Action::RefuseHandshake(error, reason) => {
                    self.record_refusal(reason);
                    self.respond_to_handshake(error, &offered).await?;
                    return Err(ConnectionError::LoginRefused(reason.into()));
                }
                Action::Verify(mechanism, token) => {
                    let exchange = exchange.get_or_insert_with(|| {
                        SaslExchange::new(
                            self.kafka.auth().clone(),
                            self.client.identity.clone(),
                            mechanism,
                        )
                    });
                    match exchange.step(&token).await {
                        Ok(SaslStep::Challenge(challenge)) => {
                            self.send_token(challenge, None).await?
                        }
                        Ok(SaslStep::Done { reply, identity }) => {
                            return self.start_session(identity, reply).await;
                        }
                        Err(LoginError::Refused(reason)) => {
                            return self.refuse(self.explain(mechanism, reason)).await;
                        }
                        Err(LoginError::Unavailable(error)) => return Err(error.into()),
                    }
                }
                Action::Close(reason) => {
                    self.record_refusal(reason);
                    return Err(ConnectionError::LoginRefused(reason.into()));
                }
            }
        }
    }

    fn decode(&mut self, bytes: BytesMut, is_raw: bool) -> Result<Message, ConnectionError> {
        let metrics = &self.kafka.metrics().kafka;
        metrics.bytes.at(Direction::In).add(bytes.len() as u64);
        self.header = None;
        if is_raw {
            return Ok(Message::Token(bytes.freeze()));
        }

        // A stranger does not reach the decoders of the other APIs.
        if !LOGIN_APIS
            .iter()
            .any(|api| api_key(&bytes) == Some(*api as i16))
        {
            return Ok(Message::Other);
        }

        let (header, body) = dispatch::decode(bytes)?.into_parts();
        metrics.requests.at(body.api()).increment();
        let version = self.header.insert(header).version;
        Ok(match body {
            Body::ApiVersions(request) => Message::ApiVersions(request),
            Body::SaslHandshake(request) => Message::Handshake {
                mechanism: request.mechanism,
                version,
            },
            Body::SaslAuthenticate(request) => Message::Token(request.auth_bytes),
            _ => Message::Other,
        })
    }

    async fn start_session(
        &mut self,
        identity: Identity,
        reply: Vec<u8>,
    ) -> Result<Session, ConnectionError> {
        let before = self.client.identity.principal();
        let now = identity.principal();
        if self.is_reauthentication() && before != now {
            let reason = format!(
                "Cannot change principals during re-authentication from {before} to {now}; open a new connection"
            );
            self.record_refusal(&reason);
            return self.refuse(reason).await;
        }

        let lifetime = self.kafka.auth().session_lifetime(&identity);
        let lifetime = lifetime.map(|lifetime| lifetime.min(LONGEST_SESSION));
        if self.is_reauthentication() {
            self.kafka.metrics().kafka.reauthentications.increment();
        }

        self.send_token(reply, lifetime).await?;
        let expires_at = lifetime.map(|lifetime| Instant::now() + lifetime);
        Ok(Session {
            identity,
            expires_at,
        })
    }

    fn is_reauthentication(&self) -> bool {
        !self.client.identity.is_anonymous()
    }

    /// Begins like Kafka's message, which people search for. Clients parse that of OAUTHBEARER.
    fn explain(&self, mechanism: Mechanism, reason: String) -> String {
        if reason == oauth::ERROR_CHALLENGE {
            return reason;
        }

        let again = if self.is_reauthentication() {
            "re-"
        } else {
            ""
        };
        format!(
            "Authentication failed during {again}authentication due to invalid credentials with SASL mechanism {mechanism}: {reason}"
        )
    }

    /// For refusals that `auth` has not made, and so has not recorded.
    fn record_refusal(&self, reason: &str) {
        let event = self.client.identity.event("login", "").detail(reason);
        self.kafka
            .auth()
            .audit()
            .record(event, Outcome::LoginFailed);
    }

    /// Raw tokens cannot carry an error: that client sees only the close.
    async fn refuse(&mut self, reason: String) -> Result<Session, ConnectionError> {
        let error = ErrorCode::SaslAuthenticationFailed;
        let response = SaslAuthenticateResponse::default()
            .with_error_code(error.number())
            .with_error_message(Some(StrBytes::from_string(reason.clone())));
        self.respond(error, &response).await?;
        Err(ConnectionError::LoginRefused(reason))
    }

    async fn respond_to_handshake(
        &mut self,
        error: ErrorCode,
        offered: &[Mechanism],
    ) -> Result<(), ConnectionError> {
        let names = offered
            .iter()
            .map(|mechanism| StrBytes::from_static_str(mechanism.name()));
        let response = SaslHandshakeResponse::default()
            .with_error_code(error.number())
            .with_mechanisms(names.collect());
        self.respond(error, &response).await
    }

    async fn send_token(
        &mut self,
        token: Vec<u8>,
        lifetime: Option<Duration>,
    ) -> Result<(), ConnectionError> {
        if self.header.is_none() {
            let mut frame = BytesMut::zeroed(4);
            frame.put_slice(&token);
            return self.send(Response::finish(frame, Vec::new())).await;
        }

        let response = SaslAuthenticateResponse::default()
            .with_error_message(None)
            .with_auth_bytes(Bytes::from(token))
            .with_session_lifetime_ms(
                lifetime.map_or(0, |lifetime| lifetime.as_millis().max(1) as i64),
            );
        self.respond(ErrorCode::None, &response).await
    }

    async fn respond(
        &mut self,
        error: ErrorCode,
        body: &(impl Encodable + HeaderVersion),
    ) -> Result<(), ConnectionError> {
        let Some(header) = &self.header else {
            return Ok(());
        };
        if error != ErrorCode::None {
            let errors = &self.kafka.metrics().kafka.errors;
            errors.at(ErrorNumber(error.number())).increment();
        }
        let response = Response::encode(header, body).map_err(CloseReason::from)?;
        self.send(response).await
    }

    async fn send(&mut self, response: Response) -> Result<(), ConnectionError> {
        let bytes = &self.kafka.metrics().kafka.bytes;
        bytes.at(Direction::Out).add(response.len() as u64);
        for chunk in response.chunks {
            self.target
                .write_all(&chunk)
                .await
                .map_err(ConnectionError::Write)?;
        }
        self.target.flush().await.map_err(ConnectionError::Write)
    }
}
