//! What Kafka's own command-line tools say about a cluster.

use std::process::Command;

use chronik_local::kafka;
use serde_json::{Value, json};

use crate::support::TestDir;
use crate::support::ctl::run;

pub(super) struct Referee<'a> {
    dir: &'a TestDir,
    bootstrap: String,
    class_path: String,
}

impl<'a> Referee<'a> {
    pub(super) fn new(dir: &'a TestDir, bootstrap: String) -> Self {
        Self {
            dir,
            bootstrap,
            class_path: kafka::class_path().unwrap(),
        }
    }

    /// `kafka-topics.sh --describe`, for all topics.
    pub(super) fn topics(&self) -> String {
        self.run("org.apache.kafka.tools.TopicCommand", "--describe")
    }

    /// `kafka-get-offsets.sh`, for partition 0.
    pub(super) fn start_offset(&self, topic: &str) -> Option<i64> {
        let arguments = format!("--topic-partitions {topic}:0 --time earliest");
        let output = self.run("org.apache.kafka.tools.GetOffsetShell", &arguments);
        output.trim().rsplit(':').next()?.parse().ok()
    }

    /// `kafka-consumer-groups.sh`: the commit, the end offset and the lag of a group's first partition.
    pub(super) fn group_offsets(&self, group: &str) -> Value {
        let class = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand";
        let output = self.run(class, "--describe --all-groups --timeout 60000");
        let Some(row) = output.lines().find(|line| line.starts_with(group)) else {
            return Value::Null;
        };

        let numbers = row.split_whitespace().skip(3).take(3);
        numbers.map(|number| number.parse::<i64>().ok()).collect()
    }

    /// `kafka-acls.sh --list`.
    pub(super) fn acls(&self) -> String {
        self.run("org.apache.kafka.tools.AclCommand", "--list")
    }

    /// `kafka-configs.sh`: the quotas and the SCRAM credentials of all users.
    pub(super) fn users(&self) -> String {
        self.run(
            "kafka.admin.ConfigCommand",
            "--describe --entity-type users",
        )
    }

    /// `kafka-transactions.sh list`.
    pub(super) fn has_open_transaction(&self) -> bool {
        self.run("org.apache.kafka.tools.TransactionsCommand", "list")
            .contains("Ongoing")
    }

    fn run(&self, class: &str, arguments: &str) -> String {
        let mut tool = Command::new("java");
        // The tools run for seconds, and these flags shorten their start.
        tool.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        tool.args(["-cp", &self.class_path, class]);
        tool.args(["--bootstrap-server", &self.bootstrap]);
        let ended = run(tool.args(arguments.split(' ')), self.dir);
        assert_eq!(ended.code, 0, "{class} {arguments}: {ended:?}");
        ended.stdout
    }
}

/// Returns the leader, the replicas and the size of the ISR of each partition of a topic in [`Referee::topics`].
pub(super) fn partitions_of(description: &str, topic: &str) -> Vec<Value> {
    let prefix = format!("\tTopic: {topic}\t");
    let rows = description.lines().filter(|line| line.starts_with(&prefix));
    rows.map(|row| {
        json!([
            nodes_in(row, "Leader: ").first(),
            nodes_in(row, "Replicas: "),
            nodes_in(row, "Isr: ").len()
        ])
    })
    .collect()
}

fn nodes_in(row: &str, label: &str) -> Vec<u32> {
    let list = row.split('\t').find_map(|field| field.strip_prefix(label));
    let ids = list.unwrap_or_default().split(',');
    ids.filter_map(|id| id.trim().parse().ok()).collect()
}
