//! Keeps the node's pool of idempotent producers in step with the replicas of all shards.
//!
//! A leader charges a new producer when it queues the batch. The next review of the replica replaces that charge with the
//! real count, which also covers followers, expiry and restarts. Batches of known producers take no lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use chronik_core::ids::GroupUid;
use chronik_core::partition::{NewProducer, ProducerPool};
use chronik_core::pool::Tenant;
use chronik_records::BatchHeader;

use super::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::{Metrics, Pool};

#[derive(Clone)]
pub(crate) struct ProducerAccounts {
    pool: Arc<Mutex<ProducerPool>>,
    origin: Instant,
    metrics: Arc<Metrics>,
}

impl ProducerAccounts {
    pub(crate) fn new(capacity: usize, metrics: Arc<Metrics>) -> ProducerAccounts {
        ProducerAccounts {
            pool: Arc::new(Mutex::new(ProducerPool::new(capacity))),
            origin: Instant::now(),
            metrics,
        }
    }

    /// Returns false if the batch is from a new producer for which there is no room.
    pub(crate) fn admit(
        &self,
        group: GroupUid,
        batch: &BatchHeader,
        replicas: &mut ReplicaTable,
    ) -> bool {
        let Some(new) = find_new_producer(group, batch, replicas) else {
            return true;
        };

        // The charge must be corrected even if the replica rejects the batch.
        replicas.mark_changed(group);

        let topics = replicas.catalog().map_or(0, |catalog| catalog.topics.len());
        let now_ms = self.origin.elapsed().as_millis() as u64;
        let is_admitted = self.lock().admit(new, topics, now_ms);
        if !is_admitted {
            self.metrics.pool.refusals.at(Pool::Producers).increment();
        }
        is_admitted
    }

    /// Charges a replica for the producers that it has now.
    pub(crate) fn review(&self, group: GroupUid, replicas: &ReplicaTable) {
        let mut pool = self.lock();
        let Some(replica) = replicas.get(group) else {
            pool.remove(group);
            return;
        };
        let Some(partition) = replica.partition() else {
            return;
        };

        let producers = partition.log().producers().len();
        if producers != pool.count_of(group)
            && let Some(account) = account_of(replica, replicas)
        {
            pool.set_count(group, account, producers);
        }
    }

    pub(crate) fn publish_usage(&self) {
        let usage = self.lock().usage();
        self.metrics.pool.usage.at(Pool::Producers).set(usage);
    }

    fn lock(&self) -> MutexGuard<'_, ProducerPool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn find_new_producer(
    group: GroupUid,
    batch: &BatchHeader,
    replicas: &ReplicaTable,
) -> Option<NewProducer> {
    if !batch.is_idempotent() {
        return None;
    }

    let replica = replicas.get(group)?;
    let producers = replica.partition()?.log().producers();
    if !replica.group().is_leader() || producers.contains(batch.producer_id) {
        return None;
    }

    Some(NewProducer {
        group,
        account: account_of(replica, replicas)?,
        base_sequence: batch.base_sequence,
    })
}

/// Internal topics have no account: all tenants depend on them, and no client can add to their partitions.
fn account_of(replica: &Replica, replicas: &ReplicaTable) -> Option<Tenant> {
    let (topic, number) = replicas.topic_of(replica)?;
    if topic.internal {
        return None;
    }
    Some(topic.owners.producer_account(&topic.name, number))
}
