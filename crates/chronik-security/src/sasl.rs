//! What the SASL mechanisms share: errors, the GS2 header, and the client side of all of them.

use crate::{Mechanism, Secret, oauth, plain, scram};

/// The longest user name in bytes, whichever way it arrives. It bounds what a stranger can put into the audit log.
pub const MAX_USER_BYTES: usize = 1024;

/// Why an exchange failed. No variant holds anything that the other side sent, so the text is safe to log and to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid SASL message: {0}")]
    Malformed(&'static str),
    #[error("{0} not supported")]
    Unsupported(&'static str),
    #[error("the authorization id differs from the user name; leave it empty")]
    AuthorizationId,
    #[error("wrong user name or password")]
    WrongCredentials,
    #[error("the SCRAM nonce is not the one of this exchange")]
    WrongNonce,
    #[error("the server refused the token; check its expiry, issuer and audience")]
    TokenRefused,
    #[error(
        "the server did not prove that it knows this user's SCRAM credential; check the address"
    )]
    WrongServerSignature,
    #[error(
        "the server asks for too few or too many SCRAM iterations; set the password again with 4096"
    )]
    Iterations,
    #[error("{0}")]
    UnusableCredentials(&'static str),
}

/// The client side of an exchange. Send the message that `start` returns, pass every answer to `next`, and send what
/// that returns until it is `None`. Messages may contain the password or the token.
pub struct Client(State);

enum State {
    ScramFirst(scram::ClientExchange),
    ScramFinal(scram::ServerSignature),
    Plain,
    Token,
    TokenRefused,
    Finished,
}

impl Client {
    /// `secret` is the password, or for OAUTHBEARER the token; that mechanism ignores `user`.
    pub fn start(
        mechanism: Mechanism,
        user: &str,
        secret: &Secret,
    ) -> Result<(Self, Vec<u8>), Error> {
        let scram = |hash| {
            let (exchange, message) = scram::ClientExchange::start(hash, user, secret)?;
            Ok::<_, Error>((State::ScramFirst(exchange), message))
        };
        let (state, message) = match mechanism {
            Mechanism::ScramSha256 => scram(scram::Hash::Sha256)?,
            Mechanism::ScramSha512 => scram(scram::Hash::Sha512)?,
            Mechanism::Plain => (State::Plain, plain::encode(user, secret)?),
            Mechanism::OauthBearer => (State::Token, oauth::encode(secret, &[])?),
        };
        Ok((Self(state), message))
    }

    /// Starts OAUTHBEARER with SASL extensions (KIP-342), by which hosted services select a cluster or an identity pool.
    pub fn start_with_token(
        token: &Secret,
        extensions: &[(String, String)],
    ) -> Result<(Self, Vec<u8>), Error> {
        let extensions: Vec<(&str, &str)> = extensions
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        Ok((Self(State::Token), oauth::encode(token, &extensions)?))
    }

    /// For SCRAM, the first call takes some milliseconds of CPU time.
    pub fn next(&mut self, answer: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        match std::mem::replace(&mut self.0, State::Finished) {
            State::ScramFirst(exchange) => {
                let (signature, message) = exchange.prove(answer)?;
                self.0 = State::ScramFinal(signature);
                Ok(Some(message))
            }
            State::ScramFinal(signature) => signature.verify(answer).map(|()| None),
            State::Plain | State::Token if answer.is_empty() => Ok(None),
            State::Token => {
                self.0 = State::TokenRefused;
                Ok(Some(oauth::ERROR_ACKNOWLEDGEMENT.to_vec()))
            }
            State::TokenRefused => Err(Error::TokenRefused),
            State::Plain | State::Finished => {
                Err(Error::Malformed("the exchange has already ended"))
            }
        }
    }
}

/// Splits off the GS2 header of RFC 5801, and returns its authorization id and the rest of the message.
pub(crate) fn split_gs2_header(message: &str) -> Result<(Option<String>, &str), Error> {
    let malformed = Error::Malformed("no GS2 header; check that the client uses this mechanism");
    let (flag, rest) = message.split_once(',').ok_or(malformed)?;
    let (id, rest) = rest.split_once(',').ok_or(malformed)?;
    match flag {
        // `y`: the client could bind the channel, and has seen that the server offers no such mechanism.
        "n" | "y" => {}
        _ if flag.starts_with("p=") => return Err(Error::Unsupported("channel binding is")),
        _ => return Err(malformed),
    }

    match id.strip_prefix("a=") {
        Some(id) => Ok((Some(unescape_name(id)?), rest)),
        None if id.is_empty() => Ok((None, rest)),
        None => Err(malformed),
    }
}

pub(crate) fn escape_name(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

pub(crate) fn unescape_name(escaped: &str) -> Result<String, Error> {
    let name = escaped.replace("=2C", ",").replace("=3D", "=");
    if escape_name(&name) != escaped {
        return Err(Error::Malformed(
            "a `=` in the user name must be sent as `=3D`",
        ));
    }
    check_user(&name).map_err(Error::Malformed)?;
    Ok(name)
}

pub(crate) fn check_user(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || name.len() > MAX_USER_BYTES || name.contains(char::is_control) {
        return Err("the user name is empty, too long, or contains a control character");
    }
    Ok(())
}

pub(crate) fn to_text(message: &[u8], max_bytes: usize) -> Result<&str, Error> {
    if message.len() > max_bytes {
        return Err(Error::Malformed("it is too long"));
    }
    str::from_utf8(message).map_err(|_| Error::Malformed("it is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn plain_takes_one_message() {
        let (mut client, message) = Client::start(Mechanism::Plain, "alice", &"pw".into()).unwrap();
        assert_eq!(message, b"\0alice\0pw");
        assert_eq!(client.next(b""), Ok(None));
        assert!(client.next(b"").is_err());
    }

    #[test]
    fn the_refusal_of_a_token_is_acknowledged_and_never_becomes_a_success() {
        let start = || {
            Client::start(Mechanism::OauthBearer, "", &"a.b.c".into())
                .unwrap()
                .0
        };
        assert_eq!(start().next(b""), Ok(None));

        let mut client = start();
        assert_eq!(
            client.next(oauth::ERROR_CHALLENGE.as_bytes()),
            Ok(Some(vec![1]))
        );
        assert_eq!(client.next(b""), Err(Error::TokenRefused));
    }

    proptest! {
        #[test]
        fn names_survive_escaping(name in "(=|,|2C|3D|[a-zé ]){1,20}") {
            prop_assert_eq!(unescape_name(&escape_name(&name)), Ok(name));
        }
    }
}
