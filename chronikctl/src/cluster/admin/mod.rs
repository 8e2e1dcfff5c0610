//! Chronik's admin API as a source of the model.

pub(crate) mod archive;
mod calls;
pub(crate) mod collect;
pub(crate) mod direct;
pub(crate) mod evidence;
pub(super) mod nodes;
pub(super) mod replication;
pub(super) mod topics;
pub(super) mod usage;

pub(crate) use calls::{
    fetch_refused_files, find_node, node_samples, open_events, raft_status, view,
};
pub(crate) use nodes::apply_view;
