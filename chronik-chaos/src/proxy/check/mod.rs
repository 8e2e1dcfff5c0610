//! Judges an application by the history of a proxy run. It does no I/O, reads no clock, and uses bounded memory.
//!
//! A false alarm is worse than a miss here. Where the wire allows an innocent explanation, nothing fails, and the verdict
//! lists the finding as not checked.

mod cases;
mod checker;
mod copies;
mod coverage;
mod deliveries;
mod joins;
mod offsets;
mod reads;
mod recovery;
#[cfg(test)]
mod tests;
mod transactions;
mod verdict;
mod writes;

pub(crate) use cases::sanitize;
pub(crate) use checker::Checker;
pub(crate) use verdict::Verdict;
