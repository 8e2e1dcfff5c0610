//! The process: its command line, the wiring of all components, and the order of startup and shutdown.

pub mod cli;
pub mod hold;
mod peer_runtime;
pub mod probe;
pub mod recover;
mod resources;
pub mod server;
mod systemd;
pub mod wal;
pub mod watchdog;
