//! The Kafka listener and protocol. Nothing here knows a term or a log index.
//!
//! The path of a frame: [`listener`] (permits), `connection`, `in_flight` (order), `frame` (limits), `dispatch`
//! (decode, one table), `api/<name>` (the handlers), `crate::broker` (the domain), and back through `error_code` and
//! `outbox`.

mod api;
mod budget;
pub mod connection;
mod decompression;
pub mod dispatch;
mod error_code;
mod fetch_order;
pub mod frame;
mod header;
mod in_flight;
pub mod listener;
mod outbox;
mod request_context;
mod response;
mod schema;
mod unanswered;
mod validator;
mod versions;
mod wire;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::broker::Broker;
use crate::coordinator::CoordinatorHandle;
use crate::telemetry::metrics::Metrics;
use budget::{Budget, RequestBudget};
use connection::ConnectionLimits;
use decompression::Decompression;
use frame::FrameLimits;

/// Checks per timeout period; a timeout fires late by at most its length divided by this.
const PATROLS_PER_TIMEOUT: u32 = 4;

/// Everything that connections share.
pub struct KafkaContext {
    broker: Broker,
    coordinator: CoordinatorHandle,
    /// The node's log directory, whose name is reported to clients.
    log_dir: PathBuf,
    limits: Limits,
    requests: RequestBudget,
    /// Budget for fetched records that wait to be written to possibly slow clients.
    answers: Budget,
    produce_decompression: Decompression,
    /// Separate, because one ListOffsets request queues a job for each of its partitions at once.
    lookup_decompression: Decompression,
    metrics: Arc<Metrics>,
}

/// The limits of the Kafka listener.
#[derive(Clone, Debug)]
pub struct Limits {
    pub connections: usize,
    /// Total memory for all requests of the node; their responses get the same amount again.
    pub request_bytes: u64,
    pub frame: FrameLimits,
    pub connection: ConnectionLimits,
}

impl KafkaContext {
    pub fn new(
        broker: Broker,
        coordinator: CoordinatorHandle,
        log_dir: PathBuf,
        limits: Limits,
        metrics: Arc<Metrics>,
    ) -> KafkaContext {
        let requests = RequestBudget::new(limits.request_bytes, limits.frame.produce_bytes);
        let answers = Budget::new(limits.request_bytes);
        KafkaContext {
            broker,
            coordinator,
            log_dir,
            limits,
            requests,
            answers,
            produce_decompression: Decompression::new(),
            lookup_decompression: Decompression::new(),
            metrics,
        }
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.broker
    }

    pub(crate) fn coordinator(&self) -> &CoordinatorHandle {
        &self.coordinator
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Updates the metric of memory currently held by requests.
    fn note_budget(&self) {
        let held_bytes = self.requests.held_bytes();
        self.metrics
            .kafka
            .request_bytes_in_flight
            .set(held_bytes as i64);
    }
}

impl Limits {
    /// A check interval short enough to enforce every timeout of an open connection within a fraction of its length.
    fn patrol_interval(&self) -> Duration {
        let ConnectionLimits {
            idle_timeout,
            write_timeout,
            ..
        } = self.connection;
        let shortest = idle_timeout
            .min(write_timeout)
            .min(self.frame.arrival_timeout);
        shortest / PATROLS_PER_TIMEOUT
    }
}

/// Returns once the node stops or the sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    _ = stopping.wait_for(|stopping| *stopping).await;
}
