//! Slows the guessing of a user's password from one address.
//!
//! A right password must wait as long as a wrong one, or the lack of a quick success would give the answer. Failures
//! are therefore counted for each pair of address and user name. A limit for the address as a whole would let a
//! stranger lock out all users behind the same NAT address.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::MAX_WAIT;
use crate::accept::network_of;

/// The limit is per minute, and a minute's worth may be used at once.
const BURST: Duration = Duration::from_secs(60);
pub(super) const MAX_PAIRS: usize = 50_000;

/// The hash of an address and a user name.
type Pair = u64;

pub(super) struct FailedLogins {
    /// The time that one failure uses up; none without a limit.
    cost: Option<Duration>,
    table: Mutex<Table>,
    hasher: RandomState,
}

#[derive(Default)]
struct Table {
    /// When the failures of each pair are forgotten, if no more are added.
    expiries: HashMap<Pair, Instant>,
    by_expiry: BTreeSet<(Instant, Pair)>,
}

impl FailedLogins {
    pub(super) fn new(per_minute: u32) -> FailedLogins {
        FailedLogins {
            cost: BURST.checked_div(per_minute),
            table: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    /// Whether [`Self::settle`] would turn this login away.
    pub(super) fn is_blocked(&self, address: IpAddr, user: &str, now: Instant) -> bool {
        let pair = self.hash_pair(address, user);
        self.table().wait_of(pair, now) > MAX_WAIT
    }

    /// Counts a wrong password. Returns how long the result must be withheld, or nothing if it must not be revealed.
    pub(super) fn settle(
        &self,
        address: IpAddr,
        user: &str,
        is_right: bool,
        now: Instant,
    ) -> Option<Duration> {
        let pair = self.hash_pair(address, user);
        let mut table = self.table();
        let wait = table.wait_of(pair, now);
        if wait > MAX_WAIT {
            return None;
        }

        if !is_right && let Some(cost) = self.cost {
            table.add_failure(pair, cost, now);
        }
        Some(wait)
    }

    fn hash_pair(&self, address: IpAddr, user: &str) -> Pair {
        self.hasher.hash_one((network_of(address), user))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn wait_of(&self, pair: Pair, now: Instant) -> Duration {
        match self.expiries.get(&pair) {
            Some(expiry) => expiry.saturating_duration_since(now + BURST),
            None => Duration::ZERO,
        }
    }

    fn add_failure(&mut self, pair: Pair, cost: Duration, now: Instant) {
        let previous = self.expiries.remove(&pair).unwrap_or(now);
        self.by_expiry.remove(&(previous, pair));

        // The pair with the fewest recent failures makes room, so a flood of other names does not free a guessed one.
        if self.expiries.len() >= MAX_PAIRS
            && let Some((_, evicted)) = self.by_expiry.pop_first()
        {
            self.expiries.remove(&evicted);
        }

        let expiry = previous.max(now) + cost;
        self.expiries.insert(pair, expiry);
        self.by_expiry.insert((expiry, pair));
    }
}
