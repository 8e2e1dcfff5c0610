//! The Kafka listener and protocol. Nothing here knows a term or a log index.
//!
//! The path of a frame: [`listener`] (permits, TLS), `connection`, `login` (SASL), `quota`, `in_flight` (order), `codec`
//! (framing), `admission` (by `cost`), `dispatch` (decode, one table), `api/<name>` (the handlers, with `authorization`),
//! `crate::broker` (the domain), and back through `error_code` and `outbox`.

mod admission;
mod api;
mod authorization;
mod budget;
pub mod codec;
pub mod compatibility;
pub mod connection;
mod context;
mod cost;
mod decompression;
pub mod dispatch;
mod error_code;
mod in_flight;
pub mod listener;
mod login;
mod memory;
mod node_settings;
mod outbox;
mod quota;
mod request_context;
mod request_order;
mod unanswered;
mod versions;
pub mod watchdog_link;

#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::sync::watch;

use codec::frame::FrameLimits;
use connection::ConnectionLimits;
pub use context::KafkaContext;
pub use node_settings::NodeSettings;
#[doc(hidden)]
pub use versions::Rule;

/// Checks per timeout period; a timeout fires late by at most its length divided by this.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The limits that all Kafka listeners share.
#[derive(Clone, Debug)]
pub struct Limits {
    pub connections: usize,
    /// 0 means no limit.
    pub connections_per_address: usize,
    /// Per client; 0 means no limit.
    pub metadata_changes_per_s: u32,
    /// Total memory for all requests of the node. Working memory and fetched records each get the same amount again.
    pub request_bytes: u64,
    /// In all fetch sessions together.
    pub fetch_session_partitions: usize,
    /// Threads that decompress small batches, and large ones.
    pub decompression_threads: (usize, usize),
    pub heavy_request_threads: usize,
    pub frame: FrameLimits,
    pub connection: ConnectionLimits,
}

impl Limits {
    /// A check interval short enough to enforce every timeout of an open connection within a fraction of its length.
    fn check_interval(&self) -> Duration {
        let ConnectionLimits {
            idle_timeout,
            write_timeout,
            ..
        } = self.connection;
        let shortest = idle_timeout
            .min(write_timeout)
            .min(self.frame.arrival_timeout);
        shortest / CHECKS_PER_TIMEOUT
    }
}

/// Returns once the node stops or the sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    _ = stopping.wait_for(|stopping| *stopping).await;
}
