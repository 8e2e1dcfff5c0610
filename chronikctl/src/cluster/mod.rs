//! One model of a cluster, filled from the Kafka protocol and from Chronik's admin API.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod configs;
pub(crate) mod kafka;
pub(crate) mod placement;
pub(crate) mod snapshots;
pub(crate) mod transactions;
