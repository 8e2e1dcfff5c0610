//! Carries out the effects of the transaction coordinator: it sends markers, and keeps the metrics.

use std::time::Duration;

use chronik_core::ids::GroupUid;
use chronik_core::transaction::{End, Outcome};
use chronik_core::transaction_coordinator::{Cause, Coordinator, Effect, Phase, Request};
use tracing::info;

use super::TRANSACTIONS_TOPIC;
use crate::broker::Broker;
use crate::coordinator::runtime::{Call, Driver};
use crate::telemetry::metrics::{AbortCause, Limit, Pool, report_limit};

pub(super) struct TransactionDriver {
    broker: Broker,
}

impl Driver<Coordinator> for TransactionDriver {
    fn drive(&self, group: GroupUid, epoch: i32, machine: &mut Coordinator) -> Vec<Call<Request>> {
        let effects = machine.take_effects().into_iter();
        let calls = effects.filter_map(|effect| self.perform(group, epoch, effect));
        calls.collect()
    }

    fn report(&self, now_ms: u64, machines: &[&Coordinator]) {
        let mut open = 0;
        let mut oldest_ms = now_ms;
        for (_, entry) in machines
            .iter()
            .flat_map(|machine| machine.image().unfinished())
        {
            open += usize::from(entry.phase == Phase::Ongoing);
            oldest_ms = oldest_ms.min(entry.started_ms.unwrap_or(now_ms));
        }

        let metrics = &self.broker.metrics().transaction;
        metrics.open.set_len(open);
        metrics
            .oldest_open
            .set_unsigned((now_ms - oldest_ms) / 1_000);

        let usages = machines.iter().map(|machine| machine.usage());
        let pools = &self.broker.metrics().pool;
        pools.usage.at(Pool::TransactionalIds).set_fullest(usages);
    }
}

impl TransactionDriver {
    pub(super) fn new(broker: Broker) -> Self {
        TransactionDriver { broker }
    }

    fn perform(&self, group: GroupUid, epoch: i32, effect: Effect) -> Option<Call<Request>> {
        let metrics = &self.broker.metrics().transaction;
        let pools = &self.broker.metrics().pool;
        match effect {
            Effect::Markers {
                id,
                producer,
                serial,
                outcome,
                groups,
            } => {
                let topic = self.broker.topic(TRANSACTIONS_TOPIC)?;
                let index = topic
                    .partitions
                    .iter()
                    .position(|partition| partition.group == group)?;
                let end = End {
                    producer,
                    serial,
                    outcome,
                    coordinator: index as u32,
                    coordinator_epoch: epoch,
                };
                let calls = self.broker.transactions().clone();
                let id = id.to_string();
                return Some(Box::pin(async move {
                    let groups = calls.mark(groups, end).await;
                    Request::Marked { id, serial, groups }
                }));
            }
            Effect::Decided {
                id,
                outcome,
                cause,
                took_ms,
            } => {
                metrics.decision.observe(Duration::from_millis(took_ms));
                match outcome {
                    Outcome::Commit => metrics.commits.increment(),
                    Outcome::Abort => metrics.aborts.at(label(cause)).increment(),
                }
                if matches!(cause, Cause::Timeout | Cause::Operator) {
                    info!(transactional_id = ?id, ?cause, "aborted a transaction and fenced its producer");
                }
            }
            Effect::Completed { took_ms } => {
                metrics.markers.observe(Duration::from_millis(took_ms));
            }
            Effect::Evicted => pools.evictions.at(Pool::TransactionalIds).increment(),
            Effect::Full => {
                pools.refusals.at(Pool::TransactionalIds).increment();
                let source = "a tenant whose unfinished transactions fill its share";
                report_limit(self.broker.metrics(), Limit::TransactionalIds, source);
            }
        }

        None
    }
}

fn label(cause: Cause) -> AbortCause {
    match cause {
        Cause::Client => AbortCause::Client,
        Cause::Timeout => AbortCause::Timeout,
        Cause::Fenced => AbortCause::Fenced,
        Cause::Operator => AbortCause::Operator,
    }
}
