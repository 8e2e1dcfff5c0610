//! Each client library appears in `chronikctl top` with its bytes, and with its software if it names it.

use std::process::Command;
use std::time::Duration;

use chronik_local::wait;
use serde_json::Value;

use super::input::{IN, OUT};
use super::jvm::flink_job;
use crate::support::ctl::{run_ctl, run_json};
use crate::support::partitions::try_produce;
use crate::support::program::Program;
use crate::support::wire::Wire;
use crate::support::{Broker, JAVA_CLIENTS, go, java, node, python, python_with};

const BOUND: Duration = Duration::from_mins(3);
const BOTH: &[&str] = &["bytes_in", "bytes_out"];

#[test]
#[ignore = "nightly: starts two JVMs"]
fn java_appears() {
    for version in JAVA_CLIENTS {
        let mut load = java(version, "Load");
        load.arg("produce");
        let row = find_client(load, &["load", "1000000", "acks"], &["bytes_in"]);
        assert_software(&row, &format!("apache-kafka-java {version}"));
    }
}

#[test]
#[ignore = "nightly: another client library"]
fn confluent_kafka_appears() {
    let row = find_client(python("copy_confluent.py"), &[], BOTH);
    assert_software(&row, "confluent-kafka-python ");
}

#[test]
#[ignore = "nightly: another client library"]
fn kafka_python_appears() {
    let row = find_client(python("copy_kafka_python.py"), &[], BOTH);
    assert_software(&row, "kafka-python ");
}

#[test]
#[ignore = "nightly: needs Go"]
fn franz_go_appears() {
    assert_software(&find_client(go("franz-go"), &["classic"], BOTH), "kgo ");
}

#[test]
#[ignore = "nightly: needs Go"]
fn sarama_appears() {
    assert_software(&find_client(go("sarama"), &[], BOTH), "sarama ");
}

#[test]
#[ignore = "nightly: needs Go"]
fn kafka_go_appears_without_software() {
    let row = find_client(go("kafka-go"), &[IN, "1000000"], &["bytes_out"]);
    assert!(row["software"][0].is_null(), "{row}");
}

#[test]
#[ignore = "nightly: needs Node.js"]
fn kafkajs_appears_without_software() {
    let row = find_client(node("copy.mjs"), &[], BOTH);
    assert!(row["software"][0].is_null(), "{row}");
}

#[test]
#[ignore = "nightly: third-party application"]
fn flink_appears() {
    let row = find_client(flink_job(), &["checkpoints", "POOLING"], BOTH);
    assert_software(&row, "apache-kafka-java ");
}

#[test]
#[ignore = "nightly: third-party application"]
fn quix_streams_appears() {
    let command = python_with("quix-streams", "requirements-quix.txt", "copy_quix.py");
    assert_software(&find_client(command, &[], BOTH), "confluent-kafka-python ");
}

fn assert_software(row: &Value, prefix: &str) {
    let software = row["software"][0].as_str();
    assert!(
        software.is_some_and(|name| name.starts_with(prefix)),
        "{row}"
    );
}

/// Feeds a driver with records until `top` has each of these rates for it, and returns one of its rows.
fn find_client(mut command: Command, arguments: &[&str], rates: &[&str]) -> Value {
    let broker = Broker::start_with(&[("group.initial_rebalance_delay", "0ms")]);
    run_ctl(
        &broker,
        &[
            "topic",
            "create",
            IN,
            "staged",
            OUT,
            "--partitions",
            "1",
            "--yes",
        ],
    );
    command.arg(broker.bootstrap()).args(arguments);
    let mut driver = Program::start("driver", &command, broker.dir());
    let mut feeder = Wire::connect(&broker);

    let found = wait::until("the driver to be listed", BOUND, || {
        try_produce(&mut feeder, IN, 0, "1");
        if driver.exit_status().is_some() {
            driver.restart();
        }

        let data = run_json(&broker, &["top"]).data();
        let rows = data["clients"].as_array()?;
        let mut found = None;
        for rate in rates {
            let mut others = rows.iter().filter(|row| row["client_id"] != "wire");
            found = Some(others.find(|row| row["per_second"][*rate].as_f64() > Some(0.0))?);
        }
        found.cloned()
    });

    let row = found.unwrap();
    println!("{row}");
    drop(driver);
    broker.finish();
    row
}
