//! Every verb that takes a node or a replica away judges by observed positions and maintenance marks, and so does
//! `/readyz`. A healthy cluster passes the same checks at once.

use chronik_local::wait;

use super::{ALL, CHANGE_BOUND, Ended, Three};
use crate::support::ctl::create_on;
use crate::support::links::Links;
use crate::support::partitions::try_produce;
use crate::support::wire::Wire;
use crate::support::{test_dir, tolerant_options};

const TOPIC: &str = "orders";
const BLOCKED: i32 = 11;
const ONE_REPLICA_BEHIND: &str = "leaders of 1 of its replicas";
/// With the slow link, node 3 needs longer for the backlog than a test may last.
const BACKLOG_BATCHES: usize = 80;
const BATCH_BYTES: usize = 800 << 10;
const SLOW_BYTES_PER_SECOND: u32 = 512 << 10;

#[test]
fn no_verb_counts_on_a_replica_that_a_new_leader_has_not_seen_catch_up() {
    let (mut three, links) = start_with_links();
    links.cut(1, 3);
    links.cut(2, 3);
    write_backlog(&three);
    links.limit_rate(3, SLOW_BYTES_PER_SECOND);
    links.heal();
    await_behind(&three);

    // Only the partition is behind, and its new leader has node 3 in the ISR.
    three.cluster.await_leader(1, TOPIC, 0, &[1]).unwrap();
    expect(
        &three,
        "raft step-down orders/0 --to-node 2 --settle=0ms --yes",
        0,
    );
    for line in [
        "node restart-check 1",
        "raft member remove orders/0 1 --dry-run",
        "partition reassign orders/0 --to-node 2,3 --dry-run",
    ] {
        let refused = expect(&three, line, BLOCKED);
        let text = format!("{refused:?}");
        assert!(
            text.contains("WOULD_LOSE_QUORUM") && text.contains("orders/0"),
            "{text}"
        );
    }
    expect(&three, "node restart-check 3", 0);
    assert_eq!(read_readiness(&three), [true, true, false]);
    assert_accepts_writes(&three, 2);

    links.lift_rate_limit();
    three.cluster.await_ready(&ALL).unwrap();
    expect(&three, "wait healthy --within 1m", 0);
    expect(
        &three,
        "raft step-down orders/0 --to-node 3 --settle=0ms --yes",
        0,
    );
    expect(&three, "node restart-check 1", 0);
    assert_accepts_writes(&three, 3);
    assert_eq!(read_readiness(&three), [true; 3]);
    three.finish();
}

#[test]
#[ignore = "full: waits for several timeouts"]
fn a_node_that_was_paused_is_not_ready_until_it_has_caught_up() {
    let (mut three, links) = start_with_links();
    three.cluster.node(3).pause().unwrap();
    links.limit_rate(3, SLOW_BYTES_PER_SECOND);
    wait::until("node 3 to leave the ISR", CHANGE_BOUND, || {
        let status = three.run(&["raft", "status", "orders/0", "-o", "json"]);
        let progress = &status.json()["data"]["groups"][0]["views"][0]["progress"];
        (progress[2]["in_sync"] == false).then_some(())
    })
    .unwrap();
    write_backlog(&three);
    for id in [1, 2] {
        assert!(three.cluster.node(id).readiness().unwrap().0);
    }

    three.cluster.node(3).resume().unwrap();
    await_behind(&three);
    links.lift_rate_limit();
    three.cluster.await_ready(&ALL).unwrap();
    three.finish();
}

#[test]
#[ignore = "full: waits for several timeouts"]
fn a_node_that_was_isolated_stays_unready_until_it_has_caught_up() {
    let (mut three, links) = start_with_links();
    links.cut(1, 3);
    links.cut(2, 3);
    write_backlog(&three);
    wait::until("node 3 to notice its isolation", CHANGE_BOUND, || {
        (read_readiness(&three) == [true, true, false]).then_some(())
    })
    .unwrap();

    links.limit_rate(3, SLOW_BYTES_PER_SECOND);
    links.heal();
    wait::until("node 3 to reach its peers", CHANGE_BOUND, || {
        let (is_ready, text) = three.cluster.node(3).readiness()?;
        assert!(!is_ready, "{text}");
        text.contains(ONE_REPLICA_BEHIND).then_some(())
    })
    .unwrap();
    links.lift_rate_limit();
    three.cluster.await_ready(&ALL).unwrap();
    three.finish();
}

#[test]
fn no_verb_counts_on_a_node_in_maintenance() {
    let three = Three::start();
    create_on(&three, TOPIC, &ALL);
    create_on(&three, "single", &[1]);
    expect(&three, "node maintenance start 3 --yes", 0);

    for line in [
        "node restart-check 2",
        "raft member remove orders/0 2 --yes",
        "raft member add single/0 3 --yes",
        "partition reassign orders/0 --to-node 1,3 --yes",
        "partition reassign single/0 --to-node 3 --yes",
        "topic set-replication-factor single -r 3 --yes",
        "cluster rolling-restart --exec false --force-unsafe --yes",
    ] {
        let refused = expect(&three, line, BLOCKED);
        assert!(
            format!("{refused:?}").contains("is in maintenance"),
            "{refused:?}"
        );
    }
    assert_eq!(read_readiness(&three), [true; 3]);

    expect(
        &three,
        "partition reassign single/0 --to-node 2 --dry-run",
        0,
    );
    expect(&three, "raft member remove orders/0 3 --dry-run", 0);
    expect(&three, "partition reassign orders/0 --to-node 1 --yes", 0);

    // Node 2 has no replica left, but the metadata log would need node 3 without it.
    let refused = expect(&three, "node decommission 2 --yes", BLOCKED);
    assert!(
        refused.stderr.contains("node 3 is in maintenance"),
        "{refused:?}"
    );
    three.finish();
}

fn start_with_links() -> (Three, Links) {
    let dir = test_dir();
    let (cluster, links) = Links::cluster(&tolerant_options(&dir), ALL.len());
    let three = Three::of(cluster, dir);
    create_on(&three, TOPIC, &ALL);
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    (three, links)
}

fn write_backlog(three: &Three) {
    let mut wire = Wire::connect_to(three.cluster.node(1).kafka_address());
    let value = "x".repeat(BATCH_BYTES);
    for _ in 0..BACKLOG_BATCHES {
        assert_eq!(try_produce(&mut wire, TOPIC, 0, &value), 0);
    }
}

/// Waits until node 3 says that the partition, and nothing else, keeps it from being ready.
fn await_behind(three: &Three) {
    let node = three.cluster.node(3);
    let found = wait::until("the reason in /readyz", CHANGE_BOUND, || {
        let (is_ready, text) = node.readiness()?;
        let is_behind = text.contains(ONE_REPLICA_BEHIND);
        (!is_ready && is_behind && !text.contains("unreachable")).then_some(())
    });
    assert!(found.is_ok(), "{:?}", node.readiness());
}

fn read_readiness(three: &Three) -> [bool; 3] {
    ALL.map(|id| three.cluster.node(id).readiness().unwrap().0)
}

fn assert_accepts_writes(three: &Three, leader: usize) {
    let mut wire = Wire::connect_to(three.cluster.node(leader).kafka_address());
    assert_eq!(try_produce(&mut wire, TOPIC, 0, "a record"), 0);
}

fn expect(three: &Three, line: &str, code: i32) -> Ended {
    let ended = three.run(&Vec::from_iter(line.split(' ')));
    assert_eq!(ended.code, code, "{line}: {ended:?}");
    ended
}
