//! The command line of a Chronik node.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_security::credentials::{Connector, Credentials};

use crate::cluster::Cluster;
use crate::config::{local_sizes, test_shards};
use crate::error::LocalError;
use crate::node::Node;
use crate::ports::free_port;
use crate::probe::Endpoint;
use crate::process::Launch;
use crate::security::Security;

/// The slowest startup to allow for is recovery of a full disk on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A node's listener addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listeners {
    pub kafka: SocketAddr,
    pub peer: SocketAddr,
    pub admin: SocketAddr,
}

/// How to start a node: a binary, a directory of its own, and settings by their configuration keys.
#[derive(Clone, Debug)]
pub struct ChronikOptions {
    program: PathBuf,
    dir: PathBuf,
    settings: Vec<(String, String)>,
    /// Keys that differ between the nodes of a cluster, each with the prefix that precedes the node id.
    numbered: Vec<(String, String)>,
    /// The named Kafka listeners that get a free port.
    named_listeners: Vec<String>,
    security: Option<Security>,
}

impl Listeners {
    /// Picks loopback ports that are currently free.
    pub fn free() -> Result<Self, LocalError> {
        Ok(Self {
            kafka: loopback(free_port()?),
            peer: loopback(free_port()?),
            admin: loopback(free_port()?),
        })
    }

    /// All three, in the order kafka, peer, admin.
    pub fn all(&self) -> [SocketAddr; 3] {
        [self.kafka, self.peer, self.admin]
    }
}

impl ChronikOptions {
    /// Options for a test: automatic rebalancing does not compete with its operations, however slow the machine is. `dir`
    /// holds the data directory and the log file; it must exist. `CHRONIK_TEST_SHARDS` sets `node.shards`.
    pub fn new(program: impl Into<PathBuf>, dir: impl Into<PathBuf>) -> Self {
        let options = Self::with_server_defaults(program, dir).with("rebalance.interval", "1d");
        match test_shards() {
            Some(shards) => options.with("node.shards", &shards),
            None => options,
        }
    }

    /// As [`Self::new`], with no setting changed but the sizes of the tail cache, of the request budget and of segments, whose
    /// defaults suit a node that has its machine to itself.
    pub fn with_server_defaults(program: impl Into<PathBuf>, dir: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            dir: dir.into(),
            settings: local_sizes(),
            numbered: Vec::new(),
            named_listeners: Vec::new(),
            security: None,
        }
    }

    /// Sets a key of the configuration, for example `group.initial_rebalance_delay`.
    #[must_use]
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Sets a key on each node of a cluster to this prefix followed by the node id.
    #[must_use]
    pub fn with_numbered(mut self, key: &str, prefix: &str) -> Self {
        self.numbered.push((key.to_owned(), prefix.to_owned()));
        self
    }

    /// Secures all ports, and issues each node a certificate for its addresses. Other settings override these.
    #[must_use]
    pub fn secured(mut self, security: &Security) -> Self {
        self.security = Some(security.clone());
        self
    }

    /// Adds a Kafka listener on a free port, which [`Node::listener`] returns. Its other keys are `listener.NAME.KEY`.
    #[must_use]
    pub fn with_listener(mut self, name: &str, protocol: &str) -> Self {
        self.named_listeners.push(name.to_owned());
        self.with(&format!("listener.{name}.protocol"), protocol)
    }

    /// Starts the node on free loopback ports and waits until it is ready.
    pub fn start(&self) -> Result<Node, LocalError> {
        let listeners = Listeners::free()?;
        let mut node = self.node(self.launch(listeners)?, listeners)?;
        node.start()?;
        Ok(node)
    }

    /// Creates this many nodes on free loopback ports, with directories `node-1`, `node-2` and so on. None of them is
    /// started.
    pub fn cluster(&self, nodes: usize) -> Result<Cluster, LocalError> {
        let listeners: Result<Vec<Listeners>, LocalError> =
            (0..nodes).map(|_| Listeners::free()).collect();
        self.cluster_at(&listeners?)
    }

    /// Creates a node for each set of listeners, with directories `node-1`, `node-2` and so on. None of them is started.
    pub fn cluster_at(&self, listeners: &[Listeners]) -> Result<Cluster, LocalError> {
        self.cluster_of(listeners, listeners.len())
    }

    /// Like [`Self::cluster_at`], with settings for each node id that override all others, `cluster.peers` included.
    pub fn cluster_with_settings(
        &self,
        listeners: &[Listeners],
        settings_of: impl Fn(usize) -> Vec<(&'static str, String)>,
    ) -> Result<Cluster, LocalError> {
        let mut launches = self.launches(listeners)?;
        for (launch, id) in launches.iter_mut().zip(1..) {
            let settings = settings_of(id).into_iter();
            let variables = settings.map(|(key, value)| (environment_name(key), value));
            launch.environment.extend(variables);
        }
        self.assemble(launches, listeners)
    }

    fn cluster_of(
        &self,
        listeners: &[Listeners],
        initial_nodes: usize,
    ) -> Result<Cluster, LocalError> {
        self.assemble(self.launches_of(listeners, initial_nodes)?, listeners)
    }

    /// Creates a cluster bootstrapped by `initial_nodes` nodes, plus nodes that may join later and are not in the initial
    /// nodes' peer list.
    pub fn cluster_with_joiners(
        &self,
        initial_nodes: usize,
        joiners: usize,
    ) -> Result<Cluster, LocalError> {
        let listeners: Result<Vec<Listeners>, LocalError> = (0..initial_nodes + joiners)
            .map(|_| Listeners::free())
            .collect();
        self.cluster_of(&listeners?, initial_nodes)
    }

    /// Returns the command lines of a cluster, for nodes that outlive the program that starts them. Creates their
    /// directories.
    pub fn launches(&self, listeners: &[Listeners]) -> Result<Vec<Launch>, LocalError> {
        self.launches_of(listeners, listeners.len())
    }

    fn launches_of(
        &self,
        listeners: &[Listeners],
        initial_nodes: usize,
    ) -> Result<Vec<Launch>, LocalError> {
        let named = |id: usize| format!("{id}@{}", listeners[id - 1].peer);
        let peers_of = |id: usize| {
            let joiners = (id > initial_nodes).then_some(id);
            let ids = (1..=initial_nodes).chain(joiners);
            ids.map(named).collect::<Vec<_>>().join(",")
        };
        let launch = |(listeners, id): (&Listeners, usize)| {
            let mut options = self.clone();
            options.dir = self.dir.join(format!("node-{id}"));
            fs::create_dir_all(&options.dir).map_err(LocalError::file("create", &options.dir))?;
            for (key, prefix) in &self.numbered {
                options = options.with(key, &format!("{prefix}{id}"));
            }
            let options = options
                .with("node.id", &id.to_string())
                .with("cluster.peers", &peers_of(id));
            let mut launch = options.launch(*listeners)?;
            launch.name = format!("chronik-server {id}");
            Ok(launch)
        };
        listeners.iter().zip(1..).map(launch).collect()
    }

    /// The command line alone, for a node that outlives the program that starts it.
    pub fn launch(&self, listeners: Listeners) -> Result<Launch, LocalError> {
        if !self.program.is_file() {
            return Err(LocalError::NotBuilt {
                program: self.program.clone(),
                next_step: "cargo build -p chronik-server",
            });
        }

        let flag = |name: &str, value: String| [name.into(), value.into()];
        let data_dir = self.dir.join("data");
        let args = [
            flag("--kafka-listen", listeners.kafka.to_string()),
            flag("--peer-listen", listeners.peer.to_string()),
            flag("--admin-listen", listeners.admin.to_string()),
            flag("--node-data-dir", data_dir.display().to_string()),
        ];

        let mut environment = self.security_environment(listeners)?;
        for name in &self.named_listeners {
            let address = SocketAddr::new(listeners.kafka.ip(), free_port()?);
            environment.push((
                environment_name(&format!("listener.{name}.listen")),
                address.to_string(),
            ));
        }

        let settings = self.settings.iter();
        environment.extend(settings.map(|(key, value)| (environment_name(key), value.clone())));
        Ok(Launch {
            name: "chronik-server".into(),
            program: self.program.clone(),
            args: args.into_iter().flatten().collect(),
            environment,
            working_dir: self.dir.clone(),
            log: log_path(&self.dir),
        })
    }

    /// Issues the node's certificate, if it is secured.
    fn security_environment(
        &self,
        listeners: Listeners,
    ) -> Result<Vec<(String, String)>, LocalError> {
        let Some(security) = &self.security else {
            return Ok(Vec::new());
        };

        let id = self
            .setting("node.id")
            .and_then(|id| id.parse().ok())
            .unwrap_or(1);
        let addresses = listeners.all().map(|address| address.ip().to_string());
        let advertised = self
            .settings
            .iter()
            .filter(|(key, _)| key.ends_with(".advertised"));
        let mut hosts = vec!["localhost"];
        hosts.extend(addresses.iter().map(String::as_str));
        hosts.extend(advertised.filter_map(|(_, address)| Some(address.rsplit_once(':')?.0)));
        security.ensure_node(
            id,
            self.setting("cluster.name").unwrap_or("default"),
            &hosts,
        )?;

        let settings = security.chronik_settings(id).into_iter();
        Ok(settings
            .map(|(key, value)| (environment_name(key), value))
            .collect())
    }

    fn setting(&self, key: &str) -> Option<&str> {
        let (_, value) = self.settings.iter().rfind(|(known, _)| known == key)?;
        Some(value)
    }

    fn assemble(
        &self,
        launches: Vec<Launch>,
        listeners: &[Listeners],
    ) -> Result<Cluster, LocalError> {
        let nodes = launches.into_iter().zip(listeners);
        let nodes = nodes.map(|(launch, listeners)| self.node(launch, *listeners));
        Ok(Cluster::new(nodes.collect::<Result<_, _>>()?))
    }

    /// A node that is probed with as much of the administrator's credentials as its ports take.
    fn node(&self, launch: Launch, listeners: Listeners) -> Result<Node, LocalError> {
        let all = self
            .security
            .as_ref()
            .map(Security::admin)
            .unwrap_or_default();
        let protocol = self.setting("kafka.protocol").unwrap_or(all.protocol());
        let tls = if protocol.ends_with("ssl") {
            all.tls.clone()
        } else {
            None
        };
        let sasl = if protocol.starts_with("sasl") {
            all.sasl
        } else {
            None
        };
        let kafka = Connector::new(Credentials { tls, sasl })?;

        // Unlike the password, the certificate works without a quorum.
        let tls = if self.setting("admin.tls") == Some("off") {
            None
        } else {
            all.tls
        };
        let admin = Connector::new(Credentials { tls, sasl: None })?;
        let kafka = Endpoint::new(listeners.kafka, &kafka);
        let admin = Endpoint::new(listeners.admin, &admin);
        let data_dir = launch.working_dir.join("data");

        Ok(Node::new(
            launch,
            kafka,
            Some(admin),
            data_dir,
            READY_TIMEOUT,
        ))
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn log_path(dir: &Path) -> PathBuf {
    dir.join("chronik-server.log")
}

/// `raft.election_ticks` is `CHRONIK_RAFT_ELECTION_TICKS`.
pub(crate) fn environment_name(key: &str) -> String {
    format!("CHRONIK_{}", key.replace('.', "_").to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_map_to_their_documented_variables() {
        assert_eq!(
            environment_name("group.initial_rebalance_delay"),
            "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY"
        );
    }

    #[test]
    fn a_missing_binary_names_the_command_that_builds_it() {
        let dir = tempfile::tempdir().unwrap();
        let failed = ChronikOptions::new("/nowhere/chronik-server", dir.path()).start();
        let message = failed.unwrap_err().to_string();
        assert!(message.contains("cargo build -p chronik-server"));
    }
}
