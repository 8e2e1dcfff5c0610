//! The decisions that keep the members of every Raft group in line with the catalog, without ever giving up a replica
//! that the group still counts on.
//!
//! Two rules stand above all others. A replica is destroyed only on committed proof that its group does without it. And a
//! node that has forgotten what it once stored neither votes nor leads.
//!
//! | module | responsibility |
//! |---|---|
//! | `assignment` | what the catalog says about a local replica's Raft group |
//! | `confirmation` | how current this node's copy of the catalog is |
//! | `leader` | the target members of a group, and its leader's next step towards them |
//! | `completion` | the proof that a reassignment is complete, and what the metadata leader does with it |
//! | `hosting` | which replicas a node creates and destroys, and whose messages they take |
//! | `witness` | what nodes remember of each other's logs, so that an older copy of a data directory is recognized |
//! | `fencing` | when a process must stop acting as its node |
//!
//! The server only carries their messages. `tests/simulator/membership` runs the same code under faults.

mod assignment;
mod completion;
mod confirmation;
pub mod fencing;
pub mod hosting;
mod leader;
pub mod witness;

#[cfg(test)]
mod tests;

pub use assignment::Assignment;
pub use completion::{Completion, CompletionReport, finish_reassignments, may_remove_node};
pub use confirmation::Confirmation;
pub use leader::{Leader, PlannedStep, may_change_members};
