//! TLS, certificates, SCRAM and JWT, shared by the server and the tools.

pub mod api_token;
pub mod certificate;
pub mod credentials;
#[doc(hidden)]
pub mod fuzz;
pub mod http;
pub mod jwt;
mod mechanism;
pub mod oauth;
pub mod plain;
pub mod principal;
pub mod sasl;
pub mod scram;
mod secret;
pub mod tls;

pub use mechanism::{Mechanism, UnknownMechanism};
pub use secret::{Secret, random_bytes};
