//! Coordinators: state machines of `chronik-core` whose state is kept in an internal topic.
//!
//! `runtime` loads, feeds, persists and unloads any state machine, and knows none of them. `group` runs the classic
//! consumer group coordinator on it.

mod group;
mod runtime;

pub(crate) use group::image;
pub use group::{CoordinatorHandle, OFFSETS_TOPIC, Options, new};
pub(crate) use runtime::LoadError;
pub use runtime::{CoordinatorRuntime, RuntimeOptions};
