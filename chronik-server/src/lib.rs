//! The broker's components: the Kafka listener, the domain layer, the Raft shell, the peer transport and the admin API.
//!
//! The binary is `main.rs`; this library exists so that fuzz targets and tests use the same entry points.

mod accept;
pub mod admin;
mod bootstrap;
pub mod broker;
pub mod chaos;
pub mod clock;
pub mod config;
pub mod data_dir;
mod fencing;
pub mod guard;
pub mod kafka;
pub mod limits;
pub mod logging;
pub mod metrics;
pub mod peer;
mod peer_runtime;
mod raft;
pub mod records;
mod registration;
pub mod rpc;
pub mod server;
pub mod snapshots;
