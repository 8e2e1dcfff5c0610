//! Counts open connections by who holds them, so that an operator sees who still connects in plain text.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_core::security::Principal;

use super::{Identity, Method};

/// Beyond this many entries, connections are counted only by listener and method.
const ENTRIES: usize = 1024;

/// What the connections of one entry have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connected {
    pub listener: Arc<str>,
    pub is_tls: bool,
    pub method: Method,
    /// None for those that did not fit into the table.
    pub principal: Option<Principal>,
    /// Only where the principal does not identify the client: without TLS, or without authentication.
    pub address: Option<IpAddr>,
}

/// The connection is counted until this is dropped.
#[must_use = "hold it for as long as the connection is open"]
pub struct ConnectionGuard {
    registry: Arc<Registry>,
    key: Connected,
}

#[derive(Default)]
pub(super) struct Registry(Mutex<BTreeMap<Connected, u64>>);

impl Registry {
    pub(super) fn add(self: &Arc<Self>, identity: &Identity, is_tls: bool) -> ConnectionGuard {
        let mut key = Connected {
            listener: identity.listener().clone(),
            is_tls,
            method: identity.method(),
            principal: Some(identity.principal().clone()),
            address: if !is_tls || identity.is_anonymous() {
                Some(identity.address())
            } else {
                None
            },
        };

        let mut counts = self.counts();
        if counts.len() >= ENTRIES && !counts.contains_key(&key) {
            (key.principal, key.address) = (None, None);
        }

        *counts.entry(key.clone()).or_default() += 1;
        ConnectionGuard {
            registry: self.clone(),
            key,
        }
    }

    pub(super) fn list(&self) -> Vec<(Connected, u64)> {
        self.counts().clone().into_iter().collect()
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<Connected, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let mut counts = self.registry.counts();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&self.key),
        }
    }
}
