//! A consume-transform-produce loop in each client library that has transactions.
//!
//! A driver in `clients/` takes the bootstrap servers. It copies the topic `in` to `staged` and `staged` to `out`, so that
//! its own `read_committed` consumer meets aborted records too. Its group and its transactional id are `copier`, and it
//! commits offsets only in transactions. It also aborts transactions that hold offsets and the record `aborted`.

use std::process::Command;

use super::harness::{Harness, Kind};
use super::input::{IN, OUT, TopicInput};
use crate::support::{go, node, python};

#[test]
#[ignore = "nightly: needs Go"]
fn franz_go() {
    check("franz-go", go("franz-go"), &["classic"]);
}

#[test]
#[ignore = "nightly: needs Go"]
fn franz_go_with_the_consumer_protocol() {
    check("franz-go", go("franz-go"), &["consumer"]);
}

#[test]
#[ignore = "nightly: needs Go"]
fn sarama() {
    check("sarama", go("sarama"), &[]);
}

#[test]
#[ignore = "nightly: needs Node.js"]
fn kafkajs() {
    check("kafkajs", node("copy.mjs"), &[]);
}

#[test]
#[ignore = "nightly: kills nodes"]
fn kafka_python() {
    check("kafka-python", python("copy_kafka_python.py"), &[]);
}

#[test]
#[ignore = "nightly: kills nodes"]
fn librdkafka() {
    check("confluent-kafka", python("copy_confluent.py"), &[]);
}

fn check(name: &str, mut command: Command, arguments: &[&str]) {
    let mut harness = Harness::start(&[IN, "staged", OUT], &[]);
    command.arg(harness.cluster().bootstrap()).args(arguments);
    let mut driver = harness.spawn(name, &command);
    harness.check(Kind::Driver, &mut driver, &mut TopicInput::default());
}
