//! The cluster under test: real processes, each on a host and, where a scenario asks for it, a disk of its own.

pub(crate) mod admin;
mod attach;
mod chronik;
mod formation;
mod health;
mod inventory;
mod kafka;
mod mutant;
mod node;
mod secrets;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_check::Contract;
use chronik_local::{LocalError, free_port};
use chronik_security::credentials::Connector;
use serde::{Deserialize, Serialize};

pub(crate) use attach::{AttachError, Attachment, Member, log_in, read_context};
pub(crate) use formation::configure_join;
pub(crate) use health::HealthSource;
pub(crate) use inventory::{HostSettings, Inventory, Kubernetes};
pub(crate) use kafka::NO_DNS;
pub(crate) use mutant::{Mutant, exec_mutant};
pub(crate) use node::Node;
pub(crate) use secrets::{Secrets, valid_for_years};

use self::admin::AdminEndpoint;
use crate::contain::enter::{DISKS, SECRETS};
use crate::disk::Layers;
use crate::kafka::{Endpoint, User};
use crate::net::address_of;
use crate::scenario::{ClusterSpec, NodeIds};

/// The file next to a node's data directory that holds its clock offset.
pub(crate) const CLOCK_OFFSET: &str = "clock-offset";
/// The file next to it that names the stage of a move at which the node stops.
pub(crate) const STAGE_FILE: &str = "stage";
/// Part of the startup message of a server built with fault injection.
const CHAOS_BUILD_MARKER: &str = "this build has fault injection enabled";
/// Environment variable that gives such a server the path of the clock offset file.
const CLOCK_OFFSET_VARIABLE: &str = "CHRONIK_CLOCK_OFFSET_FILE";
/// The same for the stage file.
const STAGE_VARIABLE: &str = "CHRONIK_CHAOS_STAGE_FILE";

/// Size of a node's dedicated disk: enough for a few small segments and their preallocated spares.
pub(crate) const DISK_BYTES: u64 = 768 << 20;

/// The system under test.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TargetKind {
    /// `chronik-server`, by its path.
    Chronik { server: PathBuf },
    /// Apache Kafka as shipped, by its class path.
    Kafka { class_path: String },
    /// A deployed cluster.
    Attached(Box<Attachment>),
}

/// The name of a target that the tool did not start.
pub(crate) const ATTACHED: &str = "attached";

impl TargetKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            TargetKind::Chronik { .. } => "chronik",
            TargetKind::Kafka { .. } => "kafka",
            TargetKind::Attached(_) => ATTACHED,
        }
    }

    pub(crate) fn attachment(&self) -> Option<&Attachment> {
        match self {
            TargetKind::Attached(attachment) => Some(attachment),
            TargetKind::Chronik { .. } | TargetKind::Kafka { .. } => None,
        }
    }

    /// Whether this tool starts Chronik nodes, and so has their files and logs.
    pub(crate) fn is_chronik(&self) -> bool {
        matches!(self, TargetKind::Chronik { .. })
    }

    /// Whether nodes have clock offsets and fail points: the binary of a fault-injection build contains a marker string.
    pub(crate) fn has_fault_injection(&self) -> bool {
        let TargetKind::Chronik { server } = self else {
            return false;
        };
        let program = fs::read(server).unwrap_or_default();
        let marker = CHAOS_BUILD_MARKER.as_bytes();
        program.windows(marker.len()).any(|part| part == marker)
    }

    pub(crate) fn contract(&self) -> Contract {
        match self {
            TargetKind::Chronik { .. } => Contract::Chronik,
            TargetKind::Attached(attachment) if attachment.is_chronik => Contract::Chronik,
            // Other implementations of the protocol give weaker guarantees.
            TargetKind::Kafka { .. } | TargetKind::Attached(_) => Contract::Kafka,
        }
    }

    /// Whether clients can read from any replica, so that all replicas can be compared.
    pub(crate) fn followers_serve(&self) -> bool {
        self.contract() == Contract::Chronik
    }

    /// Maximum time from process start to its first response.
    pub(crate) fn startup_timeout(&self) -> Duration {
        match self {
            TargetKind::Chronik { .. } => Duration::from_secs(60),
            // A JVM on a busy machine.
            TargetKind::Kafka { .. } | TargetKind::Attached(_) => Duration::from_secs(120),
        }
    }
}

/// Where a node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) kafka: SocketAddr,
    /// The listener for other nodes; Kafka uses it for its controllers.
    pub(crate) peer: SocketAddr,
    pub(crate) admin: SocketAddr,
}

/// Where nodes listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodePlacement {
    /// Each on a host of its own.
    Hosts,
    /// All on one private host.
    OneHost,
    /// On this machine's own network, shared with other programs.
    Outside,
}

/// What nodes get besides a directory and addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeFeatures {
    /// File systems of their own, of this size.
    pub(crate) disk_bytes: Option<u64>,
    /// Their own clock offsets, which only a fault-injection build of the server honours.
    pub(crate) has_clocks: bool,
    /// Fail points in their moves to cold files, which only such a build has.
    pub(crate) has_stages: bool,
    pub(crate) mutant: Option<Mutant>,
}

/// All nodes of a run, numbered from 1.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) kind: TargetKind,
    pub(crate) nodes: Vec<Node>,
    /// Only if this tool has secured the cluster.
    pub(crate) secrets: Option<Secrets>,
    /// The user that creates topics and injects faults.
    pub(crate) operator: User,
    /// The user that produces and consumes.
    pub(crate) workload: User,
    /// Some admin ports of a deployed Chronik cluster, if they can be reached.
    attached_health: HealthSource,
    mutant: Option<Mutant>,
}

/// Why the cluster under test could not be set up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TargetError {
    #[error("cannot create {path}")]
    Dir {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "cannot create a file system for node {node}; `chronik-chaos doctor` shows what is missing"
    )]
    Disk {
        node: u32,
        #[source]
        source: io::Error,
    },
    #[error("the bug cannot be planted")]
    Mutant(#[source] io::Error),
    #[error(
        "node {node} did not enable the mutant `{mutant}`; build the server with `cargo build --profile chaos -p chronik-server --features chaos` and pass it with --server"
    )]
    NoMutant { node: u32, mutant: Mutant },
    #[error(transparent)]
    Local(#[from] LocalError),
}

impl Target {
    /// The nodes of a deployed cluster, still without their agents.
    pub(crate) fn attach(
        attachment: &Attachment,
        user: User,
        health: HealthSource,
    ) -> Result<Target, AttachError> {
        Ok(Target {
            kind: TargetKind::Attached(Box::new(attachment.clone())),
            nodes: attachment.nodes(&user)?,
            secrets: None,
            operator: user.clone(),
            workload: user,
            attached_health: health,
            mutant: None,
        })
    }

    /// Prepares all nodes without starting one.
    pub(crate) fn prepare(
        kind: TargetKind,
        cluster: &ClusterSpec,
        run_dir: &Path,
        placement: NodePlacement,
        features: NodeFeatures,
    ) -> Result<Target, TargetError> {
        let addresses = (1..=cluster.hosts())
            .map(|node| placement.addresses(node))
            .collect::<Result<Vec<Addresses>, LocalError>>()?;
        let secrets = if cluster.secure {
            Some(Secrets::create(&run_dir.join(SECRETS), cluster)?)
        } else {
            None
        };
        let security = secrets.as_ref().map(Secrets::security);
        let (operator, workload, admin) = match &secrets {
            Some(secrets) => (
                secrets.operator()?,
                secrets.new_workload_user()?,
                secrets.admin_connector()?,
            ),
            None => (User::default(), User::default(), Connector::default()),
        };

        let mut nodes = Vec::new();
        for number in 1..=cluster.hosts() {
            let dir = run_dir.join("nodes").join(number.to_string());
            fs::create_dir_all(&dir).map_err(|source| TargetError::Dir {
                path: dir.clone(),
                source,
            })?;

            let disk = features
                .disk_bytes
                .map(|bytes| disk_of(number, run_dir, &dir, bytes))
                .transpose()?;
            let own = addresses[number as usize - 1];
            let launch = match &kind {
                TargetKind::Chronik { server } => {
                    if let Some(secrets) = &secrets {
                        secrets.issue_node(number, own.kafka.ip(), valid_for_years(1))?;
                    }
                    chronik::launch(server, &dir, number, &addresses, cluster, security)?
                }
                TargetKind::Attached(_) => {
                    unreachable!("only the safety review attaches a cluster")
                }
                TargetKind::Kafka { class_path } => {
                    kafka::launch(class_path, &dir, number, &addresses, cluster, security)?
                }
            };

            if let Some(disk) = &disk {
                disk.sync_layers().map_err(|source| TargetError::Disk {
                    node: number,
                    source,
                })?;
            }

            let mut launch = match features.mutant {
                Some(mutant) => mutant.plant(launch).map_err(TargetError::Mutant)?,
                None => launch,
            };
            for (is_wanted, variable, file) in [
                (features.has_clocks, CLOCK_OFFSET_VARIABLE, CLOCK_OFFSET),
                (features.has_stages, STAGE_VARIABLE, STAGE_FILE),
            ] {
                if is_wanted {
                    let path = dir.join(file).display().to_string();
                    launch.environment.push((variable.to_owned(), path));
                }
            }

            let mut node = Node::managed(number, launch, own, (&operator, &admin), disk);
            if let Some(formation) = cluster.formation {
                formation::configure_first_start(&mut node, formation, cluster.nodes);
            }
            if number > cluster.nodes {
                node.hold();
            }
            nodes.push(node);
        }

        Ok(Target {
            kind,
            nodes,
            secrets,
            operator,
            workload,
            attached_health: HealthSource::default(),
            mutant: features.mutant,
        })
    }

    pub(crate) fn node(&mut self, number: u32) -> &mut Node {
        &mut self.nodes[number as usize - 1]
    }

    pub(crate) fn ids(&self) -> NodeIds {
        NodeIds::new(self.nodes.iter().map(|node| node.id).collect())
    }

    /// Checks that every running node has the intended planted bug.
    pub(crate) fn check_mutant(&self) -> Result<(), TargetError> {
        let Some(mutant) = self.mutant else {
            return Ok(());
        };

        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let is_confirmed = node.log().map(|log| mutant.is_confirmed(log));
            if !is_confirmed
                .unwrap_or(Ok(false))
                .map_err(TargetError::Mutant)?
            {
                return Err(TargetError::NoMutant {
                    node: node.number,
                    mutant,
                });
            }
        }

        Ok(())
    }

    /// The Kafka listeners, for the operator.
    pub(crate) fn bootstrap(&self) -> Vec<Endpoint> {
        self.nodes
            .iter()
            .map(|node| node.endpoint.clone())
            .collect()
    }

    pub(crate) fn workload_bootstrap(&self) -> Vec<Endpoint> {
        let nodes = self.nodes.iter();
        nodes
            .map(|node| self.workload.at(&node.endpoint.address))
            .collect()
    }

    pub(crate) fn health_source(&self) -> HealthSource {
        if self.kind.attachment().is_some() {
            return self.attached_health.clone();
        }
        HealthSource::new(self.admin_endpoints(), None)
    }

    /// The admin ports of the Chronik nodes that this tool has started.
    pub(crate) fn admin_endpoints(&self) -> Vec<AdminEndpoint> {
        if !self.kind.is_chronik() {
            return Vec::new();
        }
        self.nodes.iter().map(|node| node.admin.clone()).collect()
    }
}

impl NodePlacement {
    fn addresses(self, node: u32) -> Result<Addresses, LocalError> {
        let ip = match self {
            NodePlacement::Hosts => address_of(node),
            NodePlacement::OneHost | NodePlacement::Outside => Ipv4Addr::LOCALHOST,
        };
        let address = |port: u16| -> Result<SocketAddr, LocalError> {
            let port = match self {
                NodePlacement::Hosts => port,
                // On one host ports tell the nodes apart.
                NodePlacement::OneHost => {
                    port + u16::try_from(node).expect("a cluster has few nodes")
                }
                NodePlacement::Outside => free_port()?,
            };
            Ok(SocketAddr::from((ip, port)))
        };

        Ok(Addresses {
            kafka: address(9_092)?,
            peer: address(9_192)?,
            admin: address(9_292)?,
        })
    }
}

fn disk_of(
    number: u32,
    run_dir: &Path,
    node_dir: &Path,
    bytes: u64,
) -> Result<Layers, TargetError> {
    let dir = run_dir.join(DISKS).join(number.to_string());
    fs::create_dir_all(&dir).map_err(|source| TargetError::Dir {
        path: dir.clone(),
        source,
    })?;
    Layers::build(&dir, &node_dir.join("data"), bytes).map_err(|source| TargetError::Disk {
        node: number,
        source,
    })
}
