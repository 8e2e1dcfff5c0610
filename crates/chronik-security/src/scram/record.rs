//! What the server stores instead of a password, and how it is derived.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::{Mechanism, Secret, random_bytes};

/// Kafka's bounds for a stored record.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;
pub const DEFAULT_ITERATIONS: u32 = 4096;
pub const MAX_SALT_BYTES: usize = 256;
const SALT_BYTES: usize = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// `None` for a mechanism other than SCRAM.
    pub fn of(mechanism: Mechanism) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|hash| hash.mechanism() == mechanism)
    }

    pub fn mechanism(self) -> Mechanism {
        match self {
            Self::Sha256 => Mechanism::ScramSha256,
            Self::Sha512 => Mechanism::ScramSha512,
        }
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    pub(super) fn output_len(self) -> usize {
        self.algorithms().0.digest_algorithm().output_len()
    }

    pub(super) fn digest(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), data)
            .as_ref()
            .to_vec()
    }

    pub(super) fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), data)
            .as_ref()
            .to_vec()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("too few iterations; use 4096 to 16384")]
    TooFewIterations,
    #[error("too many iterations; use 4096 to 16384")]
    TooManyIterations,
    #[error("the salt must have 1 to {MAX_SALT_BYTES} bytes")]
    SaltLength,
    #[error("the salted password must have 32 bytes for SCRAM-SHA-256, and 64 for SCRAM-SHA-512")]
    SaltedPasswordLength,
    #[error("the password is empty")]
    EmptyPassword,
}

/// What AlterUserScramCredentials carries. It is as good as the password for logging in.
pub struct SaltedPassword {
    pub salt: Vec<u8>,
    pub bytes: Zeroizing<Vec<u8>>,
}

impl SaltedPassword {
    /// Chooses a random salt.
    pub fn new(hash: Hash, password: &Secret, iterations: u32) -> Result<Self, RecordError> {
        check_iterations(iterations)?;
        if password.expose().is_empty() {
            return Err(RecordError::EmptyPassword);
        }
        let salt = to_salt(&random_bytes::<SALT_BYTES>());
        let bytes = salt_password(hash, password, &salt, iterations);
        Ok(Self { salt, bytes })
    }
}

/// One user's credential for one hash. It allows a dictionary attack, so `Debug` leaves the keys out.
#[derive(Clone)]
pub struct Record {
    pub hash: Hash,
    pub salt: Vec<u8>,
    pub iterations: u32,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

impl Record {
    /// Chooses a random salt. Takes milliseconds of CPU time.
    pub fn from_password(
        hash: Hash,
        password: &Secret,
        iterations: u32,
    ) -> Result<Self, RecordError> {
        let salted = SaltedPassword::new(hash, password, iterations)?;
        Self::from_salted_password(hash, &salted.bytes, &salted.salt, iterations)
    }

    pub fn from_salted_password(
        hash: Hash,
        salted_password: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Result<Self, RecordError> {
        check_iterations(iterations)?;
        if !(1..=MAX_SALT_BYTES).contains(&salt.len()) {
            return Err(RecordError::SaltLength);
        }
        if salted_password.len() != hash.output_len() {
            return Err(RecordError::SaltedPasswordLength);
        }

        Ok(Self {
            hash,
            salt: salt.to_vec(),
            iterations,
            stored_key: hash.digest(&client_key(hash, salted_password)),
            server_key: server_key(hash, salted_password),
        })
    }

    /// Stands in for a user who does not exist, so that a stranger sees the same messages and the same work as for a
    /// wrong password. The salt is stable for one `key`, which should be secret and equal on all nodes. No password
    /// matches, even if the key is known: that would take a preimage of zeros.
    pub fn invent(hash: Hash, key: &[u8], user: &str) -> Self {
        let zeros = vec![0; hash.output_len()];
        Self {
            hash,
            salt: to_salt(&hash.hmac(key, user.as_bytes())[..SALT_BYTES]),
            iterations: DEFAULT_ITERATIONS,
            stored_key: zeros.clone(),
            server_key: zeros,
        }
    }

    /// For PLAIN and HTTP Basic. Takes milliseconds of CPU time, so it does not belong on an async thread.
    #[must_use]
    pub fn verify_password(&self, password: &Secret) -> bool {
        let salted = salt_password(self.hash, password, &self.salt, self.iterations);
        self.verify_client_key(&client_key(self.hash, &salted))
    }

    pub(super) fn verify_client_key(&self, client_key: &[u8]) -> bool {
        self.hash.digest(client_key).ct_eq(&self.stored_key).into()
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Record")
            .field("hash", &self.hash)
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

fn check_iterations(iterations: u32) -> Result<(), RecordError> {
    if iterations < *ITERATIONS.start() {
        Err(RecordError::TooFewIterations)
    } else if iterations > *ITERATIONS.end() {
        Err(RecordError::TooManyIterations)
    } else {
        Ok(())
    }
}

/// Kafka's tools choose salts of about 25 digits in base 36. Real and invented ones look the same here.
fn to_salt(random: &[u8]) -> Vec<u8> {
    let digits = b"0123456789abcdefghijklmnopqrstuvwxyz";
    random
        .iter()
        .map(|&byte| digits[usize::from(byte) % digits.len()])
        .collect()
}

pub(super) fn salt_password(
    hash: Hash,
    password: &Secret,
    salt: &[u8],
    iterations: u32,
) -> Zeroizing<Vec<u8>> {
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    let mut salted = Zeroizing::new(vec![0; hash.output_len()]);
    let password = password.expose().as_bytes();
    pbkdf2::derive(hash.algorithms().1, iterations, salt, password, &mut salted);
    salted
}

pub(super) fn client_key(hash: Hash, salted_password: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(hash.hmac(salted_password, b"Client Key"))
}

pub(super) fn server_key(hash: Hash, salted_password: &[u8]) -> Vec<u8> {
    hash.hmac(salted_password, b"Server Key")
}
