//! `chronik-bench canary` while nodes fail, join and leave. Its alerts are tested in `monitoring::canary`.

use std::fs;
use std::process::Command;

use chronik_local::{Cluster, KafkaOptions};

use crate::support::canary::Canary;
use crate::support::ctl::{ALL, Three};
use crate::support::topics::delete_topic;
use crate::support::{TestDir, drive, test_dir, tolerant_options};

/// No attempt fails merely because the machine is busy.
const TOLERANT_GATE: &str = "--for 500ms --timeout 2m --warmup 2m";
const FAILING_GATE: &str = "--for 500ms --timeout 500ms --warmup 0s";

#[test]
fn a_canary_waits_for_its_cluster_and_shares_its_topic_with_a_gate() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(1).unwrap();
    let bootstrap = cluster.bootstrap();
    let canary = Canary::start(dir.path(), &bootstrap, "--timeout 2m");
    Canary::start(dir.path(), &bootstrap, FAILING_GATE).await_exit(1);

    cluster.start().unwrap();
    Canary::start(dir.path(), &bootstrap, TOLERANT_GATE).await_exit(0);
    for operation in ["produce", "end_to_end", "commit", "metadata"] {
        canary.await_success(1, operation);
    }
    assert_eq!(canary.sum("led_partitions"), 1);
    assert_records_eq!(canary.sum("lost_records_total"), 0);

    let scraped = dir.path().join("metrics.txt");
    fs::write(&scraped, canary.scrape()).unwrap();
    let script = r#"promtool check metrics < "$0""#;
    drive(
        "promtool",
        Command::new("sh").args(["-c", script]).arg(scraped),
    );
    canary.stop();
}

#[test]
#[ignore = "full: restarts a node twice"]
fn a_deleted_topic_is_no_loss_but_a_disk_from_the_past_is() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(1).unwrap();
    cluster.start().unwrap();
    let canaries = [(); 2].map(|()| Canary::start(dir.path(), &cluster.bootstrap(), ""));
    // Up to two of the successes may belong to attempts that began before the last step.
    let await_records_without_loss = || {
        for canary in canaries.iter().cycle().take(6) {
            canary.await_success(1, "end_to_end");
            assert_records_eq!(canary.sum("lost_records_total"), 0, "{}", canary.read_log());
        }
    };

    await_records_without_loss();
    delete_topic(cluster.node(1), "chronik-canary");
    await_records_without_loss();

    let node = cluster.node_mut(1);
    let copy = dir.path().join("copy");
    node.stop().unwrap();
    drive(
        "cp",
        Command::new("cp").arg("-a").arg(node.data_dir()).arg(&copy),
    );
    node.start().unwrap();
    await_records_without_loss();

    node.stop().unwrap();
    fs::remove_dir_all(node.data_dir()).unwrap();
    fs::rename(&copy, node.data_dir()).unwrap();
    node.start().unwrap();
    for canary in canaries {
        canary.await_log("of the records that node 1 acknowledged");
        assert!(canary.sum("lost_records_total") > 0);
        canary.stop();
    }
}

#[test]
#[ignore = "full: adds and removes a node"]
fn a_new_node_gets_a_partition_and_a_removed_one_is_forgotten() {
    let mut three = Three::with_later(1);
    let canary = Canary::start(three.dir.path(), &three.cluster.bootstrap(), "");
    canary.await_success(1, "end_to_end");

    three.cluster.node_mut(4).start().unwrap();
    canary.await_success(4, "end_to_end");

    let drained = three.run(&["node", "drain", "4", "--yes", "--checks", "warn"]);
    assert_eq!(drained.code, 0, "{drained:?}");
    let removed = three.run(&["node", "decommission", "4", "--yes", "--checks", "warn"]);
    assert_eq!(removed.code, 0, "{removed:?}");
    canary.await_condition("the removal of node 4", || {
        !canary.scrape().contains(r#"node="4""#)
    });
    assert_records_eq!(canary.sum("lost_records_total"), 0);
    canary.stop();
}

#[test]
#[ignore = "full: waits for a failover"]
fn a_hung_node_is_named_on_chronik() {
    let three = Three::start();
    check_hung_node(&three.cluster, &three.dir);
}

#[test]
#[ignore = "full: three Kafka brokers"]
fn a_hung_node_is_named_on_kafka() {
    let dir = test_dir();
    let mut cluster = KafkaOptions::new(dir.path())
        .with("offsets.topic.num.partitions", "3")
        .with("leader.imbalance.check.interval.seconds", "5")
        .cluster(ALL.len())
        .unwrap();
    cluster.start().unwrap();
    check_hung_node(&cluster, &dir);
}

fn check_hung_node(cluster: &Cluster, dir: &TestDir) {
    cluster
        .await_metadata(1, "all brokers", |metadata| {
            metadata.brokers.len() == ALL.len()
        })
        .unwrap();
    let canary = Canary::start(dir.path(), &cluster.bootstrap(), "--timeout 10s");
    for node in ALL {
        canary.await_success(node, "end_to_end");
        canary.await_success(node, "commit");
    }

    cluster.node(3).pause().unwrap();
    canary.await_increase(r#"failures_total{node="3",operation="metadata""#);
    canary.await_condition("the failover", || {
        canary.sum(r#"led_partitions{node="3""#) == 0
    });

    // A canary that has never seen the node names it too, and no other.
    let flags = "--for 1s --timeout 20s --warmup 10s";
    let mut gate = Canary::start(dir.path(), &cluster.node(1).bootstrap(), flags);
    gate.await_exit(1);
    let log = gate.read_log();
    assert!(log.contains("FAIL node 3: metadata"));
    assert!(!log.contains("FAIL node 1") && !log.contains("FAIL node 2"));

    cluster.node(3).resume().unwrap();
    canary.await_success(3, "metadata");
    canary.await_success(3, "end_to_end");

    delete_topic(cluster.node(1), "chronik-canary");
    canary.await_condition("a new topic", || {
        canary.read_log().matches("created topic").count() >= 2
    });
    for node in ALL {
        canary.await_success(node, "end_to_end");
    }
    assert_records_eq!(canary.sum("lost_records_total"), 0);
    canary.stop();
}
