//! Finds the brokers of this host, and makes sure that a process is the one that the tool means.
//!
//! A port proves little: a proxy may own it, or the inventory may name the wrong host. Chronik and Kafka both keep a lock
//! file open in each data directory, next to a file with the cluster id and the node id, and that identifies them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};

use super::host::cannot;
use super::process::{list_pids, read_proc_file};
use super::protocol::{BrokerSpec, Location, ProcessId, Resolved, Supervisor};
use crate::net::list_sockets;

const IDENTITY_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
struct Identity {
    cluster_id: String,
    node_id: i32,
}

/// A running broker.
#[derive(Debug)]
pub(super) struct Broker {
    identity: Identity,
    pub(super) location: Location,
    socket_inodes: BTreeSet<u64>,
    /// Never empty. The paths are those that the broker sees; see [`Broker::resolve_path`].
    pub(super) data_dirs: Vec<PathBuf>,
}

impl Broker {
    pub(super) fn list() -> Vec<Broker> {
        list_pids()
            .into_iter()
            .filter_map(Broker::inspect)
            .collect()
    }

    pub(super) fn find(spec: &BrokerSpec) -> Result<Broker, String> {
        let node = format!("node {} of the cluster {}", spec.node_id, spec.cluster_id);
        let mut brokers = Broker::list();
        brokers.retain(|broker| broker.is_node(Some(spec.cluster_id.as_str()), spec.node_id));
        if brokers.is_empty() {
            return Err(format!(
                "no process that the agent may inspect is {node}; check that the broker runs, and `host` and `sudo` in the inventory"
            ));
        }

        let condition = if let Supervisor::Kubelet { pod_uid } = &spec.supervisor {
            // The kubelet mounts files from this directory into each container of the pod.
            let pod_dir = format!("/{pod_uid}/");
            brokers.retain(|broker| read_proc_file(broker.pid(), "mountinfo").contains(&pod_dir));
            "belong to the pod that the inventory names".to_owned()
        } else {
            brokers.retain(|broker| broker.location.ports.contains(&spec.port));
            format!("listen on its advertised port {}", spec.port)
        };

        if brokers.len() > 1 {
            return Err(format!("{} processes claim to be {node}", brokers.len()));
        }
        brokers
            .pop()
            .ok_or_else(|| format!("the process of {node} does not {condition}"))
    }

    /// Without a cluster id, the node of any cluster matches.
    pub(super) fn is_node(&self, cluster_id: Option<&str>, node_id: i32) -> bool {
        self.identity.node_id == node_id
            && cluster_id.is_none_or(|id| id == self.identity.cluster_id)
    }

    pub(super) fn pid(&self) -> u32 {
        self.location.process.pid
    }

    /// The other brokers of this host, of any cluster.
    pub(super) fn list_neighbors(&self) -> Vec<Broker> {
        let mut brokers = Broker::list();
        brokers.retain(|other| other.pid() != self.pid());
        brokers
    }

    /// Returns where the agent finds a path of the broker, which may have mounts of its own.
    pub(super) fn resolve_path(&self, path: &Path) -> PathBuf {
        resolve_path(self.pid(), path)
    }

    pub(super) fn resolve_servers(&self, addresses: &[String]) -> Result<Resolved, String> {
        let mut listeners = BTreeSet::new();
        for address in addresses {
            let found = address.to_socket_addrs();
            listeners
                .extend(found.map_err(cannot(format!("resolve {address} on the broker's host")))?);
        }

        let is_connected = list_sockets(self.pid()).iter().any(|socket| {
            self.socket_inodes.contains(&socket.inode) && listeners.contains(&socket.remote)
        });
        Ok(Resolved {
            listeners,
            is_connected,
        })
    }

    fn inspect(pid: u32) -> Option<Broker> {
        let process = ProcessId::of(pid)?;
        let mut identity = None;
        let mut data_dirs = Vec::new();
        let mut socket_inodes = BTreeSet::new();
        for entry in fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten() {
            let Ok(target) = fs::read_link(entry.path()) else {
                continue;
            };
            if let Some(inode) = parse_socket_link(&target) {
                socket_inodes.insert(inode);
            } else if let Some(found) = read_identity(pid, &target) {
                identity = Some(found);
                data_dirs.extend(target.parent().map(Path::to_owned));
            }
        }

        data_dirs.sort();
        data_dirs.dedup();
        Some(Broker {
            identity: identity?,
            location: read_location(process, &socket_inodes),
            socket_inodes,
            data_dirs,
        })
    }
}

fn resolve_path(pid: u32, path: &Path) -> PathBuf {
    Path::new(&format!("/proc/{pid}/root")).join(path.strip_prefix("/").unwrap_or(path))
}

/// Returns `None` unless the open file is the lock of a data directory.
fn read_identity(pid: u32, open_file: &Path) -> Option<Identity> {
    let name = match open_file.file_name()?.to_str()? {
        "lock" => "meta.toml",
        ".lock" => "meta.properties",
        _ => return None,
    };
    let path = resolve_path(pid, &open_file.with_file_name(name));
    if !path.is_file() {
        return None;
    }

    let mut text = String::new();
    File::open(path)
        .ok()?
        .take(IDENTITY_BYTES_MAX)
        .read_to_string(&mut text)
        .ok()?;
    parse_identity(&text)
}

/// Reads Chronik's `meta.toml` or Kafka's `meta.properties`.
fn parse_identity(text: &str) -> Option<Identity> {
    let mut cluster_id = None;
    let mut node_id = None;
    for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let value = value.trim().trim_matches('"');
        match key.trim() {
            "cluster_id" | "cluster.id" => cluster_id = Some(value.to_owned()),
            "node_id" | "node.id" | "broker.id" => node_id = value.parse().ok(),
            _ => {}
        }
    }

    Some(Identity {
        cluster_id: cluster_id?,
        node_id: node_id?,
    })
}

fn read_location(process: ProcessId, socket_inodes: &BTreeSet<u64>) -> Location {
    let mut location = Location {
        process,
        addresses: BTreeSet::new(),
        ports: BTreeSet::new(),
    };

    for socket in list_sockets(process.pid) {
        if !socket_inodes.contains(&socket.inode) {
            continue;
        }
        if socket.is_listening {
            location.ports.insert(socket.local.port());
        }
        let address = socket.local.ip();
        if !address.is_loopback() && !address.is_unspecified() {
            location.addresses.insert(address);
        }
    }
    location
}

fn parse_socket_link(target: &Path) -> Option<u64> {
    let inode = target
        .to_str()?
        .strip_prefix("socket:[")?
        .strip_suffix(']')?;
    inode.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_process_needs_the_cluster_id_the_node_id_and_the_port() {
        let dir = tempfile::tempdir().unwrap();
        let cluster_id = format!("test-{}", std::process::id());
        let properties = format!("#comment\ncluster.id={cluster_id}\nnode.id=7\n");
        fs::write(dir.path().join("meta.properties"), properties).unwrap();
        let _lock = File::create(dir.path().join(".lock")).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();

        let broker = Broker::inspect(std::process::id()).unwrap();
        assert!(broker.is_node(Some(&cluster_id), 7));
        assert!(!broker.is_node(Some(&cluster_id), 8));
        assert!(!broker.is_node(Some("another"), 7));
        assert!(
            broker
                .location
                .ports
                .contains(&listener.local_addr().unwrap().port())
        );

        let spec = BrokerSpec {
            cluster_id,
            node_id: 7,
            port: 1,
            supervisor: Supervisor::Unknown,
        };
        assert!(
            Broker::find(&spec)
                .unwrap_err()
                .contains("advertised port 1")
        );
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in ".*") {
            _ = parse_identity(&format!("node.id={text}"));
        }
    }
}
