//! Operator mistakes around a node's data directory and id: lost disks, old copies, duplicates and removed nodes.

use std::fs;
use std::path::Path;
use std::process::Command;

use chronik_local::{ChronikOptions, Listeners, Node, probe, wait};
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::ctl::create_on;
use crate::support::partitions::try_produce;
use crate::support::reassignment::reassign_of;
use crate::support::recovery::await_output;
use crate::support::wire::Wire;
use crate::support::{drive, server, test_dir, tolerant_options};

const TOPIC: &str = "orders";

#[test]
fn two_wiped_nodes_warn_when_they_form_a_new_cluster_and_doctor_protects_the_third() {
    let mut three = Three::with_topic(TOPIC);
    lose_two_disks(&mut three);
    three.cluster.await_ready(&[1, 2]).unwrap();
    let logs = log_of(three.cluster.node(1)) + &log_of(three.cluster.node(2));
    assert!(logs.contains("empty cluster without node 3"), "{logs}");
    three.cluster.spawn(&[3]).unwrap();
    assert_doctor_protects_node_3(&three);
}

#[test]
fn bootstrap_all_waits_for_the_node_that_has_the_data() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("cluster.bootstrap", "all");
    let mut three = Three::of(options.cluster(ALL.len()).unwrap(), dir);
    three.create_topic(TOPIC);
    lose_two_disks(&mut three);
    for id in [1, 2] {
        await_unready(three.cluster.node(id), "waits for node 3");
    }
    three.cluster.spawn(&[3]).unwrap();
    assert_doctor_protects_node_3(&three);
}

#[test]
#[ignore = "full: slow"]
fn a_leaderless_partition_is_reported_and_makes_no_node_unready() {
    let dir = test_dir();
    let cluster = ChronikOptions::new(server(), dir.path()).cluster(ALL.len());
    let mut three = Three::of(cluster.unwrap(), dir);
    create_on(&three, TOPIC, &[1, 2]);
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    three.cluster.node_mut(2).kill().unwrap();
    // Node 3 has no replica, and the former leader is still alive.
    for id in [1, 3] {
        let found = three
            .cluster
            .await_metadata(id, "no leader", |metadata| !metadata.all_have_leaders());
        found.unwrap();
    }
    wait::until("the warning", CHANGE_BOUND, || {
        let log = log_of(three.cluster.node(1));
        log.contains("have no leader").then_some(())
    })
    .unwrap();
    assert!(three.cluster.node(1).readiness().unwrap().0);

    three.cluster.node_mut(1).stop().unwrap();
    three.cluster.node_mut(1).start().unwrap();
    let health = three.run(&["health"]);
    assert!(health.stdout.contains("LEADERLESS"), "{health:?}");
    assert!(!health.stdout.contains("NODE_NOT_READY"), "{health:?}");
    three.finish();
}

#[test]
fn a_wiped_node_is_not_ready_while_a_reassignment_still_counts_on_its_lost_replica() {
    let mut three = Three::with_later(1);
    create_on(&three, TOPIC, &ALL);
    three.cluster.node_mut(4).start().unwrap();

    // The reassignment cannot finish while its target is down.
    three.cluster.node_mut(4).stop().unwrap();
    reassign_of(&three.cluster, TOPIC, 1, &[0], &[1, 2, 4]);
    three.cluster.node_mut(3).kill().unwrap();
    three.cluster.node_mut(3).wipe().unwrap();
    three.cluster.spawn(&[3]).unwrap();
    await_unready(three.cluster.node(3), "voter in 1 of its partitions");
    three.cluster.spawn(&[4]).unwrap();
    three.cluster.await_ready(&[3]).unwrap();
    three.cluster.node_mut(1).stop().unwrap();
    produce(&three, TOPIC, &[2, 4]);
    three.finish();
}

#[test]
fn a_second_process_with_a_live_node_id_is_rejected() {
    let mut three = Three::with_topic(TOPIC);
    let copy = three.dir.path().join("copy");
    fs::create_dir(&copy).unwrap();
    three.cluster.node_mut(2).stop().unwrap();
    copy_dir(three.cluster.node(2).data_dir(), &copy.join("data"));
    three.cluster.node_mut(2).start().unwrap();
    let empty = three.dir.path().join("empty");
    fs::create_dir(&empty).unwrap();

    let peer_of = |id| status(three.cluster.node(id)).unwrap()["peer_address"].clone();
    let [first, third] = [1, 3].map(|id| peer_of(id).as_str().unwrap().to_owned());
    for dir in [empty, copy] {
        let listeners = Listeners::free().unwrap();
        let peers = format!("1@{first},2@{},3@{third}", listeners.peer);
        let options = ChronikOptions::new(server(), &dir).with("node.id", "2");
        let launch = options
            .with("cluster.peers", &peers)
            .launch(listeners)
            .unwrap();
        let ended = launch.spawn().unwrap().await_exit(CHANGE_BOUND).unwrap();
        assert_eq!(ended.code(), Some(2), "{}", launch.log_tail());
        assert!(launch.log_tail().contains("node id 2 is in use"));
    }

    assert_eq!(incarnation(three.cluster.node(2)), Some(1));
    // Node 2 is still half of a majority.
    three.cluster.node_mut(3).stop().unwrap();
    produce(&three, TOPIC, &[1, 2]);
    three.finish();
}

#[test]
fn a_decommissioned_node_learns_it_and_stops_serving() {
    let mut three = Three::with_later(2);
    three.cluster.spawn(&[4, 5]).unwrap();
    three.cluster.await_ready(&[4, 5]).unwrap();

    // One is running when it is removed, the other starts afterwards.
    three.cluster.node_mut(5).stop().unwrap();
    for node in ["4", "5"] {
        let left = three.run(&["node", "decommission", node, "--yes", "--checks", "warn"]);
        assert_eq!(left.code, 0, "{left:?}");
    }

    let admin = three.cluster.node(1).admin_address().unwrap();
    wait::until(
        "no circuit breaker of the removed node",
        CHANGE_BOUND,
        || {
            let page = probe::http_ok(admin, "/metrics")?;
            (!page.contains(r#"chronik_circuit_breaker_state{peer="5"}"#)).then_some(())
        },
    )
    .unwrap();
    three.cluster.spawn(&[5]).unwrap();

    for id in [4, 5] {
        let node = three.cluster.node(id);
        await_unready(node, "decommissioned");
        wait::until("a closed Kafka port", CHANGE_BOUND, || {
            (!probe::serves_kafka(node.kafka_address())).then_some(())
        })
        .unwrap();
    }

    three.finish();
}

#[test]
fn a_rolled_back_node_rejoins_as_a_new_incarnation_and_keeps_its_old_data() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &ALL);
    roll_back_node_3(&mut three);
    let node = three.cluster.node_mut(3);
    node.await_ready().unwrap();
    assert_eq!(incarnation(node), Some(2));
    let kept = kept_directories(node);
    assert!(kept[0].join("wal").is_dir() && kept[0].join("meta.toml").is_file());

    // The new incarnation has every record: it is half of a majority.
    three.cluster.node_mut(1).stop().unwrap();
    produce(&three, TOPIC, &[2, 3]);
    three.finish();
}

#[test]
fn a_rolled_back_node_waits_while_a_partition_has_no_majority_without_it() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &ALL);
    create_on(&three, "single", &[3]);
    three
        .cluster
        .await_preferred_leaders(&ALL, "single")
        .unwrap();
    roll_back_node_3(&mut three);
    let node = three.cluster.node(3);
    await_unready(
        node,
        "partition single/0 has no leader and in-sync majority",
    );
    assert!(kept_directories(node).is_empty());
    let command = "partition recover --all --accept-data-loss";
    await_output(&three, &["doctor"], command);

    let mut arguments = Vec::from_iter(command.split(' '));
    arguments.push("--yes");
    let recovered = three.run(&arguments);
    assert_eq!(recovered.code, 0, "{recovered:?}");
    three.cluster.await_ready(&[3]).unwrap();
    let node = three.cluster.node(3);
    assert_eq!(incarnation(node), Some(2));
    assert!(kept_directories(node)[0].join("wal").is_dir());
    produce(&three, "single", &ALL);
}

/// Stops all nodes, and starts nodes 1 and 2 with empty directories.
fn lose_two_disks(three: &mut Three) {
    three.cluster.stop().unwrap();
    for id in [1, 2] {
        three.cluster.node_mut(id).wipe().unwrap();
    }
    three.cluster.spawn(&[1, 2]).unwrap();
}

/// Asserts that the diagnosis is the same whichever node is queried.
fn assert_doctor_protects_node_3(three: &Three) {
    for queried in [1, 3] {
        let found = wait::until("the diagnosis", CHANGE_BOUND, || {
            let found = three.run_on(&[queried], &["doctor"]).stdout;
            let finding = "1. CRITICAL ONLY_COPY: node 3 holds the only copy";
            found.contains(finding).then_some(found)
        });
        let found = found.unwrap();
        assert!(found.contains("do not wipe node 3"), "{found}");
        assert!(!found.contains("OTHER_CLUSTER"), "{found}");
    }

    let status = three.run_on(&ALL, &["status"]);
    assert!(!status.stderr.contains("check the network"), "{status:?}");
}

/// Starts node 3 from a copy of its directory that lacks a record which it has acknowledged.
/// The copy also lacks an acknowledged entry of the metadata log.
fn roll_back_node_3(three: &mut Three) {
    let copy = three.dir.path().join("copy");
    let data_dir = three.cluster.node(3).data_dir().to_owned();
    three.cluster.node_mut(3).stop().unwrap();
    copy_dir(&data_dir, &copy);
    produce(three, TOPIC, &[1]);
    create_on(three, "later", &[1]);
    three.cluster.node_mut(3).start().unwrap();
    three.cluster.node_mut(3).stop().unwrap();
    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(&copy, &data_dir).unwrap();
    three.cluster.spawn(&[3]).unwrap();
}

fn copy_dir(from: &Path, to: &Path) {
    drive("cp", Command::new("cp").arg("-a").args([from, to]));
}

fn kept_directories(node: &Node) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(node.data_dir()).unwrap().flatten();
    let kept = entries.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with("rolled-back-")
    });
    kept.map(|entry| entry.path()).collect()
}

/// Produces one acknowledged record, once one of these nodes is the leader.
fn produce(three: &Three, topic: &str, leaders: &[usize]) {
    wait::until("an acknowledged record", CHANGE_BOUND, || {
        let leader = three.cluster.await_leader(leaders[0], topic, 0, leaders);
        let mut wire = Wire::connect_to(three.cluster.node(leader.ok()?).kafka_address());
        (try_produce(&mut wire, topic, 0, "a record") == 0).then_some(())
    })
    .unwrap();
}

fn await_unready(node: &Node, reason: &str) {
    let found = wait::until("the reason in /readyz", CHANGE_BOUND, || {
        let (is_ready, text) = node.readiness()?;
        (!is_ready && text.contains(reason)).then_some(())
    });
    assert!(found.is_ok(), "{:?} lacks {reason:?}", node.readiness());
}

fn status(node: &Node) -> Option<Value> {
    serde_json::from_str(&probe::http_ok(node.admin_address()?, "/v1/node/status")?).ok()
}

fn incarnation(node: &Node) -> Option<u64> {
    status(node)?["incarnation"].as_u64()
}

fn log_of(node: &Node) -> String {
    fs::read_to_string(node.log()).unwrap()
}
