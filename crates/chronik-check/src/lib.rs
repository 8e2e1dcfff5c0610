//! Finds lost, duplicated, reordered, altered and early-shown records in a recorded history of a Kafka-compatible log.
//!
//! Pure: no clock, no file, no socket, no thread. The simulator, chronik-chaos and chronik-bench feed the same checker:
//!
//! ```
//! use chronik_check::{Checker, Contract, history::Reader};
//!
//! let history = br#"{"time_ns":1,"proc":1,"action":{"send_invoke":{"op":1,"partition":"t/0","value":[1,0,0],"count":1,"acks":-1}}}
//! {"time_ns":2,"proc":1,"action":{"send_end":{"op":1,"outcome":"fail","attempts":[{"result":"MESSAGE_TOO_LARGE"}]}}}
//! {"time_ns":3,"proc":2,"action":{"poll":{"op":2,"mode":"assign","records":[["t/0",[{"offset":0,"content":{"value":[1,0,0]},"leader_epoch":1,"count":1}]]]}}}"#;
//! let mut checker = Checker::offline(Contract::Chronik);
//! for event in Reader::new(&history[..]) {
//!     let (line, event) = event?;
//!     checker.feed(line, &event)?;
//! }
//! let report = checker.finish();
//! assert_eq!(report.findings[0].anomaly.name(), "aborted-read");
//! assert_eq!(report.findings[0].lines, [1, 2, 3]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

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
