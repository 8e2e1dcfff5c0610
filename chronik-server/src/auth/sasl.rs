//! The server's side of a SASL exchange, for all mechanisms.

use std::mem;

use chronik_security::scram::{ClientFirst, Hash, ServerExchange};
use chronik_security::{Mechanism, oauth, plain, sasl};

use super::login::Attempt;
use super::{Auth, Identity, LoginError, Method, passwords};

/// One login, or one re-authentication. The listener bounds the size of its messages and its duration.
pub struct SaslExchange {
    auth: Auth,
    connection: Identity,
    mechanism: Mechanism,
    state: State,
}

/// What to send to the client, without an error code.
#[derive(Debug)]
pub enum SaslStep {
    /// The client sends another message.
    Challenge(Vec<u8>),
    Done {
        reply: Vec<u8>,
        identity: Identity,
    },
}

enum State {
    First,
    ScramFinal(Box<ServerExchange>),
    /// A refused token is answered with a challenge, and fails with the client's next message (RFC 7628).
    TokenRefused,
    Ended,
}

impl SaslExchange {
    /// The caller has checked that the listener offers the mechanism.
    pub fn new(auth: Auth, connection: Identity, mechanism: Mechanism) -> SaslExchange {
        SaslExchange {
            auth,
            connection,
            mechanism,
            state: State::First,
        }
    }

    /// Handles the client's next message. After an error or [`SaslStep::Done`], every further one is refused.
    pub async fn step(&mut self, message: &[u8]) -> Result<SaslStep, LoginError> {
        let attempt = Attempt::new(&self.auth, &self.connection, Method::Sasl(self.mechanism));
        let done = |reply, identity| SaslStep::Done { reply, identity };
        let invalid = match (
            mem::replace(&mut self.state, State::Ended),
            Hash::of(self.mechanism),
        ) {
            (State::First, Some(hash)) => match ClientFirst::parse(message) {
                Ok(first) => {
                    let view = self.auth.await_view(|view| view.is_caught_up).await?;
                    let record = passwords::record(&view.catalog.security, first.user(), hash);
                    let (exchange, challenge) = first.challenge(record);
                    self.state = State::ScramFinal(Box::new(exchange));
                    return Ok(SaslStep::Challenge(challenge));
                }
                Err(error) => error,
            },
            (State::ScramFinal(exchange), _) => {
                let user = exchange.user().to_owned();
                let challenged = exchange.record();
                // The password may have been changed, or the user deleted, since the challenge.
                let view = self.auth.await_view(|view| view.is_caught_up).await?;
                let current = passwords::record(&view.catalog.security, &user, challenged.hash);
                let is_current = current.stored_key == challenged.stored_key;
                let reply = match exchange.finish(message) {
                    Ok(reply) if is_current => Some(reply),
                    Ok(_) | Err(sasl::Error::WrongCredentials) => None,
                    Err(error) => return Err(attempt.refuse(&user, error).await),
                };
                let identity = attempt.conclude(&user, reply.is_some()).await?;
                return Ok(done(reply.unwrap_or_default(), identity));
            }
            (State::First, None) if self.mechanism == Mechanism::Plain => {
                match plain::parse(message) {
                    Ok(login) => {
                        let identity = attempt
                            .verify_password(&login.user, &login.password)
                            .await?;
                        return Ok(done(Vec::new(), identity));
                    }
                    Err(error) => error,
                }
            }
            (State::First, None) => match oauth::parse(message) {
                Ok(login) => {
                    let check = |user: &str| {
                        login
                            .check_authorization_id(user)
                            .map_err(|error| error.to_string())
                    };
                    return match attempt.verify_jwt(&login.token, check).await {
                        Err(LoginError::Refused(_)) => {
                            self.state = State::TokenRefused;
                            Ok(SaslStep::Challenge(oauth::ERROR_CHALLENGE.into()))
                        }
                        verified => verified.map(|identity| done(Vec::new(), identity)),
                    };
                }
                Err(error) => error,
            },
            (State::TokenRefused, _) => {
                return Err(LoginError::Refused(oauth::ERROR_CHALLENGE.to_owned()));
            }
            (State::Ended, _) => sasl::Error::Malformed("the exchange has ended"),
        };
        Err(attempt.refuse("", invalid).await)
    }
}
