//! The lag engine's histories of the consumer groups that this node coordinates.
//!
//! They are a pool that the tenants share. A group is admitted anew with every sample, so a tenant that has filled its
//! share gives way as others grow. A group without a history is judged by its present state alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_admin::lag::History;
use chronik_admin::v1::Group;
use chronik_core::pool::{Ledger, Tenant};
use tokio::time::Instant;

pub(super) struct LagHistories {
    /// In units of [`History::BYTES_PER_PARTITION`], like all costs.
    capacity: usize,
    /// The zero of the clock of the samples.
    started: Instant,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    by_group: BTreeMap<String, Entry>,
    ledger: Ledger,
}

struct Entry {
    /// It is shared, so that a reader copies it without holding the lock.
    history: Arc<History>,
    owner: Tenant,
    cost: usize,
}

impl LagHistories {
    pub(super) fn new(capacity: usize) -> LagHistories {
        LagHistories {
            capacity,
            started: Instant::now(),
            pool: Mutex::default(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Returns a copy of a group's history, or an empty one.
    pub(super) fn copy_of(&self, group: &str) -> History {
        let shared = self
            .lock()
            .by_group
            .get(group)
            .map(|entry| entry.history.clone());
        shared.map(Arc::unwrap_or_clone).unwrap_or_default()
    }

    /// Adds a sample of a group, and sets its verdict. Returns whether there is room for its history.
    pub(super) fn record(&self, group: &mut Group, owner: &Tenant) -> bool {
        let mut history = self.copy_of(&group.group);
        group.assess(&mut history, self.now_ms());
        let cost = 1 + group.offsets.len() + group.group.len() * 2 / History::BYTES_PER_PARTITION;

        let mut pool = self.lock();
        if let Some(previous) = pool.by_group.remove(&group.group) {
            pool.ledger.release(&previous.owner, previous.cost);
        }
        if cost > pool.ledger.room_for(owner, self.capacity) {
            return false;
        }

        let entry = Entry {
            history: Arc::new(history),
            owner: owner.clone(),
            cost,
        };
        pool.ledger.charge(owner, cost);
        pool.by_group.insert(group.group.clone(), entry);
        true
    }

    /// Forgets all other groups: they were deleted, or have another coordinator.
    pub(super) fn keep_only(&self, groups: &BTreeSet<&str>) {
        let mut pool = self.lock();
        let Pool { by_group, ledger } = &mut *pool;
        for (_, entry) in by_group.extract_if(.., |name, _| !groups.contains(name.as_str())) {
            ledger.release(&entry.owner, entry.cost);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::GroupOffset;

    use super::*;

    /// Samples this many groups of a tenant, each of which costs ten units. Returns how many have a history.
    fn record_groups(histories: &LagHistories, tenant: &str, count: usize) -> usize {
        let mut kept = 0;
        for number in 0..count {
            let mut group = Group {
                group: format!("{tenant}-{number}"),
                offsets: vec![GroupOffset::default(); 9],
                ..Group::default()
            };
            kept += usize::from(histories.record(&mut group, &Tenant::named(tenant)));
            assert!(group.verdict.is_some());
            assert!(histories.lock().ledger.total() <= histories.capacity);
        }
        kept
    }

    #[test]
    fn a_tenant_with_too_many_groups_gives_way_to_another() {
        let histories = LagHistories::new(1000);
        for _ in 0..10 {
            assert!(record_groups(&histories, "hostile", 500) <= 87);
            record_groups(&histories, "shop", 10);
        }
        assert_eq!(record_groups(&histories, "shop", 10), 10);

        histories.keep_only(&BTreeSet::from(["shop-0"]));
        assert_eq!(histories.lock().ledger.total(), 10);
        assert_eq!(histories.lock().by_group.len(), 1);
    }
}
