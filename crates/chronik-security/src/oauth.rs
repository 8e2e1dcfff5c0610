//! The messages of SASL OAUTHBEARER (RFC 7628).
//!
//! The server answers a valid token with no bytes. It answers an invalid one with [`ERROR_CHALLENGE`] and no error code,
//! and fails the exchange on the client's next message.

use crate::Secret;
use crate::sasl::{Error, split_gs2_header, to_text};

/// As Kafka sends it, which also repeats it as the message of the final error.
pub const ERROR_CHALLENGE: &str = r#"{"status":"invalid_token"}"#;
/// What the client answers to an error challenge.
pub const ERROR_ACKNOWLEDGEMENT: &[u8] = b"\x01";

const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// The client's first message. Its extensions are checked and dropped, as Kafka's default validator does.
#[derive(Debug, PartialEq, Eq)]
pub struct Message {
    pub token: Secret,
    authorization_id: Option<String>,
}

impl Message {
    /// A client may name an authorization id, but only the user of its token.
    pub fn check_authorization_id(&self, user: &str) -> Result<(), Error> {
        match &self.authorization_id {
            Some(id) if id != user => Err(Error::AuthorizationId),
            _ => Ok(()),
        }
    }
}

pub fn parse(message: &[u8]) -> Result<Message, Error> {
    let malformed = Error::Malformed(
        "OAUTHBEARER needs one `auth=Bearer TOKEN` among pairs that end with 0x01",
    );
    let (authorization_id, rest) = split_gs2_header(to_text(message, MAX_MESSAGE_BYTES)?)?;
    let pairs = rest
        .strip_prefix('\x01')
        .and_then(|rest| rest.strip_suffix("\x01\x01"));
    let mut auth = None;
    for pair in pairs.ok_or(malformed)?.split('\x01') {
        let (key, value) = pair.split_once('=').ok_or(malformed)?;
        if !is_pair(key, value) || (key == "auth" && auth.replace(value).is_some()) {
            return Err(malformed);
        }
    }

    let (scheme, token) = auth
        .and_then(|auth| auth.split_once(' '))
        .ok_or(malformed)?;
    let token = token.trim_start_matches(' ');
    if !scheme.eq_ignore_ascii_case("bearer") || !is_token(token) {
        return Err(malformed);
    }

    Ok(Message {
        token: Secret::new(token),
        authorization_id,
    })
}

pub fn encode(token: &Secret, extensions: &[(&str, &str)]) -> Result<Vec<u8>, Error> {
    if !is_token(token.expose()) {
        return Err(Error::UnusableCredentials(
            "the token is empty or contains a character that a bearer token cannot have",
        ));
    }

    let mut parts = vec!["n,,\x01auth=Bearer ", token.expose(), "\x01"];
    for &(key, value) in extensions {
        if key == "auth" || !is_pair(key, value) {
            return Err(Error::UnusableCredentials(
                "a SASL extension needs a name of letters other than `auth`, and an ASCII value",
            ));
        }
        parts.extend([key, "=", value, "\x01"]);
    }

    parts.push("\x01");
    Ok(parts.concat().into_bytes())
}

fn is_pair(key: &str, value: &str) -> bool {
    !key.is_empty()
        && key.bytes().all(|byte| byte.is_ascii_alphabetic())
        && value
            .bytes()
            .all(|byte| matches!(byte, b' '..=b'~' | b'\t' | b'\r' | b'\n'))
}

/// The characters of RFC 6750.
fn is_token(token: &str) -> bool {
    !token.is_empty()
        && token
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_example_of_rfc_7628_is_parsed() {
        let message = parse(
            b"n,a=user@example.com,\x01host=server.example.com\x01port=143\x01\
              auth=Bearer vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg==\x01\x01",
        )
        .unwrap();
        assert_eq!(
            message.token.expose(),
            "vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg=="
        );
        assert_eq!(message.check_authorization_id("user@example.com"), Ok(()));
        assert_eq!(
            message.check_authorization_id("root"),
            Err(Error::AuthorizationId)
        );
    }

    #[test]
    fn a_message_needs_exactly_one_bearer_token() {
        for bad in [
            "\x01",
            "n,,\x01\x01",
            "n,,\x01host=a\x01\x01",
            "n,,\x01auth=Bearer t\x01",
            "n,,\x01auth=Bearer \x01\x01",
            "n,,\x01auth=Basic t\x01\x01",
            "n,,\x01auth=Bearer t\x01auth=Bearer u\x01\x01",
            "n,,\x01auth=Bearer t\x01k3y=v\x01\x01",
        ] {
            assert!(
                matches!(parse(bad.as_bytes()), Err(Error::Malformed(_))),
                "{bad:?}"
            );
        }

        assert!(encode(&"t\x01admin=true".into(), &[]).is_err());
        assert!(encode(&"t".into(), &[("auth", "Bearer u")]).is_err());
    }

    proptest! {
        #[test]
        fn a_token_survives_encoding(token in "[a-zA-Z0-9._-]{1,40}", key in "[B-Z]{1,8}", value in "[ -~]{0,20}") {
            let token = Secret::new(token);
            let message = encode(&token, &[(key.as_str(), value.as_str())]).unwrap();
            prop_assert_eq!(parse(&message).unwrap().token, token);
        }
    }
}
