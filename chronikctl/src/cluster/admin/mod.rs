//! Chronik's admin API as a source of the model.

mod calls;

pub(crate) use calls::{find_node, open_events, raft_status, view};
