//! Renderings of the model that several commands share.

pub(crate) mod events;
pub(crate) mod raft;
pub(crate) mod status;
