//! Third-party programs that `chronik-bench` and `chronik-chaos` run, such as Apache Kafka and the Python clients:
//! found on the machine, or installed into the build directory at a pinned version.

pub mod maven;
mod tool;
pub mod venv;

pub use tool::{install_once, require, run, run_within};
