//! The broker that a suite is run against.

use std::path::{Path, PathBuf};

use chronik_local::{ChronikOptions, Cluster, KafkaOptions};
use clap::ValueEnum;

use super::Options;
use crate::Failure;
use xtask::step;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Target {
    Chronik,
    Kafka,
}

/// Starts fresh clusters of one kind.
pub(super) struct Nodes {
    target: Target,
    count: usize,
    server: PathBuf,
}

/// Whether a request for an unknown topic creates it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AutoCreate {
    On,
    Off,
}

impl Nodes {
    pub(super) fn new(options: &Options) -> Result<Self, Failure> {
        let server = match (options.target, &options.server) {
            (Target::Kafka, _) => PathBuf::new(),
            (Target::Chronik, named) => step::server(named.as_deref())?,
        };
        Ok(Self {
            target: options.target,
            count: options.nodes,
            server,
        })
    }

    pub(super) fn start(&self, dir: &Path, auto_create: AutoCreate) -> Result<Cluster, Failure> {
        let auto_create = match auto_create {
            AutoCreate::On => "true",
            AutoCreate::Off => "false",
        };
        let chronik = || {
            ChronikOptions::new(&self.server, dir)
                .with("topic.auto_create", auto_create)
                .with("topic.default_partitions", "4")
                // The suites check that a topic has the replicas that they asked for.
                .with("topic.raise_replication_factor", "false")
                .with("group.initial_rebalance_delay", "0ms")
        };
        let kafka = || {
            KafkaOptions::new(dir)
                .with("auto.create.topics.enable", auto_create)
                .with("num.partitions", "4")
                .with("group.initial.rebalance.delay.ms", "0")
        };
        let mut cluster = match (self.target, self.count) {
            // Some suites expect the first broker to have id 0, as Kafka once numbered them.
            (Target::Chronik, 1) => return Ok(chronik().with("node.id", "0").start()?.into()),
            (Target::Kafka, 1) => return Ok(kafka().start()?.into()),
            // One suite reads from the replica in its rack, and expects these names.
            (Target::Chronik, several) => chronik()
                .with_numbered("node.rack", "RACK")
                .cluster(several)?,
            (Target::Kafka, several) => kafka().cluster(several)?,
        };
        cluster.start()?;
        Ok(cluster)
    }
}
