//! Chronik's admin API as a source of the model.

mod calls;
pub(super) mod nodes;
pub(super) mod replication;
pub(super) mod topics;
pub(super) mod usage;

pub(crate) use calls::{find_node, open_events, raft_status, view};
