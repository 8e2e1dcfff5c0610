//! Keeps the node's pool of idempotent producers in step with the replicas of all shards, and has leaders make room in it.
//!
//! A leader charges a new producer when it queues the batch. The next review of the replica replaces that charge with the
//! real counts, which also cover followers, expiry, eviction and restarts. Batches of known producers take no lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::feature::Feature;
use chronik_core::ids::GroupUid;
use chronik_core::partition::{NewProducer, ProducerPool};
use chronik_core::pool::Tenant;

use super::replica::{Replica, ReplicaTable};
use super::request::{Append, Payload, Ticket};
use crate::telemetry::metrics::{Metrics, Pool};

#[derive(Clone)]
pub(crate) struct ProducerAccounts {
    pool: Arc<Mutex<ProducerPool>>,
    expiration: Duration,
    origin: Instant,
    metrics: Arc<Metrics>,
}

impl ProducerAccounts {
    /// `expiration` is the time after which an idle producer expires.
    pub(crate) fn new(
        capacity: usize,
        expiration: Duration,
        metrics: Arc<Metrics>,
    ) -> ProducerAccounts {
        ProducerAccounts {
            pool: Arc::new(Mutex::new(ProducerPool::new(capacity))),
            expiration,
            origin: Instant::now(),
            metrics,
        }
    }

    /// Returns false if this is a batch from a new producer for which there is no room. It also removes the batch's user
    /// if the cluster's feature level does not let the log name it.
    pub(crate) fn admit(&self, append: &mut Append, replicas: &mut ReplicaTable) -> bool {
        if append.user.is_some() && !is_eviction_enabled(replicas) {
            append.user = None;
        }
        let Some(new) = find_new_producer(append, replicas) else {
            return true;
        };

        // The charge must be corrected even if the replica rejects the batch.
        replicas.mark_changed(append.group);

        let topics = replicas.catalog().map_or(0, |catalog| catalog.topics.len());
        let is_admitted = self.lock().admit(new, topics, self.now_ms());
        if !is_admitted {
            self.metrics.pool.refusals.at(Pool::Producers).increment();
        }
        is_admitted
    }

    /// Keeps the batches that are pipelined behind this one from overtaking its retry, in case its producer is new.
    pub(crate) fn note_refusal(&self, append: &Append) {
        if let Payload::Batch { header, .. } = &append.payload
            && header.is_idempotent()
            && header.base_sequence >= 0
        {
            let producer = header.producer_id;
            let sequence = header.base_sequence;
            self.lock()
                .note_refusal(append.group, producer, sequence, self.now_ms());
        }
    }

    /// Charges a replica for the producers that it has now. A leader also evicts producers of the crowded users.
    pub(crate) fn review(&self, group: GroupUid, replicas: &mut ReplicaTable, is_disk_full: bool) {
        let Some(replica) = replicas.get(group) else {
            self.lock().set_holdings(group, Vec::new());
            return;
        };
        let Some(partition) = replica.partition() else {
            return;
        };

        let producers = partition.log().producers();
        if producers.is_empty() {
            self.lock().set_holdings(group, Vec::new());
            return;
        }
        let Some(unowned) = account_without_owner(replica, replicas) else {
            return;
        };
        let holdings = producers.count_by_owner(&unowned);
        self.lock().set_holdings(group, holdings);

        // An eviction frees no disk space, so it must not use the reserve of a full disk.
        if replica.group().is_leader() && !is_disk_full && is_eviction_enabled(replicas) {
            self.evict(group, replicas);
        }
    }

    pub(crate) fn publish_usage(&self) {
        let usage = self.lock().usage();
        self.metrics.pool.usage.at(Pool::Producers).set(usage);
    }

    fn evict(&self, group: GroupUid, replicas: &mut ReplicaTable) {
        let owners = self.lock().find_crowded(group);
        let Some(partition) = replicas.partition_mut(group) else {
            return;
        };

        let expiration_ms = self.expiration.as_millis() as u64;
        let evicted = partition.core_mut().evict_producers(
            Ticket::Unawaited,
            owners,
            self.now_ms(),
            expiration_ms,
        );
        if evicted > 0 {
            replicas.touch(group);
            replicas.mark_changed(group);
            let evictions = &self.metrics.pool.evictions;
            evictions.at(Pool::Producers).add(evicted as u64);
        }
    }

    fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    fn lock(&self) -> MutexGuard<'_, ProducerPool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_eviction_enabled(replicas: &ReplicaTable) -> bool {
    replicas
        .catalog()
        .is_some_and(|catalog| catalog.require(Feature::ProducerEviction).is_ok())
}

fn find_new_producer(append: &Append, replicas: &ReplicaTable) -> Option<NewProducer> {
    let Payload::Batch { header, .. } = &append.payload else {
        return None;
    };
    if !header.is_idempotent() {
        return None;
    }

    let replica = replicas.get(append.group)?;
    let producers = replica.partition()?.log().producers();
    if !replica.group().is_leader()
        || !producers.needs_admission(header.producer_id, append.user.as_ref())
    {
        return None;
    }

    let unowned = account_without_owner(replica, replicas)?;
    Some(NewProducer {
        group: append.group,
        account: append.user.clone().unwrap_or(unowned),
        producer_id: header.producer_id,
        base_sequence: header.base_sequence,
    })
}

/// Internal topics have no account: all tenants depend on them, and no client can add to their partitions.
fn account_without_owner(replica: &Replica, replicas: &ReplicaTable) -> Option<Tenant> {
    let (topic, number) = replicas.topic_of(replica)?;
    if topic.internal {
        return None;
    }

    let level = replicas.catalog()?.feature_level;
    Some(topic.owners.producer_account(&topic.name, number, level))
}
