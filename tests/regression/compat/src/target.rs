//! The broker that a suite is run against.

use std::path::{Path, PathBuf};

use chronik_local::{ChronikOptions, Cluster, KafkaOptions, Node, Security, SecurityLevel};
use clap::ValueEnum;
use regression::acls::{self, ALL, CLUSTER, GROUP, Grant, TOPIC};

use super::Options;
use crate::Failure;
use xtask::step;

const MECHANISMS: &str = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";
/// In place of Kafka's `allow.everyone.if.no.acl.found`, which the suites' own brokers set.
const ALLOW_ALL: [Grant<'static>; 3] = [
    ("User:*", ALL, TOPIC, "*"),
    ("User:*", ALL, GROUP, "*"),
    ("User:*", ALL, CLUSTER, "kafka-cluster"),
];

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

/// What a case needs of the cluster, by the second word of its line in `denominator.txt`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    Default,
    /// A request for an unknown topic does not create it.
    NoAutoCreate,
    /// Plaintext, and ACLs that allow everything until the case denies something.
    Acl,
    /// TLS with an optional client certificate.
    Ssl,
    /// PLAIN and SCRAM without TLS, for a super user. There are no ACLs.
    Sasl,
}

/// A running cluster, which is killed when this is dropped.
pub(super) struct Started {
    pub(super) cluster: Cluster,
    /// Where the case connects to each node.
    pub(super) addresses: Vec<String>,
    pub(super) security: Option<Security>,
}

impl Scenario {
    pub(super) fn of(word: Option<&str>) -> Self {
        match word {
            Some("noautocreate") => Self::NoAutoCreate,
            Some("acl") => Self::Acl,
            Some("ssl") => Self::Ssl,
            Some("sasl") => Self::Sasl,
            _ => Self::Default,
        }
    }

    /// The protocol of the case's listener, if the cluster is secured.
    fn protocol(self) -> Option<&'static str> {
        match self {
            Self::Default | Self::NoAutoCreate => None,
            Self::Acl => Some("plaintext"),
            Self::Ssl => Some("ssl"),
            Self::Sasl => Some("sasl_plaintext"),
        }
    }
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

    pub(super) fn start(&self, dir: &Path, scenario: Scenario) -> Result<Started, Failure> {
        let auto_create = (scenario != Scenario::NoAutoCreate).to_string();
        let chronik = ChronikOptions::new(&self.server, dir)
            .with("topic.auto_create", &auto_create)
            .with("topic.default_partitions", "4")
            // The suites check that a topic has the replicas that they asked for.
            .with("topic.raise_replication_factor", "false")
            .with("group.initial_rebalance_delay", "0ms");

        let kafka = KafkaOptions::new(dir)
            .with("auto.create.topics.enable", &auto_create)
            .with("num.partitions", "4")
            .with("group.initial.rebalance.delay.ms", "0");
        let Some(protocol) = scenario.protocol() else {
            let cluster = self.start_target(chronik, &kafka)?;
            let addresses = nodes_of(&cluster)
                .into_iter()
                .map(Node::bootstrap)
                .collect();
            return Ok(Started {
                cluster,
                addresses,
                security: None,
            });
        };

        // The case has a listener of its own, so that the administrator can prepare the cluster on the default one.
        let security = Security::open(&dir.join("certs"), SecurityLevel::Full)?;
        let client_auth = if scenario == Scenario::Ssl {
            "optional"
        } else {
            "none"
        };
        let chronik = chronik
            .secured(&security)
            .with_listener("suite", protocol)
            .with("listener.suite.client_auth", client_auth)
            .with("listener.suite.mechanisms", MECHANISMS)
            .with("sasl.allow_plain_without_tls", "true");

        let plain = format!(
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_{}=\"{}\";",
            Security::ADMIN,
            security.password().expose()
        );
        let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
        let kafka = kafka
            .secured(&security)
            .with_listener("suite", protocol)
            .with("listener.name.suite.ssl.client.auth", "requested")
            .with("listener.name.suite.sasl.enabled.mechanisms", MECHANISMS)
            .with("listener.name.suite.plain.sasl.jaas.config", &plain)
            .with("listener.name.suite.scram-sha-256.sasl.jaas.config", scram)
            .with("listener.name.suite.scram-sha-512.sasl.jaas.config", scram);
        let cluster = self.start_target(chronik, &kafka)?;
        let nodes = nodes_of(&cluster);
        acls::replace(
            &nodes,
            if scenario == Scenario::Acl {
                &ALLOW_ALL
            } else {
                &[]
            },
        )?;

        let addresses = nodes
            .iter()
            .map(|node| node.listener("suite").to_string())
            .collect();
        Ok(Started {
            cluster,
            addresses,
            security: Some(security),
        })
    }

    fn start_target(
        &self,
        chronik: ChronikOptions,
        kafka: &KafkaOptions,
    ) -> Result<Cluster, Failure> {
        let mut cluster = match (self.target, self.count) {
            // Some suites expect the first broker to have id 0, as Kafka once numbered them.
            (Target::Chronik, 1) => return Ok(chronik.with("node.id", "0").start()?.into()),
            (Target::Kafka, 1) => return Ok(kafka.start()?.into()),
            // One suite reads from the replica in its rack, and expects these names.
            (Target::Chronik, several) => chronik
                .with_numbered("node.rack", "RACK")
                .cluster(several)?,
            (Target::Kafka, several) => kafka.cluster(several)?,
        };
        cluster.start()?;
        Ok(cluster)
    }
}

fn nodes_of(cluster: &Cluster) -> Vec<&Node> {
    cluster
        .ids()
        .into_iter()
        .map(|id| cluster.node(id))
        .collect()
}
