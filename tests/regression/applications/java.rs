//! Kafka's transactional copier, Kafka Streams, Flink, Kafka Connect and MirrorMaker 2, each in its exactly-once mode.

use std::fs;
use std::net::SocketAddr;

use chronik_client::requests;
use chronik_local::{Cluster, KafkaOptions, free_port, kafka};

use super::harness::{Harness, Kind};
use super::input::{FileInput, IN, Input, OUT, PARTITIONS, TopicInput, connect, read_committed};
use super::jvm::{LOGGER, class_path, flink_job, java, smoke_driver};
use crate::support::connect::{await_rest, connector, create, worker, worker_command};
use crate::support::program::Program;
use crate::support::topics::{alter_configs, describe_configs};
use crate::support::{drive, test_dir};

/// Kafka's minimum: a killed instance leaves its group after this time.
const SHORT_SESSION: &str = "session.timeout.ms=6000\nheartbeat.interval.ms=1000\n";

#[test]
#[ignore = "nightly: third-party application"]
fn transactional_message_copier_leaves_no_hanging_transaction() {
    let mut harness = Harness::start(&[IN, OUT], &[]);
    let bootstrap = harness.cluster().bootstrap();
    let dir = harness.dir().to_owned();
    let tool = |class| kafka::tool(&dir, &format!("org.apache.kafka.tools.{class}")).unwrap();
    let mut command = tool("TransactionalMessageCopier");
    command
        .args(["--broker-list", &bootstrap, "--transactional-id", "copier"])
        .args(["--input-topic", IN, "--input-partition", "0"])
        .args(["--output-topic", OUT, "--transaction-size", "20"])
        .args(["--consumer-group", "copier", "--group-mode"])
        .args(["--use-group-metadata", "--enable-random-aborts"]);
    let mut copier = harness.spawn("copier", &command);
    harness.check(Kind::Application, &mut copier, &mut TopicInput::default());
    drop(copier);

    for id in harness.cluster().ids() {
        let mut command = tool("TransactionsCommand");
        command
            .args(["--bootstrap-server", &bootstrap, "find-hanging"])
            .args(["--broker-id", &id.to_string()])
            .args(["--max-transaction-timeout", "0"]);
        let table = drive("find-hanging", &mut command);
        assert!(table.starts_with("Topic") && table.trim_end().lines().count() == 1);
    }
}

#[test]
#[ignore = "nightly: third-party application"]
fn streams_smoke_test_passes() {
    const MAIN: &str = "org.apache.kafka.streams.tests.StreamsSmokeTest";
    const TOPICS: &str =
        "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg tagg";
    // The last records are two days ahead, to close all windows.
    const FUTURE: (&str, &str) = ("message.timestamp.after.max.ms", "604800000");
    let artifacts = [
        ("org.apache.kafka", "kafka-streams", kafka::VERSION),
        ("org.apache.kafka", "kafka-streams:test", kafka::VERSION),
        ("org.apache.kafka", "kafka-clients:test", kafka::VERSION),
        LOGGER,
    ];
    let jars = class_path("kafka-streams", &artifacts);
    let mut harness = Harness::start(&Vec::from_iter(TOPICS.split(' ')), &[FUTURE]);
    let properties = harness.dir().join("streams.properties");
    let settings = format!(
        "bootstrap.servers={}\nprocessing.guarantee=exactly_once_v2\nstate.dir={}\ntopic.{}={}\n{SHORT_SESSION}",
        harness.cluster().bootstrap(),
        harness.dir().join("state").display(),
        FUTURE.0,
        FUTURE.1
    );
    fs::write(&properties, settings).unwrap();

    let mut driver_command = smoke_driver(&jars);
    driver_command.arg(harness.cluster().bootstrap());
    let mut streams = harness.spawn("process", java(&jars, MAIN).arg(&properties).arg("process"));
    let mut input = SmokeTestDriver(harness.spawn("driver", &driver_command));
    harness.check(Kind::Application, &mut streams, &mut input);

    // The driver produces the rest, and then verifies the aggregations and joins too.
    for wanted in (0..=SmokeTestDriver::RECORDS).step_by(5000) {
        harness.await_condition("the rest of the input", &mut streams, |cluster| {
            let fed = input.feed(cluster);
            (fed >= wanted).then_some(()).ok_or(format!("{fed} so far"))
        });
    }

    let SmokeTestDriver(mut driver) = input;
    let verdict_start = harness.await_condition("the complete output", &mut streams, |_| {
        let position = driver.output().find("VERIFYING-EXACTLY-ONCE");
        position.ok_or("the application is still behind".into())
    });
    harness.await_condition("the smoke test's verdict", &mut streams, |_| {
        driver.exit_status().ok_or("its driver still runs".into())
    });
    let output = driver.output();
    let verdict = &output[verdict_start..];
    assert_records!(
        verdict.contains("\nALL-RECORDS-DELIVERED\n") && verdict.contains("\nSUCCESS\n")
    );
    assert_records!(!verdict.contains("PROCESSED-MORE-THAN-GENERATED"));
    assert!(!streams.output().contains("SMOKE-TEST-CLIENT-EXCEPTION"));
}

/// It produces to `data` for two minutes of running time, and the application copies them to `echo`.
struct SmokeTestDriver(Program);

impl SmokeTestDriver {
    const RECORDS: usize = 20_000;
    const FORMAT: [&str; 4] = ["-s", "value=i", "-f", "%k %s\n"];
}

impl Input for SmokeTestDriver {
    fn feed(&mut self, _: &Cluster) -> usize {
        self.0.resume().unwrap();
        100 * self.0.output().matches("00 records produced").count()
    }

    fn hold(&mut self) {
        self.0.pause().unwrap();
    }

    fn read_input(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        read_committed(cluster, "data", &Self::FORMAT)
    }

    fn read_output(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        read_committed(cluster, "echo", &Self::FORMAT)
    }
}

/// On restore, Flink probes transactional ids with InitProducerId.
#[test]
#[ignore = "nightly: third-party application"]
fn flink_restores_a_checkpoint_with_incrementing_ids() {
    check_flink("INCREMENTING");
}

/// On restore, Flink finds its transactions with DescribeProducers and ListTransactions.
#[test]
#[ignore = "nightly: third-party application"]
fn flink_restores_a_checkpoint_with_pooled_ids() {
    check_flink("POOLING");
}

fn check_flink(naming_strategy: &str) {
    let mut command = flink_job();
    let mut harness = Harness::start(&[IN, OUT], &[]);
    command
        .arg(harness.cluster().bootstrap())
        .arg(harness.dir().join("checkpoints"))
        .arg(naming_strategy);

    let mut job = harness.spawn("flink", &command);
    harness.check(Kind::Application, &mut job, &mut TopicInput::default());
    assert!(job.output().contains("restoring "));
}

#[test]
#[ignore = "nightly: third-party application"]
fn connect_runs_an_exactly_once_source() {
    let mut harness = Harness::start(&[OUT], &[]);
    let rest = SocketAddr::from(([127, 0, 0, 1], free_port().unwrap()));
    let properties = harness.dir().join("worker.properties");
    let settings = worker(&harness.cluster().bootstrap(), rest);
    let settings = format!(
        "{settings}{SHORT_SESSION}plugin.discovery=service_load\nexactly.once.source.support=enabled\n"
    );
    fs::write(&properties, settings).unwrap();
    let command = worker_command("connect-file", "cli.ConnectDistributed", &properties);
    let mut worker = harness.spawn("connect", &command);

    let file = harness.dir().join("source.txt");
    let mut input = FileInput::create(&file);
    let mut source = connector("source", "FileStreamSource", &file);
    source["config"]["topic"] = OUT.into();
    source["config"]["exactly.once.support"] = "required".into();
    await_rest(rest).unwrap();
    create(rest, &source);
    harness.check(Kind::Application, &mut worker, &mut input);
}

/// The records, a topic config and a group's offset go to Apache Kafka and come back. The cluster has one alias for each
/// direction, because MirrorMaker does not copy a topic to where it came from.
#[test]
#[ignore = "nightly: third-party application"]
fn mirror_maker_copies_to_kafka_and_back() {
    let kafka_dir = test_dir();
    let kafka = KafkaOptions::new(kafka_dir.path())
        .with("offsets.topic.num.partitions", "1")
        .with("transaction.state.log.num.partitions", "1")
        .with("group.initial.rebalance.delay.ms", "0")
        .start()
        .unwrap();
    let mut harness = Harness::start(&[IN, RoundTrip::COPY], &[]);
    let bootstrap = harness.cluster().bootstrap();
    let properties = harness.dir().join("mm2.properties");
    let settings = format!(
        "{}chronik.bootstrap.servers={bootstrap}\nback.bootstrap.servers={bootstrap}\nkafka.bootstrap.servers={}\n",
        include_str!("mm2.properties"),
        kafka.bootstrap()
    );
    fs::write(&properties, settings).unwrap();
    let command = worker_command("connect-mirror", "mirror.MirrorMaker", &properties);
    let mut mirror_maker = harness.spawn("mirror-maker", &command);
    let mut input = RoundTrip(TopicInput::default());
    harness.check(Kind::Application, &mut mirror_maker, &mut input);

    let retention = [("retention.ms", Some("123456789"))];
    assert_eq!(
        alter_configs(&mut connect(harness.cluster(), 1), IN, &retention),
        0
    );
    harness.await_condition("the config to come back", &mut mirror_maker, |cluster| {
        let configs = describe_configs(&mut connect(cluster, 1), RoundTrip::COPY);
        let has_arrived = configs["retention.ms"] == "123456789";
        has_arrived.then_some(()).ok_or(format!("{configs:?}"))
    });
    harness.await_condition("the offset to come back", &mut mirror_maker, |cluster| {
        // MirrorMaker translates only offsets that it has copied since its last start.
        commit_offset(cluster, input.feed(cluster) / PARTITIONS);
        let has_arrived = has_offset(cluster, RoundTrip::COPY);
        has_arrived.then_some(()).ok_or("none is committed".into())
    });
}

struct RoundTrip(TopicInput);

impl RoundTrip {
    const COPY: &str = "kafka.chronik.in";
}

impl Input for RoundTrip {
    fn feed(&mut self, cluster: &Cluster) -> usize {
        self.0.feed(cluster)
    }

    fn read_input(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        self.0.read_input(cluster)
    }

    fn read_output(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        read_committed(cluster, Self::COPY, &[])
    }
}

/// Commits for the group `readers` on partition 0 of [`IN`]. All nodes but the coordinator refuse.
fn commit_offset(cluster: &Cluster, offset: usize) {
    let request = requests::offset_commit("readers", IN, [(0, offset as i64)]);
    for id in cluster.ids() {
        connect(cluster, id).call(7, &request);
    }
}

fn has_offset(cluster: &Cluster, topic: &str) -> bool {
    let request = requests::offset_fetch("readers", topic, &[0]);
    let ids = cluster.ids().into_iter();
    ids.flat_map(|id| connect(cluster, id).call(5, &request).topics)
        .flat_map(|topic| topic.partitions)
        .any(|partition| partition.committed_offset > 0)
}
