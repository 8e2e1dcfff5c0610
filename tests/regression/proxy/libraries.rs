//! The verdict agrees with what really happened to the records, in kafkajs, kafka-go and aiokafka.
//!
//! Each application handles five orders and exits. Its last argument is one of these modes:
//!
//! - `send-again` retries without idempotence, and `send-once` stores each order once.
//! - `commit-first` commits before it prints `shipped` and reports the order, and `commit-last` only afterwards.
//! - `fill` writes an aborted record, and then the orders in a transaction.
//! - `copy` copies them to `TOPIC-out` exactly once. `copy-uncommitted` and `copy-then-commit` each make one mistake.

use std::process::Command;

use super::harness::{Brokers, Verdict};
use crate::support::security::fetch_request;
use crate::support::{go, node, python_with};

const ORDERS: usize = 5;
const SAFETY: i32 = 5;
const LOST_ACK: &str = "lose_response api=produce count=1";

type Application = fn() -> Command;

fn aiokafka() -> Command {
    python_with("aiokafka", "requirements-aiokafka.txt", "shop_aiokafka.py")
}

#[test]
#[ignore = "full: needs Node"]
fn duplicates_and_losses_are_found_in_kafkajs() {
    check_library(|| node("shop.mjs"));
}

#[test]
#[ignore = "full: needs Go"]
fn duplicates_and_losses_are_found_in_kafka_go() {
    check_library(|| go("kafka-go-shop"));
}

#[test]
#[ignore = "full: needs Python"]
fn duplicates_and_losses_are_found_in_aiokafka() {
    check_library(aiokafka);
}

#[test]
#[ignore = "full: needs Python"]
fn dirty_reads_and_offsets_outside_the_transaction_are_found() {
    let brokers = Brokers::chronik(1);
    for (mode, findings, copied) in [
        ("copy", vec![], ORDERS),
        ("copy-uncommitted", vec!["dirty-read"], ORDERS + 1),
        (
            "copy-then-commit",
            vec!["offsets-outside-transaction"],
            ORDERS + 1,
        ),
    ] {
        let output = format!("{mode}-out");
        brokers.create_topic(&output, 1);
        fill_topic(&brokers, aiokafka, mode, "fill");

        let verdict = run(&brokers, aiokafka, mode, mode, "kill api=end_txn");
        assert_findings(&verdict, &findings);
        assert_eq!(count_orders(&brokers, &output), copied, "{mode}");
    }
}

fn check_library(application: Application) {
    let brokers = Brokers::chronik(1);
    for (mode, findings, stored) in [
        ("send-again", vec!["written-twice"], ORDERS + 1),
        ("send-once", vec![], ORDERS),
    ] {
        brokers.create_topic(mode, 1);
        let verdict = run(&brokers, application, mode, mode, LOST_ACK);
        assert_findings(&verdict, &findings);
        assert_eq!(count_orders(&brokers, mode), stored, "{mode}");
    }

    brokers.create_topic("copied", 1);
    let verdict = run(
        &brokers,
        application,
        "copied",
        "send-again",
        "duplicate count=1",
    );
    assert_eq!(verdict.code, 0, "{}", verdict.describe());
    assert_eq!(verdict.findings(), ["no-idempotence"]);

    for (mode, findings, shipped) in [
        ("commit-first", vec!["unprocessed"], ORDERS - 1),
        ("commit-last", vec![], ORDERS),
    ] {
        fill_topic(&brokers, application, mode, "send-once");
        let verdict = run(&brokers, application, mode, mode, "kill");
        assert_findings(&verdict, &findings);
        assert_eq!(verdict.application_log.matches("shipped").count(), shipped);
    }
}

fn fill_topic(brokers: &Brokers, application: Application, topic: &str, mode: &str) {
    brokers.create_topic(topic, 1);
    let output = application()
        .args([&brokers.cluster.bootstrap(), topic, mode])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn run(
    brokers: &Brokers,
    application: Application,
    topic: &str,
    mode: &str,
    fault: &str,
) -> Verdict {
    let mut command = application();
    command.args(["{bootstrap}", topic, mode]);
    brokers
        .start_proxy(
            topic,
            &["--wait-for-exit", "--fault", fault],
            Some(&command),
        )
        .await_verdict()
}

#[track_caller]
fn assert_findings(verdict: &Verdict, expected: &[&str]) {
    let code = if expected.is_empty() { 0 } else { SAFETY };
    assert_eq!(verdict.findings(), expected, "{}", verdict.describe());
    assert_eq!(verdict.code, code, "{}", verdict.describe());
}

/// Asks the broker, and not the proxy. The batches are not compressed.
fn count_orders(brokers: &Brokers, topic: &str) -> usize {
    let batches = brokers.connect(1).fetch(11, &fetch_request(topic)).records;
    String::from_utf8_lossy(&batches.unwrap())
        .matches("order-")
        .count()
}
