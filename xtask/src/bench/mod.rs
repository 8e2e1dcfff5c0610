//! Benchmarks against a reference system on the same disk.

mod builds;
mod ceiling;
mod cell;
mod clients;
mod cluster;
mod ctl;
mod failover;
mod loader;
mod peer;
mod rounds;
mod single;
mod soak;
mod starts;
mod store;
mod table;
mod tools;
mod topics;
mod verdict;
mod verdicts;
mod wal;

use clap::{Args, Subcommand};

use crate::Outcome;

#[derive(Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Subcommand)]
enum Bench {
    /// Compare the write-ahead log with a plain buffered append
    Wal(wal::Options),
    /// Compare the cost of server builds or settings
    Builds(builds::Options),
    /// Compare three nodes with three nodes of Apache Kafka, driven by Kafka's own tools and by chronik-bench
    Cluster(cluster::Options),
    /// Measure chronikctl: response time with many partitions, startup time, and binary size
    Ctl(ctl::Options),
    /// Compare the generator's cost per message in chronik-bench and Kafka's producer-performance
    Clients(clients::Options),
    /// Measure how long writes stop when a leader is lost, compared with Apache Kafka
    Failover(failover::Options),
    /// Measure the connections between nodes, with requests alongside bulk traffic
    Peer(peer::Options),
    /// Compare one node with one node of Apache Kafka, driven by Kafka's own tools
    Single(single::Options),
    /// Run chronik-bench's soak for half an hour with a kill, a resume and an injected memory leak
    Soak(soak::Options),
    /// Start three nodes at once, in every order, with and without data
    Starts(starts::Options),
    /// Measure topic creation time and the cost of many idle partitions
    Topics(topics::Options),
    /// Check that chronik-bench distinguishes identical builds from an injected slowdown
    Verdicts(verdicts::Options),
}

pub(crate) fn run(options: &Options) -> Outcome {
    match &options.bench {
        Bench::Wal(options) => wal::run(options),
        Bench::Builds(options) => builds::run(options),
        Bench::Cluster(options) => cluster::run(options),
        Bench::Ctl(options) => ctl::run(options),
        Bench::Clients(options) => clients::run(options),
        Bench::Failover(options) => failover::run(options),
        Bench::Peer(options) => peer::run(options),
        Bench::Single(options) => single::run(options),
        Bench::Soak(options) => soak::run(options),
        Bench::Starts(options) => starts::run(options),
        Bench::Topics(options) => topics::run(options),
        Bench::Verdicts(options) => verdicts::run(options),
    }
}
