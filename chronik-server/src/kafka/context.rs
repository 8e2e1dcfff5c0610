//! The state that all connections of the Kafka listeners share.

use std::sync::Arc;

use super::api::fetch::SessionBudget;
use super::budget::{Budget, RequestBudget};
use super::decompression::Decompression;
use super::quota::Usage;
use super::{Limits, NodeSettings};
use crate::auth::Auth;
use crate::broker::Broker;
use crate::coordinator::{CoordinatorHandle, TransactionHandle};
use crate::limits::LOGIN_BUDGET_BYTES;
use crate::telemetry::metrics::Metrics;

pub struct KafkaContext {
    auth: Auth,
    broker: Broker,
    coordinator: CoordinatorHandle,
    transactions: TransactionHandle,
    node: NodeSettings,
    limits: Limits,
    request_budget: RequestBudget,
    /// Separate, so that strangers take nothing from clients that have logged in.
    login_budget: Budget,
    /// Budget for fetched records that wait to be written to possibly slow clients.
    response_budget: Budget,
    session_budget: Arc<SessionBudget>,
    produce_decompression: Decompression,
    /// Separate, because one ListOffsets request queues a job for each of its partitions at once.
    lookup_decompression: Decompression,
    quota_usage: Arc<Usage>,
    metrics: Arc<Metrics>,
}

impl KafkaContext {
    pub fn new(
        auth: Auth,
        broker: Broker,
        (coordinator, transactions): (CoordinatorHandle, TransactionHandle),
        node: NodeSettings,
        limits: Limits,
        metrics: Arc<Metrics>,
    ) -> KafkaContext {
        let request_budget = RequestBudget::new(limits.request_bytes, limits.frame.produce_bytes);
        let response_budget = Budget::new(limits.request_bytes);
        let session_budget = SessionBudget::new(limits.fetch_session_partitions, metrics.clone());
        let (small_threads, large_threads) = limits.decompression_threads;
        let quota_usage = Usage::new(
            broker.view_changes(),
            limits.metadata_changes_per_s,
            broker.producer_limit(),
            metrics.clone(),
        );

        KafkaContext {
            auth,
            broker,
            coordinator,
            transactions,
            node,
            limits,
            request_budget,
            login_budget: Budget::new(LOGIN_BUDGET_BYTES),
            response_budget,
            session_budget,
            produce_decompression: Decompression::new(small_threads, large_threads),
            lookup_decompression: Decompression::new(small_threads, large_threads),
            quota_usage: Arc::new(quota_usage),
            metrics,
        }
    }

    pub(crate) fn auth(&self) -> &Auth {
        &self.auth
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.broker
    }

    pub(crate) fn coordinator(&self) -> &CoordinatorHandle {
        &self.coordinator
    }

    pub(crate) fn transactions(&self) -> &TransactionHandle {
        &self.transactions
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub(super) fn node(&self) -> &NodeSettings {
        &self.node
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(super) fn request_budget(&self) -> &RequestBudget {
        &self.request_budget
    }

    pub(super) fn login_budget(&self) -> &Budget {
        &self.login_budget
    }

    pub(super) fn response_budget(&self) -> &Budget {
        &self.response_budget
    }

    pub(super) fn session_budget(&self) -> &Arc<SessionBudget> {
        &self.session_budget
    }

    pub(super) fn produce_decompression(&self) -> &Decompression {
        &self.produce_decompression
    }

    pub(super) fn lookup_decompression(&self) -> &Decompression {
        &self.lookup_decompression
    }

    pub(super) fn quota_usage(&self) -> &Arc<Usage> {
        &self.quota_usage
    }

    /// Updates the metric of memory currently held by requests.
    pub(super) fn update_budget_metric(&self) {
        let held_bytes = self.request_budget.held_bytes();
        self.metrics
            .kafka
            .request_bytes_in_flight
            .set(held_bytes as i64);
    }
}
