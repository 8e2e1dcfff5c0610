//! Keeps a later batch of a producer from overtaking one that the node has refused.
//!
//! A partition accepts any sequence from a producer that it does not know. If room appeared between two pipelined batches,
//! the second would be appended, and the retry of the first would be out of order for good.

use std::collections::BTreeMap;

use super::NewProducer;
use crate::ids::GroupUid;
use crate::pool::{Ledger, Tenant};

/// How long the batches that were pipelined behind a refused one may take to arrive.
pub(super) const PIPELINE_MS: u64 = 30_000;
/// The refused producers that a node remembers. Accounts share this number like a pool.
pub(super) const MAX_REFUSED: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Refusals {
    by_producer: BTreeMap<RefusedProducer, AwaitedRetry>,
    /// How many entries of `by_producer` each account has.
    ledger: Ledger,
    /// The accounts that had too many refused producers to remember one more. Until this time, each of their new producers
    /// in the partition must begin with sequence 0.
    overflowed_until_ms: BTreeMap<(GroupUid, Tenant), u64>,
    next_cleanup_ms: u64,
}

/// It includes the account, because a client can send the producer id of another user.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RefusedProducer {
    group: GroupUid,
    producer_id: i64,
    account: Tenant,
}

/// The earliest batch of a producer that was refused.
#[derive(Debug)]
struct AwaitedRetry {
    base_sequence: i32,
    until_ms: u64,
}

impl Refusals {
    pub(super) fn record(&mut self, new: &NewProducer, now_ms: u64) {
        self.remove_expired(now_ms);

        let producer = RefusedProducer::of(new);
        let mut retry = AwaitedRetry {
            base_sequence: new.base_sequence,
            until_ms: now_ms + PIPELINE_MS,
        };
        if let Some(earlier) = self.by_producer.get(&producer) {
            if now_ms < earlier.until_ms {
                retry.base_sequence = retry.base_sequence.min(earlier.base_sequence);
            }
        } else if self.ledger.room_for(&new.account, MAX_REFUSED) > 0 {
            self.ledger.charge(&new.account, 1);
        } else {
            self.overflowed_until_ms
                .insert((new.group, producer.account), retry.until_ms);
            return;
        }
        self.by_producer.insert(producer, retry);
    }

    /// Whether this batch may have been sent after one that was refused and has not been retried.
    pub(super) fn is_overtaken_by(&self, new: &NewProducer, now_ms: u64) -> bool {
        let follows_refused =
            self.by_producer
                .get(&RefusedProducer::of(new))
                .is_some_and(|retry| {
                    now_ms < retry.until_ms && new.base_sequence > retry.base_sequence
                });
        let has_overflowed = self
            .overflowed_until_ms
            .get(&(new.group, new.account.clone()))
            .is_some_and(|until_ms| now_ms < *until_ms);

        follows_refused || (has_overflowed && new.base_sequence != 0)
    }

    /// Forgets the refusal of a producer that has been admitted.
    pub(super) fn remove(&mut self, new: &NewProducer) {
        if self.by_producer.remove(&RefusedProducer::of(new)).is_some() {
            self.ledger.release(&new.account, 1);
        }
    }

    fn remove_expired(&mut self, now_ms: u64) {
        if now_ms < self.next_cleanup_ms {
            return;
        }
        self.next_cleanup_ms = now_ms + PIPELINE_MS;

        let expired = self
            .by_producer
            .extract_if(.., |_, retry| retry.until_ms <= now_ms);
        for (producer, _) in expired {
            self.ledger.release(&producer.account, 1);
        }
        self.overflowed_until_ms
            .retain(|_, until_ms| now_ms < *until_ms);
    }
}

impl RefusedProducer {
    fn of(new: &NewProducer) -> RefusedProducer {
        RefusedProducer {
            group: new.group,
            producer_id: new.producer_id,
            account: new.account.clone(),
        }
    }
}
