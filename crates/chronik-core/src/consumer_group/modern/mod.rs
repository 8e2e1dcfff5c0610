//! Groups that use the consumer protocol (KIP-848), in which the coordinator assigns and each member moves towards its
//! target on its own. Kafka's sources call them modern, as opposed to classic.
//!
//! - `state`: what the log holds of such a group; `live_state`: its copy that runs ahead of the log.
//! - `group`: the live group, and how its changes reach the log.
//! - `heartbeat`: ConsumerGroupHeartbeat; `classic`: members with the classic protocol; `migrate`: changes of kind.
//! - `assignor`, `pattern`: pure planners.
//!
//! Requests drive everything but timeouts: a change of the catalog takes effect with the group's next heartbeat.

mod assignor;
pub(super) mod classic;
mod group;
pub(super) mod heartbeat;
mod live_state;
pub(super) mod migrate;
mod pattern;
mod state;

pub(super) use group::ModernGroup;
pub use state::ModernState;
