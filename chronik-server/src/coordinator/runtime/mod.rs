//! Runs a [`StateMachine`](chronik_core::coordinator::StateMachine) for each partition of an internal topic that this
//! node leads.
//!
//! A [`RuntimeHandle`] sends requests, and one [`CoordinatorRuntime`] task serves them. The state machines' records
//! take the normal produce path. A partition is loaded from its snapshot and the records after it before it serves, and
//! is unloaded as soon as its leader epoch ends.
//!
//! A snapshot trims the records that it covers. The live ones among them are first appended again, so that a client
//! that reads the topic from its start finds the newest record of every key.

mod batch;
mod driver;
mod event_loop;
mod handle;
mod load;
mod partition;
mod pieces;
#[cfg(test)]
mod tests;
mod topic;

use std::sync::Arc;
use std::time::Duration;

pub(super) use driver::{Call, Driver};
pub use event_loop::CoordinatorRuntime;
pub(super) use handle::{Leadership, RuntimeError, RuntimeHandle};
pub(super) use load::read_local_image;
pub(crate) use load::{LoadError, ReplayEnd};
pub(super) use topic::InternalTopic;
pub(crate) use topic::partition_index;

/// Keeps a client's request charged to its user until it is dropped. A queued request outlives a connection that closes,
/// so without this a client could fill the queue with large requests that count against no budget.
pub(crate) type MemoryGuard = Arc<dyn Send + Sync>;

#[derive(Clone, Debug)]
pub struct RuntimeOptions {
    /// Maximum number of queued requests; beyond it, the tenant with the most gets a retriable error.
    pub inbox: usize,
    /// How long a request waits for a load before it gets a retriable error, and how long a load may make no progress.
    pub load_timeout: Duration,
    /// Bytes of records after which a partition takes a snapshot and releases those records.
    pub snapshot_after_bytes: u64,
}

impl Default for RuntimeOptions {
    fn default() -> Self {
        RuntimeOptions {
            inbox: 4_096,
            load_timeout: Duration::from_secs(10),
            snapshot_after_bytes: 4 << 20,
        }
    }
}
