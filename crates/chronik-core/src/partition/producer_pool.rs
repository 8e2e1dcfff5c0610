//! Limits the idempotent producers that the partitions of one node remember together.
//!
//! Forgetting a producer early could append its retry twice. So nothing is evicted: the leader refuses the first batch of
//! a new producer before proposing it, and the state of every replica still follows from its log alone.

use std::collections::BTreeMap;

use crate::ids::GroupUid;
use crate::pool::{Ledger, PoolUsage, Tenant};

/// One user can write to the topics of several accounts, and so fill the pool. Therefore one part in this many of the
/// capacity is divided by the number of topics, and every account may hold that much even in a full pool.
const GUARANTEE_DIVISOR: usize = 4;
/// How long the batches that were pipelined behind a refused one may take to arrive.
const PIPELINE_MS: u64 = 30_000;

#[derive(Debug)]
pub struct ProducerPool {
    capacity: usize,
    ledger: Ledger,
    partitions: BTreeMap<GroupUid, Charge>,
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
    account: Tenant,
    producers: usize,
    /// Until then, a new producer must begin with sequence 0. A partition accepts any sequence from an unknown producer,
    /// so a later batch could otherwise overtake a refused one.
    needs_first_batch_until_ms: u64,
}

impl ProducerPool {
    pub fn new(capacity: usize) -> ProducerPool {
        ProducerPool {
            capacity,
            ledger: Ledger::default(),
            partitions: BTreeMap::new(),
        }
    }

    pub fn usage(&self) -> PoolUsage {
        self.ledger.usage(self.capacity)
    }

    /// Charges a new producer, unless its account has no room. `topics` is the number of topics in the cluster.
    pub fn admit(&mut self, new: NewProducer, topics: usize, now_ms: u64) -> bool {
        let guaranteed = self.capacity.div_ceil(GUARANTEE_DIVISOR * topics.max(1));
        let has_room = self.ledger.held_by(&new.account) < guaranteed
            || self.ledger.room_for(&new.account, self.capacity) > 0;

        let charge = self.partitions.entry(new.group).or_default();
        if !has_room {
            charge.needs_first_batch_until_ms = now_ms + PIPELINE_MS;
            return false;
        }
        if new.base_sequence != 0 && now_ms < charge.needs_first_batch_until_ms {
            return false;
        }

        let producers = charge.producers + 1;
        self.set_count(new.group, new.account, producers);
        true
    }

    /// Returns how many producers a partition is charged for.
    pub fn count_of(&self, group: GroupUid) -> usize {
        self.partitions
            .get(&group)
            .map_or(0, |charge| charge.producers)
    }

    /// Records how many producers a replica has. It checks no limit, because a follower cannot refuse its leader's log.
    pub fn set_count(&mut self, group: GroupUid, account: Tenant, producers: usize) {
        let charge = self.partitions.entry(group).or_default();
        self.ledger.release(&charge.account, charge.producers);
        self.ledger.charge(&account, producers);
        charge.account = account;
        charge.producers = producers;
    }

    pub fn remove(&mut self, group: GroupUid) {
        if let Some(charge) = self.partitions.remove(&group) {
            self.ledger.release(&charge.account, charge.producers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPICS: usize = 10;

    /// Each partition is an account of its own.
    fn new_producer(group: u64, base_sequence: i32) -> NewProducer {
        NewProducer {
            group: GroupUid(group),
            account: Tenant::named(&group.to_string()),
            base_sequence,
        }
    }

    fn fill(pool: &mut ProducerPool, group: u64) -> usize {
        while pool.admit(new_producer(group, 0), TOPICS, 0) {}
        pool.count_of(GroupUid(group))
    }

    #[test]
    fn every_account_gets_some_room_after_others_have_filled_the_pool() {
        let mut pool = ProducerPool::new(6_400);
        let admitted = [1, 2, 3, 4].map(|group| fill(&mut pool, group));
        assert_eq!(admitted, [5_600, 700, 160, 160]);

        pool.remove(GroupUid(1));
        assert_eq!(pool.usage().used, 1_020);
    }

    #[test]
    fn a_pipelined_batch_does_not_overtake_a_refused_one() {
        let mut pool = ProducerPool::new(64);
        fill(&mut pool, 1);
        pool.set_count(GroupUid(1), Tenant::named("1"), 0);

        assert!(!pool.admit(new_producer(1, 5), TOPICS, 1));
        assert!(pool.admit(new_producer(1, 0), TOPICS, 1));
        // A producer that has expired continues with any sequence.
        assert!(pool.admit(new_producer(1, 5), TOPICS, PIPELINE_MS));
    }
}
