//! The clients and measurements of a soak, which has many topics and must not grow with time.
//!
//! One idempotent producer writes to all topics and never gives up a batch, so a record's sequence equals its offset.
//! That lets any reader verify any retained record without remembering it. `run/soak.rs` runs one cluster, and
//! `commands/soak.rs` adds up the clusters of a resumed soak. The workloads that come and go are in `aging`.

mod aging;
mod backlog;
mod clients;
mod consumer;
mod diagnostics;
mod growth;
mod latencies;
mod producer;
mod reread;
mod result;
mod stalls;
mod throttle;

pub(crate) use aging::{AGING_PREFIX, Aging};
pub(crate) use clients::{Clients, TOPIC_PREFIX};
pub(crate) use diagnostics::collect_diagnostics;
pub(crate) use growth::{Minute, Usage, allocated_bytes};
pub(crate) use reread::reread_all;
pub(crate) use result::{MINUTES, Part, SoakResult, TALLY, Tally};
pub(crate) use stalls::Stalls;
pub(crate) use throttle::Throttle;
