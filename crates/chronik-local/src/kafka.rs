//! The command line of an Apache Kafka node: KRaft, broker and controller in one process, as shipped.

pub mod zookeeper;

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_security::certificate::{Validity, write_private};
use chronik_security::credentials::Connector;
use chronik_security::tls::node_name;

use crate::chronik::environment_name;
use crate::cluster::Cluster;
use crate::error::LocalError;
use crate::foreign::{maven, run};
use crate::node::Node;
use crate::ports::free_port;
use crate::probe::Endpoint;
use crate::process::Launch;
use crate::security::{Security, SecurityLevel};

/// The current release, from Maven Central.
pub const VERSION: &str = "4.3.0";

/// Allows for JVM startup on a busy two-core machine.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The name in the certificate that the nodes of a secured cluster share.
const CLUSTER_NAME: &str = "kafka";
/// `KAFKA_HEAP_OPTS` of the shipped `kafka-server-start.sh`.
const SERVER_HEAP: [&str; 2] = ["-Xmx1G", "-Xms1G"];
/// `KAFKA_HEAP_OPTS` of the shipped performance tools.
const TOOL_HEAP: &str = "-Xmx512M";
/// `KAFKA_JVM_PERFORMANCE_OPTS` of the shipped `kafka-run-class.sh`.
const PERFORMANCE: [&str; 7] = [
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-XX:MaxInlineLevel=15",
    "-Djava.awt.headless=true",
];

/// A node's listener addresses.
#[derive(Clone, Copy, Debug)]
struct Listeners {
    kafka: SocketAddr,
    controller: SocketAddr,
}

impl Listeners {
    fn free() -> Result<Self, LocalError> {
        Ok(Self {
            kafka: (Ipv4Addr::LOCALHOST, free_port()?).into(),
            controller: (Ipv4Addr::LOCALHOST, free_port()?).into(),
        })
    }
}

/// The addresses of a node's further listeners.
#[derive(Default)]
struct NamedListeners {
    /// What continues the list `listeners`.
    named: String,
    /// Kafka ignores these variables; `Node::listener` reads them.
    environment: Vec<(String, String)>,
}

/// How to start a node: a directory of its own and settings by their names in `server.properties`.
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    dir: PathBuf,
    settings: Vec<(String, String)>,
    /// Further listeners by name, each with its protocol.
    named_listeners: Vec<(String, String)>,
    security: Option<Security>,
}

impl KafkaOptions {
    /// `dir` holds configuration, data and log; it must exist and be empty.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            settings: Vec::new(),
            named_listeners: Vec::new(),
            security: None,
        }
    }

    #[must_use]
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Puts TLS on all listeners. [`SecurityLevel::Full`] adds SCRAM, and the StandardAuthorizer with the administrator
    /// as a super user.
    #[must_use]
    pub fn secured(mut self, security: &Security) -> Self {
        self.security = Some(security.clone());
        self
    }

    /// Adds a listener on a free port, which [`Node::listener`] returns. Its settings are `listener.name.NAME.KEY`.
    #[must_use]
    pub fn with_listener(mut self, name: &str, protocol: &str) -> Self {
        self.named_listeners
            .push((name.to_owned(), protocol.to_owned()));
        self
    }

    /// Formats the data directory, starts the node on free loopback ports and waits until it serves.
    pub fn start(&self) -> Result<Node, LocalError> {
        let listeners = Listeners::free()?;
        let mut node = self.node(1, &[listeners])?;
        node.start()?;
        Ok(node)
    }

    /// Creates this many formatted nodes, each broker and controller, on free loopback ports, with directories `node-1` and
    /// so on. Internal topics have as many replicas as there are nodes, up to three. None of them is started.
    pub fn cluster(&self, nodes: usize) -> Result<Cluster, LocalError> {
        let listeners = (0..nodes).map(|_| Listeners::free());
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        let node = |id: usize| {
            let mut options = self.clone();
            options.dir = self.dir.join(format!("node-{id}"));
            fs::create_dir_all(&options.dir).map_err(LocalError::file("create", &options.dir))?;
            options.node(id, &listeners)
        };
        let nodes: Result<Vec<Node>, LocalError> = (1..=listeners.len()).map(node).collect();
        Ok(Cluster::new(nodes?))
    }

    /// Creates a formatted node without starting it; `listeners` are the listeners of all nodes, this one's at `id - 1`.
    fn node(&self, id: usize, listeners: &[Listeners]) -> Result<Node, LocalError> {
        let class_path = class_path()?;
        let data_dir = self.dir.join("data");
        let properties = self.dir.join("server.properties");
        let logging = self.dir.join("log4j2.yaml");
        let NamedListeners { named, environment } = self.reserve_named_listeners()?;

        let mut settings = self.properties(id, listeners, &named, &data_dir);
        let mut connector = Connector::default();
        if let Some(security) = &self.security {
            let keystore = self.dir.join("keystore.pem");
            // Later lines win, so the caller's settings override these.
            settings.insert_str(
                0,
                &secure_node(security, &keystore, &["127.0.0.1", "localhost"])?,
            );
            connector = Connector::new(security.admin())?;
        }

        write_private(&properties, &settings.into())?;
        write(&logging, LOGGING)?;
        let full = self
            .security
            .as_ref()
            .filter(|security| security.level() == SecurityLevel::Full);
        format_storage(
            &class_path,
            &properties,
            &logging,
            listeners.len() == 1,
            full,
        )?;

        let mut args: Vec<OsString> = Vec::new();
        args.extend(SERVER_HEAP.map(OsString::from));
        args.extend(PERFORMANCE.map(OsString::from));
        args.push(logging_flag(&logging).into());
        args.extend(["-cp".into(), class_path.into(), "kafka.Kafka".into()]);
        args.push(properties.into());

        let launch = Launch {
            name: format!("kafka {id}"),
            program: "java".into(),
            args,
            environment,
            working_dir: self.dir.clone(),
            log: self.dir.join("kafka.log"),
        };
        let kafka = Endpoint::new(listeners[id - 1].kafka, &connector);
        Ok(Node::new(launch, kafka, None, data_dir, READY_TIMEOUT))
    }

    fn reserve_named_listeners(&self) -> Result<NamedListeners, LocalError> {
        let mut listeners = NamedListeners::default();
        for (name, _) in &self.named_listeners {
            let address = format!("{}:{}", Ipv4Addr::LOCALHOST, free_port()?);
            listeners.named.push_str(&format!(",{name}://{address}"));
            let variable = environment_name(&format!("listener.{name}.listen"));
            listeners.environment.push((variable, address));
        }
        Ok(listeners)
    }

    /// The values of the shipped `config/server.properties`, with ports and directory of our own. `named` continues
    /// the list of listeners.
    fn properties(
        &self,
        id: usize,
        listeners: &[Listeners],
        named: &str,
        data_dir: &Path,
    ) -> String {
        let Listeners { kafka, controller } = listeners[id - 1];
        let quorum = quorum(listeners);
        let factor = listeners.len().min(3);
        let in_sync = factor.min(2);
        let (protocol, controller_protocol) = match self.security.as_ref().map(Security::level) {
            None => ("PLAINTEXT", "PLAINTEXT"),
            Some(SecurityLevel::Tls) => ("SSL", "SSL"),
            Some(SecurityLevel::Full) => ("SASL_SSL", "SSL"),
        };
        let mut protocols = format!("CONTROLLER:{controller_protocol},{protocol}:{protocol}");
        for (name, protocol) in &self.named_listeners {
            protocols.push_str(&format!(",{name}:{protocol}"));
        }

        let mut text = format!(
            "process.roles=broker,controller\n\
             node.id={id}\n\
             {quorum}\n\
             listeners={protocol}://{kafka},CONTROLLER://{controller}{named}\n\
             inter.broker.listener.name={protocol}\n\
             advertised.listeners={protocol}://{kafka},CONTROLLER://{controller}{named}\n\
             controller.listener.names=CONTROLLER\n\
             listener.security.protocol.map={protocols}\n\
             num.network.threads=3\n\
             num.io.threads=8\n\
             socket.send.buffer.bytes=102400\n\
             socket.receive.buffer.bytes=102400\n\
             socket.request.max.bytes=104857600\n\
             log.dirs={}\n\
             num.partitions=1\n\
             num.recovery.threads.per.data.dir=2\n\
             offsets.topic.replication.factor={factor}\n\
             share.coordinator.state.topic.replication.factor={factor}\n\
             share.coordinator.state.topic.min.isr={in_sync}\n\
             transaction.state.log.replication.factor={factor}\n\
             transaction.state.log.min.isr={in_sync}\n\
             log.retention.hours=168\n\
             log.segment.bytes=1073741824\n\
             log.retention.check.interval.ms=300000\n",
            data_dir.display()
        );

        for (key, value) in &self.settings {
            text.push_str(&format!("{key}={value}\n"));
        }
        text
    }
}

/// Writes a node's keystore, and returns the properties that secure its listeners; they may contain a password.
///
/// Brokers show their certificate to controllers, and log in to each other as the administrator.
pub fn secure_node(
    security: &Security,
    keystore: &Path,
    hosts: &[&str],
) -> Result<String, LocalError> {
    let issued =
        security
            .authority()?
            .issue_node(None, CLUSTER_NAME, hosts, Validity::days(365))?;
    issued.write_keystore(keystore)?;

    let mut text = format!(
        "ssl.keystore.type=PEM\n\
         ssl.keystore.location={}\n\
         ssl.truststore.type=PEM\n\
         ssl.truststore.location={}\n\
         listener.name.controller.ssl.client.auth=required\n",
        keystore.display(),
        security.ca().display()
    );

    if security.level() == SecurityLevel::Full {
        let admin = Security::ADMIN;
        let password = security.password().expose();
        let node = node_name(None, CLUSTER_NAME);
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule required";
        text.push_str(&format!(
            "sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512\n\
             sasl.mechanism.inter.broker.protocol=SCRAM-SHA-256\n\
             listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={module} username=\"{admin}\" password=\"{password}\";\n\
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={module};\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             allow.everyone.if.no.acl.found=false\n\
             super.users=User:{admin};User:CN={admin};User:CN={node}\n"
        ));
    }

    Ok(text)
}

/// The class path of broker and tools.
pub fn class_path() -> Result<String, LocalError> {
    maven::class_path(
        &format!("kafka-{VERSION}"),
        &[
            ("org.apache.kafka", "kafka_2.13", VERSION),
            ("org.apache.kafka", "kafka-tools", VERSION),
            // Kafka ships this binding with its broker; its absence would make logging unrealistically cheap.
            ("org.apache.logging.log4j", "log4j-slf4j-impl", "2.25.4"),
        ],
    )
}

/// One of Kafka's own tools, as its shell script would start it; `dir` is for its logging configuration.
pub fn tool(dir: &Path, class: &str) -> Result<Command, LocalError> {
    let logging = dir.join("tool-log4j2.yaml");
    write(&logging, LOGGING)?;
    let mut command = Command::new("java");
    command
        .arg(TOOL_HEAP)
        .args(PERFORMANCE)
        .arg(logging_flag(&logging))
        .args(["-cp", &class_path()?, class]);
    Ok(command)
}

/// Logging configuration for Kafka and its tools: warnings, to stderr.
pub const LOGGING: &str = "\
Configuration:
  Appenders:
    Console:
      name: STDERR
      target: SYSTEM_ERR
      PatternLayout:
        pattern: \"[%d] %p %m (%c)%n\"
  Loggers:
    Root:
      level: WARN
      AppenderRef:
        - ref: STDERR
";

fn logging_flag(file: &Path) -> String {
    format!("-Dlog4j2.configurationFile={}", file.display())
}

/// Returns the controller quorum setting. A single node can be formatted as a standalone quorum; several are listed as
/// voters.
fn quorum(listeners: &[Listeners]) -> String {
    match listeners {
        [one] => format!("controller.quorum.bootstrap.servers={}", one.controller),
        several => {
            let voters = several.iter().zip(1..);
            let voters: Vec<String> = voters
                .map(|(listeners, id)| format!("{id}@{}", listeners.controller))
                .collect();
            format!("controller.quorum.voters={}", voters.join(","))
        }
    }
}

/// Formats a node's data directory, with the administrator as its first SCRAM user.
pub fn format_storage(
    class_path: &str,
    properties: &Path,
    logging: &Path,
    is_standalone: bool,
    administrator: Option<&Security>,
) -> Result<(), LocalError> {
    let mut arguments = "kafka.tools.StorageTool format".to_owned();
    if let Some(security) = administrator {
        let name = Security::ADMIN;
        let password = security.password().expose();
        for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
            arguments += &format!(" --add-scram \"{mechanism}=[name={name},password={password}]\"");
        }
    }

    // Java reads arguments from a file too, which keeps the password out of the list of processes.
    let file = properties.with_extension("arguments");
    write_private(&file, &arguments.into())?;
    let mut tool = Command::new("java");
    tool.args([&logging_flag(logging), "-cp", class_path])
        .arg(format!("@{}", file.display()));
    if is_standalone {
        tool.arg("--standalone");
    }
    tool.args(["-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c"])
        .arg(properties);
    run("kafka-storage format", &mut tool).map(drop)
}

fn write(path: &Path, text: &str) -> Result<(), LocalError> {
    fs::write(path, text).map_err(LocalError::file("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_follow_the_shipped_ones_so_that_they_win() {
        let options = KafkaOptions::new("/nowhere").with("num.partitions", "4");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let listeners = Listeners {
            kafka: address,
            controller: address,
        };
        let text = options.properties(1, &[listeners], "", Path::new("/data"));
        let shipped = text.find("num.partitions=1").unwrap();
        let ours = text.find("num.partitions=4").unwrap();
        assert!(shipped < ours);
    }
}
