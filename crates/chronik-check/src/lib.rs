//! Finds lost, duplicated, reordered, altered and early-shown records in a recorded history of a Kafka-compatible log.
//!
//! Pure: no clock, no file, no socket, no thread. The simulator, chronik-chaos and chronik-bench feed the same checker.
//! `tests/example.rs` shows how.

pub mod classify;
pub mod header;
pub mod history;
pub mod leak;
pub mod trend;

mod anomaly;
mod checker;
mod contract;
mod finding;
mod online;
mod sorted_deque;
mod state;

pub use checker::{Checker, HistoryError, Incomplete, Report};
pub use contract::Contract;
pub use finding::{Anomaly, Finding, Severity};
pub use online::{IntervalSet, RecordVerifier, SeqSet, Tally, VerificationReport};
