//! The broker's components, in layers: a module imports only from lower layers (see `ARCHITECTURE.md`).
//!
//! The binary is `main.rs`; this library exists so that fuzz targets and tests use the same entry points.

mod accept;
pub mod admin;
pub mod audit;
pub mod auth;
pub mod backup;
pub mod broker;
pub mod bucket;
pub mod chaos;
pub mod clock;
mod cluster;
pub mod config;
pub mod coordinator;
mod deletion;
pub mod executor;
pub mod kafka;
pub mod limits;
pub mod metadata;
pub mod node;
pub mod peer;
pub mod progress;
pub mod remote;
mod repair;
pub mod rpc;
mod shard;
pub mod storage;
pub mod telemetry;
mod tier;
pub mod tls;
pub mod traffic;
