//! Finds what is wrong with a cluster. Everything here is pure: it sends no request and reads no clock.

mod finding;
pub(crate) mod groups;
pub(crate) mod raft;

pub(crate) use finding::{Consequence, Finding, Subject};

/// A replica that has been behind its leader for longer is lagging. The nodes' health check has the same threshold.
pub(crate) const MAX_LAG_MS: u64 = 5_000;
