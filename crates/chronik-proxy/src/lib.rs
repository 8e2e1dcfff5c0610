//! A Kafka-aware proxy that injects faults and reports what it sees: the engine of `chronik-chaos proxy`.
//!
//! The proxy does only what a real cluster could do. A [`Proxy`] gives every broker a port of its own and rewrites the
//! addresses in responses, so that clients stay behind it. [`Rule`]s select requests for faults. [`Observation`]s tell
//! what the broker did and what the client was told; judging them is left to the caller.
//!
//! Only `proxy`, `brokers`, `frame` and `connection` touch sockets. All that interprets bytes works without them, and is
//! reached by [`fuzz`].

mod active_rules;
mod brokers;
mod config;
mod connection;
mod error_codes;
mod error_responses;
mod events;
mod exchange;
mod failure;
mod frame;
#[doc(hidden)]
pub mod fuzz;
mod limits;
mod message;
mod names;
mod observation;
mod proxy;
mod request;
mod rewrite;
mod rule;
mod sequences;
mod shared;
#[cfg(test)]
mod tests;

pub use active_rules::RuleId;
pub use config::{Config, ConnectorSource};
pub use error_codes::legal_errors;
pub use names::{Api, ErrorCode};
pub use observation::{
    Content, Delivered, Event, FetchedPartition, Observation, PartitionOffset, ProducedBatch,
    RecordHash, Stored,
};
pub use proxy::{Proxy, StartError};
pub use rule::{Fault, Match, Rule, RuleError};
