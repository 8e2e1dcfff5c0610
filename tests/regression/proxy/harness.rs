//! Starts the brokers and `chronik-chaos proxy`, and reads the proxy's verdict.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_client::requests::new_topic;
use chronik_local::{Cluster, KafkaOptions, wait};
use serde_json::Value;
use xtask::test_log::WRONG_RECORDS;

use crate::support::program::Program;
use crate::support::records::assert_no_violation;
use crate::support::wire::Wire;
use crate::support::{TestDir, chaos, test_dir, tolerant_options};

/// Upper bound for every wait, including a whole scenario on a busy machine.
pub(super) const BOUND: Duration = Duration::from_mins(5);

/// A running cluster, and a directory for the files of the test.
pub(super) struct Brokers {
    pub(super) cluster: Cluster,
    pub(super) dir: TestDir,
}

impl Brokers {
    pub(super) fn chronik(nodes: usize) -> Self {
        let dir = test_dir();
        let options = tolerant_options(&dir).with("group.initial_rebalance_delay", "0ms");
        let mut cluster = options.cluster(nodes).unwrap();
        cluster.start().unwrap();
        Self { cluster, dir }
    }

    pub(super) fn kafka(nodes: usize) -> Self {
        let dir = test_dir();
        let options = KafkaOptions::new(dir.path())
            .with("group.initial.rebalance.delay.ms", "0")
            .with("offsets.topic.num.partitions", "3")
            .with("transaction.state.log.num.partitions", "3")
            .with("broker.session.timeout.ms", "60000")
            .with("controller.quorum.fetch.timeout.ms", "20000");
        let mut cluster = options.cluster(nodes).unwrap();
        cluster.start().unwrap();

        for id in cluster.ids() {
            cluster
                .await_metadata(id, "all brokers", |metadata| {
                    metadata.brokers.len() == nodes
                })
                .unwrap();
        }
        Self { cluster, dir }
    }

    pub(super) fn connect(&self, id: usize) -> Wire {
        Wire::connect_to(self.cluster.node(id).kafka_address())
    }

    /// Creates a topic with a replica on every node, and waits for its leaders.
    pub(super) fn create_topic(&self, name: &str, partitions: i32) {
        let ids = self.cluster.ids();
        let replicas = i16::try_from(ids.len()).unwrap();
        let topic = new_topic(name, partitions, replicas, &[]);
        self.connect(1).create_topic(topic, Duration::from_mins(1));
        self.cluster.await_preferred_leaders(&ids, name).unwrap();
    }

    /// Starts the proxy in front of the cluster. `name` must be unique in the test.
    pub(super) fn start_proxy(
        &self,
        name: &str,
        flags: &[&str],
        application: Option<&Command>,
    ) -> Proxy {
        let out = self.dir.path().join(name);
        let mut command = Command::new(chaos());
        command.args(["proxy", "--yes", "-b", &self.cluster.bootstrap()]);
        command.arg("--out").arg(&out).args(flags);
        if let Some(application) = application {
            command.arg("--").arg(application.get_program());
            command.args(application.get_args());
        }

        let program = Program::start(name, &command, self.dir.path());
        Proxy { program, out }
    }
}

pub(super) struct Proxy {
    program: Program,
    out: PathBuf,
}

impl Proxy {
    pub(super) fn await_address(&mut self) -> SocketAddr {
        let address = wait::until("the proxy to listen", BOUND, || {
            assert_eq!(self.program.exit_status(), None);
            let output = self.program.output();
            let (_, rest) = output.split_once("proxy listening on ")?;
            let (address, _) = rest.split_once('\n')?;
            Some(address.parse().unwrap())
        });
        address.unwrap()
    }

    pub(super) fn stop(self) -> Verdict {
        self.program.request_stop().unwrap();
        self.await_verdict()
    }

    pub(super) fn await_verdict(mut self) -> Verdict {
        let status = wait::until("the verdict", BOUND, || self.program.exit_status()).unwrap();

        let mut runs = fs::read_dir(&self.out).unwrap();
        let run_dir = runs.next().expect("a run directory").unwrap().path();
        let result = read_if_present(&run_dir.join("result.json"));
        Verdict {
            code: status.code().expect("no signal ended the proxy"),
            result: serde_json::from_str(&result).expect("result.json"),
            output: self.program.output(),
            application_log: read_if_present(&run_dir.join("application.log")),
        }
    }
}

impl Drop for Proxy {
    /// Lets the proxy stop its application, so that both are gone before the test's directory is.
    fn drop(&mut self) {
        if self.program.exit_status().is_none() {
            _ = self.program.request_stop();
            _ = self.program.await_exit(BOUND);
        }
    }
}

pub(super) struct Verdict {
    pub(super) code: i32,
    pub(super) result: Value,
    pub(super) output: String,
    pub(super) application_log: String,
}

impl Verdict {
    /// The names of all findings, including warnings.
    pub(super) fn findings(&self) -> Vec<&str> {
        let totals = self.result["totals"].as_object().unwrap();
        totals.keys().map(String::as_str).collect()
    }

    /// Whether the run passed without a warning. A pass implies that the faults were injected.
    pub(super) fn is_clean(&self) -> bool {
        self.code == 0 && self.findings().is_empty()
    }

    /// Fails if the proxy or the application itself has found a lost or duplicated record. The caller judges the rest.
    #[track_caller]
    pub(super) fn assert_records_intact(&self) {
        assert_no_violation(Some(self.code), &self.describe());

        // These findings are only warnings, so the exit code does not show them.
        let findings = self.findings();
        let has_warning = findings.contains(&"skipped") || findings.contains(&"resent");
        assert_records!(!has_warning, "{}", self.describe());

        // The description has only the last lines of the application's log.
        for line in self.application_log.lines() {
            assert_records!(!line.contains(WRONG_RECORDS), "{line}\n{}", self.describe());
        }
    }

    pub(super) fn describe(&self) -> String {
        let lines: Vec<&str> = self.application_log.lines().collect();
        let tail = lines[lines.len().saturating_sub(15)..].join("\n");
        format!(
            "{}\nthe last lines of the application:\n{tail}",
            self.output
        )
    }
}

fn read_if_present(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
