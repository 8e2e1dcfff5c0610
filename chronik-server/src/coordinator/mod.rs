//! Coordinators: state machines of `chronik-core` whose state is kept in an internal topic.
//!
//! `runtime` loads, feeds, persists and unloads any state machine, and knows none of them. `group` runs the classic
//! consumer group coordinator on it, and `transaction` the transaction coordinator. `transport` connects the latter
//! with the leaders of partitions.

mod group;
mod runtime;
mod transaction;
pub(crate) mod transport;

pub use group::{CoordinatorHandle, OFFSETS_TOPIC, Options, new};
pub(crate) use group::{image, image_until};
pub use runtime::{CoordinatorRuntime, RuntimeOptions};
pub(crate) use runtime::{LoadError, ReplayEnd, partition_index};
pub(crate) use transaction::list_commits;
pub use transaction::{TRANSACTIONS_TOPIC, TransactionHandle, new_transactions};
