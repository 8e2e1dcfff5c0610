//! The state that all connections of the Kafka listeners share.

use std::io;
use std::sync::Arc;

use super::api::fetch::SessionBudget;
use super::budget::Budget;
use super::memory::NodeMemory;
use super::quota::Usage;
use super::{Limits, NodeSettings};
use crate::auth::Auth;
use crate::broker::Broker;
use crate::coordinator::{CoordinatorHandle, TransactionHandle};
use crate::executor::{Executor, ThreadPool};
use crate::limits::LOGIN_BUDGET_BYTES;
use crate::telemetry::metrics::Metrics;
use crate::traffic::Traffic;

pub struct KafkaContext {
    auth: Auth,
    broker: Broker,
    coordinator: CoordinatorHandle,
    transactions: TransactionHandle,
    node: NodeSettings,
    limits: Limits,
    memory: NodeMemory,
    /// Separate, so that strangers take nothing from clients that have logged in.
    login_budget: Budget,
    session_budget: Arc<SessionBudget>,
    _heavy_threads: ThreadPool,
    heavy_executor: Executor,
    quota_usage: Arc<Usage>,
    traffic: Arc<Traffic>,
    metrics: Arc<Metrics>,
}

impl KafkaContext {
    pub fn new(
        auth: Auth,
        broker: Broker,
        (coordinator, transactions): (CoordinatorHandle, TransactionHandle),
        node: NodeSettings,
        limits: Limits,
        traffic: Arc<Traffic>,
        metrics: Arc<Metrics>,
    ) -> io::Result<KafkaContext> {
        let memory = NodeMemory::new(&limits);
        let (heavy_threads, heavy_executor) =
            ThreadPool::start("heavy-requests", limits.heavy_request_threads)?;
        let session_budget = SessionBudget::new(limits.fetch_session_partitions, metrics.clone());
        let quota_usage = Usage::new(
            broker.view_changes(),
            limits.metadata_changes_per_s,
            broker.producer_limit(),
            metrics.clone(),
        );

        Ok(KafkaContext {
            auth,
            broker,
            coordinator,
            transactions,
            node,
            limits,
            memory,
            login_budget: Budget::for_one_user(LOGIN_BUDGET_BYTES),
            _heavy_threads: heavy_threads,
            heavy_executor,
            session_budget,
            quota_usage: Arc::new(quota_usage),
            traffic,
            metrics,
        })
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

    pub(super) fn memory(&self) -> &NodeMemory {
        &self.memory
    }

    pub(super) fn login_budget(&self) -> &Budget {
        &self.login_budget
    }

    pub(super) fn heavy_executor(&self) -> Executor {
        self.heavy_executor.clone()
    }

    pub(super) fn session_budget(&self) -> &Arc<SessionBudget> {
        &self.session_budget
    }

    pub(super) fn quota_usage(&self) -> &Arc<Usage> {
        &self.quota_usage
    }

    pub(super) fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Updates the metric of memory currently held by requests.
    pub(super) fn update_budget_metric(&self) {
        let held_bytes = self.memory.requests().budget().held_bytes();
        self.metrics
            .kafka
            .request_bytes_in_flight
            .set(held_bytes as i64);
    }
}
