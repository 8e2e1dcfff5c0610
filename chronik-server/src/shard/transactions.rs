//! What the partitions that this shard leads ask of transaction coordinators.
//!
//! Before a leader accepts the first batch of a transaction, it asks the coordinator to *enlist* the partition, so that
//! the partition is sure to get a marker in the end. It also asks about transactions that stay open for long, because
//! each of them holds back the last stable offset. The questions of a cycle are sent together, `coordinator::transport`
//! takes them to the coordinators, and the answers return as events.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use chronik_core::partition::{self, Outcome, Rejected, TransactionError};
use chronik_core::transaction::Enlist;
use rustc_hash::FxHashSet;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tracing::warn;

use super::event::Question;
use super::replica::{GroupName, Replica, ReplicaTable};
use crate::telemetry::metrics::Metrics;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A transaction is asked about each time that it has been open for this much longer.
const ASK_AFTER_MS: i64 = 10_000;
/// Maximum number of cycles whose questions are queued.
pub(super) const QUEUED_CYCLES: usize = 1024;

pub(super) struct OpenTransactions {
    /// The partitions led here that have had an open transaction since the last check. The check visits no others.
    watched: FxHashSet<GroupUid>,
    /// When the next check is due.
    deadline: Instant,
    max_listed_aborts: usize,
    unsent: Vec<Question>,
    questions: mpsc::Sender<Vec<Question>>,
}

impl OpenTransactions {
    pub(super) fn new(
        questions: mpsc::Sender<Vec<Question>>,
        max_listed_aborts: usize,
    ) -> OpenTransactions {
        OpenTransactions {
            watched: FxHashSet::default(),
            deadline: Instant::now(),
            max_listed_aborts,
            unsent: Vec::new(),
            questions,
        }
    }

    /// Queues a partition's request to take part in a transaction.
    pub(super) fn enlist(
        &mut self,
        replica: &Replica,
        question: partition::Question,
        enlist: Enlist,
    ) {
        let (topic, partition) = match replica.name() {
            GroupName::Partition(topic, number) => (topic, number as i32),
            // The name is only shown to operators.
            GroupName::Metadata | GroupName::Unknown(_) => (Arc::default(), -1),
        };
        self.unsent.push(Question::Enlist {
            replica: replica.key(),
            question,
            enlist,
            topic,
            partition,
        });
    }

    /// Adds a partition to the periodic check if it is led here and has an open transaction.
    pub(super) fn watch_if_open(&mut self, replica: &Replica) {
        if let Some(partition) = replica.partition()
            && partition.log().transactions().has_open()
            && replica.group().is_leader()
        {
            self.watched.insert(replica.uid());
        }
    }

    /// Keeps a partition's list of aborted transactions within its limit, on leaders and followers.
    pub(super) fn limit_aborted(&self, replica: &mut Replica, metrics: &Metrics) {
        let Some(partition) = replica.partition_mut() else {
            return;
        };
        let unlisted = partition.core_mut().limit_aborted(self.max_listed_aborts);
        if unlisted > 0 {
            metrics.partition_transaction.unlisted.add(unlisted as u64);
        }
    }

    /// Sends the questions of a cycle together. If the queue is full, the next cycle tries again.
    pub(super) fn flush(&mut self) {
        if !self.unsent.is_empty()
            && let Err(TrySendError::Full(unsent)) =
                self.questions.try_send(std::mem::take(&mut self.unsent))
        {
            self.unsent = unsent;
        }
    }

    /// Finds the transactions that are overdue, and publishes the metrics of those that are open.
    pub(super) fn tick(&mut self, now: Instant, replicas: &mut ReplicaTable, metrics: &Metrics) {
        if now < self.deadline || self.questions.capacity() == 0 {
            return;
        }

        self.deadline = now + CHECK_INTERVAL;
        let now_ms = replicas.deletion_guard().cluster_time_ms().cast_signed();
        let mut open = 0;
        let mut oldest_ms = now_ms;
        let mut lso_lag = 0;
        self.watched.retain(|&group| {
            let name = replicas.name(group);
            let Some(partition) = replicas.visit_mut(group).and_then(Replica::partition_mut) else {
                return false;
            };

            let core = partition.core_mut();
            for overdue in core.check_open(now_ms, ASK_AFTER_MS) {
                self.unsent.push(Question::Overdue {
                    group,
                    name: name.clone(),
                    overdue,
                });
            }

            let log = core.log();
            let is_watched = core.group().is_leader() && log.transactions().has_open();
            if is_watched {
                open += log.transactions().open().count();
                oldest_ms = oldest_ms.min(core.oldest_open_since_ms().unwrap_or(now_ms));
                lso_lag = lso_lag.max(log.high_watermark() - log.last_stable_offset());
            }

            is_watched
        });

        let metrics = &metrics.partition_transaction;
        metrics.open.set_len(open);
        metrics.oldest_open.set((now_ms - oldest_ms) / 1000);
        metrics.lso_lag.set(lso_lag);
    }
}

/// Tells the operator of a partition that refuses new transactions. Producers only get an error that they retry.
pub(super) fn report_if_full(replica: &Replica, outcome: Outcome, metrics: &Metrics) {
    if let Outcome::Rejected(Rejected::Transaction(TransactionError::Busy)) = outcome
        && let Some(transactions) = replica
            .partition()
            .map(|partition| partition.log().transactions())
        && transactions.is_full()
    {
        let refused = &metrics.partition_transaction.refused;
        refused.increment();
        // Producers keep retrying, so the warning becomes rarer and rarer.
        if refused.get().is_power_of_two() {
            warn!(
                partition = %replica.name(),
                open = transactions.open().count(),
                aborted = transactions.aborted().len(),
                "the partition refuses new transactions until open ones end; see `chronikctl txn list`"
            );
        }
    }
}
