//! A cluster grows and rebalances itself while clients produce and consume.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use chronik_client::requests;
use chronik_local::probe::Metadata;
use chronik_local::wait;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerId, TopicName};
use serde_json::{Value, json};

use super::{ALL, Three};
use crate::support::partitions::try_produce;
use crate::support::wire::Wire;
use crate::support::{counter, python, test_dir, tolerant_options};

const TOPIC: &str = "orders";
const OFFSETS: &str = "__consumer_offsets";
const PARTITIONS: usize = 6;
const BOUND: Duration = Duration::from_secs(120);
const UNHEALTHY: i32 = 10;
const BLOCKED: i32 = 11;

#[test]
fn one_node_grows_to_three_and_survives_the_loss_of_the_first() {
    let mut three = start(1, 2, &[]);
    create(&three, TOPIC);
    let mut load = CheckedLoad::start(&three);
    load.await_progress("alone");

    three.cluster.spawn(&[2, 3]).unwrap();
    three.cluster.await_ready(&[2, 3]).unwrap();
    await_replicas(&three, OFFSETS, 3);
    let health = await_healthy(&three, 3);
    assert_eq!(health["warnings"][0]["code"], "LOW_REPLICATION_FACTOR");
    assert_eq!(health["warnings"][0]["items"], json!([TOPIC]));

    set_replication_factor(&three, "--all", "3");
    assert_eq!(await_healthy(&three, 3)["warnings"], json!([]));
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    load.await_progress("grown");
    // A client would hide this error by retrying.
    let not_enough_replicas = r#"chronik_kafka_errors_total{error="NOT_ENOUGH_REPLICAS"}"#;
    assert_eq!(counter(three.cluster.node(1), not_enough_replicas), 0);

    three.cluster.node_mut(1).kill().unwrap();
    load.await_progress("without-the-first");
    load.verify();
    create(&three, "later");
    await_replicas(&three, "later", 3);
    three.finish();
}

#[test]
fn a_fourth_node_gets_its_share_without_a_command() {
    let settings = [
        ("rebalance.auto", "replicas"),
        ("rebalance.interval", "500ms"),
    ];
    let mut four = start(3, 1, &settings);
    create(&four, TOPIC);
    let mut load = CheckedLoad::start(&four);
    load.await_progress("three");

    four.cluster.node_mut(4).start().unwrap();
    // Six partitions and the two of the offsets, with three replicas each.
    await_plan(&four, "six replicas and two leaders on each node", |plan| {
        let nodes = plan["nodes"].as_array().expect("nodes");
        nodes.len() == 4
            && nodes
                .iter()
                .all(|node| node["replicas_before"] == 6 && node["preferred_before"] == 2)
    });
    assert!(automatic_operations(&four) > 0);
    wait::until("the end of the automatic throttle", BOUND, || {
        let status = four.data(&["rebalance", "status", "-o", "json"]);
        status["throttle_bytes_per_second"].is_null().then_some(())
    })
    .unwrap();
    load.await_progress("four");
    load.verify();
    four.finish();
}

#[test]
fn preferred_leaders_are_spread_by_default() {
    let settings = [("rebalance.interval", "200ms"), ("rebalance.hold", "0s")];
    let three = start(3, 0, &settings);
    create_on(&three, &[&[1, 2, 3], &[1, 2, 3], &[1, 2, 3]]);
    let is_spread = |metadata: &Metadata| {
        let partitions = metadata.partitions(TOPIC);
        (1..=3).all(|node| partitions.iter().any(|one| one.leader == Some(node)))
    };
    let spread = three.cluster.await_metadata(1, "three leaders", is_spread);
    spread.unwrap();
    three.finish();
}

#[test]
#[ignore = "full: writes 80 MB"]
fn equal_counts_with_unequal_bytes_are_rebalanced() {
    let settings = [
        ("rebalance.auto", "replicas"),
        ("rebalance.interval", "500ms"),
        ("rebalance.hold", "0s"),
    ];
    let three = start(3, 0, &settings);
    create_on(&three, &[&[1], &[1], &[2], &[2], &[3], &[3]]);

    let large = "x".repeat(900_000);
    for partition in [0, 1].repeat(45) {
        // The partition may move while the last records are written.
        wait::until("an acknowledged record", BOUND, || {
            let leader = three.cluster.await_leader(1, TOPIC, partition, &ALL).ok()?;
            let mut wire = Wire::connect_to(three.cluster.node(leader).kafka_address());
            (try_produce(&mut wire, TOPIC, partition, &large) == 0).then_some(())
        })
        .unwrap();
    }

    let is_apart = |metadata: &Metadata| {
        let partitions = metadata.partitions(TOPIC);
        partitions.iter().all(|one| one.replicas.len() == 1)
            && partitions[0].replicas != partitions[1].replicas
    };
    let apart = three.cluster.await_metadata(1, "a swap", is_apart);
    apart.unwrap();
    three.finish();
}

#[test]
fn one_replica_of_the_offsets_is_unhealthy_until_it_is_raised() {
    let three = start(3, 0, &[]);
    let request = requests::find_group_coordinator("billing");
    wait::until("a coordinator", BOUND, || {
        let mut wire = Wire::connect_to(three.cluster.node(1).kafka_address());
        (wire.call(2, &request).error_code == 0).then_some(())
    })
    .unwrap();
    set_replication_factor(&three, OFFSETS, "1");

    let health = three.run(&["health", "-o", "json"]);
    assert_eq!(health.code, UNHEALTHY, "{health:?}");
    let raise = format!("topic set-replication-factor {OFFSETS} --replicas 3");
    for report in [health.stdout, three.run(&["doctor"]).stdout] {
        let is_explained = report.contains("SINGLE_REPLICA") && report.contains(&raise);
        assert!(is_explained, "{report}");
    }

    let line = ["topic", "set-replication-factor", OFFSETS, "-r", "4"];
    let too_many = three.run(&line);
    assert_eq!(too_many.code, BLOCKED, "{too_many:?}");
    set_replication_factor(&three, OFFSETS, "3");
    await_healthy(&three, 3);
    three.finish();
}

/// Starts the first `initial` nodes; `later` ones may join.
fn start(initial: usize, later: usize, settings: &[(&str, &str)]) -> Three {
    let dir = test_dir();
    let mut options = tolerant_options(&dir)
        .with("group.initial_rebalance_delay", "0ms")
        .with("group.offsets_partitions", "2");
    for (key, value) in settings {
        options = options.with(key, value);
    }

    let mut cluster = options.cluster_with_joiners(initial, later).unwrap();
    cluster.spawn(&ALL[..initial]).unwrap();
    cluster.await_ready(&ALL[..initial]).unwrap();
    let has_all = |metadata: &Metadata| metadata.brokers.len() == initial;
    cluster.await_metadata(1, "all nodes", has_all).unwrap();
    Three { cluster, dir }
}

/// Creates a topic with the default replication factor.
fn create(three: &Three, name: &'static str) {
    let topic = CreatableTopic::default().with_num_partitions(i32::try_from(PARTITIONS).unwrap());
    send_creation(three, topic.with_name(TopicName(name.into())));
}

fn create_on(three: &Three, replicas: &[&[i32]]) {
    let assignments = replicas.iter().zip(0..).map(|(nodes, partition)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(partition)
            .with_broker_ids(nodes.iter().copied().map(BrokerId).collect())
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(TOPIC.into()))
        .with_num_partitions(-1)
        .with_assignments(assignments.collect());
    send_creation(three, topic);
}

fn send_creation(three: &Three, topic: CreatableTopic) {
    let mut wire = Wire::connect_to(three.cluster.node(running(three)).kafka_address());
    wire.create_topic(topic.with_replication_factor(-1), Duration::from_secs(50));
}

fn running(three: &Three) -> usize {
    ALL.into_iter()
        .find(|id| three.cluster.node(*id).pid().is_some())
        .expect("a running node")
}

fn set_replication_factor(three: &Three, topic: &str, replicas: &str) {
    let verb = ["topic", "set-replication-factor"];
    let ended = three.run(&[&verb[..], &[topic, "--replicas", replicas, "--yes"]].concat());
    assert_eq!(ended.code, 0, "{ended:?}");
}

fn await_replicas(three: &Three, topic: &str, count: usize) {
    wait::until("the replicas of a topic", BOUND, || {
        let metadata = three.cluster.metadata(running(three), Some(&[topic]))?;
        let partitions = metadata.partitions(topic);
        let has_count = partitions.iter().all(|one| one.replicas.len() == count);
        (has_count && !partitions.is_empty()).then_some(())
    })
    .unwrap();
}

fn await_healthy(three: &Three, nodes: u64) -> Value {
    wait::until("a healthy cluster", BOUND, || {
        let health = three.run(&["health", "-o", "json"]);
        let data = (health.code == 0).then(|| health.data())?;
        (data["nodes_reachable"] == nodes).then_some(data)
    })
    .unwrap()
}

/// Waits until no reassignment runs and the layout, as a plan shows it, meets the condition.
fn await_plan(three: &Three, condition: &'static str, is_met: impl Fn(&Value) -> bool) {
    wait::until(condition, BOUND, || {
        let plan = three.data(&["rebalance", "plan", "-o", "json"]);
        (plan["in_progress"] == 0 && is_met(&plan)).then_some(())
    })
    .unwrap();
}

fn automatic_operations(three: &Three) -> u64 {
    ALL.into_iter()
        .map(|id| counter(three.cluster.node(id), "chronik_rebalance_operations_total"))
        .sum()
}

/// The driver `checked_load.py`, which knows only the first node at its start. It is killed when the test ends.
struct CheckedLoad {
    child: Child,
    output: PathBuf,
}

impl CheckedLoad {
    fn start(three: &Three) -> CheckedLoad {
        let output = three.dir.path().join("load.txt");
        let file = File::create(&output).unwrap();
        let bootstrap = three.cluster.node(1).bootstrap();
        let child = python("checked_load.py")
            .args([&bootstrap, TOPIC, &PARTITIONS.to_string()])
            .stdin(Stdio::piped())
            .stderr(file.try_clone().unwrap())
            .stdout(file)
            .spawn()
            .expect("python starts");
        CheckedLoad { child, output }
    }

    /// Waits until records produced from now on have been consumed from every partition.
    fn await_progress(&mut self, name: &str) {
        let input = self.child.stdin.as_mut().expect("a pipe");
        // If the driver has ended, its output says why.
        _ = writeln!(input, "{name}");
        self.await_output(&format!("passed {name}"));
    }

    /// Ends the load, and checks that every record is there once and in order, and every committed offset too.
    fn verify(mut self) {
        drop(self.child.stdin.take());
        self.await_output("verified");
    }

    fn await_output(&mut self, wanted: &str) {
        let mut output = String::new();
        _ = wait::until("the driver's output", BOUND, || {
            let has_ended = self.child.try_wait().unwrap().is_some();
            output = fs::read_to_string(&self.output).unwrap();
            (has_ended || output.contains(wanted)).then_some(())
        });
        assert!(output.contains(wanted), "no {wanted:?} in:\n{output}");
    }
}

impl Drop for CheckedLoad {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = wait::until("the driver to exit", BOUND, || {
            self.child.try_wait().transpose()
        });
    }
}
