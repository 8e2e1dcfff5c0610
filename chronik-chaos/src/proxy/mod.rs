//! Tests a user's application through the fault-injecting proxy of the crate `chronik-proxy`.
//!
//! The `driver` runs the `application` through the steps of a `scenario`, as the `schedule` says. What it does and what the
//! proxy sees become the `history`.
//! The verdict is a pure function of that history (`check`), and `report` presents it.

pub(crate) mod application;
pub(crate) mod arguments;
pub(crate) mod check;
pub(crate) mod driver;
pub(crate) mod finding;
pub(crate) mod history;
mod processed;
pub(crate) mod report;
pub(crate) mod scenario;
mod schedule;
