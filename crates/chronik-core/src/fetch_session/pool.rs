//! The partitions in all fetch sessions of a node, and which sessions are evicted when there are too many.
//!
//! Every session can be evicted, because its client falls back to full fetches. So one tenant may fill the pool, and
//! gives sessions up when a smaller tenant needs the room.

use std::collections::BTreeMap;

use crate::pool::{Ledger, PoolUsage, Tenant};

/// `T` is the handle with which the caller frees an evicted session.
#[derive(Debug)]
pub struct SessionPool<T> {
    capacity: usize,
    ledger: Ledger,
    sessions: BTreeMap<SessionKey, Slot<T>>,
    opened: u64,
}

/// Sorts the sessions of a tenant together, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionKey {
    tenant: Tenant,
    number: u64,
}

#[derive(Debug)]
struct Slot<T> {
    partitions: usize,
    handle: T,
}

impl<T> SessionPool<T> {
    pub fn new(capacity: usize) -> Self {
        SessionPool {
            capacity,
            ledger: Ledger::default(),
            sessions: BTreeMap::new(),
            opened: 0,
        }
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn usage(&self) -> PoolUsage {
        self.ledger.usage(self.capacity)
    }

    /// Adds a session without partitions.
    pub fn open(&mut self, tenant: Tenant, handle: T) -> SessionKey {
        self.opened += 1;
        let key = SessionKey {
            tenant,
            number: self.opened,
        };
        let slot = Slot {
            partitions: 0,
            handle,
        };
        self.sessions.insert(key.clone(), slot);
        key
    }

    /// Sets the size of a session, and returns the sessions that were evicted for it. Returns `None`, and changes
    /// nothing, if there is no room or the session has been evicted itself.
    pub fn try_resize(&mut self, key: &SessionKey, partitions: usize) -> Option<Vec<T>> {
        let before = self.sessions.get(key)?.partitions;
        let victims = self.plan_evictions(&key.tenant, partitions.saturating_sub(before))?;

        self.sessions.get_mut(key)?.partitions = partitions;
        self.ledger.release(&key.tenant, before);
        self.ledger.charge(&key.tenant, partitions);

        Some(victims.iter().filter_map(|key| self.close(key)).collect())
    }

    /// Returns `None` for a session that has been evicted.
    pub fn close(&mut self, key: &SessionKey) -> Option<T> {
        let slot = self.sessions.remove(key)?;
        self.ledger.release(&key.tenant, slot.partitions);
        Some(slot.handle)
    }

    /// A tenant loses a session only while it holds more than the requester is going to. Otherwise two tenants would
    /// evict each other with every fetch.
    fn plan_evictions(&self, requester: &Tenant, added: usize) -> Option<Vec<SessionKey>> {
        let requester_total = self.ledger.held_by(requester) + added;
        let mut missing = (self.ledger.total() + added).saturating_sub(self.capacity);
        let mut victims = Vec::new();

        for holding in self.ledger.largest_first() {
            if missing == 0 || holding.amount <= requester_total {
                break;
            }

            let mut held = holding.amount;
            let first = SessionKey {
                tenant: holding.tenant,
                number: 0,
            };
            // `held` is zero after the tenant's last session, so this never reaches those of the next tenant.
            for (key, slot) in self.sessions.range(first..) {
                if missing == 0 || held <= requester_total {
                    break;
                }
                victims.push(key.clone());
                held -= slot.partitions;
                missing = missing.saturating_sub(slot.partitions);
            }
        }

        if missing == 0 { Some(victims) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_tenants_that_want_everything_end_with_half_each() {
        let mut pool = SessionPool::new(40);
        let mut open = |tenant, handle| {
            let key = pool.open(Tenant::named(tenant), handle);
            let evicted = pool.try_resize(&key, 10);
            if evicted.is_none() {
                pool.close(&key);
            }
            evicted
        };

        for handle in 1..=4 {
            assert_eq!(open("first", handle), Some(vec![]));
        }
        assert_eq!(open("first", 5), None);

        assert_eq!(open("second", 6), Some(vec![1]));
        assert_eq!(open("second", 7), Some(vec![2]));
        assert_eq!(open("second", 8), None);
        assert_eq!(open("first", 9), None);
        assert_eq!(pool.usage().used, 40);
    }
}
