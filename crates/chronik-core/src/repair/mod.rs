//! Decides how a damaged replica is repaired: which [`Method`] applies, and which of its peers' entries it may take.
//!
//! Raft is not involved. A committed entry is the same on every replica that has its index and term, so any replica can
//! supply it, also one that is damaged elsewhere. In the same way, a [`PeerCopy`] brings a replica older records that the
//! bucket does not supply.

mod fill;
mod losses;
mod method;
mod offer;
mod peer_copy;

#[cfg(test)]
mod tests;

pub use fill::{CheckedEntry, DamagedEntries, Fill, LocalLog, Step};
pub use losses::{Losses, RepairState, SkipConsent, describe_offsets};
pub use method::{CompactedReplica, Method, Peer};
pub use offer::{Offer, OfferedEntry};
pub use peer_copy::{CopyStep, InvalidEntry, PeerCopy};
