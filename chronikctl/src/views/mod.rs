//! Renderings of the model that several commands share.

pub(crate) mod access;
pub(crate) mod brokers;
pub(crate) mod clients;
pub(crate) mod diagnosis;
pub(crate) mod events;
pub(crate) mod figures;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod operations;
pub(crate) mod placement;
pub(crate) mod raft;
pub(crate) mod reading;
pub(crate) mod settings;
pub(crate) mod snapshots;
pub(crate) mod status;
pub(crate) mod tracker;
pub(crate) mod wait;
