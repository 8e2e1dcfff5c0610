//! Commands that change the members of a Raft group never cost it its majority, whichever node is down. A partition with a
//! majority takes writes unless its `min.insync.replicas` asks for more, and then the tools say so.

use chronik_local::wait;
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::ctl::create_on;
use crate::support::partitions::try_produce;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::topics::{alter_configs, create_topic, describe_configs};
use crate::support::wire::Wire;
use crate::support::{test_dir, tolerant_options};

const TOPIC: &str = "orders";
const BLOCKED: i32 = 11;

#[test]
fn a_cluster_that_has_grown_from_one_node_shrinks_back() {
    let mut three = grow_from_one_node();
    for node in [3, 2] {
        succeed(
            &three,
            &["node", "decommission", &node.to_string(), "--yes"],
        );
        three.cluster.node_mut(node).kill().unwrap();
    }

    assert_eq!(
        leader_view(&three, "meta").map(|view| ids(&view["voters"])),
        Some(vec![1])
    );
    succeed(&three, &["topic", "create", "alone", "-r", "1", "--yes"]);
    three.finish();
}

#[test]
fn a_voter_of_five_nodes_is_decommissioned_while_another_is_down() {
    let mut five = grow_from_one_node();
    five.cluster.spawn(&[4, 5]).unwrap();
    five.cluster.await_ready(&[4, 5]).unwrap();
    kill_and_await_detection(&mut five, 3);

    succeed(&five, &["node", "decommission", "2", "--yes"]);
    five.cluster.node_mut(2).kill().unwrap();
    await_voters(&five, "meta", &[1, 3, 4]);
    succeed(&five, &["topic", "create", "later", "-r", "1", "--yes"]);
    five.finish();
}

#[test]
fn a_voter_that_the_quorum_needs_is_not_decommissioned() {
    let mut three = Three::start();
    kill_and_await_detection(&mut three, 3);

    // The cluster refuses, also if the tool's own checks only warn.
    for flag in ["--dry-run", "--checks=warn"] {
        let refused = three.run(&["node", "decommission", "2", "--yes", flag]);
        assert_eq!(refused.code, BLOCKED, "{refused:?}");
        assert!(
            format!("{refused:?}").contains("WOULD_LOSE_QUORUM"),
            "{refused:?}"
        );
    }

    succeed(&three, &["node", "decommission", "3", "--yes"]);
    await_voters(&three, "meta", &[1, 2]);
    three.finish();
}

#[test]
fn a_lower_replication_factor_removes_the_dead_replica_first() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &ALL);
    kill_and_await_detection(&mut three, 3);

    succeed(
        &three,
        &[
            "topic",
            "set-replication-factor",
            TOPIC,
            "-r",
            "1",
            "--yes",
            "--no-wait",
        ],
    );
    await_voters(&three, "orders/0", &[1]);
    assert_accepts_writes(&three);
    three.finish();
}

#[test]
fn a_rollback_removes_the_dead_replica_first() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &[1]);
    let raise = [
        "topic",
        "set-replication-factor",
        TOPIC,
        "-r",
        "3",
        "--yes",
        "-o",
        "json",
    ];
    let operation = three.data(&raise)["operations"][0]["operation_id"].to_string();
    await_settled(&three.cluster, 1);
    kill_and_await_detection(&mut three, 3);

    succeed(
        &three,
        &["rebalance", "rollback", &operation, "--yes", "--no-wait"],
    );
    await_voters(&three, "orders/0", &[1]);
    assert_accepts_writes(&three);
    three.finish();
}

#[test]
fn a_reassignment_waits_while_its_target_has_no_live_majority() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &ALL);
    create_on(&three, "witness", &ALL);
    kill_and_await_detection(&mut three, 3);

    // The same leader plans both in every round, so it has considered the first by the time that the second is complete.
    reassign_of(&three.cluster, TOPIC, 1, &[0], &[1, 3]);
    reassign_of(&three.cluster, "witness", 1, &[0], &[1]);
    await_voters(&three, "witness/0", &[1]);
    await_voters(&three, "orders/0", &[1, 2, 3]);
    assert_accepts_writes(&three);
    let status = three.run(&["rebalance", "status", "-o", "json"]);
    assert!(
        status.stdout.contains("have no majority without it"),
        "{status:?}"
    );

    three.cluster.node_mut(3).start().unwrap();
    await_voters(&three, "orders/0", &[1, 3]);
    three.finish();
}

#[test]
fn a_learner_that_has_died_is_not_promoted() {
    // Raft takes a peer for active until its next quorum check, which this election timeout puts far away.
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("raft.election_ticks", "100")
        .with("topic.raise_replication_factor", "false");
    let mut four = Three::of(options.cluster_with_joiners(1, 3).unwrap(), dir);
    await_voters(&four, "meta", &[1, 2, 3]);
    four.cluster.node_mut(4).start().unwrap();
    create_on(&four, TOPIC, &[1]);
    create_on(&four, "witness", &[1]);

    // Node 2 catches up, and stays a learner because it waits for a second one.
    kill_and_await_detection(&mut four, 4);
    reassign_of(&four.cluster, TOPIC, 1, &[0], &[1, 2, 4]);
    wait::until("a learner that has caught up", CHANGE_BOUND, || {
        let view = leader_view(&four, "orders/0")?;
        let mut peers = view["progress"].as_array()?.iter();
        let learner = peers.find(|peer| peer["node_id"] == 2)?;
        (learner["matched"] == view["last"]).then_some(())
    })
    .unwrap();
    kill_and_await_detection(&mut four, 2);

    reassign_of(&four.cluster, TOPIC, 1, &[0], &[1, 2]);
    reassign_of(&four.cluster, "witness", 1, &[0], &[1, 3]);
    await_voters(&four, "witness/0", &[1, 3]);
    await_voters(&four, "orders/0", &[1]);
    assert_accepts_writes(&four);
    four.finish();
}

#[test]
fn the_default_minimum_isr_is_a_majority_of_the_partitions_own_replicas() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("cluster.default_replication_factor", "5");
    let mut five = Three::of(options.cluster(5).unwrap(), dir);
    create_on(&five, TOPIC, &ALL);
    let mut wire = Wire::connect_to(five.cluster.node(1).kafka_address());
    assert_eq!(
        describe_configs(&mut wire, TOPIC)["min.insync.replicas"],
        "2"
    );

    five.cluster.spawn(&[4, 5]).unwrap();
    five.cluster.await_ready(&[4, 5]).unwrap();
    kill_and_await_detection(&mut five, 3);
    assert_accepts_writes(&five);
    five.finish();
}

#[test]
fn restart_check_and_health_know_the_minimum_isr() {
    let mut three = Three::with_topic(TOPIC);
    let mut wire = Wire::connect_to(three.cluster.node(1).kafka_address());
    assert_eq!(
        alter_configs(&mut wire, TOPIC, &[("min.insync.replicas", Some("3"))]),
        0
    );

    let check = three.run(&["node", "restart-check", "3"]);
    assert_eq!(check.code, BLOCKED, "{check:?}");
    assert!(check.stdout.contains("UNDER_MIN_ISR"), "{check:?}");
    let health = three.run(&["health", "-o", "json"]).json();
    assert_eq!(
        health["data"]["warnings"][0]["code"], "MIN_ISR_TOO_HIGH",
        "{health}"
    );

    kill_and_await_detection(&mut three, 3);
    three.cluster.await_leader(1, TOPIC, 0, &[1, 2]).unwrap();
    let health = three.run(&["health", "-o", "json"]);
    assert!(health.stdout.contains("UNDER_MIN_ISR"), "{health:?}");
    three.finish();
}

/// Starts a cluster whose other nodes node 1 knows only from the catalog. Two more nodes may join later.
fn grow_from_one_node() -> Three {
    let dir = test_dir();
    let cluster = tolerant_options(&dir).cluster_with_joiners(1, 4);
    let three = Three::of(cluster.unwrap(), dir);
    await_voters(&three, "meta", &[1, 2, 3]);
    three
}

fn succeed(three: &Three, arguments: &[&str]) {
    let ended = three.run(arguments);
    assert_eq!(ended.code, 0, "{ended:?}");
}

/// Returns when node 1 knows that the node is dead, and the metadata log has a leader.
fn kill_and_await_detection(three: &mut Three, node: usize) {
    three.cluster.node_mut(node).kill().unwrap();
    wait::until("the detection of the failure", CHANGE_BOUND, || {
        let status = three.run(&["api", "get", "node/status"]).json();
        let mut peers = status["peers"].as_array()?.iter();
        peers.find(|peer| peer["node_id"] == node && peer["alive"] == false)?;
        leader_view(three, "meta")
    })
    .unwrap();
}

fn leader_view(three: &Three, group: &str) -> Option<Value> {
    let status = three.run(&["raft", "status", group, "-o", "json"]).json();
    let mut views = status["data"]["groups"][0]["views"].as_array()?.iter();
    views.find(|view| view["role"] == "leader").cloned()
}

fn await_voters(three: &Three, group: &str, expected: &[u64]) {
    let reached = wait::until("the expected voters", CHANGE_BOUND, || {
        let view = leader_view(three, group)?;
        (ids(&view["voters"]) == expected && ids(&view["outgoing"]).is_empty()).then_some(())
    });
    assert!(
        reached.is_ok(),
        "{group} should have {expected:?}: {:?}",
        leader_view(three, group)
    );
}

fn ids(list: &Value) -> Vec<u64> {
    let mut ids: Vec<u64> = serde_json::from_value(list.clone()).unwrap();
    ids.sort_unstable();
    ids
}

fn assert_accepts_writes(three: &Three) {
    three.cluster.await_leader(1, TOPIC, 0, &[1]).unwrap();
    let mut wire = Wire::connect_to(three.cluster.node(1).kafka_address());
    assert_eq!(try_produce(&mut wire, TOPIC, 0, "a record"), 0);
}

#[test]
fn a_single_node_finishes_a_reassignment_that_changes_nothing() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(1).unwrap();
    cluster.start().unwrap();
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    create_topic(&mut wire, TOPIC, &[]);

    reassign_of(&cluster, TOPIC, 1, &[0], &[1]);
    await_settled(&cluster, 1);
}
