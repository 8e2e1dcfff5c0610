//! Third-party applications and client libraries that rely on transactions copy records exactly once, on three nodes,
//! while their transaction coordinator, a partition leader and they themselves are killed.
//!
//! With `CHRONIK_TEST_TARGET=kafka` the same tests run against three Apache Kafka brokers.
//!
//! `kafka_tools` is apart: it runs Kafka's command line tools, without faults and only against Chronik. So is `top`,
//! which looks for the client libraries in `chronikctl top`.

mod drivers;
mod harness;
mod input;
mod java;
mod jvm;
mod kafka_tools;
mod top;
