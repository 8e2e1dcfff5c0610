//! Slows the guessing of passwords from one address.
//!
//! A right password must wait as long as a wrong one, or the lack of a quick success would give the answer. So that one
//! bad client does not slow all behind the same NAT address, only the user names that have failed there wait.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::MAX_WAIT;
use crate::accept::network_of;

/// The limit is per minute, and a minute's worth may be used at once.
const BURST: Duration = Duration::from_secs(60);
const ADDRESSES: usize = 4096;
/// Once this many names have failed from an address, all names wait.
const NAMES: usize = 32;

pub(super) struct FailedLogins {
    /// The time that one failure uses up; none without a limit.
    cost: Option<Duration>,
    by_address: Mutex<HashMap<IpAddr, Failures>>,
    hasher: RandomState,
}

struct Failures {
    /// When the failures are forgotten, if no more are added.
    until: Instant,
    name_hashes: Vec<u64>,
}

impl FailedLogins {
    pub(super) fn new(per_minute: u32) -> FailedLogins {
        FailedLogins {
            cost: BURST.checked_div(per_minute),
            by_address: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    /// Whether [`Self::settle`] would turn this login away.
    pub(super) fn is_blocked(&self, address: IpAddr, user: &str, now: Instant) -> bool {
        let name = self.hasher.hash_one(user);
        let table = self.table();
        table
            .get(&network_of(address))
            .is_some_and(|failures| failures.wait(name, now) > MAX_WAIT)
    }

    /// Counts a wrong password. Returns how long the result must be withheld, or nothing if it must not be revealed.
    pub(super) fn settle(
        &self,
        address: IpAddr,
        user: &str,
        is_right: bool,
        now: Instant,
    ) -> Option<Duration> {
        let address = network_of(address);
        let name = self.hasher.hash_one(user);
        let mut table = self.table();
        let wait = table
            .get(&address)
            .map_or(Duration::ZERO, |failures| failures.wait(name, now));
        if wait > MAX_WAIT {
            return None;
        }
        if is_right {
            return Some(wait);
        }
        let Some(cost) = self.cost else {
            return Some(wait);
        };

        if table.len() >= ADDRESSES && !table.contains_key(&address) {
            let least = table.iter().min_by_key(|(_, failures)| failures.until);
            let least = least.map_or(address, |(address, _)| *address);
            table.remove(&least);
        }

        let failures = table.entry(address).or_insert(Failures {
            until: now,
            name_hashes: Vec::new(),
        });
        if failures.until <= now {
            failures.name_hashes.clear();
        }

        // Capped, so that the address recovers within seconds after the guessing stops.
        failures.until = failures.until.clamp(now, now + BURST + MAX_WAIT) + cost;
        if !failures.applies_to(name) {
            failures.name_hashes.push(name);
        }
        Some(wait)
    }

    fn table(&self) -> MutexGuard<'_, HashMap<IpAddr, Failures>> {
        self.by_address
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Failures {
    fn applies_to(&self, name: u64) -> bool {
        self.name_hashes.len() >= NAMES || self.name_hashes.contains(&name)
    }

    fn wait(&self, name: u64, now: Instant) -> Duration {
        if self.applies_to(name) {
            self.until.saturating_duration_since(now + BURST)
        } else {
            Duration::ZERO
        }
    }
}
