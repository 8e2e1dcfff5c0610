//! Third-party programs that `chronik-bench` and `chronik-chaos` run, such as Apache Kafka and the Python clients:
//! found on the machine, or installed into the user's cache at a pinned version.

pub mod maven;
mod tool;
pub mod venv;

pub use tool::{install_dir, install_once, require, run, run_within};
