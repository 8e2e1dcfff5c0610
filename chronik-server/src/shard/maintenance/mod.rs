//! A shard's periodic work: the Raft tick, checkpoints, retention, compaction, membership changes and gauges.
//!
//! The event loop calls all of it from its tick, so the deadlines here are rounded up to a tick. It shares the thread
//! with produce and fetch requests, so each part does only a bounded amount of work per tick and continues in the next.

mod checkpointer;
mod compactor;
pub(crate) mod gauges;
pub(crate) mod membership;
mod passes;
mod retention;
mod review;
mod ticker;
mod window;

pub(crate) use checkpointer::Checkpointer;
pub(crate) use compactor::{Compactor, CompactorOptions};
pub(crate) use passes::TopicPass;
pub(crate) use retention::{Retention, delete_records, keep_state};
pub(crate) use review::Review;
pub(crate) use ticker::{RECONCILE_INTERVAL, Ticker};
pub use window::ProducerLimit;
pub(crate) use window::WindowMonitor;
