//! TLS, certificates, SCRAM and JWT, shared by the server and the tools.

mod mechanism;
mod secret;

pub use mechanism::{Mechanism, UnknownMechanism};
pub use secret::{Secret, random_bytes};
