//! The coordinator of consumer groups: one task owns every group whose partition of `__consumer_offsets` this node
//! leads, and feeds the pure state machine of `chronik_core::consumer_group`.
//!
//! A [`CoordinatorHandle`] sends requests, and [`Coordinators`] serves them. The state machine's writes take the normal
//! produce path; responses that it emits before those writes are durable wait here. A partition is loaded from its
//! state snapshot and the records after it before it serves, and is dropped as soon as another node leads it.

mod batch;
mod handle;
mod load;
mod partition;
mod placement;
mod task;
#[cfg(test)]
mod tests;

use std::time::Duration;

use chronik_core::consumer_group::Config;
use tokio::sync::mpsc;

pub use handle::CoordinatorHandle;
pub(crate) use load::{LoadError, image};
pub use placement::OFFSETS_TOPIC;
pub use task::Coordinators;

use crate::broker::Broker;

/// The coordinator's configuration, fixed at startup.
#[derive(Clone, Debug)]
pub struct Options {
    pub groups: Config,
    /// Maximum number of queued requests; further ones are rejected with a retriable error.
    pub inbox: usize,
    /// How long a partition may take to load before its clients are told to retry.
    pub load_timeout: Duration,
    /// Bytes of records after which a partition takes a state snapshot and releases those records.
    pub keep_state_after_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            groups: Config::default(),
            inbox: 4_096,
            load_timeout: Duration::from_secs(10),
            keep_state_after_bytes: 4 << 20,
        }
    }
}

/// Creates the handle and the serving task. No request is served until [`Coordinators::run`] runs.
pub fn new(broker: Broker, options: Options) -> (CoordinatorHandle, Coordinators) {
    let (sender, inbox) = mpsc::channel(options.inbox);
    (
        CoordinatorHandle::new(broker.clone(), sender),
        Coordinators::new(broker, options, inbox),
    )
}
