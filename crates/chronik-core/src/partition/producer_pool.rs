//! Limits the idempotent producers that the partitions of one node remember together.
//!
//! A user that grows close to the end of its share is *crowded*, and the leaders of its partitions then evict those
//! of its producers that no longer retry. Forgetting any other producer could append its retry twice. So if the share is
//! used up nevertheless, the leader refuses the first batch of a new producer before proposing it. Either way, the state
//! of every replica follows from its log alone.
//!
//! A producer without a user is charged to the account of its topic. For eviction, all these accounts together count as
//! one user, for which the default tenant stands. They do not reduce the share of any other user, because a transaction
//! marker adds such a producer and cannot be refused.

mod refusals;

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::GroupUid;
use crate::pool::{Holding, Ledger, PoolUsage, Tenant, fair_share};
use refusals::Refusals;

/// A few accounts together can fill the pool. Therefore one part in this many of the capacity is divided by the number of
/// topics, or of accounts if there are more, and every account may hold that much even in a full pool.
const GUARANTEE_DIVISOR: usize = 4;
/// A user is crowded while less than one part in this many of its share is free. New producers use that part until
/// the leaders have evicted older ones, and a pool that makes room in time stays below the usage that causes a warning.
const HEADROOM_DIVISOR: usize = 4;

#[derive(Debug)]
pub struct ProducerPool {
    capacity: usize,
    ledger: Ledger,
    /// The part of the ledger's total that the accounts of topics hold.
    held_by_topics: usize,
    partitions: BTreeMap<GroupUid, Vec<Holding>>,
    /// A user gets here only by its own growth. Its share also shrinks when others grow, which must evict nothing.
    crowded: BTreeSet<Tenant>,
    refusals: Refusals,
}

/// A batch that adds a producer to an account.
#[derive(Debug)]
pub struct NewProducer {
    pub group: GroupUid,
    pub account: Tenant,
    pub producer_id: i64,
    pub base_sequence: i32,
}

impl NewProducer {
    fn of_any_account(group: GroupUid, producer_id: i64, base_sequence: i32) -> NewProducer {
        NewProducer {
            group,
            account: Tenant::default(),
            producer_id,
            base_sequence,
        }
    }
}

impl ProducerPool {
    pub fn new(capacity: usize) -> ProducerPool {
        ProducerPool {
            capacity,
            ledger: Ledger::default(),
            held_by_topics: 0,
            partitions: BTreeMap::new(),
            crowded: BTreeSet::new(),
            refusals: Refusals::default(),
        }
    }

    pub fn usage(&self) -> PoolUsage {
        self.ledger.usage(self.capacity)
    }

    /// Charges a new producer, unless its account has no room. `topics` is the number of topics in the cluster.
    pub fn admit(&mut self, new: NewProducer, topics: usize, now_ms: u64) -> bool {
        if !self.has_room(&new.account, topics) {
            self.refusals.record(&new, now_ms);
            self.crowded.insert(user_of(&new.account));
            return false;
        }
        let of_any_account =
            NewProducer::of_any_account(new.group, new.producer_id, new.base_sequence);
        if self.refusals.is_overtaken_by(&new, now_ms)
            || self.refusals.is_overtaken_by(&of_any_account, now_ms)
        {
            return false;
        }
        self.refusals.remove(&new);
        self.refusals.remove(&of_any_account);

        let holdings = self.partitions.entry(new.group).or_default();
        let position = holdings
            .iter()
            .position(|holding| holding.tenant == new.account);
        match position {
            Some(position) => holdings[position].amount += 1,
            None => holdings.push(Holding {
                tenant: new.account.clone(),
                amount: 1,
            }),
        }
        self.charge(&new.account, 1);
        self.update_crowded(user_of(&new.account), true);
        true
    }

    /// Notes a batch that the node has refused for another reason than room, and that its producer will retry.
    pub fn note_refusal(
        &mut self,
        group: GroupUid,
        producer_id: i64,
        base_sequence: i32,
        now_ms: u64,
    ) {
        let refused = NewProducer::of_any_account(group, producer_id, base_sequence);
        self.refusals.record(&refused, now_ms);
    }

    /// Records how many producers a replica has of each account. It checks no limit, because a follower cannot refuse its
    /// leader's log. It is cheapest if the accounts keep their positions from one call to the next.
    pub fn set_holdings(&mut self, group: GroupUid, holdings: Vec<Holding>) {
        let previous = self.partitions.remove(&group).unwrap_or_default();
        let mut held_before = BTreeMap::new();
        for position in 0..holdings.len().max(previous.len()) {
            let old = previous.get(position);
            let new = holdings.get(position);
            if old == new {
                continue;
            }

            for holding in old.into_iter().chain(new) {
                let user = user_of(&holding.tenant);
                let held = self.held_by_user(&user);
                held_before.entry(user).or_insert(held);
            }
            if let Some(old) = old {
                self.release(&old.tenant, old.amount);
            }
            if let Some(new) = new {
                self.charge(&new.tenant, new.amount);
            }
        }

        for (user, before) in held_before {
            let has_grown = self.held_by_user(&user) > before;
            self.update_crowded(user, has_grown);
        }

        if !holdings.is_empty() {
            self.partitions.insert(group, holdings);
        }
    }

    /// Returns the crowded users that have producers in a partition. The default tenant stands for the producers without
    /// a user.
    pub fn find_crowded(&mut self, group: GroupUid) -> BTreeSet<Tenant> {
        let mut found = BTreeSet::new();
        let Some(holdings) = self.partitions.get(&group) else {
            return found;
        };

        for holding in holdings {
            let user = user_of(&holding.tenant);
            if holding.amount == 0 || !self.crowded.contains(&user) {
                continue;
            }
            if self.lacks_headroom(&user) {
                found.insert(user);
            } else {
                // Other users have shrunk.
                self.crowded.remove(&user);
            }
        }
        found
    }

    fn has_room(&self, account: &Tenant, topics: usize) -> bool {
        let parts = topics.max(self.ledger.tenant_count()).max(1);
        let guaranteed = self.capacity.div_ceil(GUARANTEE_DIVISOR * parts);
        let held = self.ledger.held_by(account);
        if held < guaranteed {
            return true;
        }

        if account.is_topic() {
            self.ledger.room_for(account, self.capacity) > 0
        } else {
            held < self.share_of_user(account)
        }
    }

    fn charge(&mut self, account: &Tenant, amount: usize) {
        self.ledger.charge(account, amount);
        if account.is_topic() {
            self.held_by_topics += amount;
        }
    }

    fn release(&mut self, account: &Tenant, amount: usize) {
        self.ledger.release(account, amount);
        if account.is_topic() {
            self.held_by_topics -= amount;
        }
    }

    fn update_crowded(&mut self, user: Tenant, has_grown: bool) {
        if !self.lacks_headroom(&user) {
            self.crowded.remove(&user);
        } else if has_grown {
            self.crowded.insert(user);
        }
    }

    fn lacks_headroom(&self, user: &Tenant) -> bool {
        let share = self.share_of_user(user);
        self.held_by_user(user) > share - share / HEADROOM_DIVISOR
    }

    fn held_by_user(&self, user: &Tenant) -> usize {
        if user.is_known() {
            self.ledger.held_by(user)
        } else {
            self.held_by_topics
        }
    }

    fn share_of_user(&self, user: &Tenant) -> usize {
        let mut held_by_others = self.ledger.total() - self.held_by_topics;
        if user.is_known() {
            held_by_others -= self.ledger.held_by(user);
        }
        fair_share(self.capacity, held_by_others)
    }
}

fn user_of(account: &Tenant) -> Tenant {
    if account.is_topic() {
        Tenant::default()
    } else {
        account.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::refusals::{MAX_REFUSED, PIPELINE_MS};
    use super::*;

    const TOPICS: usize = 10;
    const PARTITION: GroupUid = GroupUid(1);

    fn new_producer(account: &str, producer_id: i64, base_sequence: i32) -> NewProducer {
        NewProducer {
            group: PARTITION,
            account: Tenant::named(account),
            producer_id,
            base_sequence,
        }
    }

    /// Returns how many producers were admitted.
    fn fill(pool: &mut ProducerPool, account: &str) -> usize {
        let mut admitted = 0;
        while pool.admit(new_producer(account, 0, 0), TOPICS, 0) {
            admitted += 1;
        }
        admitted
    }

    fn set_holdings(pool: &mut ProducerPool, holdings: &[(&str, usize)]) {
        let holdings = holdings.iter().map(|(account, amount)| Holding {
            tenant: Tenant::named(account),
            amount: *amount,
        });
        pool.set_holdings(PARTITION, holdings.collect());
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
    fn the_producers_of_markers_do_not_reduce_the_share_of_a_user() {
        let mut pool = ProducerPool::new(6_400);
        set_holdings(&mut pool, &[("Topic:x", 6_000), ("Topic:y", 6_000)]);

        assert!(pool.admit(new_producer("a", 0, 0), TOPICS, 0));
        assert_eq!(
            pool.find_crowded(PARTITION),
            BTreeSet::from([Tenant::default()])
        );
        assert_eq!(fill(&mut pool, "a"), 5_599);
        assert_eq!(fill(&mut pool, "b"), 700);
    }

    #[test]
    fn the_accounts_of_all_topics_make_room_together() {
        const EARLIER: GroupUid = GroupUid(2);
        let mut pool = ProducerPool::new(6_400);
        let finished = Holding {
            tenant: Tenant::of_topic("earlier"),
            amount: 4_000,
        };
        pool.set_holdings(EARLIER, vec![finished]);

        // What a later topic and a user hold after each step, and whether the earlier topic then loses producers.
        let steps = [
            (200, 0, false),
            (201, 0, true),
            (100, 0, false),
            (100, 1_000, false),
            (101, 1_000, true),
        ];
        for (later, user, expected) in steps {
            set_holdings(&mut pool, &[("Topic:later", later), ("a", user)]);
            let is_crowded = pool.find_crowded(EARLIER).contains(&Tenant::default());
            assert_eq!(is_crowded, expected, "with {later} and {user} producers");
        }
    }

    #[test]
    fn a_batch_that_was_refused_for_another_reason_is_not_overtaken_either() {
        let mut pool = ProducerPool::new(64);
        pool.note_refusal(PARTITION, 1, 0, 0);
        assert!(!pool.admit(new_producer("a", 1, 5), TOPICS, 1));
        assert!(pool.admit(new_producer("a", 2, 5), TOPICS, 1));
        assert!(pool.admit(new_producer("a", 1, 0), TOPICS, 1));
        assert!(pool.admit(new_producer("a", 1, 5), TOPICS, 1));
    }

    #[test]
    fn only_the_later_batches_of_a_refused_producer_wait_for_its_retry() {
        // The account, producer, sequence and time of a batch, and whether it is admitted.
        let cases = [
            ("a", 1, 0, 1, true),
            ("a", 1, 5, 1, false),
            ("a", 1, 5, PIPELINE_MS, true),
            ("b", 1, 5, 1, true),
            ("a", 2, 40, 1, true),
            ("a", 2, 41, 1, false),
            // An evicted producer returns with any sequence.
            ("a", 3, 40, 1, true),
        ];
        for (account, producer, sequence, now_ms, expected) in cases {
            let mut pool = ProducerPool::new(64);
            fill(&mut pool, "a");
            assert!(!pool.admit(new_producer("a", 1, 0), TOPICS, 0));
            assert!(!pool.admit(new_producer("a", 2, 40), TOPICS, 0));
            assert!(!pool.admit(new_producer("a", 2, 41), TOPICS, 0));
            set_holdings(&mut pool, &[]);

            let is_admitted = pool.admit(new_producer(account, producer, sequence), TOPICS, now_ms);
            assert_eq!(
                is_admitted, expected,
                "producer {producer} of {account} with sequence {sequence} at {now_ms} ms"
            );
        }
    }

    #[test]
    fn an_account_with_too_many_refused_producers_must_begin_with_sequence_zero() {
        let mut pool = ProducerPool::new(64);
        set_holdings(&mut pool, &[("a", 64), ("b", 64)]);
        let last = MAX_REFUSED as i64;
        for producer in 0..=last {
            assert!(!pool.admit(new_producer("a", producer, 0), TOPICS, 0));
        }
        assert!(!pool.admit(new_producer("b", 1, 0), TOPICS, 0));
        set_holdings(&mut pool, &[]);

        assert!(!pool.admit(new_producer("a", last, 5), TOPICS, 1));
        assert!(pool.admit(new_producer("a", last, 0), TOPICS, 1));
        assert!(pool.admit(new_producer("b", 2, 5), TOPICS, 1));

        // Expired refusals make room for new ones.
        set_holdings(&mut pool, &[("a", 64)]);
        assert!(!pool.admit(new_producer("a", last + 1, 0), TOPICS, PIPELINE_MS));
        set_holdings(&mut pool, &[]);
        assert!(pool.admit(new_producer("a", last + 2, 5), TOPICS, PIPELINE_MS));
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
