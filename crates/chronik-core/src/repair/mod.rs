//! Decides how a damaged replica is repaired: which [`Method`] applies, and which of its peers' entries it may take.
//!
//! Raft is not involved. A committed entry is the same on every replica that has its index and term, so any replica can
//! supply it, also one that is damaged elsewhere.

mod fill;
mod losses;
mod method;
mod offer;

#[cfg(test)]
mod tests;

pub use fill::{CheckedEntry, DamagedEntries, Fill, LocalLog, Step};
pub use losses::{Losses, RepairState, SkipConsent, describe_offsets};
pub use method::{CompactedReplica, Method, Peer};
pub use offer::{Offer, OfferedEntry};
