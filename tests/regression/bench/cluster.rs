//! The cluster under load: one Chronik node, unless `CHRONIK_TEST_TARGET` and `CHRONIK_TEST_NODES` say otherwise.

use std::collections::BTreeMap;
use std::path::Path;

use chronik_local::Cluster;
use chronik_local::contender::{Contender, Kind};

use crate::support::{TestDir, choice, is_kafka_the_target, server, test_dir};

/// A running cluster in a folder of its own.
pub(super) struct TestCluster {
    contender: Contender,
    cluster: Cluster,
    dir: TestDir,
}

impl TestCluster {
    pub(super) fn start() -> Self {
        if is_kafka_the_target() {
            Self::start_kind(Kind::Kafka)
        } else {
            Self::start_kind(Kind::Chronik)
        }
    }

    pub(super) fn start_kind(kind: Kind) -> Self {
        let delay = match kind {
            Kind::Kafka => ("group.initial.rebalance.delay.ms", "0"),
            Kind::Chronik => ("group.initial_rebalance_delay", "0ms"),
        };
        let contender = Contender {
            kind,
            nodes: choice("CHRONIK_TEST_NODES")
                .map_or(1, |nodes| nodes.parse().expect("a number of nodes")),
        };
        let dir = test_dir();
        let settings = BTreeMap::from([(delay.0.to_owned(), delay.1.to_owned())]);
        let cluster = contender
            .start(&server(), dir.path(), &settings)
            .expect("a cluster");

        Self {
            contender,
            cluster,
            dir,
        }
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn bootstrap(&self) -> String {
        self.cluster.bootstrap()
    }

    pub(super) fn is_single_node(&self) -> bool {
        self.contender.nodes == 1
    }

    /// Pauses all nodes with SIGSTOP, to simulate an overloaded machine.
    pub(super) fn pause(&self) {
        for id in self.cluster.ids() {
            self.cluster.node(id).pause().expect("SIGSTOP arrives");
        }
    }

    pub(super) fn resume(&self) {
        for id in self.cluster.ids() {
            self.cluster.node(id).resume().expect("SIGCONT arrives");
        }
    }

    /// SIGKILL to one of the nodes.
    pub(super) fn kill_one(&mut self) {
        let node = self.cluster.node_mut(1);
        node.kill().expect("SIGKILL ends the broker");
    }

    /// Shuts down gracefully and fails on unexpected error log lines.
    pub(super) fn finish(mut self) {
        self.cluster.stop().expect("a graceful shutdown");
        if self.contender.kind == Kind::Chronik {
            let errors = self.cluster.unexpected_errors(&[]);
            assert_eq!(errors.expect("readable logs"), Vec::<String>::new());
        }
    }
}
