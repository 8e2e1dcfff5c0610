//! The I/O-free part of key compaction: a log keeps the newest record of each key.
//!
//! One *pass* first finds the offset of the newest record of each key ([`OffsetMap`]), from the log's *clean offset* on
//! and as far as the keys fit. It then processes the log from its start ([`Pass::clean`]): a record is removed if a newer
//! one with the same key follows. Offsets never change, and batches keep their position, with fewer records or none.
//! [`Schedule`] decides when a pass is due. A pass ends before the newest batches, the log's [`Head`].
//!
//! A record without a value, a tombstone, supersedes older ones and must eventually be removed too. When a pass first
//! processes its batch, the batch gets a *delete horizon* `delete.retention.ms` later; the tombstone is removed after
//! that time, once no replica holds a record that it supersedes ([`Pass::tombstones_below`]). A replica that received
//! an old record from one member must find the tombstone on every other member. The markers of transactions are
//! removed in the same way, once no record of their transaction is left; see
//! [`TransactionView`](crate::partition::TransactionView).

mod clean;
mod cut;
mod head;
mod offset_map;
mod plan;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;

pub use clean::{Outcome, Pass, Retained, index_keys, without_records};
pub use cut::cut_records;
pub use head::Head;
pub use offset_map::{OffsetMap, OffsetMapFull};
pub use plan::{
    CleanProgress, ColdFile, LogState, PassEnd, PassReport, Schedule, Step, tombstones_below,
};
