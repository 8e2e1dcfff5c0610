//! Hibernation: an idle Raft group ticks on a slow clock, and nodes compare digests to find what that would hide.
//!
//! The [`Clock`] never stops, so Raft's own timeouts still end a failure that nothing else reveals. A wrong decision here
//! costs time or messages: safety comes from Raft.

mod clock;
mod digest;
#[cfg(test)]
mod tests;

pub use clock::{Clock, Due, Ticked, slowdown};
pub use digest::{Claim, Comparison, Digest, Digests};
