//! Third-party programs that tests need: found on the machine, or installed into the build directory at a pinned
//! version.

pub mod maven;
pub mod schemathesis;
mod tool;
pub mod venv;

pub use tool::{install_once, require, run};
