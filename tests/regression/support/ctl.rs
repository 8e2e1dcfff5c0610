//! Runs `chronikctl` with a clean environment, on its own or against a cluster of three nodes.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use chronik_client::requests;
use chronik_local::{Cluster, Node, wait};
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::wire::Wire;
use crate::support::{TestDir, chronikctl, server, test_dir, tolerant_options};

pub(crate) const ALL: [usize; 3] = [1, 2, 3];
/// Upper bound for any run of the tool, even one that waits for something on a busy machine.
pub(crate) const RUN_BOUND: Duration = Duration::from_secs(120);
/// Upper bound for a leader change, even on a busy machine.
pub(crate) const CHANGE_BOUND: Duration = Duration::from_secs(60);

/// A local cluster's default ports are machine-wide, so only the test that holds this file open may use them.
pub(crate) fn lock_local_ports() -> fs::File {
    // The time in the queue counts against the test's limit.
    super::allow_time(Duration::from_mins(10));
    let file = fs::File::create(xtask::target_dir().join("local-ports.lock")).unwrap();
    file.lock().unwrap();
    file
}

/// Three nodes and the tool, with a directory for the files that the tool writes.
pub(crate) struct Three {
    pub(crate) cluster: Cluster,
    pub(crate) dir: TestDir,
}

/// The tool's output and exit code.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) took: Duration,
}

impl Three {
    pub(crate) fn start() -> Three {
        Three::with_later(0)
    }

    /// Starts three nodes, and reserves addresses for others that may join.
    pub(crate) fn with_later(later: usize) -> Three {
        let dir = test_dir();
        let cluster = tolerant_options(&dir)
            .with("group.initial_rebalance_delay", "0ms")
            .with("topic.raise_replication_factor", "false")
            .cluster_with_joiners(ALL.len(), later);
        Three::of(cluster.expect("three nodes"), dir)
    }

    /// Starts the first three nodes of a cluster.
    pub(crate) fn of(cluster: Cluster, dir: TestDir) -> Three {
        let mut three = Three { cluster, dir };
        three.cluster.spawn(&ALL).expect("three processes");
        three.cluster.await_ready(&ALL).expect("three ready nodes");
        three
    }

    /// Starts a cluster with a topic whose one partition has three replicas and a leader.
    pub(crate) fn with_topic(name: &str) -> Three {
        let three = Three::start();
        three.create_topic(name);
        three
    }

    pub(crate) fn create_topic(&self, name: &str) {
        let created = self.run(&["topic", "create", name, "-p", "1", "-r", "3", "--yes"]);
        assert_eq!(created.code, 0, "{created:?}");
        let settled = self.cluster.await_preferred_leaders(&ALL, name);
        settled.expect("stable leaders");
    }

    /// Runs the tool against the first running node, so that successive calls use the same node and see their earlier
    /// results.
    pub(crate) fn run(&self, arguments: &[&str]) -> Ended {
        let running = ALL
            .into_iter()
            .find(|id| self.cluster.node(*id).pid().is_some());
        match running {
            Some(id) => self.run_on(&[id], arguments),
            None => self.run_on(&ALL, arguments),
        }
    }

    /// Runs the tool against these nodes.
    pub(crate) fn run_on(&self, nodes: &[usize], arguments: &[&str]) -> Ended {
        let admin = nodes.iter().map(|id| self.admin(*id)).collect::<Vec<_>>();
        let mut command = self.command();
        command.args(["--admin", &admin.join(",")]);
        command.args(["--server", &self.cluster.bootstrap()]);
        run(command.args(arguments), &self.dir)
    }

    /// Returns the output data of a command that must succeed.
    pub(crate) fn data(&self, arguments: &[&str]) -> Value {
        self.run(arguments).data()
    }

    pub(crate) fn admin(&self, id: usize) -> String {
        let address = self.cluster.node(id).admin_address();
        address.expect("Chronik has an admin listener").to_string()
    }

    /// Returns a command for the tool with a clean environment.
    pub(crate) fn command(&self) -> Command {
        command(&self.dir)
    }

    /// Shuts down gracefully and fails on unexpected error log lines.
    pub(crate) fn finish(mut self) {
        self.cluster.stop().expect("a graceful shutdown");
        let offences = self.cluster.unexpected_errors(&[]).expect("readable logs");
        assert!(offences.is_empty(), "{}", offences.join("\n"));
    }
}

impl Ended {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the output data, asserting success.
    pub(crate) fn data(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        self.json()["data"].clone()
    }

    /// Returns the exit code and the JSON error code.
    pub(crate) fn error_code(&self) -> (i32, String) {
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
    run_within(command, dir, RUN_BOUND)
}

pub(crate) fn run_within(command: &mut Command, dir: &TestDir, bound: Duration) -> Ended {
    let output_dir = TempDir::new_in(dir.path()).expect("a directory for the output");
    let out = output_dir.path().join("out");
    let err = output_dir.path().join("err");
    let begun = Instant::now();
    let mut child = command
        .stdout(File::create(&out).expect("a file"))
        .stderr(File::create(&err).expect("a file"))
        .spawn()
        .expect("chronikctl starts");
    let ended = wait::until("chronikctl to exit", bound, || {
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

/// Saves the context `old`.
pub(crate) fn add_source(home: &TestDir, bootstrap: &str) {
    let arguments = ["context", "add", "old", "-b", bootstrap];
    let added = run(command(home).args(arguments), home);
    assert_eq!(added.code, 0, "{added:?}");
}

/// A topic of one partition on exactly these nodes.
pub(crate) fn create_on(three: &Three, name: &'static str, nodes: &[usize]) {
    let nodes = nodes.iter().map(|id| BrokerId(i32::try_from(*id).unwrap()));
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(nodes.collect());
    let topic = requests::new_topic(name, -1, -1, &[]).with_assignments(vec![assignment]);
    let mut wire = Wire::connect_to(three.cluster.node(1).kafka_address());
    wire.create_topic(topic, Duration::from_secs(30));
}

/// Waits until `health` and `doctor` at these nodes both report a finding, and returns all findings of `doctor`.
pub(crate) fn await_finding(three: &Three, nodes: &[usize], code: &str) -> Vec<Value> {
    let mut last = String::new();
    let found = wait::until("a finding", CHANGE_BOUND, || {
        let health = three.run_on(nodes, &["health", "-o", "json"]);
        let doctor = three.run_on(nodes, &["doctor", "-o", "json"]);
        last = format!("{health:?}\n{doctor:?}");

        let findings = doctor.json()["data"]["findings"].as_array()?.clone();
        let is_found = findings.iter().any(|finding| finding["code"] == code);
        if is_found && health.stdout.contains(code) {
            Some(findings)
        } else {
            None
        }
    });
    found.unwrap_or_else(|_| panic!("no {code}: {last}"))
}

pub(crate) fn run_ctl(node: &Node, arguments: &[&str]) {
    let ended = run_on_node(node, arguments);
    assert_eq!(ended.code, 0, "{ended:?}");
}

pub(crate) fn run_json(node: &Node, arguments: &[&str]) -> Ended {
    run_on_node(node, &[arguments, &["-o", "json"]].concat())
}

pub(crate) fn run_on_node(node: &Node, arguments: &[&str]) -> Ended {
    let home = test_dir();
    let admin = node.admin_address().unwrap().to_string();
    let mut command = command(&home);
    command.args(["--admin", &admin, "--server", &node.bootstrap()]);
    run(command.args(arguments), &home)
}

/// Runs a verb of `chronikctl upgrade` against a node, with JSON output.
pub(crate) fn run_upgrade(node: &Node, arguments: &[&str]) -> Ended {
    let home = test_dir();
    let mut command = command(&home);
    command.args(["--admin", &node.admin_address().unwrap().to_string()]);
    command.args(["-o", "json", "upgrade"]).args(arguments);
    run(&mut command, &home)
}

pub(crate) fn upgrade_status(node: &Node) -> Value {
    let status = run_upgrade(node, &["status"]);
    assert_eq!(status.code, 0, "{status:?}");
    serde_json::from_str::<Value>(&status.stdout).unwrap()["data"].take()
}
