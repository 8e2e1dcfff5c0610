//! The user's own workload: records from a file, a captured shape, and OpenMessaging files.

use std::fs;
use std::process::Command;

use chronik_local::contender::Kind;
use chronik_local::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::USAGE;
use super::cluster::TestCluster;
use crate::support::bench_load::{Load, count, folders, number};
use crate::support::ctl::{self, RUN_BOUND};
use crate::support::{TestDir, bench, drive, test_dir};

/// These loads end after a number of messages, and wait for all of them however slow the machine is.
const COUNTED: &str = "--warmup 0s --drain 60s";
const INVALID: i32 = 6;

const OMB_WORKLOAD: &str = "\
name: Two topics / two groups
topics: 2
partitionsPerTopic: 2
keyDistributor: \"RANDOM_NANO\"
messageSize: 200
useRandomizedPayloads: true
randomBytesRatio: 0.25
randomizedPayloadPoolSize: 50
subscriptionsPerTopic: 2
consumerPerSubscription: 1
producersPerTopic: 1
producerRate: 600
consumerBacklogSizeGB: 0
testDurationMinutes: 7
";
const OMB_DRIVER: &str = "\
name: Test
driverClass: io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver
replicationFactor: 1
topicConfig: |
  min.insync.replicas=1
  flush.messages=1
commonConfig: |
  bootstrap.servers=localhost:1
  request.timeout.ms=1200000
producerConfig: |
  linger.ms=2
  compression.type=snappy
consumerConfig: |
  enable.auto.commit=false
  max.partition.fetch.bytes=3000000
";

#[test]
fn exported_records_are_sent_unchanged_and_verified() {
    let cluster = TestCluster::start();
    let home = add_contexts(&cluster);
    let records = [
        json!({"key": "customer-7", "value": "{\"total\":12}", "headers": [["trace", {"hex": "00ff"}], ["flag", null]]}),
        json!({"key": {"hex": "ff01"}, "value": {"hex": "0000000007fe"}, "headers": []}),
        json!({"key": "deleted", "value": null, "headers": []}),
        json!({"key": null, "value": "", "headers": []}),
    ];
    let lines: Vec<String> = records.iter().map(Value::to_string).collect();
    let input = write_file(&cluster, "input.jsonl", &lines.join("\n"));
    run_ctl(&home, "topic create orders --partitions 1 --yes");
    run_ctl(&home, &format!("produce orders --json --file {input}"));
    let export = write_file(
        &cluster,
        "orders.jsonl",
        &run_ctl(&home, "consume orders -o jsonl"),
    );

    let load = format!(
        "-t copy --payloads {export} --producers 1 --messages 40 --idempotent --verify full {COUNTED}"
    );
    let result = cluster
        .load(&format!("{load} --mode e2e --compression zstd"))
        .end_with(0);
    assert_eq!(count(&result, "/latency_us/by_tag/e2e/count"), 40);
    assert_records_eq!(count(&result, "/integrity/read"), 40);
    assert_eq!(find_audit(&result, "payload repetition")["light"], "amber");

    // The second run recognises the topic by the stamps in the record headers.
    let result = cluster.load(&load).end_with(0);
    assert_records_eq!(count(&result, "/integrity/read"), 40);
    drive(
        "verify",
        Command::new(bench()).args(["verify", "copy", "-b", &cluster.bootstrap()]),
    );

    let mut copies = Vec::new();
    for line in run_ctl(&home, "consume copy -o jsonl").lines() {
        let mut copy: Value = serde_json::from_str(line).unwrap();
        let stamp = copy["headers"].as_array_mut().unwrap().pop().unwrap();
        assert_eq!(stamp[0], "chronik-bench");
        copies
            .push(json!({"key": copy["key"], "value": copy["value"], "headers": copy["headers"]}));
    }
    for record in &records {
        assert_records_eq!(
            copies.iter().filter(|copy| *copy == record).count(),
            20,
            "{record}"
        );
    }
    cluster.finish();
}

#[test]
fn a_known_load_is_captured_and_replayed() {
    capture_and_replay(TestCluster::start());
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn a_load_on_apache_kafka_is_captured_and_replayed() {
    capture_and_replay(TestCluster::start_kind(Kind::Kafka));
}

fn capture_and_replay(cluster: TestCluster) {
    let home = add_contexts(&cluster);
    let sizes = write_file(&cluster, "sizes", "200 3\n1000 1\n");
    let known = format!(
        "--partitions 3 --message-size dist:{sizes} --key zipf:1.1,200 --entropy 0.25 --compression lz4 --idempotent \
         --producers 1 --concurrency 500 --linger-ms 20 {COUNTED}"
    );

    // Earlier records, a group that has stopped and another topic must not count.
    cluster
        .load(&format!("-t shop.orders {known} --messages 50"))
        .end_with(0);
    run_ctl(&home, "consume shop.orders --group stopped");
    run_ctl(&home, "topic create shopping --yes");

    let mut capture = Load::with_home(
        home.path(),
        "capture -c prod --topics shop.* --for 1h --step 200ms",
    );
    await_log(&capture, "watching 3 partitions");
    cluster
        .load(&format!("-t shop.orders {known} --messages 4000"))
        .end_with(0);
    for group in ["billing", "search"] {
        run_ctl(
            &home,
            &format!("consume shop.orders --format %o --group {group}"),
        );
    }
    await_log(&capture, "4,000 records sampled");
    capture.signal(Signal::INT);
    assert_eq!(capture.end(), 0, "{}", capture.log());
    assert!(!run_ctl(&home, "group list").contains("chronik-bench"));

    let path = capture.out().join("suite.toml");
    let suite = fs::read_to_string(&path).unwrap();
    let sizes = fs::read_to_string(capture.out().join("sizes.txt")).unwrap();
    assert_known_shape(&suite, &sizes);

    // A window that ends by the clock would hold any number of records on a busy machine.
    fs::write(
        &path,
        suite.replace("--mode", "--messages 1000 --drain 60s --mode"),
    )
    .unwrap();
    let mut replay = Load::with_home(
        home.path(),
        &format!(
            "suite {} -c staging --speed 3 --min-free-disk 0",
            path.display()
        ),
    );
    assert!(
        [0, INVALID].contains(&replay.end_without_violation()),
        "{}",
        replay.log()
    );

    let result = folders(&replay.dir().unwrap())
        .iter()
        .find_map(|dir| fs::read_to_string(dir.join("result.json")).ok());
    let result: Value = serde_json::from_str(&result.unwrap()).unwrap();
    let (warmup_rate, _) = parse_profile(&suite)[0];
    assert_near(
        number(&result, "/workload/target_msgs_per_second"),
        3.0 * warmup_rate,
        0.001,
    );
    assert_near(number(&result, "/workload/message_bytes_mean"), 400.0, 0.05);
    assert_eq!(count(&result, "/target/partitions"), 3);
    assert_eq!(count(&result, "/latency_us/by_tag/e2e/count"), 2 * 1000);
    cluster.finish();
}

fn assert_known_shape(suite: &str, sizes: &str) {
    println!("{suite}\n{sizes}");
    for expected in [
        "--mode fanout --groups 2",
        "--topics 1 --partitions 3",
        "--compression lz4",
        "--idempotent",
    ] {
        assert!(suite.contains(expected), "{expected}");
    }
    assert_near(word_after(suite, "--entropy ").parse().unwrap(), 0.25, 0.15);

    let (exponent, keys) = word_after(suite, "--key zipf:").split_once(',').unwrap();
    assert_near(exponent.parse().unwrap(), 1.1, 0.05);
    assert_near(keys.parse().unwrap(), 200.0, 0.05);

    assert_eq!(sizes.lines().count(), 3);
    assert_near(word_after(sizes, "\n200 ").parse().unwrap(), 3000.0, 0.05);
    assert_near(word_after(sizes, "\n1000 ").parse().unwrap(), 1000.0, 0.1);

    // When the records were written depends on the machine, but the area below the profile does not.
    let records = parse_profile(suite)[1..]
        .iter()
        .map(|(rate, seconds)| rate * seconds)
        .sum();
    assert_near(records, 4000.0, 0.01);
    assert!(
        !suite.contains("the quic"),
        "the suite holds a part of a value"
    );
}

#[test]
fn an_openmessaging_workload_runs_with_its_driver() {
    let cluster = TestCluster::start();
    let options = format!("--messages 300 --verify full {COUNTED}");
    let result = start_omb(&cluster, OMB_WORKLOAD, &options).end_with(0);

    assert_eq!(count(&result, "/latency_us/by_tag/e2e/count"), 2 * 300);
    assert_eq!(count(&result, "/target/partitions"), 4);
    let workload = &result["workload"];
    assert_eq!(workload["target_msgs_per_second"], 600.0);
    assert_eq!(workload["producers"], 2);
    assert_eq!(
        workload["client_config"]["producer.compression.type"],
        "snappy"
    );
    assert_eq!(
        workload["client_config"]["consumer.fetch.message.max.bytes"],
        "3000000"
    );
    assert!(
        find_audit(&result, "equal to OpenMessaging")
            .to_string()
            .contains("similar")
    );

    let mut refused = start_omb(
        &cluster,
        &OMB_WORKLOAD.replace("topics: 2", "topics: 500"),
        "",
    );
    assert_eq!(refused.end(), USAGE);
    assert!(refused.log().contains("needs 1500 clients"));
    cluster.finish();
}

#[test]
#[ignore = "full: the other forms of a workload file"]
fn openmessaging_workloads_run_flat_out_search_and_build_a_backlog() {
    let cluster = TestCluster::start();
    let flat_out = OMB_WORKLOAD.replace("Rate: 600", "Rate: 10000000");
    let result = start_omb(&cluster, &flat_out, &format!("--messages 2k {COUNTED}")).end_with(0);
    assert_eq!(result["workload"]["loop"], "closed");

    let mut backlog = start_omb(
        &cluster,
        &OMB_WORKLOAD.replace("GB: 0", "GB: 50"),
        "--backlog 1M",
    );
    assert!(
        [0, INVALID].contains(&backlog.end_without_violation()),
        "{}",
        backlog.log()
    );
    assert_eq!(backlog.dirs().len(), 3);

    let mut search = start_omb(&cluster, &OMB_WORKLOAD.replace("Rate: 600", "Rate: 0"), "");
    search.await_window();
    search.signal(Signal::INT);
    search.end();
    assert!(search.log().contains("stands for: find-max"));
    assert_eq!(
        search.result()["workload"]["target_msgs_per_second"],
        10_000.0
    );
    cluster.finish();
}

fn start_omb(cluster: &TestCluster, workload: &str, options: &str) -> Load {
    let workload = write_file(cluster, "workload.yaml", workload);
    let driver = write_file(cluster, "driver.yaml", OMB_DRIVER);
    cluster.load(&format!("--omb {workload} --omb-driver {driver} {options}"))
}

/// Returns a home directory in which the cluster is `staging`, and also the read-only `prod`.
fn add_contexts(cluster: &TestCluster) -> TestDir {
    let home = test_dir();
    for context in ["staging", "prod --read-only"] {
        let line = format!("context add {context} -b {}", cluster.bootstrap());
        let added = ctl::run(ctl::command(&home).args(line.split(' ')), &home);
        assert_eq!(added.code, 0, "{added:?}");
    }
    home
}

fn run_ctl(home: &TestDir, line: &str) -> String {
    let ended = ctl::run(
        ctl::command(home)
            .args(line.split(' '))
            .args(["-c", "staging"]),
        home,
    );
    assert_eq!(ended.code, 0, "{line}: {}", ended.stderr);
    ended.stdout
}

/// Returns the path.
fn write_file(cluster: &TestCluster, name: &str, text: &str) -> String {
    let path = cluster.dir().join(name);
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn await_log(load: &Load, text: &'static str) {
    wait::until(text, RUN_BOUND, || load.log().find(text))
        .unwrap_or_else(|late| panic!("{late}; {}", load.log()));
}

fn find_audit<'a>(result: &'a Value, name: &str) -> &'a Value {
    let entries = result["audit"]["entries"].as_array().unwrap();
    entries
        .iter()
        .find(|entry| entry["name"] == name)
        .expect(name)
}

fn word_after<'a>(text: &'a str, prefix: &str) -> &'a str {
    let (_, rest) = text.split_once(prefix).expect(prefix);
    rest.split_whitespace().next().unwrap()
}

/// Returns the rate and the seconds of each step.
fn parse_profile(suite: &str) -> Vec<(f64, f64)> {
    let mut steps = Vec::new();
    for step in word_after(suite, "--rate-profile step:").split(',') {
        let (rate, milliseconds) = step.trim_end_matches("ms").split_once('@').unwrap();
        steps.push((
            rate.parse().unwrap(),
            milliseconds.parse::<f64>().unwrap() / 1e3,
        ));
    }
    steps
}

#[track_caller]
fn assert_near(found: f64, expected: f64, tolerance: f64) {
    assert!(
        (found / expected - 1.0).abs() <= tolerance,
        "{found} instead of {expected}"
    );
}
