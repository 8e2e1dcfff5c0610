//! Limits the idempotent producers that the partitions of one node remember together.
//!
//! An account that grows close to the end of its share is *crowded*, and the leaders of its partitions then evict those
//! of its producers that no longer retry. Forgetting any other producer could append its retry twice. So if the share is
//! used up nevertheless, the leader refuses the first batch of a new producer before proposing it. Either way, the state
//! of every replica follows from its log alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::GroupUid;
use crate::pool::{Holding, Ledger, PoolUsage, Tenant, fair_share};

/// A few accounts together can fill the pool. Therefore one part in this many of the capacity is divided by the number of
/// topics, or of accounts if there are more, and every account may hold that much even in a full pool.
const GUARANTEE_DIVISOR: usize = 4;
/// An account is crowded while less than one part in this many of its share is free. New producers use that part until
/// the leaders have evicted older ones, and a pool that makes room in time stays below the usage that causes a warning.
const HEADROOM_DIVISOR: usize = 4;
/// How long the batches that were pipelined behind a refused one may take to arrive.
const PIPELINE_MS: u64 = 30_000;

#[derive(Debug)]
pub struct ProducerPool {
    capacity: usize,
    ledger: Ledger,
    partitions: BTreeMap<GroupUid, Charge>,
    /// An account gets here only by its own growth. Its share also shrinks when others grow, which must evict nothing.
    crowded: BTreeSet<Tenant>,
}

/// A batch from a producer that its partition does not know.
#[derive(Debug)]
pub struct NewProducer {
    pub group: GroupUid,
    pub account: Tenant,
    pub base_sequence: i32,
}

#[derive(Debug, Default)]
struct Charge {
    holdings: Vec<Holding>,
    /// Until then, a new producer of the account must begin with sequence 0. A partition accepts any sequence from an
    /// unknown producer, so a later batch could otherwise overtake a refused one.
    needs_first_batch_until_ms: BTreeMap<Tenant, u64>,
}

impl ProducerPool {
    pub fn new(capacity: usize) -> ProducerPool {
        ProducerPool {
            capacity,
            ledger: Ledger::default(),
            partitions: BTreeMap::new(),
            crowded: BTreeSet::new(),
        }
    }

    pub fn usage(&self) -> PoolUsage {
        self.ledger.usage(self.capacity)
    }

    /// Charges a new producer, unless its account has no room. `topics` is the number of topics in the cluster.
    pub fn admit(&mut self, new: NewProducer, topics: usize, now_ms: u64) -> bool {
        let parts = topics.max(self.ledger.tenant_count()).max(1);
        let guaranteed = self.capacity.div_ceil(GUARANTEE_DIVISOR * parts);
        let has_room = self.ledger.held_by(&new.account) < guaranteed
            || self.ledger.room_for(&new.account, self.capacity) > 0;

        let charge = self.partitions.entry(new.group).or_default();
        let deadlines = &mut charge.needs_first_batch_until_ms;
        if !has_room {
            deadlines.insert(new.account.clone(), now_ms + PIPELINE_MS);
            self.crowded.insert(new.account);
            return false;
        }
        let needs_first_batch = deadlines
            .get(&new.account)
            .is_some_and(|until_ms| now_ms < *until_ms);
        if needs_first_batch && new.base_sequence != 0 {
            return false;
        }

        let position = charge
            .holdings
            .iter()
            .position(|holding| holding.tenant == new.account);
        match position {
            Some(position) => charge.holdings[position].amount += 1,
            None => charge.holdings.push(Holding {
                tenant: new.account.clone(),
                amount: 1,
            }),
        }
        self.ledger.charge(&new.account, 1);
        self.update_crowded(new.account, true);
        true
    }

    /// Records how many producers a replica has of each account. It checks no limit, because a follower cannot refuse its
    /// leader's log. It is cheapest if the accounts keep their positions from one call to the next.
    pub fn set_holdings(&mut self, group: GroupUid, holdings: Vec<Holding>, now_ms: u64) {
        let mut charge = self.partitions.remove(&group).unwrap_or_default();
        let mut held_before = BTreeMap::new();
        for position in 0..holdings.len().max(charge.holdings.len()) {
            let old = charge.holdings.get(position);
            let new = holdings.get(position);
            if old == new {
                continue;
            }

            for holding in old.into_iter().chain(new) {
                let held = self.ledger.held_by(&holding.tenant);
                held_before.entry(holding.tenant.clone()).or_insert(held);
            }
            if let Some(old) = old {
                self.ledger.release(&old.tenant, old.amount);
            }
            if let Some(new) = new {
                self.ledger.charge(&new.tenant, new.amount);
            }
        }

        for (account, before) in held_before {
            let has_grown = self.ledger.held_by(&account) > before;
            self.update_crowded(account, has_grown);
        }

        charge.holdings = holdings;
        charge
            .needs_first_batch_until_ms
            .retain(|_, until_ms| now_ms < *until_ms);
        if !charge.holdings.is_empty() || !charge.needs_first_batch_until_ms.is_empty() {
            self.partitions.insert(group, charge);
        }
    }

    /// Returns the crowded accounts that have producers in a partition.
    pub fn find_crowded(&mut self, group: GroupUid) -> BTreeSet<Tenant> {
        let mut found = BTreeSet::new();
        let Some(charge) = self.partitions.get(&group) else {
            return found;
        };

        for holding in &charge.holdings {
            if holding.amount == 0 || !self.crowded.contains(&holding.tenant) {
                continue;
            }
            if self.lacks_headroom(&holding.tenant) {
                found.insert(holding.tenant.clone());
            } else {
                // Other accounts have shrunk.
                self.crowded.remove(&holding.tenant);
            }
        }
        found
    }

    fn update_crowded(&mut self, account: Tenant, has_grown: bool) {
        if !self.lacks_headroom(&account) {
            self.crowded.remove(&account);
        } else if has_grown {
            self.crowded.insert(account);
        }
    }

    fn lacks_headroom(&self, account: &Tenant) -> bool {
        let held = self.ledger.held_by(account);
        let share = fair_share(self.capacity, self.ledger.total() - held);
        held > share - share / HEADROOM_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPICS: usize = 10;
    const PARTITION: GroupUid = GroupUid(1);

    fn new_producer(account: &str, base_sequence: i32) -> NewProducer {
        NewProducer {
            group: PARTITION,
            account: Tenant::named(account),
            base_sequence,
        }
    }

    /// Returns how many producers were admitted.
    fn fill(pool: &mut ProducerPool, account: &str) -> usize {
        let mut admitted = 0;
        while pool.admit(new_producer(account, 0), TOPICS, 0) {
            admitted += 1;
        }
        admitted
    }

    fn set_holdings(pool: &mut ProducerPool, holdings: &[(&str, usize)]) {
        let holdings = holdings.iter().map(|(account, amount)| Holding {
            tenant: Tenant::named(account),
            amount: *amount,
        });
        pool.set_holdings(PARTITION, holdings.collect(), 0);
    }

    #[test]
    fn every_account_gets_some_room_after_others_have_filled_the_pool() {
        let mut pool = ProducerPool::new(6_400);
        let admitted = ["a", "b", "c", "d"].map(|account| fill(&mut pool, account));
        assert_eq!(admitted, [5_600, 700, 160, 160]);

        set_holdings(&mut pool, &[("d", 160), ("b", 700)]);
        assert_eq!(pool.usage().used, 860);
    }

    #[test]
    fn a_pipelined_batch_does_not_overtake_a_refused_one() {
        let mut pool = ProducerPool::new(64);
        fill(&mut pool, "a");
        set_holdings(&mut pool, &[]);

        assert!(!pool.admit(new_producer("a", 5), TOPICS, 1));
        assert!(pool.admit(new_producer("a", 0), TOPICS, 1));
        // A producer that was forgotten continues with any sequence.
        assert!(pool.admit(new_producer("b", 5), TOPICS, 1));
        assert!(pool.admit(new_producer("a", 5), TOPICS, PIPELINE_MS));
    }

    #[test]
    fn an_account_becomes_crowded_only_by_its_own_growth() {
        let mut pool = ProducerPool::new(6_400);
        // What `a` and `b` hold after each step, and which of them are then crowded.
        let steps: [(usize, usize, &[&str]); 7] = [
            (4_200, 0, &[]),
            (4_201, 0, &["a"]),
            (3_000, 0, &[]),
            (3_000, 2_900, &["b"]),
            (3_001, 2_900, &["a", "b"]),
            (3_001, 1_000, &[]),
            (0, 0, &[]),
        ];
        for (a, b, expected) in steps {
            set_holdings(&mut pool, &[("a", a), ("b", b)]);
            let crowded = pool.find_crowded(PARTITION);
            let crowded: Vec<&str> = crowded.iter().map(Tenant::as_str).collect();
            assert_eq!(crowded, expected, "with {a} and {b} producers");
        }
    }
}
