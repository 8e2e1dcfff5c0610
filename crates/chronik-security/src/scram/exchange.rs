//! The four messages of a SCRAM exchange. Each step consumes the previous one, so none can be skipped or repeated.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::record::{Hash, Record, client_key, salt_password, server_key};
use crate::sasl::{Error, check_user, escape_name, split_gs2_header, to_text, unescape_name};
use crate::{Secret, random_bytes};

const MAX_MESSAGE_BYTES: usize = 8 << 10;
/// Fewer would make the proof cheap to attack, and more would let a server hang the client. Other brokers allow more
/// than Kafka does.
const CLIENT_ITERATIONS: RangeInclusive<u32> = 4096..=100_000;
/// The GS2 header `n,,` in base 64.
const PLAIN_BINDING: &str = "biws";

/// The client's first message, as the server reads it.
pub struct ClientFirst {
    user: String,
    nonce: String,
    header: String,
    bare: String,
}

impl ClientFirst {
    pub fn parse(message: &[u8]) -> Result<Self, Error> {
        let message = to_text(message, MAX_MESSAGE_BYTES)?;
        let (authorization_id, bare) = split_gs2_header(message)?;
        let [user, nonce] = parse_attributes(bare, ["n", "r"])?;
        let user = unescape_name(user)?;
        if !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::Malformed("the SCRAM nonce is not printable"));
        }
        if authorization_id.is_some_and(|id| id != user) {
            return Err(Error::AuthorizationId);
        }

        // Kafka's only extension: the name is that of a token, and must not be taken for a user's.
        if bare
            .split(',')
            .any(|pair| pair.eq_ignore_ascii_case("tokenauth=true"))
        {
            return Err(Error::Unsupported("delegation tokens are"));
        }

        Ok(Self {
            user,
            nonce: nonce.to_owned(),
            header: message[..message.len() - bare.len()].to_owned(),
            bare: bare.to_owned(),
        })
    }

    /// The user that the client claims to be.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the server's first message. For an unknown user, pass [`Record::invent`].
    pub fn challenge(self, record: Record) -> (ServerExchange, Vec<u8>) {
        self.challenge_with_nonce(record, &random_nonce())
    }

    pub(crate) fn challenge_with_nonce(
        self,
        record: Record,
        server_nonce: &str,
    ) -> (ServerExchange, Vec<u8>) {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let salt = BASE64.encode(&record.salt);
        let server_first = format!("r={nonce},s={salt},i={}", record.iterations);
        let message = server_first.clone().into_bytes();
        (
            ServerExchange {
                first: self,
                server_first,
                nonce,
                record,
            },
            message,
        )
    }
}

/// The server, while it waits for the client's proof.
pub struct ServerExchange {
    first: ClientFirst,
    server_first: String,
    nonce: String,
    record: Record,
}

impl ServerExchange {
    /// The user that the client claims to be.
    pub fn user(&self) -> &str {
        self.first.user()
    }

    /// The record that the proof is checked against. The user may have been changed or deleted since it was read.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Checks the client's final message. Success authenticates the user, and returns the server's final message.
    pub fn finish(self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let Self { first, record, .. } = &self;
        let (without_proof, proof) = to_text(message, MAX_MESSAGE_BYTES)?
            .rsplit_once(",p=")
            .ok_or(Error::Malformed("the SCRAM proof is missing"))?;
        let [binding, nonce] = parse_attributes(without_proof, ["c", "r"])?;

        // Kafka does not check this, so clients leave the authorization id out. It equals the user and changes nothing.
        let omits_id = binding == PLAIN_BINDING && first.header.starts_with('n');
        if !omits_id && binding != BASE64.encode(&first.header) {
            return Err(Error::Malformed(
                "the channel binding differs from the first message",
            ));
        }

        // librdkafka before 2.6.1 repeats its own nonce in front of the combined one.
        if nonce != self.nonce && nonce.strip_prefix(&first.nonce) != Some(self.nonce.as_str()) {
            return Err(Error::WrongNonce);
        }

        let hash = record.hash;
        let proof = decode(proof)?;
        let signed = format!("{},{},{without_proof}", first.bare, self.server_first);
        let client_key = xor(&proof, &hash.hmac(&record.stored_key, signed.as_bytes()));
        if proof.len() != hash.output_len() || !record.verify_client_key(&client_key) {
            return Err(Error::WrongCredentials);
        }
        let signature = hash.hmac(&record.server_key, signed.as_bytes());
        Ok(format!("v={}", BASE64.encode(signature)).into_bytes())
    }
}

/// The client, while it waits for the server's first message.
pub struct ClientExchange {
    hash: Hash,
    password: Secret,
    nonce: String,
    bare: String,
}

impl ClientExchange {
    /// Returns the client's first message.
    pub fn start(hash: Hash, user: &str, password: &Secret) -> Result<(Self, Vec<u8>), Error> {
        check_user(user).map_err(Error::UnusableCredentials)?;
        Ok(Self::start_with_nonce(
            hash,
            user,
            password,
            &random_nonce(),
        ))
    }

    pub(crate) fn start_with_nonce(
        hash: Hash,
        user: &str,
        password: &Secret,
        nonce: &str,
    ) -> (Self, Vec<u8>) {
        let bare = format!("n={},r={nonce}", escape_name(user));
        let message = format!("n,,{bare}").into_bytes();
        (
            Self {
                hash,
                password: password.clone(),
                nonce: nonce.to_owned(),
                bare,
            },
            message,
        )
    }

    /// Returns the client's final message.
    pub fn prove(self, server_first: &[u8]) -> Result<(ServerSignature, Vec<u8>), Error> {
        let server_first = to_text(server_first, MAX_MESSAGE_BYTES)?;
        let [nonce, salt, iterations] = parse_attributes(server_first, ["r", "s", "i"])?;
        if nonce.strip_prefix(&self.nonce).is_none_or(str::is_empty) {
            return Err(Error::WrongNonce);
        }

        let iterations = iterations
            .parse()
            .ok()
            .filter(|count| CLIENT_ITERATIONS.contains(count));
        let iterations = iterations.ok_or(Error::Iterations)?;
        let hash = self.hash;
        let salted = salt_password(hash, &self.password, &decode(salt)?, iterations);
        let client_key = client_key(hash, &salted);
        let without_proof = format!("c={PLAIN_BINDING},r={nonce}");
        let signed = format!("{},{server_first},{without_proof}", self.bare);
        let proof = xor(
            &client_key,
            &hash.hmac(&hash.digest(&client_key), signed.as_bytes()),
        );
        let expected = ServerSignature(hash.hmac(&server_key(hash, &salted), signed.as_bytes()));
        let message = format!("{without_proof},p={}", BASE64.encode(proof.as_slice()));
        Ok((expected, message.into_bytes()))
    }
}

/// What the client expects in the server's final message.
#[must_use]
pub struct ServerSignature(Vec<u8>);

impl ServerSignature {
    pub fn verify(self, server_final: &[u8]) -> Result<(), Error> {
        if server_final.starts_with(b"e=") {
            return Err(Error::WrongCredentials);
        }
        let [signature] = parse_attributes(to_text(server_final, MAX_MESSAGE_BYTES)?, ["v"])?;
        let is_equal: bool = decode(signature)?.ct_eq(&self.0).into();
        if is_equal {
            Ok(())
        } else {
            Err(Error::WrongServerSignature)
        }
    }
}

/// Returns the values of the attributes that the message must begin with. Extensions may follow.
fn parse_attributes<'a, const N: usize>(
    message: &'a str,
    names: [&str; N],
) -> Result<[&'a str; N], Error> {
    let malformed = Error::Malformed("a SCRAM attribute is missing, empty or out of order");
    let mut values = [""; N];
    for (index, attribute) in message.split(',').enumerate() {
        let (name, value) = attribute.split_once('=').ok_or(malformed)?;
        if name == "m" {
            return Err(Error::Unsupported("mandatory SCRAM extensions are"));
        }
        match names.get(index) {
            Some(expected) if *expected == name => values[index] = value,
            None if !name.is_empty() => {}
            _ => return Err(malformed),
        }
    }

    if values.contains(&"") {
        return Err(malformed);
    }
    Ok(values)
}

fn random_nonce() -> String {
    BASE64.encode(random_bytes::<24>())
}

fn decode(text: &str) -> Result<Vec<u8>, Error> {
    BASE64
        .decode(text)
        .map_err(|_| Error::Malformed("a SCRAM attribute is not base 64"))
}

fn xor(left: &[u8], right: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(
        left.iter()
            .zip(right)
            .map(|(left, right)| left ^ right)
            .collect(),
    )
}
