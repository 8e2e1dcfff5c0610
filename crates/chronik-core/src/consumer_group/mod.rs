//! The group coordinator: members join and get partitions, offsets are committed, and the log persists it all.
//!
//! One [`Coordinator`] holds the groups of one partition of `__consumer_offsets`. It is built from the [`Image`] of the
//! partition's records, takes events and returns actions; no response that promises durability is sent before its
//! append has completed.
//!
//! - [`message`]: requests and responses.
//! - [`records`]: the log format, which is Kafka's; [`image`]: the state that the records add up to.
//! - `group`, `members`, `member`: the in-memory state; `rebalance`: how one generation of a classic group follows another.
//! - `index`: what keeps the cost of a request independent of the size of its group; `work`: the counters that show it.
//! - `modern`: the second kind of group, with the consumer protocol (KIP-848).
//! - `pending`: the offsets of open transactions; `transaction`: their markers.
//! - `deleted_topics`: offsets that have outlived their topic.
//! - `accounts`: the memory of each tenant.
//! - one file per request: `join`, `sync`, `heartbeat`, `leave`, `commit`, `fetch`, `delete`, `describe`, `expire`.

mod accounts;
mod append;
mod commit;
mod coordinator;
mod delete;
mod deleted_topics;
mod describe;
mod error;
mod expire;
mod fetch;
mod group;
mod groups;
mod heartbeat;
pub mod image;
mod index;
mod join;
mod leave;
mod member;
mod members;
pub mod message;
mod modern;
mod open_transactions;
mod pending;
mod rebalance;
pub mod records;
mod static_member;
mod subscription;
mod sync;
#[cfg(test)]
mod tests;
mod transaction;
mod work;

pub use commit::LONG_ID_COPIES_BYTES_MAX;
pub use coordinator::{Config, Coordinator};
pub use error::GroupError;
pub use image::{Image, RestoreError};
pub use index::ByMember;
pub use message::{Reply, Request};
pub use modern::ModernState;
pub use records::{Record, RecordError};
pub use subscription::consumed_partitions;
