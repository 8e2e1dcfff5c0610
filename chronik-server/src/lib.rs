//! The broker's components: the Kafka listener, the domain layer, the Raft shell, the peer transport and the admin API.
//!
//! The binary is `main.rs`; this library exists so that fuzz targets and tests use the same entry points.

mod accept;
pub mod admin;
mod aside;
mod birth;
pub mod broker;
pub mod chaos;
mod citizen;
pub mod clock;
pub mod config;
pub mod data_dir;
mod fencing;
pub mod guard;
pub mod kafka;
pub mod limits;
pub mod logging;
pub mod metrics;
pub mod neighbours;
pub mod peer;
mod raft;
pub mod records;
pub mod server;
pub mod snapshots;
