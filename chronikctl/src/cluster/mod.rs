//! One model of a cluster, filled from the Kafka protocol and from Chronik's admin API.

pub(crate) mod admin;
pub(crate) mod kafka;
