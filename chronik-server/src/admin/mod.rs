//! The admin listener: health and metrics, and the admin API as both gRPC and HTTP/JSON on the same port.
//!
//! It only translates. Raft groups and their leaders come from `raft/`; problems are diagnosed by [`health`], which is
//! pure.

mod authorization;
mod balance;
mod calls;
mod clock;
mod cluster;
mod config;
mod configs;
mod cross_site;
mod desk;
mod endpoints;
mod events;
mod group_changes;
mod groups;
mod grpc;
mod health;
mod history;
mod http;
mod http_json;
mod log_digest;
mod members;
mod names;
mod node;
mod offset_bounds;
mod only_copy;
mod operations;
mod placement;
mod producers;
mod raft;
mod readiness;
mod reassignment_control;
mod routes;
mod snapshots;
mod system;
mod topic_changes;
mod topics;

use std::sync::Arc;

use tokio::sync::watch;

use crate::telemetry::metrics::Metrics;

pub use desk::{About, Desk};
pub use http::serve;
pub use readiness::Readiness;
pub use snapshots::{inspect_file, verify_file};

/// State shared by the routes.
#[derive(Clone)]
pub struct State {
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// Whether the node serves clients.
    pub readiness: watch::Receiver<Readiness>,
    /// The service that handles admin API requests.
    pub desk: Arc<Desk>,
}

#[cfg(test)]
mod tests;
