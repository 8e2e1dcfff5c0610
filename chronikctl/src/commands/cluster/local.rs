//! The saved description of a local cluster, and which of its processes are running.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_admin::Code;
use chronik_context::{Access, LOCAL_CONTEXT};
use chronik_local::{Listeners, process_exists, terminate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::demo;
use super::ownership;
use super::secure::SecurityFiles;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone, quoted};
use crate::session::Session;

/// The directory and name of a local cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    /// Name of the cluster and of its context
    #[arg(long, value_name = "NAME", default_value = LOCAL_CONTEXT)]
    pub(super) name: String,
    /// Directory for the cluster's data, instead of the user's data folder
    #[arg(long = "data-dir", value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
}

/// A cluster on this machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct LocalCluster {
    pub(super) name: String,
    pub(super) directory: PathBuf,
    /// The value of `bootstrap.servers` for Kafka clients.
    pub(super) bootstrap: String,
    pub(super) admin: Vec<String>,
    pub(super) nodes: Vec<LocalNode>,
    /// The process that generates the sample traffic of `--demo`, while it is running.
    pub(super) demo_pid: Option<u32>,
    /// Set for a cluster that was started with `--secure`.
    pub(super) security: Option<SecurityFiles>,
}

/// One of its nodes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct LocalNode {
    pub(super) node_id: usize,
    /// None while the node is not running.
    pub(super) pid: Option<u32>,
    #[schemars(with = "String")]
    pub(super) kafka: SocketAddr,
    #[schemars(with = "String")]
    pub(super) peer: SocketAddr,
    #[schemars(with = "String")]
    pub(super) admin: SocketAddr,
    pub(super) log: PathBuf,
}

/// Longer than the server's own drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops these processes gracefully, all at once: stopped one by one, the last would look for other nodes to transfer
/// leadership to.
pub(super) fn stop(pids: &[u32]) -> Result<(), Failure> {
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let end = |pid: &u32| {
            let pid = *pid;
            // A process may have exited by itself since its pid was read.
            scope.spawn(move || match terminate(pid, STOP_TIMEOUT) {
                Err(_) if !process_exists(pid) => Ok(()),
                outcome => outcome,
            })
        };
        let ends: Vec<_> = pids.iter().map(end).collect();
        let joined = ends.into_iter().map(|end| end.join());
        joined
            .map(|end| end.expect("the waiting thread does not panic"))
            .collect()
    });

    for outcome in outcomes {
        outcome.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    }
    Ok(())
}

impl ClusterArgs {
    pub(super) fn directory(&self, session: &Session) -> PathBuf {
        self.dir
            .clone()
            .unwrap_or_else(|| session.settings.paths.clusters.join(&self.name))
    }

    /// Returns the command line that runs `verb` on this cluster.
    pub(super) fn command(&self, verb: &str) -> String {
        let mut words = vec![format!("chronikctl cluster {verb}")];
        if self.name != LOCAL_CONTEXT {
            words.push(format!("--name {}", quoted(&self.name)));
        }
        if let Some(dir) = &self.dir {
            words.push(format!("--data-dir {}", quoted(&dir.to_string_lossy())));
        }
        words.join(" ")
    }

    /// Loads the cluster in order to change it. Other commands cannot do so until the returned file is dropped.
    pub(super) fn lock_cluster(
        &self,
        session: &Session,
    ) -> Result<(LocalCluster, fs::File), Failure> {
        let lock = ownership::lock_directory(&self.cluster(session)?.directory)?;

        // The previous holder of the lock may have changed the description since it was read.
        Ok((self.cluster(session)?, lock))
    }

    /// Loads the cluster that was started in this directory.
    pub(super) fn cluster(&self, session: &Session) -> Result<LocalCluster, Failure> {
        let directory = self.directory(session);
        LocalCluster::read(&directory).ok_or_else(|| {
            let message = format!("there is no cluster in {}", directory.display());
            Failure::new(Code::NotFound, message).hint(self.command("up"))
        })
    }
}

impl LocalNode {
    /// Returns the node's data directory, next to its log file.
    pub(super) fn data(&self) -> PathBuf {
        self.log.with_file_name("data")
    }

    /// Reads the cluster id from the data directory, which has one once the node has joined its cluster.
    pub(super) fn read_cluster_id(&self) -> Option<String> {
        let text = fs::read_to_string(self.data().join("meta.toml")).ok()?;
        let identity: toml::Table = text.parse().ok()?;
        let id = identity.get("cluster_id")?.as_str()?;
        if id.is_empty() {
            return None;
        }
        Some(id.to_owned())
    }

    pub(super) fn listeners(&self) -> Listeners {
        Listeners {
            kafka: self.kafka,
            peer: self.peer,
            admin: self.admin,
        }
    }
}

impl LocalCluster {
    /// Reads the saved description, dropping the pids of processes that have exited.
    pub(super) fn read(directory: &Path) -> Option<LocalCluster> {
        let text = fs::read_to_string(file(directory)).ok()?;
        let mut cluster: LocalCluster = serde_json::from_str(&text).ok()?;

        // In a directory that was copied or moved, the saved paths and pids are those of the original.
        let original = std::mem::replace(&mut cluster.directory, fs::canonicalize(directory).ok()?);
        for node in &mut cluster.nodes {
            node.log = cluster
                .directory
                .join(node.log.strip_prefix(&original).ok()?);
            node.pid = node
                .pid
                .filter(|pid| runs_with(*pid, &[node.data().as_os_str()]));
        }
        let demo = [OsStr::new(demo::COMMAND), cluster.directory.as_os_str()];
        cluster.demo_pid = cluster.demo_pid.filter(|pid| runs_with(*pid, &demo));
        Some(cluster)
    }

    /// Reads the cluster id from the nodes' files. A response on one of their ports could be from another cluster.
    pub(super) fn read_id(&self) -> Result<String, Failure> {
        let id = self.nodes.iter().find_map(LocalNode::read_cluster_id);
        id.ok_or_else(|| {
            let message = format!(
                "no node in {} has joined a cluster",
                self.directory.display()
            );
            Failure::new(Code::NotFound, message)
        })
    }

    /// How its administrator connects.
    pub(super) fn access(&self) -> Access {
        self.security
            .as_ref()
            .map(SecurityFiles::access)
            .unwrap_or_default()
    }

    /// Returns the pids of the running nodes.
    pub(super) fn node_pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.pid).collect()
    }

    /// Stops all processes. The sample traffic goes first, so that its consumers can leave their groups.
    pub(super) fn stop_all(&mut self) -> Result<(), Failure> {
        let demo = stop(self.demo_pid.take().as_slice());
        stop(&self.node_pids())?;
        for node in &mut self.nodes {
            node.pid = None;
            ownership::check_no_server(&node.data())?;
        }
        demo
    }

    /// Replaces the saved description in one step. The sample traffic and other commands read it at any time, and would
    /// take a half-written file to mean that there is no cluster.
    pub(super) fn write(&self) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self).expect("a cluster serializes to JSON");
        let path = file(&self.directory);
        let draft = path.with_extension(format!("{}.tmp", std::process::id()));

        let written = fs::write(&draft, text).and_then(|()| fs::rename(&draft, &path));
        written.map_err(|error| {
            _ = fs::remove_file(&draft);
            let message = format!("cannot write {}: {error}", path.display());
            Failure::new(Code::Internal, message)
        })
    }

    pub(super) fn report(&self) -> Report {
        let columns = [
            Column::number("node"),
            Column::text("state"),
            Column::text("kafka"),
            Column::text("admin"),
            Column::text("peer").wide(),
            Column::text("log"),
        ];
        let mut table = Table::new(&columns);

        for node in &self.nodes {
            let state = match node.pid {
                Some(pid) => Cell::toned(Tone::Good, format!("running, pid {pid}")),
                None => Cell::toned(Tone::Dim, "stopped"),
            };
            table.row(vec![
                node.node_id.into(),
                state,
                node.kafka.into(),
                node.admin.into(),
                node.peer.into(),
                node.log.display().into(),
            ]);
        }

        let mut report = Report::of("LocalCluster", "", self);
        report.tables.push(table);
        report
    }
}

/// The path of the saved description.
pub(super) fn file(directory: &Path) -> PathBuf {
    directory.join("cluster.json")
}

/// After a reboot the pid may belong to another process, and a binary may have any name, so a process is recognized by
/// its arguments, which include its directory.
fn runs_with(pid: u32, arguments: &[&OsStr]) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let is_there = |argument: &&OsStr| {
        let mut words = line.split(|byte| *byte == 0);
        words.any(|word| word == argument.as_encoded_bytes())
    };
    arguments.iter().all(is_there) && process_exists(pid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_keeps_the_whole_description_while_it_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = LocalCluster {
            directory: dir.path().to_owned(),
            ..LocalCluster::default()
        };
        assert!(cluster.write().is_ok());
        let reader = fs::File::open(file(dir.path())).unwrap();

        cluster.demo_pid = Some(1);
        assert!(cluster.write().is_ok());

        let seen: LocalCluster = serde_json::from_reader(reader).unwrap();
        assert_eq!(seen.demo_pid, None);
    }
}
