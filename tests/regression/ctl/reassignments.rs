//! Plans and operations: adding a node, removing a node, and stalled reassignments.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use std::time::Instant;

use chronik_local::{probe, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::partitions::try_produce;
use crate::support::reassignment::Load;
use crate::support::wire::Wire;

const TOPIC: &str = "moving";
const PARTITIONS: i32 = 12;
const STALE: i32 = 12;
const BLOCKED: i32 = 11;
const INTERRUPTED: i32 = 130;
/// Exit code for a negative answer.
const NO: i32 = 10;

#[test]
#[ignore = "full: slow"]
fn a_node_is_added_and_another_decommissioned_while_clients_produce() {
    let mut four = four();
    let mut load = Load::start(&four.cluster, TOPIC, PARTITIONS);
    load.await_line("steady");
    // With three nodes for three replicas, no node can be drained.
    let rejected = four.run(&["node", "drain", "2", "--yes", "-o", "json"]);
    assert_eq!(rejected.error_code(), (BLOCKED, "BLOCKED".to_owned()));
    assert!(rejected.stdout.contains("NOT_ENOUGH_NODES"), "{rejected:?}");

    start_fourth_node(&mut four);
    let file = four.dir.path().join("plan.json");
    let file = file.to_str().unwrap();
    let plan = four.data(&["rebalance", "plan", "--save", file, "-o", "json"]);
    // Every node holds 9 of 36 replicas then, and nothing moves between the old ones.
    assert_eq!(plan["copies"], 9, "{plan}");
    for one in plan["reassignments"].as_array().unwrap() {
        let comes = added_nodes(&one["to"], &one["from"]);
        assert!(comes.is_empty() || comes == [4], "{one}");
    }

    assert_stale_plan_is_rejected(&four, &plan, file);
    let plan = four.data(&["rebalance", "plan", "--save", file, "-o", "json"]);
    let dry = four.data(&["rebalance", "apply", file, "--dry-run", "-o", "json"]);
    assert!(
        dry["changes"]
            .as_array()
            .is_some_and(|changes| changes.len() > 2)
    );
    assert_eq!(four.run(&["rebalance", "apply", file]).code, 4);
    let id = begin(&four, file, "64KiB/s");
    assert_throttled(&four, &id);
    assert_pause_holds(&mut four, &id);
    let fast = four.run(&["rebalance", "throttle", "none", "--yes", "-o", "json"]);
    assert_eq!(fast.data()["previous_bytes_per_second"], 64 << 10);
    let resumed = four.run(&["rebalance", "resume", &id, "--yes"]);
    assert_eq!(resumed.code, 0, "{resumed:?}");
    await_done(&four, &id);
    roll_back_and_reapply(&four, file, &id, &plan["reorders"]);
    let again = four.data(&["rebalance", "plan", "-o", "json"]);
    assert_eq!(again["reassignments"], Value::Array(Vec::new()));
    assert!(
        again["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .all(|node| node["replicas_after"] == 9)
    );

    let holds = four.run(&["node", "decommission", "1", "--yes", "-o", "json"]);
    assert_eq!(holds.error_code(), (BLOCKED, "BLOCKED".to_owned()));
    assert!(holds.stdout.contains("NODE_HAS_REPLICAS"), "{holds:?}");
    let drained = four.run(&["node", "drain", "1", "--yes"]);
    assert_eq!(drained.code, 0, "{drained:?}");
    let left = four.run(&["node", "decommission", "1", "--yes", "-o", "json"]);
    assert_eq!(left.code, 0, "{left:?}");
    // The removed node is the last to learn of its removal.
    let nodes = four.run_on(&[2], &["node", "list", "-o", "json"]).data();
    assert_eq!(nodes["nodes"].as_array().map(Vec::len), Some(3));
    four.cluster.node_mut(1).stop().unwrap();
    load.send_command("fault");
    load.await_line("recovered");
    // No record failed, and none is missing.
    load.stop();

    // Restarted nodes have lost their events, so query several to reach one that has seen them all.
    let events = four.run_on(
        &[2, 3, 4],
        &["events", "--since", "10m", "--for", "1s", "-o", "jsonl"],
    );
    for kind in [
        "NODE_JOINED",
        "REASSIGNMENT_STARTED",
        "REASSIGNMENT_COMPLETED",
        "REASSIGNMENT_THROTTLED",
        "REASSIGNMENT_PAUSED",
        "REASSIGNMENT_RESUMED",
        "LEADER_CHANGED",
        "NODE_LEFT",
    ] {
        assert!(events.stdout.contains(kind), "no {kind} in {events:?}");
    }
    four.finish();
}

#[test]
fn a_cluster_shrinks_to_one_node() {
    let mut three = Three::start();
    for node in [3, 2] {
        let left = three.run(&["node", "decommission", &node.to_string(), "--yes"]);
        assert_eq!(left.code, 0, "{left:?}");
        // Once the command has succeeded, the cluster no longer needs this node.
        three.cluster.node_mut(node).kill().unwrap();
    }

    let created = three.run_on(&[1], &["topic", "create", "alone", "-r", "1", "--yes"]);
    assert_eq!(created.code, 0, "{created:?}");
    three.cluster.node_mut(1).kill().unwrap();
    three.cluster.spawn(&[1]).unwrap();
    three.cluster.await_ready(&[1]).unwrap();
    three.finish();
}

#[test]
fn a_stalled_reassignment_reports_its_cause_and_is_cancelled() {
    let mut four = four();
    start_fourth_node(&mut four);
    four.cluster.node_mut(4).kill().unwrap();
    let before = replicas(&four, 0);
    let mut wanted = before.clone();
    wanted[2] = 4;
    // The tool would reject this, because node 4 is unreachable.
    let moves = serde_json::json!([{ "group": "moving/0", "from": before, "to": wanted }]);
    let moves = format!("reassignments={moves}");
    let begun = four.run(&["api", "post", "placement/apply", &moves, "--yes"]);
    let id = begun.json()["operation_id"].to_string();
    assert_eq!(begun.code, 0, "{begun:?}");
    wait::until("a cause", CHANGE_BOUND, || {
        let status = four.data(&["rebalance", "status", &id, "-o", "json"]);
        let waiting_for = &status["operations"][0]["reassignments"][0]["waiting_for"];
        (waiting_for == "node 4 is unreachable").then_some(())
    })
    .unwrap();
    let late = four.run(&["wait", "operation", &id, "--within", "3s"]);
    assert_eq!(late.code, 10, "{late:?}");
    assert_survives_interrupt(&four, &id);

    let dry = four.run(&["rebalance", "cancel", &id, "--dry-run"]);
    assert_eq!(dry.code, 0, "{dry:?}");
    let back = four.run(&["rebalance", "cancel", &id, "--yes"]);
    assert_eq!(back.code, 0, "{back:?}");
    assert_eq!(replicas(&four, 0), before);
    let gone = four.run(&["wait", "operation", &id, "-o", "json"]);
    assert_eq!(gone.error_code(), (1, "NOT_FOUND".to_owned()));
    let twice = four.run(&["rebalance", "cancel", &id, "--yes", "-o", "json"]);
    assert_eq!(twice.error_code(), (1, "NOT_FOUND".to_owned()));
    roll_back_half_done_operation(&four, &before, &wanted);
    four.finish();
}

/// There are so few batches that, by entry count alone, the learner would be promoted to voter, and voters are not
/// throttled.
#[test]
fn a_few_large_batches_are_throttled_too() {
    let mut four = four();
    four.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    let from = replicas(&four, 0);
    let leader = usize::try_from(from[0]).unwrap();
    let mut wire = Wire::connect_to(four.cluster.node(leader).kafka_address());
    let large = "x".repeat(900_000);
    for _ in 0..5 {
        assert_eq!(try_produce(&mut wire, TOPIC, 0, &large), 0);
    }
    start_fourth_node(&mut four);
    let slow = ["rebalance", "throttle", "1KiB/s", "--yes"];
    assert_eq!(four.run(&slow).code, 0);
    let id = start_reassignments(&four, &[(0, from.clone(), vec![from[0], from[1], 4])]);
    let waits = format!("throttled on node {leader}");
    wait::until("throttled batches", CHANGE_BOUND, || {
        let waiting_for = &operation(&four, &id)["reassignments"][0]["waiting_for"];
        waiting_for.as_str()?.starts_with(&waits).then_some(())
    })
    .unwrap();
    // Once these replicas are removed everywhere, every node has reexamined all of its Raft groups.
    let others = 1..usize::try_from(PARTITIONS).unwrap();
    let fewer = others.map(|partition| {
        let from = replicas(&four, partition);
        let to = from[..2].to_vec();
        (partition, from, to)
    });
    let fewer = start_reassignments(&four, &fewer.collect::<Vec<_>>());
    await_done(&four, &fewer);
    assert_eq!(operation(&four, &id)["done"], 0);
    let sent = copied_from(&four, leader);
    assert!(sent < 2 * 900_000, "{sent} bytes");

    let fast = ["rebalance", "throttle", "none", "--yes"];
    assert_eq!(four.run(&fast).code, 0);
    await_done(&four, &id);
    four.finish();
}

#[test]
fn a_drained_node_is_assigned_no_replicas_until_it_is_undrained() {
    let mut three = Three::start();
    for (topic, partitions) in [("moving", "4"), ("still", "2")] {
        let line = [
            "topic", "create", topic, "-p", partitions, "-r", "2", "--yes",
        ];
        assert_eq!(three.run(&line).code, 0);
    }
    let dry = three.run(&["node", "drain", "3", "--dry-run"]);
    assert!(
        dry.stdout.contains("will be assigned no more replicas"),
        "{dry:?}"
    );
    assert!(!is_drained(&three, 1));
    let drained = three.run(&["node", "drain", "3", "--yes"]);
    assert_eq!(drained.code, 0, "{drained:?}");
    assert!(drained.stdout.contains("node 3 is drained"), "{drained:?}");
    // Draining is idempotent.
    assert_eq!(three.run(&["node", "drain", "3", "--yes"]).code, 0);

    // A node that reloads the catalog, from its own disk or from peers, knows of the drain.
    three.cluster.node_mut(2).stop().unwrap();
    three.cluster.node_mut(2).start().unwrap();
    three.cluster.await_ready(&ALL).unwrap();
    wait::until("the drain mark on a restarted node", CHANGE_BOUND, || {
        is_drained(&three, 2).then_some(())
    })
    .unwrap();
    let listed = three.run(&["node", "list"]);
    assert!(listed.stdout.contains("ready, DRAINED"), "{listed:?}");

    let new = ["topic", "create", "new", "-p", "6", "-r", "2", "--yes"];
    assert_eq!(three.run(&new).code, 0);
    let plan = three.data(&["rebalance", "plan", "-o", "json"]);
    assert_eq!(held_by(&plan, 3), 0, "{plan}");
    assert_eq!(plan["reassignments"], Value::Array(Vec::new()));
    let three_of_two = ["topic", "create", "wide", "-r", "3", "--yes"];
    let rejected = three.run(&three_of_two);
    assert_ne!(rejected.code, 0, "{rejected:?}");
    assert!(
        rejected.stderr.contains("the cluster has 2"),
        "{rejected:?}"
    );
    let by_hand = three.run(&[
        "partition",
        "reassign",
        "still/0",
        "--to-node",
        "1,3",
        "--yes",
    ]);
    assert!(by_hand.stderr.contains("node 3 is drained"), "{by_hand:?}");
    let why = three.run(&["explain", "node", "3"]);
    assert!(why.stdout.contains("DRAINED"), "{why:?}");

    let undrained = three.run(&["node", "undrain", "3", "--yes"]);
    assert_eq!(undrained.code, 0, "{undrained:?}");
    assert!(!is_drained(&three, 1));
    let plan = three.data(&["rebalance", "plan", "-o", "json"]);
    assert_eq!(held_by(&plan, 3), 8, "{plan}");
    three.finish();
}

#[test]
fn one_of_two_conflicting_plans_is_rejected() {
    let three = Three::with_topic("moving");
    for round in 0..8 {
        let from = replicas(&three, 0);
        let turn = |by: usize| {
            let mut to = from.clone();
            to.rotate_left(by);
            let moves = serde_json::json!([{ "group": "moving/0", "from": from, "to": to }]);
            format!("reassignments={moves}")
        };
        let one = turn(1);
        let other = turn(2);
        let three = &three;
        let lines = [(1, &one), (2, &other)];

        // Each request goes to a different node, which finds the layout that the plan expects.
        let ended = std::thread::scope(|scope| {
            let apply = |(node, moves): (usize, &String)| {
                let line = ["api", "post", "placement/apply", moves, "--yes"];
                three.run_on(&[node], &line)
            };
            let begun = lines.map(|line| scope.spawn(move || apply(line)));
            begun.map(|operator| operator.join().unwrap())
        });
        let mut codes = ended.each_ref().map(|ended| ended.code);
        codes.sort_unstable();
        assert_eq!(codes, [0, 1], "round {round}: {ended:?}");

        let loser = ended.iter().find(|ended| ended.code == 1).unwrap();
        assert_eq!(loser.json()["code"], "STALE", "{loser:?}");
        let winner = ended.iter().find(|ended| ended.code == 0).unwrap();
        let id = winner.json()["operation_id"].to_string();
        let line = ["wait", "operation", &id, "--within", "1m"];
        assert_eq!(three.run(&line).code, 0);

        // The next round uses nodes 1 and 2, so both must have seen this one.
        wait::until("one layout on both nodes", CHANGE_BOUND, || {
            let at = |node| {
                let line = ["api", "get", "topics/describe", "name=moving"];
                three.run_on(&[node], &line).json()["partitions"][0]["replicas"].clone()
            };
            (at(1) == at(2)).then_some(())
        })
        .unwrap();
    }

    three.finish();
}

fn four() -> Three {
    let four = Three::with_later(1);
    let partitions = PARTITIONS.to_string();
    let line = [
        "topic",
        "create",
        TOPIC,
        "-p",
        &partitions,
        "-r",
        "3",
        "--yes",
    ];
    let created = four.run(&line);
    assert_eq!(created.code, 0, "{created:?}");
    four
}

fn start_fourth_node(four: &mut Three) {
    four.cluster.node_mut(4).start().unwrap();
    wait::until("four ready nodes", CHANGE_BOUND, || {
        let nodes = four.data(&["node", "list", "-o", "json"]);
        let there = nodes["nodes"].as_array()?.iter();
        let there = there.filter(|node| node["status"]["ready"] == true);
        (there.count() == ALL.len() + 1).then_some(())
    })
    .unwrap();

    // The node queried above may have seen the fourth node before the node that is queried next.
    wait::until("a plan with the fourth node", CHANGE_BOUND, || {
        let queried = ALL.iter().all(|id| {
            let plan = four
                .run_on(&[*id], &["rebalance", "plan", "-o", "json"])
                .data();
            let mut nodes = plan["nodes"].as_array().into_iter().flatten();
            nodes.any(|node| node["node_id"] == 4 && node["reachable"] == true)
        });
        queried.then_some(())
    })
    .unwrap();
}

/// One partition only changes its leader, the other waits for a dead node: both are rolled back.
fn roll_back_half_done_operation(four: &Three, before: &[u64], wanted: &[u64]) {
    let led = replicas(four, 1);
    let mut turned = led.clone();
    turned.rotate_left(1);
    let moves = serde_json::json!([
        { "group": "moving/0", "from": before, "to": wanted },
        { "group": "moving/1", "from": led, "to": turned },
    ]);
    let begun = four.run(&[
        "api",
        "post",
        "placement/apply",
        &format!("reassignments={moves}"),
        "--yes",
    ]);
    let id = begun.json()["operation_id"].to_string();
    wait::until("half of the operation", CHANGE_BOUND, || {
        (operation(four, &id)["done"] == 1).then_some(())
    })
    .unwrap();
    assert_eq!(
        (replicas(four, 0), replicas(four, 1)),
        (wanted.to_vec(), turned)
    );

    let declined = four.run(&["rebalance", "rollback", &id]);
    assert_eq!(declined.code, 4, "{declined:?}");
    let dry = four.run(&["rebalance", "rollback", &id, "--dry-run"]);
    assert!(
        dry.stdout
            .contains("restore the previous replicas of 2 partitions"),
        "{dry:?}"
    );

    let back = four.run(&["rebalance", "rollback", &id, "--yes"]);
    assert_eq!(back.code, 0, "{back:?}");
    assert_eq!(
        (replicas(four, 0), replicas(four, 1)),
        (before.to_vec(), led)
    );
    let paused = four.run(&["rebalance", "pause", &id, "--yes", "-o", "json"]);
    assert_eq!(paused.error_code(), (1, "NOT_FOUND".to_owned()));
}

/// Another operator changes one of the partitions: the whole plan is rejected.
fn assert_stale_plan_is_rejected(four: &Three, plan: &Value, file: &str) {
    let group = plan["reassignments"][0]["group"].as_str().unwrap();
    let from = &plan["reassignments"][0]["from"];
    let turned = format!("{},{},{}", from[1], from[0], from[2]);
    let moved = four.run(&[
        "partition",
        "reassign",
        group,
        "--to-node",
        &turned,
        "--yes",
    ]);
    assert_eq!(moved.code, 0, "{moved:?}");
    let stale = four.run(&["rebalance", "apply", file, "--yes", "-o", "json"]);
    assert_eq!(stale.error_code(), (STALE, "STALE".to_owned()));
    assert!(stale.stdout.contains(group), "{stale:?}");
    let status = four.data(&["rebalance", "status", "-o", "json"]);
    assert_eq!(status["operations"], Value::Array(Vec::new()));
}

/// Applies a plan file without waiting for it. Returns the operation id.
fn begin(four: &Three, file: &str, throttle: &str) -> String {
    let begun = four.data(&[
        "rebalance",
        "apply",
        file,
        "--throttle",
        throttle,
        "--yes",
        "--no-wait",
        "-o",
        "json",
    ]);
    begun["operations"][0]["operation_id"].to_string()
}

/// Starts partition reassignments, each from one replica set to another. Returns the operation id.
fn start_reassignments(four: &Three, wanted: &[(usize, Vec<u64>, Vec<u64>)]) -> String {
    let moves = wanted.iter().map(|(partition, from, to)| {
        serde_json::json!({ "group": format!("{TOPIC}/{partition}"), "from": from, "to": to })
    });
    let moves = format!("reassignments={}", moves.collect::<Value>());
    let begun = four.run(&["api", "post", "placement/apply", &moves, "--yes"]);
    assert_eq!(begun.code, 0, "{begun:?}");
    begun.json()["operation_id"].to_string()
}

fn await_done(four: &Three, id: &str) {
    let done = four.run(&["wait", "operation", id, "-o", "json"]).data();
    let done = &done["operations"][0];
    assert_eq!(done["done"], done["partitions"], "{done}");
}

fn operation(four: &Three, id: &str) -> Value {
    let status = four.data(&["rebalance", "status", id, "-o", "json"]);
    status["operations"][0].clone()
}

/// No node sends more than the throttle allows, and the status says so. Client load is not held up.
fn assert_throttled(four: &Three, id: &str) {
    const RATE: f64 = (64 << 10) as f64;
    /// One message of maximum size plus the throttle's burst allowance.
    const LARGEST_BURST: f64 = (1 << 20) as f64 + RATE;

    let since = Instant::now();
    let before = ALL.map(|node| copied_from(four, node));
    wait::until("a throttled reassignment", CHANGE_BOUND, || {
        let operation = operation(four, id);
        let mut moves = operation["reassignments"].as_array().unwrap().iter();
        moves
            .any(|one| {
                one["waiting_for"]
                    .as_str()
                    .unwrap()
                    .starts_with("throttled on node")
            })
            .then_some(())
    })
    .unwrap();

    let status = four.data(&["rebalance", "status", "-o", "json"]);
    assert_eq!(status["throttle_bytes_per_second"], 64 << 10, "{status}");
    assert!(
        !status["senders"].as_array().unwrap().is_empty(),
        "{status}"
    );

    wait::until("some bytes from every node", CHANGE_BOUND, || {
        let pairs = ALL.iter().zip(before);
        let mut sent = pairs.map(|(node, before)| copied_from(four, *node) - before);
        sent.all(|bytes| bytes > 0).then_some(())
    })
    .unwrap();
    for (node, before) in ALL.into_iter().zip(before) {
        let sent = (copied_from(four, node) - before) as f64;
        let most = RATE * since.elapsed().as_secs_f64() + LARGEST_BURST;
        assert!(sent <= most, "node {node} sent {sent} of {most} bytes");
    }
}

/// Returns the bytes that a node has sent to replicas that are being reassigned.
fn copied_from(four: &Three, node: usize) -> u64 {
    let admin = four
        .cluster
        .node(node)
        .admin_address()
        .expect("an admin listener");
    wait::until("a counter", CHANGE_BOUND, || {
        let page = probe::http_ok(admin, "/metrics")?;
        let name = "chronik_raft_catch_up_bytes_total ";
        let line = page.lines().find_map(|line| line.strip_prefix(name));
        line?.parse().ok()
    })
    .unwrap()
}

/// A paused operation copies nothing and finishes nothing, across leader changes and restarts.
fn assert_pause_holds(four: &mut Three, id: &str) {
    let dry = four.run(&["rebalance", "pause", id, "--dry-run"]);
    assert!(dry.stdout.contains("until it is resumed"), "{dry:?}");
    let paused = four.run(&["rebalance", "pause", id, "--yes"]);
    assert_eq!(paused.code, 0, "{paused:?}");
    assert!(paused.stdout.contains("confirmed on node "), "{paused:?}");

    let counters = |operation: &Value| {
        let counter = |name: &str| operation[name].as_u64().unwrap();
        (
            counter("done"),
            counter("entries_done"),
            counter("entries_total"),
        )
    };

    // In-flight data arrives. From then on, logs grow and copies do not.
    let mut seen = counters(&operation(four, id));
    let mut grows = |four: &Three, what: &'static str| {
        wait::until(what, CHANGE_BOUND, || {
            let now = counters(&operation(four, id));
            let is_unchanged = (now.0, now.1) == (seen.0, seen.1);
            if !is_unchanged {
                seen = now;
            }
            (is_unchanged && now.2 > seen.2 + 200).then_some(now)
        })
        .unwrap()
    };
    let (done, copied, _) = grows(four, "copies that do not grow any more");
    assert_eq!(
        operation(four, id)["reassignments"][0]["waiting_for"],
        format!("operation {id} is paused")
    );

    let group = operation(four, id)["reassignments"][0]["group"]
        .as_str()
        .unwrap()
        .to_owned();
    for group in ["meta", &group] {
        let moved = four.run(&["raft", "step-down", group, "--yes"]);
        assert_eq!(moved.code, 0, "{moved:?}");
    }

    four.cluster.node_mut(2).stop().unwrap();
    four.cluster.node_mut(2).start().unwrap();
    four.cluster.await_ready(&ALL).unwrap();
    let (done_later, copied_later, _) = grows(four, "logs that grow under other leaders");
    assert_eq!((done_later, copied_later), (done, copied));
}

/// The plan is rolled back, reapplied, rolled back halfway through, and finally applied.
fn roll_back_and_reapply(four: &Three, file: &str, id: &str, reorders: &Value) {
    let verify = ["rebalance", "verify", file, "-o", "json"];
    assert_eq!(four.run(&verify).code, 0);
    let stale = four.run(&["rebalance", "apply", file, "--dry-run"]);
    assert!(
        stale.code == 12 && stale.stderr.contains(", not on "),
        "{stale:?}"
    );
    let back = four.run(&["rebalance", "rollback", id, "--yes", "-o", "json"]);
    assert_eq!(back.code, 0, "{back:?}");
    let twice = four.run(&["rebalance", "rollback", id, "--yes", "-o", "json"]);
    assert_eq!(twice.error_code(), (1, "NOT_FOUND".to_owned()));
    assert_rolled_back(four, file);

    let id = begin(four, file, "64KiB/s");
    wait::until("the reassignments that copy nothing", CHANGE_BOUND, || {
        (operation(four, &id)["done"] == *reorders).then_some(())
    })
    .unwrap();
    let cancelled = four.run(&["rebalance", "cancel", &id, "--yes"]);
    assert_eq!(cancelled.code, 0, "{cancelled:?}");
    // Completed reassignments were kept.
    if *reorders != 0 {
        let rest = four.run(&["rebalance", "rollback", &id, "--yes"]);
        assert_eq!(rest.code, 0, "{rest:?}");
    }
    assert_rolled_back(four, file);
    let id = begin(four, file, "none");
    await_done(four, &id);
    assert_eq!(four.run(&verify).code, 0);
}

/// Asserts that the layout is as the plan found it.
fn assert_rolled_back(four: &Three, file: &str) {
    let verified = four.run(&["rebalance", "verify", file, "-o", "json"]);
    assert_eq!(verified.code, NO, "{verified:?}");
    let verified = verified.json();
    for one in verified["data"]["reassignments"].as_array().unwrap() {
        assert_eq!(one["state"], "pending", "{one}");
        assert_eq!(one["current"], one["from"], "{one}");
    }
}

fn assert_survives_interrupt(four: &Three, id: &str) {
    let mut watcher = four.command();
    watcher.args(["--admin", &four.admin(1), "wait", "operation", id]);
    let watcher = watcher.stderr(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut watcher = watcher.unwrap();
    let mut stderr = BufReader::new(watcher.stderr.take().unwrap());
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();

    // From here on it is watching, and knows what to print on exit.
    stderr.read_line(&mut line).unwrap();
    let pid = Pid::from_raw(watcher.id().cast_signed()).unwrap();
    kill_process(pid, Signal::INT).unwrap();

    let ended = wait::until("the end of the watcher", CHANGE_BOUND, || {
        watcher.try_wait().unwrap()
    });
    assert_eq!(ended.unwrap().code(), Some(INTERRUPTED));

    stderr.read_to_string(&mut line).unwrap();
    let next = format!(" wait operation {id}");
    assert!(line.contains(&next), "{line}");
}

fn replicas(four: &Three, partition: usize) -> Vec<u64> {
    let topic = four.run(&["api", "get", "topics/describe", "name=moving"]);
    let topic = topic.json();
    let replicas = topic["partitions"][partition]["replicas"]
        .as_array()
        .unwrap();
    replicas.iter().map(|node| node.as_u64().unwrap()).collect()
}

fn added_nodes(to: &Value, from: &Value) -> Vec<u64> {
    let known = from.as_array().unwrap();
    let comes = to
        .as_array()
        .unwrap()
        .iter()
        .filter(|node| !known.contains(node));
    comes.map(|node| node.as_u64().unwrap()).collect()
}

fn is_drained(three: &Three, queried: usize) -> bool {
    let listed = three
        .run_on(&[queried], &["node", "list", "-o", "json"])
        .data();
    let mut nodes = listed["nodes"].as_array().unwrap().iter();
    nodes.any(|node| node["node_id"] == 3 && node["drained"] == true)
}

fn held_by(plan: &Value, node: u64) -> u64 {
    let mut shares = plan["nodes"].as_array().unwrap().iter();
    let share = shares.find(|share| share["node_id"] == node).unwrap();
    share["replicas_before"].as_u64().unwrap()
}
