//! Hibernation: a quiescent Raft group ticks on a slow clock, and nodes compare digests to find what that would hide.
//!
//! The [`Clock`] never stops, so Raft's own timeouts still end a failure that nothing else reveals. A wrong decision here
//! costs time or messages: safety comes from Raft.

mod clock;
mod digest;
#[cfg(test)]
mod tests;

pub use clock::{Clock, Due, Ticked, slowdown};
pub use digest::{Claim, Comparison, Digest, Digests};

/// What the failure detector and the catalog say about another replica of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHealth {
    Alive,
    /// Its node responds, but cannot write.
    Stalled,
    /// Its node is unreachable.
    Down,
    /// Its node has been unreachable for as long as a follower may lag, or has a newer incarnation.
    Lost,
    /// Its node has been neither reached nor suspected yet.
    Unknown,
}

impl PeerHealth {
    pub fn is_down(self) -> bool {
        matches!(self, PeerHealth::Down | PeerHealth::Lost)
    }
}
