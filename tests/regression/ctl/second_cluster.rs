//! Empty nodes beside a survivor form no second cluster, and two clusters that meet are both unhealthy.

use std::fs;

use chronik_local::{Listeners, Node, wait};

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::ctl::await_finding;
use crate::support::peer::get;
use crate::support::recovery::{assert_continues, produce, read};
use crate::support::security::secured_options;
use crate::support::{test_dir, tolerant_options};

const TOPIC: &str = "orders";
const BOOTSTRAP: &str = "bootstrapping a new cluster";
const UNKNOWN_STATE: &str = "node 3 may be running and hold one";
const AWAITS_ADMISSION: &str = "waits until its cluster admits it";

#[test]
fn two_wiped_nodes_form_no_cluster_beside_a_survivor_that_is_paused_and_then_stopped() {
    let mut three = Three::start();
    three.cluster.node(3).pause().unwrap();
    wipe(&mut three, &[1, 2]);
    three.cluster.spawn(&[1, 2]).unwrap();
    await_reason(&three, &[1, 2], UNKNOWN_STATE);

    three.cluster.node(3).resume().unwrap();
    await_reason(&three, &[1, 2], AWAITS_ADMISSION);

    // The operator stops the survivor to recover the cluster from it.
    three.cluster.node_mut(3).kill().unwrap();
    await_reason(&three, &[1, 2], "node 3 holds a cluster");

    // Once the survivor is empty too, no cluster is left to protect.
    three.cluster.node_mut(3).wipe().unwrap();
    three.cluster.spawn(&[3]).unwrap();
    three.cluster.await_ready(&ALL).unwrap();
}

#[test]
fn two_empty_nodes_form_a_cluster_only_after_a_peer_that_refuses_their_certificates_has_stopped() {
    let dir = test_dir();
    let (options, _security) = secured_options(&dir);
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.node_mut(3).set("peer.tls", "off");
    cluster.spawn(&[3]).unwrap();
    await_log(cluster.node(3), "has no data and waits");

    cluster.spawn(&[1, 2]).unwrap();
    for id in [1, 2] {
        let log = await_log(cluster.node(id), UNKNOWN_STATE);
        assert!(!log.contains(BOOTSTRAP), "{log}");
    }

    cluster.node_mut(3).kill().unwrap();
    cluster.await_ready(&[1, 2]).unwrap();
}

#[test]
fn wiped_nodes_form_no_cluster_beside_a_survivor_that_only_dials_them() {
    let mut four = Three::with_later(1);
    four.cluster.node_mut(4).start().unwrap();
    wipe(&mut four, &ALL);

    // By the time that node 4 notices the loss, it dials the others only about once a second.
    wait::until("the lost quorum", CHANGE_BOUND, || {
        let (is_ready, _) = four.cluster.node(4).readiness()?;
        (!is_ready).then_some(())
    })
    .unwrap();

    // Their `cluster.peers` does not name node 4.
    four.cluster.spawn(&ALL).unwrap();
    await_reason(&four, &ALL, AWAITS_ADMISSION);
}

#[test]
fn two_clusters_are_unhealthy_while_one_of_them_dials_the_other() {
    let dir = test_dir();
    let at = [(); 4].map(|()| Listeners::free().unwrap());
    let entries = [1, 2, 3, 4].map(|id: usize| format!("{id}@{}", at[id - 1].peer));
    let settings_of = |id: usize| {
        let peers = if id == 4 {
            entries[3].clone()
        } else {
            entries[..3].join(",")
        };
        vec![("cluster.peers", peers)]
    };
    let cluster = tolerant_options(&dir).cluster_with_settings(&at, settings_of);
    let mut four = Three::of(cluster.unwrap(), dir);
    four.create_topic(TOPIC);
    produce(&four, TOPIC, 0, "kept");
    let held = read(&four, TOPIC, 0);

    // Node 4 forms a cluster by itself, and then dials node 1, which does not know it.
    let fourth = four.cluster.node_mut(4);
    fourth.start().unwrap();
    fourth.stop().unwrap();
    fourth.set("cluster.peers", &format!("{},{}", entries[0], entries[3]));
    fourth.start().unwrap();
    let status = get(fourth, "/v1/node/status").unwrap();

    // Node 2 has not met node 4 itself.
    for (queried, foreign) in [(2, "node 4 at"), (4, "node 1 at")] {
        await_finding(&four, &[queried], "OTHER_CLUSTER");
        wait::until("a failed health check", CHANGE_BOUND, || {
            let health = four.run_on(&[queried], &["health", "-o", "json"]);
            (health.code != 0 && health.stdout.contains(foreign)).then_some(())
        })
        .unwrap();
    }
    let later = get(four.cluster.node(4), "/v1/node/status").unwrap();
    assert_eq!(later["history_id"], status["history_id"]);

    four.cluster.node_mut(4).kill().unwrap();
    let health = four.run(&["wait", "healthy", "--within=60s"]);
    assert_eq!(health.code, 0, "{health:?}");
    assert_continues(&four, TOPIC, 0, &held);
}

/// Kills all of these nodes, and removes their data directories.
fn wipe(three: &mut Three, nodes: &[usize]) {
    for id in nodes {
        let node = three.cluster.node_mut(*id);
        node.kill().unwrap();
        node.wipe().unwrap();
    }
}

fn await_reason(three: &Three, nodes: &[usize], reason: &str) {
    for id in nodes {
        let node = three.cluster.node(*id);
        let found = wait::until("the reason in /readyz", CHANGE_BOUND, || {
            let (_, text) = node.readiness()?;
            text.contains(reason).then_some(())
        });
        assert!(found.is_ok(), "{:?} lacks {reason:?}", node.readiness());
    }
}

/// Returns the log once it has this text, or once the node has begun a bootstrap.
fn await_log(node: &Node, text: &str) -> String {
    wait::until("the line in the log", CHANGE_BOUND, || {
        let log = fs::read_to_string(node.log()).ok()?;
        (log.contains(text) || log.contains(BOOTSTRAP)).then_some(log)
    })
    .unwrap()
}
