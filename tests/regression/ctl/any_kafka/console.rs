//! Runs verbs against one cluster, and collects all failures, because starting the cluster again takes minutes.

use std::fmt::Debug;
use std::fs;

use chronik_local::Cluster;
use serde_json::Value;

use super::referee::Referee;
use crate::support::TestDir;
use crate::support::ctl::{Ended, command, run};

pub(super) const USERS_LISTENER: &str = "users";
pub(super) const DESCRIBER: &str = "watcher";
const CLUSTER_FILE: &str = r#"
topics = [{ name = "payments", partitions = 3, replicas = 3, config = { min.insync.replicas = 2, retention.ms = "40d" } }]
acls = [{ principal = "User:carol", permission = "allow", operations = ["write"], resource = "topic", name = "payments" }]
quotas = [{ user = "carol", limits = { producer_byte_rate = "9KiB/s" } }]
"#;
const PASSWORD: &str = "only-for-this-test";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broker {
    Kafka,
    OldestKafka,
    Chronik,
    ChronikKafkaPort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    Healthy,
    DescribeOnly,
    /// Node 3 was killed.
    BrokerDown,
}

pub(super) struct Console<'a> {
    pub(super) broker: Broker,
    pub(super) situation: Situation,
    pub(super) referee: Referee<'a>,
    dir: &'a TestDir,
    bootstrap: String,
    /// The command lines of the current situation.
    lines: Vec<String>,
    failures: Vec<String>,
}

impl<'a> Console<'a> {
    pub(super) fn new(broker: Broker, cluster: &Cluster, dir: &'a TestDir) -> Self {
        let properties = format!(
            "bootstrap.servers={}\n\
             security.protocol=SASL_PLAINTEXT\n\
             sasl.mechanism=SCRAM-SHA-256\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{DESCRIBER}\" password=\"{PASSWORD}\";\n",
            cluster.node(1).listener(USERS_LISTENER)
        );
        fs::write(dir.path().join("client.properties"), properties).unwrap();
        fs::write(dir.path().join("kafka.toml"), CLUSTER_FILE).unwrap();
        fs::write(dir.path().join("password"), PASSWORD).unwrap();
        fs::write(dir.path().join("records"), "record\n".repeat(10)).unwrap();

        Self {
            broker,
            situation: Situation::Healthy,
            referee: Referee::new(dir, cluster.node(1).bootstrap()),
            dir,
            // The node that will be killed comes first.
            bootstrap: [3, 1].map(|id| cluster.node(id).bootstrap()).join(","),
            lines: Vec::new(),
            failures: Vec::new(),
        }
    }

    pub(super) fn enter(&mut self, situation: Situation) {
        self.situation = situation;
        self.lines.clear();
    }

    /// Runs a command line that must end with one of these exit codes.
    pub(super) fn expect(&mut self, line: &str, codes: &[i32]) -> Ended {
        let mut command = command(self.dir);
        command
            .current_dir(self.dir.path())
            .args(["--timeout", "30s"]);
        if self.situation == Situation::DescribeOnly {
            command.args(["-F", "client.properties"]);
        } else {
            command.args(["-b", &self.bootstrap]);
        }
        if self.broker == Broker::ChronikKafkaPort {
            command.args(["--admin", "none"]);
        }

        let ended = run(command.args(line.split(' ')), self.dir);
        println!(
            "{:?} $ {line}\n{}{}",
            self.situation, ended.stdout, ended.stderr
        );
        self.lines.push(line.to_owned());
        self.check(codes.contains(&ended.code), &ended);
        ended
    }

    pub(super) fn succeed(&mut self, line: &str) -> Ended {
        self.expect(line, &[0])
    }

    /// Returns the data of a command that must succeed.
    pub(super) fn data(&mut self, line: &str) -> Value {
        let ended = self.succeed(&format!("{line} -o json"));
        let document: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        document["data"].clone()
    }

    /// Runs a command that must fail for lack of a right, and say so.
    pub(super) fn deny(&mut self, line: &str) {
        let ended = self.expect(line, &[1]);
        let text = format!("{}{}", ended.stdout, ended.stderr).to_lowercase();
        self.check(text.contains("authoriz") || text.contains("denied"), &ended);
    }

    /// Notes a failure of the last command line, unless `holds`.
    pub(super) fn check(&mut self, holds: bool, evidence: &impl Debug) {
        if !holds {
            let line = self.lines.last().expect("a command has run");
            self.failures
                .push(format!("{:?}, `{line}`: {evidence:?}", self.situation));
        }
    }

    pub(super) fn check_equal<T: PartialEq + Debug>(&mut self, found: T, expected: T) {
        self.check(
            found == expected,
            &format_args!("{found:?} should be {expected:?}"),
        );
    }

    pub(super) fn check_that_every_verb_ran(&mut self) {
        let help = run(command(self.dir).arg("help-json"), self.dir).json();
        for verb in help["commands"].as_array().unwrap() {
            let path = verb["path"].as_str().unwrap();
            let has_run = self
                .lines
                .iter()
                .any(|line| format!("{line} ").starts_with(&format!("{path} ")));
            if verb["needs"] == "kafka" && !has_run {
                self.failures
                    .push(format!("{:?}: `{path}` was not run", self.situation));
            }
        }
    }

    pub(super) fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}
