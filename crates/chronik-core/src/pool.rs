//! Accounts a pool that all clients share, such as a coordinator's memory, per tenant.
//!
//! A tenant's fair share is seven eighths of what the other tenants leave. One tenant alone can therefore use most of
//! a pool, but never all of it, and as the pool fills, the largest tenant is the first that is refused. The rule needs
//! no list of tenants, and it also works for entries that cannot be evicted.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// A tenant leaves one part in this many of the space that the other tenants do not use.
const RESERVE_DIVISOR: usize = 8;
/// From this usage on, `health` warns about a pool.
const WARNING_PERCENT: u128 = 80;
/// Only this many characters of a client id tell tenants apart.
const CLIENT_ID_CHARS: usize = 64;
/// No principal begins like this.
const TOPIC_PREFIX: &str = "Topic:";

/// The account that an entry of a pool is charged to. The default stands for entries without a known owner.
#[derive(
    Clone,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Tenant(Arc<str>);

/// How much of a pool each tenant holds, in the unit of that pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// A tenant that holds nothing has no entry.
    held: BTreeMap<Tenant, usize>,
    by_amount: BTreeSet<(usize, Tenant)>,
    total: usize,
}

/// How full a pool is, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolUsage {
    pub used: usize,
    pub capacity: usize,
    /// The tenant that holds the most, if the pool is accounted per tenant.
    pub largest: Option<Holding>,
}

/// What one tenant holds of a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    pub tenant: Tenant,
    pub amount: usize,
}

/// Returns how much of a pool one tenant may hold. Every node applies this rule to the metadata log, so changing it
/// takes a new feature level.
pub(crate) fn fair_share(capacity: usize, held_by_others: usize) -> usize {
    let left_by_others = capacity.saturating_sub(held_by_others);
    left_by_others - left_by_others / RESERVE_DIVISOR
}

impl Tenant {
    /// Takes an authenticated principal like `User:alice`, or what [`Self::as_str`] has returned.
    pub fn named(name: &str) -> Tenant {
        Tenant(name.into())
    }

    /// A client that has not authenticated. It chooses its client id, so this guards only against accidents.
    pub fn anonymous(client_id: &str, address: IpAddr) -> Tenant {
        let client_id: String = client_id
            .chars()
            .take(CLIENT_ID_CHARS)
            .filter(|character| !character.is_control())
            .collect();
        Tenant(format!("Client:{client_id}@{address}").into())
    }

    /// The account for the producers of a topic that belong to no user.
    pub(crate) fn of_topic(topic: &str) -> Tenant {
        Tenant(format!("{TOPIC_PREFIX}{topic}").into())
    }

    pub(crate) fn is_topic(&self) -> bool {
        self.0.starts_with(TOPIC_PREFIX)
    }

    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            f.pad("an unknown owner")
        } else {
            f.pad(&self.0)
        }
    }
}

impl Ledger {
    pub fn total(&self) -> usize {
        self.total
    }

    /// The number of tenants that hold anything.
    pub fn tenant_count(&self) -> usize {
        self.held.len()
    }

    pub fn held_by(&self, tenant: &Tenant) -> usize {
        self.held.get(tenant).copied().unwrap_or(0)
    }

    /// Returns how much more a tenant may take of a pool of this capacity before it exceeds its fair share.
    pub fn room_for(&self, tenant: &Tenant, capacity: usize) -> usize {
        let held = self.held_by(tenant);
        fair_share(capacity, self.total - held).saturating_sub(held)
    }

    /// Adds to what a tenant holds. It checks no limit, because state that is loaded from a log cannot be refused.
    pub fn charge(&mut self, tenant: &Tenant, amount: usize) {
        self.set_held(tenant, self.held_by(tenant) + amount);
    }

    pub fn release(&mut self, tenant: &Tenant, amount: usize) {
        let held = self.held_by(tenant);
        debug_assert!(amount <= held, "only what was charged is released");
        self.set_held(tenant, held.saturating_sub(amount));
    }

    /// Returns the tenants in the order in which they lose entries when the pool is full.
    pub fn largest_first(&self) -> impl Iterator<Item = Holding> {
        self.by_amount.iter().rev().map(|(amount, tenant)| Holding {
            tenant: tenant.clone(),
            amount: *amount,
        })
    }

    pub fn usage(&self, capacity: usize) -> PoolUsage {
        PoolUsage {
            used: self.total,
            capacity,
            largest: self.largest_first().next(),
        }
    }

    fn set_held(&mut self, tenant: &Tenant, amount: usize) {
        if let Some(before) = self.held.remove(tenant) {
            self.by_amount.remove(&(before, tenant.clone()));
            self.total -= before;
        }

        if amount > 0 {
            self.held.insert(tenant.clone(), amount);
            self.by_amount.insert((amount, tenant.clone()));
            self.total += amount;
        }
    }
}

impl PoolUsage {
    /// Whether operators are warned. A pool without capacity is turned off, and not full.
    pub fn is_nearly_full(&self) -> bool {
        self.capacity > 0 && self.used as u128 * 100 >= self.capacity as u128 * WARNING_PERCENT
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_tenant_that_takes_its_whole_share_causes_a_warning_and_leaves_room() {
        let greedy = Tenant::named("User:greedy");
        let mut ledger = Ledger::default();
        ledger.charge(&greedy, ledger.room_for(&greedy, 6_400));

        assert_eq!(ledger.held_by(&greedy), 5_600);
        assert_eq!(ledger.room_for(&greedy, 6_400), 0);
        assert_eq!(ledger.room_for(&Tenant::named("User:modest"), 6_400), 700);
        assert!(ledger.usage(6_400).is_nearly_full());

        ledger.release(&greedy, 5_600);
        assert_eq!(ledger, Ledger::default());
    }

    proptest! {
        #[test]
        fn the_capacity_holds_and_a_smaller_tenant_never_has_less_room(
            requests in prop::collection::vec((0..5_u8, 0..400_usize), 0..50),
        ) {
            let mut ledger = Ledger::default();
            for (number, amount) in requests {
                let tenant = Tenant::named(&number.to_string());
                if amount <= ledger.room_for(&tenant, 1_000) {
                    ledger.charge(&tenant, amount);
                }

                prop_assert!(ledger.total() <= 1_000);
                let rooms = ledger.largest_first().map(|holding| ledger.room_for(&holding.tenant, 1_000));
                prop_assert!(rooms.is_sorted());
            }
        }
    }
}
