//! Keeps a run inside namespaces, and undoes what no namespace holds, however the run ends.

pub(crate) mod enter;
mod footprint;
pub(crate) mod undo;

pub(crate) use chronik_local::cgroup::{self, Cgroup, Controller};
pub(crate) use footprint::Footprint;
pub(crate) use undo::{UndoAction, UndoLog};
