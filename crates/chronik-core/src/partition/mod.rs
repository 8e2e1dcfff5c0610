//! What a Kafka partition adds to a Raft group: batches with offsets, leader epochs and idempotent producers.

pub mod control;
pub mod fuzz;
pub mod log;
pub mod producers;
pub mod replica;
pub mod restore;
mod validate;

#[cfg(test)]
mod tests;

pub use control::Control;
pub use log::{Appended, EpochStart, Log, Rejected};
pub use replica::{Acks, Action, Outcome, Replica};
pub use restore::Restore;
