//! The encoding of requests and responses: framing, headers, validation against the schemas, and primitive types.

pub mod frame;
pub(super) mod header;
pub(super) mod response;
mod schema;
#[doc(hidden)]
pub mod validator;
pub(super) mod wire;
