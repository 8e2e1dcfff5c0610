//! The transaction coordinator: it gives out epochs, enlists partitions, decides outcomes and has markers written.
//!
//! One [`Coordinator`] holds the transactional ids of one partition of `__transaction_state`. It serves both client
//! dialects: the one in which a client adds partitions itself and keeps its epoch, and that of KIP-890.
//!
//! - `message`: requests, responses and effects.
//! - `entry`: the durable state of one id; `record`: its format, which is Kafka's; `image`: all entries.
//! - `rules`: what a request does to an entry; `machine`: writes in flight, markers, timers and waiting requests.
//! - `accounts`: the memory of each tenant, and which id is evicted.

mod accounts;
mod entry;
#[cfg(test)]
mod golden_tests;
mod image;
mod machine;
mod message;
mod record;
mod rules;
#[cfg(test)]
mod tests;

pub use entry::{Decision, Entry, Participant, Phase};
pub use image::Image;
pub use machine::{Config, Coordinator};
pub use message::{
    Cause, Connection, Description, Effect, Filter, Reply, Request, TransactionError,
};
