//! Starts, stops, kills, pauses, restarts and inspects real broker processes on this machine.
//!
//! Chronik and Apache Kafka are both a [`Node`]: the same handle over a different command line, so a driver that
//! is proven against one of them runs unchanged against the other.

pub mod cgroup;
mod chronik;
mod cluster;
mod config;
pub mod contender;
pub mod cpu_steal;
mod error;
pub mod foreign;
pub mod kafka;
pub mod log_check;
mod node;
mod paths;
mod ports;
pub mod probe;
mod process;
mod security;
mod store;
pub mod wait;

pub use chronik::{ChronikOptions, Listeners};
pub use cluster::Cluster;
pub use config::VARYING_SHARDS;
pub use error::LocalError;
pub use kafka::KafkaOptions;
pub use node::Node;
pub use paths::find_server;
pub use ports::free_port;
pub use process::{Launch, Process, Sample, pause, process_exists, terminate, thread_cpu_seconds};
pub use security::{Security, SecurityLevel};
pub use store::Store;
