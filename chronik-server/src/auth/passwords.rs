//! The catalog's SCRAM credentials as records, and the verification of clear passwords against them.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::security::{ScramCredential, ScramMechanism, Security};
use chronik_security::scram::{Hash, Record};
use chronik_security::{Secret, random_bytes};
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::MAX_WAIT;
use crate::accept::network_of;

/// On the admin port every request carries the password, and hashing it takes milliseconds.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);
const CACHE_ENTRIES: usize = 1024;
const ADDRESS_QUEUES: usize = 1024;

pub(super) struct Passwords {
    threads: Arc<Semaphore>,
    /// Logins first queue by the hash of their address, and only the head of each queue waits for a thread. So a flood
    /// of guesses from one address takes turns with the logins from other addresses.
    address_queues: Vec<Semaphore>,
    hasher: RandomState,
    /// When each right password was verified, by a hash of it and its record: a changed record has no entry.
    verified: Mutex<HashMap<[u8; 32], Instant>>,
    cache_key: [u8; 32],
}

impl Passwords {
    pub(super) fn new(threads: usize) -> Passwords {
        Passwords {
            threads: Arc::new(Semaphore::new(threads)),
            address_queues: (0..ADDRESS_QUEUES).map(|_| Semaphore::new(1)).collect(),
            hasher: RandomState::new(),
            verified: Mutex::default(),
            cache_key: random_bytes(),
        }
    }

    /// Returns nothing if the threads stay busy.
    pub(super) async fn await_turn(&self, address: IpAddr) -> Option<OwnedSemaphorePermit> {
        let queue = self.hasher.hash_one(network_of(address)) as usize % ADDRESS_QUEUES;
        let turn = async {
            let _head_of_queue = self.address_queues[queue].acquire().await;
            self.threads.clone().acquire_owned().await
        };
        timeout(MAX_WAIT, turn).await.ok()?.ok()
    }

    pub(super) async fn verify(
        &self,
        turn: OwnedSemaphorePermit,
        record: Record,
        password: &Secret,
    ) -> bool {
        // The hash of the stored key has a fixed length, so no two pairs give the same input.
        let hash = Sha256::new_with_prefix(self.cache_key)
            .chain_update(Sha256::digest(&record.stored_key));
        let key: [u8; 32] = hash.chain_update(password.expose()).finalize().into();
        if self
            .verified()
            .get(&key)
            .is_some_and(|at| at.elapsed() < CACHE_LIFETIME)
        {
            return true;
        }

        let password = password.clone();
        // The turn lasts until the thread is free again, also if the client has left.
        let verify = move || (record.verify_password(&password), turn);
        let is_right = matches!(tokio::task::spawn_blocking(verify).await, Ok((true, _)));
        if is_right {
            let mut verified = self.verified();
            if verified.len() >= CACHE_ENTRIES {
                verified.clear();
            }
            verified.insert(key, Instant::now());
        }

        is_right
    }

    fn verified(&self) -> MutexGuard<'_, HashMap<[u8; 32], Instant>> {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A user's record for one hash; if there is none, an invented one that no password matches.
pub(super) fn record(security: &Security, user: &str, hash: Hash) -> Record {
    // Invented in any case, so that both take the same time.
    let invented = Record::invent(hash, security.salt_key().expose(), user);
    let mut credentials = security.credentials(user).iter();
    let stored = credentials.find(|credential| to_hash(credential.mechanism) == hash);
    stored.map_or(invented, |credential| Record {
        hash,
        salt: credential.salt.expose().to_vec(),
        iterations: credential.iterations,
        stored_key: credential.stored_key.expose().to_vec(),
        server_key: credential.server_key.expose().to_vec(),
    })
}

/// The record for a clear password: that of SCRAM-SHA-256, unless the user has only the other.
pub(super) fn any_record(security: &Security, user: &str) -> Record {
    let first = security.credentials(user).first();
    record(
        security,
        user,
        first.map_or(Hash::Sha256, |credential| to_hash(credential.mechanism)),
    )
}

pub fn to_hash(mechanism: ScramMechanism) -> Hash {
    match mechanism {
        ScramMechanism::Sha256 => Hash::Sha256,
        ScramMechanism::Sha512 => Hash::Sha512,
    }
}

/// A record as the catalog stores it.
pub fn to_credential(record: &Record) -> ScramCredential {
    ScramCredential {
        mechanism: match record.hash {
            Hash::Sha256 => ScramMechanism::Sha256,
            Hash::Sha512 => ScramMechanism::Sha512,
        },
        iterations: record.iterations,
        salt: record.salt.as_slice().into(),
        stored_key: record.stored_key.as_slice().into(),
        server_key: record.server_key.as_slice().into(),
    }
}
