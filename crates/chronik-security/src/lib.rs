//! TLS, certificates, SCRAM and JWT, shared by the server and the tools.

pub mod certificate;
pub mod credentials;
pub mod http;
mod mechanism;
mod secret;
pub mod tls;

pub use mechanism::{Mechanism, UnknownMechanism};
pub use secret::{Secret, random_bytes};
