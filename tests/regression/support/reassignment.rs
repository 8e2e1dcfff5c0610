//! Moves replicas while a producer writes to them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_client::topic_name;
use chronik_local::{Cluster, wait};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{BrokerId, ListPartitionReassignmentsRequest};

use crate::support::python;
use crate::support::wire::Wire;

const BOUND: Duration = Duration::from_secs(60);

/// A default librdkafka producer that writes to every partition all the time.
pub(crate) struct Load {
    child: Child,
    input: ChildStdin,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Load {
    pub(crate) fn start(cluster: &Cluster, topic: &str, partitions: i32) -> Load {
        const RATE: &str = "200";

        let mut child = python("failover_confluent.py")
            .args([&cluster.bootstrap(), topic, &partitions.to_string(), RATE])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python starts");
        let input = child.stdin.take().expect("a pipe");
        let output = child.stdout.take().expect("a pipe");
        let lines = Arc::new(Mutex::new(Vec::new()));
        let seen = lines.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                seen.lock().unwrap().push(line);
            }
        });

        Load {
            child,
            input,
            lines,
        }
    }

    pub(crate) fn send_command(&mut self, word: &str) {
        writeln!(self.input, "{word}").expect("the producer reads its input");
    }

    /// Waits for the first line with this prefix.
    pub(crate) fn await_line(&self, beginning: &'static str) -> String {
        wait::until(beginning, BOUND, || {
            let lines = self.lines.lock().unwrap();
            lines
                .iter()
                .find(|line| line.starts_with(beginning))
                .cloned()
        })
        .unwrap_or_else(|late| panic!("{late}; it printed {:?}", self.lines.lock().unwrap()))
    }

    /// Ends the load and reads everything back: nothing may have failed, and nothing be missing. Returns how many records
    /// were sent.
    pub(crate) fn stop(mut self) -> i64 {
        self.send_command("read");
        let kept = self.await_line("kept");
        assert_records!(kept.ends_with(" missing 0"), "{kept}");
        let summary = self.await_line("sent");
        for gap in self.lines.lock().unwrap().iter() {
            println!("{gap}");
        }

        let _ = self.child.wait();
        let words: Vec<&str> = summary.split_whitespace().collect();
        assert_eq!(words[3], "0", "{summary}");
        words[1].parse().expect("a number")
    }
}

pub(crate) fn reassign_of(
    cluster: &Cluster,
    topic: &str,
    asked: usize,
    partitions: &[i32],
    replicas: &[usize],
) {
    let request = reassignment_request(topic, partitions, replicas);
    let answer = Wire::connect_to(cluster.node(asked).kafka_address()).call(0, &request);
    assert_eq!(answer.error_code, 0);

    for row in &answer.responses[0].partitions {
        assert_eq!(row.error_code, 0, "{:?}", row.error_message);
    }
}

pub(crate) fn reassignment_request(
    topic: &str,
    partitions: &[i32],
    replicas: &[usize],
) -> AlterPartitionReassignmentsRequest {
    let replicas: Vec<BrokerId> = replicas
        .iter()
        .map(|id| BrokerId(i32::try_from(*id).unwrap()))
        .collect();
    let partitions = partitions.iter().map(|index| {
        ReassignablePartition::default()
            .with_partition_index(*index)
            .with_replicas(Some(replicas.clone()))
    });
    let topic = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    AlterPartitionReassignmentsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000)
}

pub(crate) fn await_settled(cluster: &Cluster, asked: usize) {
    let mut wire = Wire::connect_to(cluster.node(asked).kafka_address());
    wait::until("the end of all moves", BOUND, || {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        let answer = wire.call(0, &request);
        answer.topics.is_empty().then_some(())
    })
    .unwrap();
}
