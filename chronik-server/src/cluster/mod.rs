//! This node's membership in its cluster: bootstrap or join, registration, and fencing.

pub(crate) mod bootstrap;
pub(crate) mod fencing;
pub(crate) mod registration;
