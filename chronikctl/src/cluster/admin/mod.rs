//! Chronik's admin API as a source of the model.

pub(super) mod usage;
pub(super) mod topics;
pub(super) mod replication;
pub(super) mod nodes;
mod calls;

pub(crate) use calls::{find_node, open_events, raft_status, view};
