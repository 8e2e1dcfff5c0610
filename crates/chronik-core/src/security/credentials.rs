//! What the catalog stores to verify passwords and API tokens. Neither can be derived from it.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::error::check_name;
use super::{MAX_NAME_BYTES, Principal, SecurityError, named_enum};
use crate::wire::Keyed;

const MAX_SALT_BYTES: usize = 256;

named_enum! {
    ScramMechanism "SCRAM mechanism" {
        Sha256 1 "SCRAM-SHA-256",
        Sha512 2 "SCRAM-SHA-512",
    }
}

/// Bytes that `Debug` does not print. `==` does not take constant time, so it must not verify a proof.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretBytes(Arc<[u8]>);

/// A user's record for one mechanism (RFC 5802).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    pub mechanism: ScramMechanism,
    pub iterations: u32,
    pub salt: SecretBytes,
    pub stored_key: SecretBytes,
    pub server_key: SecretBytes,
}

/// Changes one user's credentials, all or none. A user exists for as long as it has a credential.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// Without `User:`.
    pub name: String,
    pub set: Vec<ScramCredential>,
    /// Each must exist.
    pub delete: Vec<ScramMechanism>,
}

/// A bearer token for the admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiToken {
    /// Unique in the cluster.
    pub name: Arc<str>,
    pub principal: Principal,
    /// The SHA-256 of the token.
    pub hash: SecretBytes,
    pub created_at_ms: i64,
    pub expires_at_ms: Option<i64>,
}

impl SecretBytes {
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for SecretBytes {
    fn from(bytes: &[u8]) -> SecretBytes {
        SecretBytes(bytes.into())
    }
}

impl Borrow<[u8]> for SecretBytes {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl ScramCredential {
    pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;

    fn validate(&self) -> Result<(), String> {
        let key_bytes = match self.mechanism {
            ScramMechanism::Sha256 => 32,
            ScramMechanism::Sha512 => 64,
        };
        let keys = [&self.stored_key, &self.server_key];
        if !Self::ITERATIONS.contains(&self.iterations) {
            let (min, max) = Self::ITERATIONS.into_inner();
            Err(format!("the number of iterations must be {min} to {max}"))
        } else if !(1..=MAX_SALT_BYTES).contains(&self.salt.0.len()) {
            Err(format!("the salt must have 1 to {MAX_SALT_BYTES} bytes"))
        } else if keys.iter().any(|key| key.0.len() != key_bytes) {
            let mechanism = self.mechanism;
            Err(format!("a key of {mechanism} must have {key_bytes} bytes"))
        } else {
            Ok(())
        }
    }
}

impl UserChange {
    /// The user's principal must fit into an ACL.
    const MAX_NAME_BYTES: usize = MAX_NAME_BYTES - "User:".len();

    pub fn validate(&self) -> Result<(), SecurityError> {
        let max = Self::MAX_NAME_BYTES;
        if !(1..=max).contains(&self.name.len()) || self.name == "*" {
            let message = format!("a user name must have 1 to {max} bytes, and must not be *");
            return Err(SecurityError::UnacceptableCredential(message));
        }

        if Principal::user(&self.name).is_certificate_subject() {
            let message =
                "a user name must not have the form of a certificate's subject, like CN=name";
            return Err(SecurityError::UnacceptableCredential(message.to_owned()));
        }

        let mut mechanisms = BTreeSet::new();
        let set = self.set.iter().map(|credential| &credential.mechanism);
        if !set
            .chain(&self.delete)
            .all(|mechanism| mechanisms.insert(*mechanism))
        {
            return Err(SecurityError::DuplicateUser);
        }
        if mechanisms.is_empty() {
            return Err(SecurityError::invalid("the change names no mechanism"));
        }
        let validated = self.set.iter().try_for_each(ScramCredential::validate);
        validated.map_err(SecurityError::UnacceptableCredential)
    }
}

impl ApiToken {
    pub fn is_expired(&self, now_ms: i64) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    pub fn validate(&self) -> Result<(), SecurityError> {
        check_name("a token's name", &self.name)?;
        self.principal.check_single_user()?;
        if self.hash.0.len() != 32 {
            return Err(SecurityError::invalid("a token's hash must have 32 bytes"));
        }
        if self.is_expired(self.created_at_ms) {
            return Err(SecurityError::invalid("a token must expire in the future"));
        }
        Ok(())
    }
}

impl Keyed for Arc<ApiToken> {
    type Key = SecretBytes;

    fn key(&self) -> SecretBytes {
        self.hash.clone()
    }
}
