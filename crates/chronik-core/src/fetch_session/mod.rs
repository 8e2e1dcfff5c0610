//! Incremental fetch sessions (KIP-227): which partitions a fetch reads, and which of them its response includes.
//!
//! A partition of a [`Session`] is either *ready* or *idle*. A fetch reads only the ready ones, and each read registers
//! the session with its partition. The next change of that partition sets a mark in the session's [`Marks`], which makes
//! it ready again. So a fetch costs what has changed, however many partitions are idle.

mod marks;
mod pool;
mod session;
#[cfg(test)]
mod tests;

pub use marks::{Marks, ReadNumber};
pub use pool::{SessionKey, SessionPool};
pub use session::{FINAL_EPOCH, INITIAL_EPOCH, Offsets, Position, Served, Session, SessionError};
