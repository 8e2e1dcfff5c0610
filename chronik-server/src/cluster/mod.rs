//! This node's membership in its cluster: discovery, bootstrap or join, registration, fencing, and requests of other nodes.

pub(crate) mod bootstrap;
pub(crate) mod discovery;
mod dns;
pub(crate) mod fencing;
pub(crate) mod registration;
pub(crate) mod rejoin;
pub(crate) mod request_handler;
pub(crate) mod version;
pub(crate) mod witness;
