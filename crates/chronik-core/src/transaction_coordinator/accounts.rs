//! Charges the memory of transactional ids to their owners, and chooses the id to evict when there is no room.
//!
//! The ids and the participants of their transactions are two pools with the same capacity. So a flood of new ids
//! does not stop the transactions of known ones, and huge transactions do not keep new ids out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::Entry;
use crate::pool::{Ledger, PoolUsage, Tenant};

/// A tenant counts as large if it holds more than one part in this many of the pool.
const LARGE_TENANT_DIVISOR: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Accounts {
    capacity: usize,
    ids: Ledger,
    participants: Ledger,
    charges: BTreeMap<Arc<str>, Charge>,
    /// The ids that may be evicted, by the time of their last write.
    idle: BTreeSet<(u64, Arc<str>)>,
    idle_by_owner: BTreeSet<(Tenant, u64, Arc<str>)>,
}

/// What one id has been charged.
#[derive(Debug)]
struct Charge {
    owner: Tenant,
    id_bytes: usize,
    participant_bytes: usize,
    updated_ms: u64,
}

impl Accounts {
    pub(super) fn new(capacity: usize) -> Accounts {
        Accounts {
            capacity,
            ..Accounts::default()
        }
    }

    /// Returns the usage of the fuller pool.
    pub(super) fn usage(&self) -> PoolUsage {
        if self.participants.total() > self.ids.total() {
            self.participants.usage(self.capacity)
        } else {
            self.ids.usage(self.capacity)
        }
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.charges.contains_key(id)
    }

    pub(super) fn has_room_for_id(&self, id: &str, entry: &Entry) -> bool {
        entry.id_bytes(id) <= self.ids.room_for(&entry.owner, self.capacity)
    }

    /// A write needs room for the participants twice: as the id's newest state, and in the record that is in flight.
    pub(super) fn has_room_for_participants(&self, entry: &Entry) -> bool {
        2 * entry.participant_bytes() <= self.participants.room_for(&entry.owner, self.capacity)
    }

    /// Charges the record of an ongoing transaction while it is in flight. A client can pipeline any number of those.
    pub(super) fn charge_write(&mut self, entry: &Entry) {
        self.participants
            .charge(&entry.owner, entry.participant_bytes());
    }

    pub(super) fn release_write(&mut self, entry: &Entry) {
        self.participants
            .release(&entry.owner, entry.participant_bytes());
    }

    /// Charges an id that is not charged yet. It `is_busy` while it has a write in flight or a waiting request.
    pub(super) fn charge(&mut self, id: &Arc<str>, entry: &Entry, is_busy: bool) {
        let charge = Charge {
            owner: entry.owner.clone(),
            id_bytes: entry.id_bytes(id),
            participant_bytes: entry.participant_bytes(),
            updated_ms: entry.updated_ms,
        };
        self.ids.charge(&charge.owner, charge.id_bytes);
        self.participants
            .charge(&charge.owner, charge.participant_bytes);

        if !is_busy && !entry.phase.is_unfinished() {
            self.idle.insert((charge.updated_ms, id.clone()));
            self.idle_by_owner
                .insert((charge.owner.clone(), charge.updated_ms, id.clone()));
        }
        self.charges.insert(id.clone(), charge);
    }

    pub(super) fn release(&mut self, id: &Arc<str>) {
        let Some(charge) = self.charges.remove(id) else {
            return;
        };

        self.ids.release(&charge.owner, charge.id_bytes);
        self.participants
            .release(&charge.owner, charge.participant_bytes);
        self.idle.remove(&(charge.updated_ms, id.clone()));
        self.idle_by_owner
            .remove(&(charge.owner, charge.updated_ms, id.clone()));
    }

    /// Returns the id to evict for a new one: the oldest idle id of the largest tenant that has one. A large tenant
    /// never evicts the ids of a smaller one.
    pub(super) fn choose_eviction(&self, new_id: &str, new: &Entry) -> Option<Arc<str>> {
        let large_bytes = self.capacity / LARGE_TENANT_DIVISOR;
        let requester_bytes = self.ids.held_by(&new.owner) + new.id_bytes(new_id);

        let of_larger_tenant = self
            .ids
            .largest_first()
            .take_while(|holding| holding.amount > requester_bytes.max(large_bytes))
            .find_map(|holding| self.oldest_idle_of(&holding.tenant));
        if of_larger_tenant.is_some() {
            return of_larger_tenant;
        }
        if requester_bytes > large_bytes {
            return self.oldest_idle_of(&new.owner);
        }

        // Among small tenants, size means nothing. Java derives its default client id from the transactional id, so
        // without authentication every id can be a tenant, and the largest is just the one with the longest name.
        self.idle.first().map(|(_, id)| id.clone())
    }

    fn oldest_idle_of(&self, tenant: &Tenant) -> Option<Arc<str>> {
        let first = (tenant.clone(), 0, Arc::<str>::default());
        let (owner, _, id) = self.idle_by_owner.range(first..).next()?;
        if owner == tenant {
            Some(id.clone())
        } else {
            None
        }
    }
}
