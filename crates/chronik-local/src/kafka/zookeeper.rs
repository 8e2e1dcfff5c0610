//! The oldest Apache Kafka that the tools support, with the ZooKeeper server that it needs.

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use chronik_security::credentials::Connector;

use super::{KafkaOptions, NamedListeners, READY_TIMEOUT, TOOL_HEAP, write};
use crate::cluster::Cluster;
use crate::error::LocalError;
use crate::foreign::maven;
use crate::node::Node;
use crate::ports::free_port;
use crate::probe::Endpoint;
use crate::process::{Launch, Process};

pub const VERSION: &str = "2.8.2";

/// Brokers that are not started yet, and their running ZooKeeper. Dropping either kills its processes.
#[derive(Debug)]
pub struct ZookeeperCluster {
    pub brokers: Cluster,
    pub zookeeper: Process,
}

impl KafkaOptions {
    /// Like [`Self::cluster`], for Kafka [`VERSION`]. Its default listener is always in plaintext.
    pub fn zookeeper_cluster(&self, nodes: usize) -> Result<ZookeeperCluster, LocalError> {
        assert!(
            self.security.is_none(),
            "only named listeners can be secured"
        );
        let dir = self.dir.join("zookeeper");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()?));
        let properties = format!(
            "dataDir={}\nclientPortAddress={}\nclientPort={}\nadmin.enableServer=false\n",
            dir.join("data").display(),
            address.ip(),
            address.port()
        );
        let class = "org.apache.zookeeper.server.ZooKeeperServerMain";
        let zookeeper = launch("zookeeper", class, &dir, &properties)?.spawn()?;

        let mut brokers = Vec::new();
        for id in 1..=nodes {
            brokers.push(self.zookeeper_broker(id, nodes, address)?);
        }
        Ok(ZookeeperCluster {
            brokers: Cluster::new(brokers),
            zookeeper,
        })
    }

    fn zookeeper_broker(
        &self,
        id: usize,
        nodes: usize,
        zookeeper: SocketAddr,
    ) -> Result<Node, LocalError> {
        let dir = self.dir.join(format!("node-{id}"));
        let data_dir = dir.join("data");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()?));
        let NamedListeners { named, environment } = self.reserve_named_listeners()?;
        let mut protocols = "PLAINTEXT:PLAINTEXT".to_owned();
        for (name, protocol) in &self.named_listeners {
            protocols.push_str(&format!(",{name}:{protocol}"));
        }

        let factor = nodes.min(3);
        let in_sync = factor.min(2);
        let mut properties = format!(
            "broker.id={id}\n\
             zookeeper.connect={zookeeper}\n\
             zookeeper.connection.timeout.ms={}\n\
             listeners=PLAINTEXT://{address}{named}\n\
             listener.security.protocol.map={protocols}\n\
             log.dirs={}\n\
             offsets.topic.replication.factor={factor}\n\
             transaction.state.log.replication.factor={factor}\n\
             transaction.state.log.min.isr={in_sync}\n",
            READY_TIMEOUT.as_millis(),
            data_dir.display()
        );
        for (key, value) in &self.settings {
            properties.push_str(&format!("{key}={value}\n"));
        }

        let mut launch = launch(&format!("kafka {id}"), "kafka.Kafka", &dir, &properties)?;
        launch.environment = environment;
        let kafka = Endpoint::new(address, &Connector::default());
        Ok(Node::new(launch, kafka, None, data_dir, READY_TIMEOUT))
    }
}

/// Writes the properties into a new directory, and returns the command line of a server that reads them.
fn launch(name: &str, class: &str, dir: &Path, properties: &str) -> Result<Launch, LocalError> {
    let class_path = maven::class_path(
        &format!("kafka-{VERSION}"),
        &[
            ("org.apache.kafka", "kafka_2.13", VERSION),
            ("org.slf4j", "slf4j-simple", "1.7.30"),
        ],
    )?;
    let file = dir.join("server.properties");
    fs::create_dir_all(dir).map_err(LocalError::file("create", dir))?;
    write(&file, properties)?;

    // These servers are never measured, so they do without the optimizing compiler and start faster.
    let flags = [
        TOOL_HEAP,
        "-XX:TieredStopAtLevel=1",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        "-Dzookeeper.jmx.log4j.disable=true",
        "-cp",
        &class_path,
        class,
    ];
    let mut args = Vec::from(flags.map(OsString::from));
    args.push(file.into());
    Ok(Launch {
        name: name.to_owned(),
        program: "java".into(),
        args,
        environment: Vec::new(),
        working_dir: dir.to_owned(),
        log: dir.join("server.log"),
    })
}
