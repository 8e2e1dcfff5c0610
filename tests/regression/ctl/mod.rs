//! The operator CLI against real clusters: its output, its effects, and its exit codes.

mod backup;
mod bucket;
mod contract;
mod dashboard;
mod disk;
mod doctor;
mod explain;
mod group_lag;
mod growth;
mod http_api;
mod lifecycle;
mod local;
mod migrate;
mod operations;
mod output;
mod raft;
mod reassignments;
mod records;
mod recovery;
mod rolling_restart;
mod round_trip;
mod snapshots;
mod transactions;
mod zones;

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use chronik_local::{Cluster, wait};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{TestDir, chronikctl, server, test_dir, tolerant_options};

pub(crate) use local::PORTS as LOCAL_PORTS;
pub(crate) use migrate::add_source;

const ALL: [usize; 3] = [1, 2, 3];
/// Upper bound for any run of the tool, even one that waits for something on a busy machine.
const RUN_BOUND: Duration = Duration::from_secs(120);
/// Upper bound for a leader change, even on a busy machine.
const CHANGE_BOUND: Duration = Duration::from_secs(60);

/// Three nodes and the tool, with a directory for the files that the tool writes.
struct Three {
    cluster: Cluster,
    dir: TestDir,
}

/// The tool's output and exit code.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    took: Duration,
}

impl Three {
    fn start() -> Three {
        Three::with_later(0)
    }

    /// Starts three nodes, and reserves addresses for others that may join.
    fn with_later(later: usize) -> Three {
        let dir = test_dir();
        let cluster = tolerant_options(&dir)
            .with("group.initial_rebalance_delay", "0ms")
            .with("topic.raise_replication_factor", "false")
            .cluster_with_joiners(ALL.len(), later);
        Three::of(cluster.expect("three nodes"), dir)
    }

    /// Starts the first three nodes of a cluster.
    fn of(cluster: Cluster, dir: TestDir) -> Three {
        let mut three = Three { cluster, dir };
        three.cluster.spawn(&ALL).expect("three processes");
        three.cluster.await_ready(&ALL).expect("three ready nodes");
        three
    }

    /// Starts a cluster with a topic whose one partition has three replicas and a leader.
    fn with_topic(name: &str) -> Three {
        let three = Three::start();
        three.create_topic(name);
        three
    }

    fn create_topic(&self, name: &str) {
        let created = self.run(&["topic", "create", name, "-p", "1", "-r", "3", "--yes"]);
        assert_eq!(created.code, 0, "{created:?}");
        let settled = self.cluster.await_preferred_leaders(&ALL, name);
        settled.expect("stable leaders");
    }

    /// Runs the tool against the first running node, so that successive calls use the same node and see their earlier
    /// results.
    fn run(&self, arguments: &[&str]) -> Ended {
        let running = ALL
            .into_iter()
            .find(|id| self.cluster.node(*id).pid().is_some());
        match running {
            Some(id) => self.run_on(&[id], arguments),
            None => self.run_on(&ALL, arguments),
        }
    }

    /// Runs the tool against these nodes.
    fn run_on(&self, nodes: &[usize], arguments: &[&str]) -> Ended {
        let admin = nodes.iter().map(|id| self.admin(*id)).collect::<Vec<_>>();
        let mut command = self.command();
        command.args(["--admin", &admin.join(",")]);
        command.args(["--server", &self.cluster.bootstrap()]);
        run(command.args(arguments), &self.dir)
    }

    /// Returns the output data of a command that must succeed.
    fn data(&self, arguments: &[&str]) -> Value {
        self.run(arguments).data()
    }

    fn admin(&self, id: usize) -> String {
        let address = self.cluster.node(id).admin_address();
        address.expect("Chronik has an admin listener").to_string()
    }

    /// Returns a command for the tool with a clean environment.
    fn command(&self) -> Command {
        command(&self.dir)
    }

    /// Shuts down gracefully and fails on unexpected error log lines.
    fn finish(mut self) {
        self.cluster.stop().expect("a graceful shutdown");
        let offences = self.cluster.unexpected_errors(&[]).expect("readable logs");
        assert!(offences.is_empty(), "{}", offences.join("\n"));
    }
}

impl Ended {
    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the output data, asserting success.
    fn data(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        self.json()["data"].clone()
    }

    /// Returns the exit code and the JSON error code.
    fn error_code(&self) -> (i32, String) {
        let code = self.json()["error"]["code"].clone();
        (self.code, code.as_str().expect("a code").to_owned())
    }
}

/// Returns a command for the tool with a clean environment.
pub(crate) fn command(dir: &TestDir) -> Command {
    let mut command = Command::new(chronikctl());
    command
        .env_clear()
        .envs(crate::support::coverage_environment())
        .env("HOME", dir.path())
        .env(
            "PATH",
            server().parent().expect("the folder of the programs"),
        )
        .stdin(Stdio::null());
    command
}

/// Runs the command to completion, and fails on a timeout.
pub(crate) fn run(command: &mut Command, dir: &TestDir) -> Ended {
    let output_dir = TempDir::new_in(dir.path()).expect("a directory for the output");
    let out = output_dir.path().join("out");
    let err = output_dir.path().join("err");
    let begun = Instant::now();
    let mut child = command
        .stdout(File::create(&out).expect("a file"))
        .stderr(File::create(&err).expect("a file"))
        .spawn()
        .expect("chronikctl starts");
    let ended = wait::until("chronikctl to exit", RUN_BOUND, || {
        child.try_wait().expect("the child's status")
    });
    if ended.is_err() {
        _ = child.kill();
    }

    let took = begun.elapsed();
    let read = |path| String::from_utf8(fs::read(path).expect("the output file")).expect("text");
    let stdout = read(out);
    let stderr = read(err);
    let status = ended.unwrap_or_else(|late| panic!("{late}: {stdout}{stderr}"));

    Ended {
        code: status.code().expect("no signal ended it"),
        stdout,
        stderr,
        took,
    }
}
