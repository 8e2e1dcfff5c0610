//! Leadership transfers, node failures, and clusters without a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_local::{ChronikOptions, wait};
use serde_json::{Value, json};

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::admin_events::stream_events;
use crate::support::disks::small_disk;
use crate::support::kcat::load_into;
use crate::support::partitions::try_produce;
use crate::support::wire::Wire;
use crate::support::{server, test_dir};

/// Upper bound for a read-only command, whichever nodes are unreachable.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Lag in entries at which a leadership transfer to a replica is rejected, plus a margin.
const LAG: usize = 1_200;
/// Number of 1 KiB records, more than fit on a disk of 64 MiB.
const MORE_THAN_FITS: usize = 160_000;

#[test]
fn leaders_step_down_and_every_node_reports_the_new_leader() {
    let mut three = Three::with_topic("orders");
    wait::until("the first node to lead", CHANGE_BOUND, || {
        (group_of(&three, "meta")["leader"] == 1).then_some(())
    })
    .unwrap();

    let mut events = stream_events(&three.admin(2));
    for group in ["meta", "orders/0"] {
        let before = group_of(&three, group);
        let planned = three.data(&["raft", "step-down", group, "--dry-run", "-o", "json"]);
        assert!(planned["changes"].to_string().contains(group), "{planned}");
        assert_eq!(group_of(&three, group)["term"], before["term"]);

        let moved = three.data(&["raft", "step-down", group, "--yes", "-o", "json"]);
        println!("{group}: {} ms", moved["took_ms"]);
        assert_eq!(moved["from"], before["leader"], "{moved}");
        assert_ne!(moved["to"], before["leader"], "{moved}");
        assert!(
            moved["new_term"].as_u64() > moved["old_term"].as_u64(),
            "{moved}"
        );
        assert_eq!(moved["verified"], true, "{moved}");

        let mut reported = Vec::new();
        let is_reported = |event: Value| {
            let about = (&event["kind"], &event["group"], &event["node_id"]);
            let is_it = about == (&json!("LEADER_CHANGED"), &json!(group), &moved["to"]);
            reported.push(event);
            is_it
        };
        let is_reported = events.any(is_reported);
        assert!(is_reported, "{moved} is not among {reported:?}");

        let elected = &group_of(&three, group)["last_election"];
        assert_eq!(
            (&elected["leader"], &elected["term"], &elected["cause"]),
            (&moved["to"], &moved["new_term"], &json!("operator")),
            "{elected}"
        );

        for queried in ALL {
            let views = three.run_on(&[queried], &["raft", "status", group, "-o", "json"]);
            let views = views.data()["groups"][0]["views"].clone();
            let mut views = views.as_array().expect("views").iter();
            let own = views.find(|view| view["node_id"] == queried);
            let own = own.expect("a view of its own");
            assert_eq!(
                (&own["leader"], &own["term"]),
                (&moved["to"], &moved["new_term"]),
                "{own}"
            );
        }
    }

    let back = group_of(&three, "orders/0")["leader"]
        .as_u64()
        .expect("a leader");
    let other = ALL
        .iter()
        .find(|id| **id as u64 != back)
        .expect("another node");
    let named = other.to_string();
    let moved = three.data(&[
        "raft",
        "step-down",
        "orders/0",
        "--to-node",
        &named,
        "-y",
        "-o",
        "json",
    ]);
    assert_eq!(moved["to"], json!(other), "{moved}");

    // The reason for the transfer is known without the previous leader.
    three
        .cluster
        .node_mut(usize::try_from(back).unwrap())
        .kill()
        .unwrap();

    let line = ["raft", "history", "orders/0", "-o", "json"];
    let history = three.run_on(&[*other], &line).data();
    let changes = history["changes"].as_array().expect("changes");
    let taken = changes
        .iter()
        .find(|change| change["term"] == moved["new_term"] && change["leader"] == json!(other))
        .unwrap_or_else(|| panic!("{moved} is not in {history}"));
    assert_eq!(taken["cause"], "operator", "{history}");
    three.finish();
}

#[test]
fn invalid_transfers_are_rejected_with_a_reason() {
    let mut three = Three::with_topic("orders");
    let group = group_of(&three, "orders/0");
    let leader = group["leader"].as_u64().expect("a leader");
    let transfer = |three: &Three, to: &str, more: &[&str]| {
        let line = [
            "raft",
            "step-down",
            "orders/0",
            "--to-node",
            to,
            "-o",
            "json",
        ];
        three.run(&[&line, more].concat())
    };

    let error_with = |ended: &super::Ended, check: &str| {
        let message = ended.json()["error"]["message"].to_string();
        assert!(message.contains(check), "{message}");
        ended.error_code()
    };
    let blocked = (11, "BLOCKED".to_owned());
    let unknown = transfer(&three, "9", &["--yes"]);
    assert_eq!(error_with(&unknown, "NOT_A_VOTER"), blocked);

    let leads = transfer(&three, &leader.to_string(), &["--yes"]);
    assert_eq!(error_with(&leads, "ALREADY_LEADER"), blocked);
    let other = leader % 3 + 1;
    let stale = transfer(
        &three,
        &other.to_string(),
        &["--yes", "--expect-term", "99"],
    );
    assert_eq!(stale.error_code(), (12, "STALE".to_owned()));

    let unconfirmed = transfer(&three, &other.to_string(), &[]);
    assert_eq!(unconfirmed.code, 4, "{unconfirmed:?}");
    let missing = three.run(&["raft", "step-down", "orders/7", "-y", "-o", "json"]);
    assert_eq!(missing.error_code(), (1, "NOT_FOUND".to_owned()));

    three
        .cluster
        .node_mut(usize::try_from(other).unwrap())
        .kill()
        .unwrap();
    wait::until("a suspected node", CHANGE_BOUND, || {
        let rejected = transfer(&three, &other.to_string(), &["--yes"]);
        let message = rejected.json()["error"]["message"].to_string();
        message
            .contains("TARGET_UNREACHABLE")
            .then(|| assert_eq!(rejected.code, 11))
    })
    .unwrap();
    assert_eq!(group_of(&three, "orders/0")["leader"], group["leader"]);
}

#[test]
fn a_transfer_to_a_lagging_replica_is_rejected() {
    let dir = test_dir();
    // A frozen node counts as alive for this long, and misses what the others write meanwhile.
    let cluster = ChronikOptions::new(server(), dir.path())
        .with("peer.failure_timeout", "1m")
        .cluster(ALL.len());
    let three = Three::of(cluster.expect("three nodes"), dir);
    three.create_topic("orders");

    let transfer_to = |node| three.run(&["raft", "step-down", "orders/0", "--to-node", node, "-y"]);
    let led = transfer_to("1");
    assert!(
        led.code == 0 || led.stderr.contains("ALREADY_LEADER"),
        "{led:?}"
    );

    three.cluster.node(3).pause().expect("a running node");
    // A client library might bootstrap from the frozen node, and wait for it until it no longer counts as alive.
    let mut leader = Wire::connect_to(three.cluster.node(1).kafka_address());
    for _ in 0..LAG {
        assert_eq!(try_produce(&mut leader, "orders", 0, "record"), 0);
    }

    let rejected = transfer_to("3");
    assert_eq!(rejected.code, 11, "{rejected:?}");

    let reported = "TARGET_LAGGING: node 3 is ";
    assert!(rejected.stderr.contains(reported), "{rejected:?}");
    three.cluster.node(3).resume().expect("a frozen node");
    wait::until("a replica that has caught up", CHANGE_BOUND, || {
        let moved = transfer_to("3");
        let is_late = moved.stderr.contains("TARGET_LAGGING");
        assert!(is_late || moved.code == 0, "{moved:?}");
        (!is_late).then_some(())
    })
    .unwrap();
    three.finish();
}

#[test]
fn a_dead_node_is_reported_and_stays_listed() {
    let mut three = Three::with_topic("orders");
    wait::until("no node problems", CHANGE_BOUND, || {
        let codes = reasons(&three);
        (!codes.iter().any(|code| code.starts_with("NODE"))).then_some(())
    })
    .unwrap();

    // Give the node a leadership to lose; a transfer to the current leader is rejected.
    let line = ["raft", "step-down", "orders/0", "--to-node", "2", "--yes"];
    let moved = three.run(&line);
    assert!(
        moved.code == 0 || moved.stderr.contains("ALREADY_LEADER"),
        "{moved:?}"
    );

    let created = three.run(&["topic", "create", "many", "-p", "30", "-r", "3", "--yes"]);
    assert_eq!(created.code, 0, "{created:?}");
    let even = BTreeMap::from([(1, 10), (2, 10), (3, 10)]);
    wait::until("an even share of leaders", CHANGE_BOUND, || {
        (leaders_of(&three, "many") == even).then_some(())
    })
    .unwrap();
    three.cluster.node_mut(2).kill().unwrap();
    wait::until("another leader", CHANGE_BOUND, || {
        has_leader_without(&three, 2).then_some(())
    })
    .unwrap();

    let health = wait::until("an unhealthy cluster", CHANGE_BOUND, || {
        let health = three.run(&["health", "-o", "json"]);
        let reported = reasons_of(&health.json());
        // A Raft group that has no leader yet is not reported as under-replicated.
        let all = ["NODE_UNREACHABLE", "UNDER_REPLICATED"];
        let is_reported = all
            .iter()
            .all(|code| reported.iter().any(|one| one == code));
        is_reported.then_some(health)
    })
    .unwrap();
    assert_eq!(health.code, 10);

    // A node that responds late also counts as unreachable.
    wait::until("one unreachable node", CHANGE_BOUND, || {
        let check = three.run(&["check", "nodes"]);
        assert_eq!(check.code, 2, "{check:?}");
        let one = "CHRONIK CRITICAL - 1 of 3 nodes are unreachable | nodes=1;1;1";
        check.stdout.starts_with(one).then_some(())
    })
    .unwrap();
    assert_eq!(three.run(&["check", "nodes", "--crit", "2"]).code, 1);

    let status = three.run(&["status", "-o", "json"]);
    assert_eq!(row(&status.json(), 2)["reachable"], false);
    assert_eq!(status.json()["warnings"][0]["code"], "NODE_UNREACHABLE");
    let described = three.run(&["node", "describe", "2", "-o", "json"]);
    assert_eq!(described.error_code(), (3, "UNREACHABLE".to_owned()));

    let table = three.run(&["status"]);
    assert!(
        table.stdout.contains("UNREACHABLE") && table.stdout.contains("UNHEALTHY"),
        "{table:?}"
    );

    group_of(&three, "orders/0");
    // The other nodes share its partitions; how evenly depends on which of them was running at that moment.
    let led = leaders_of(&three, "many");
    assert!(
        led.len() == 2 && !led.contains_key(&2) && led.values().sum::<usize>() == 30,
        "{led:?}"
    );

    let history = three.data(&["raft", "history", "--limit", "1000", "-o", "json"]);
    let is_caused_by_it =
        |change: &Value| change["cause"] == "suspected" && change["cause_node"] == 2;
    let changes = history["changes"].as_array().expect("changes").clone();
    assert!(changes.iter().any(is_caused_by_it), "{history}");

    three.cluster.node_mut(2).start().unwrap();
    let waited = three.run(&[
        "wait",
        "healthy",
        "--ignore",
        "disk_full",
        "--within=100s",
        "--expect-nodes",
        "3",
        "-o",
        "json",
    ]);
    let codes = reasons_of(&waited.json());

    // A full disk on the test machine is irrelevant here.
    assert!(codes.is_empty(), "{codes:?}");
    three.finish();
}

#[test]
fn no_command_hangs_while_two_of_three_nodes_are_unreachable() {
    let mut three = Three::with_topic("orders");
    three.cluster.node_mut(1).kill().unwrap();

    // A paused node accepts connections but never responds.
    three.cluster.node(2).pause().unwrap();
    let leaderless = wait::until("groups without a leader", CHANGE_BOUND, || {
        let status = three.run_on(&ALL, &["raft", "status", "-o", "json"]);
        assert_eq!(status.code, 0, "{status:?}");
        let groups = status.json()["data"]["groups"].clone();
        let groups = groups.as_array().expect("groups").clone();
        (!groups.is_empty()
            && groups
                .iter()
                .all(|group| group["problems"].to_string().contains("LEADERLESS")))
        .then_some(groups)
    })
    .unwrap();

    for group in &leaderless {
        assert_eq!(group["views"].as_array().map(Vec::len), Some(3), "{group}");
        assert_eq!(group["leader"], Value::Null);
    }

    let status = three.run_on(&ALL, &["status", "-o", "json"]);
    assert_eq!(status.code, 0);
    assert_eq!(row(&status.json(), 1)["reachable"], false);
    assert_eq!(row(&status.json(), 2)["reachable"], false);
    assert_eq!(three.run_on(&ALL, &["health"]).code, 10);

    let step_down = ["raft", "step-down", "orders/0", "-y", "-o", "json"];
    let rejected = three.run_on(&ALL, &step_down);
    assert_eq!(rejected.error_code(), (3, "NO_LEADER".to_owned()));

    for line in [
        &["status"][..],
        &["raft", "status", "--all"],
        &["node", "list"],
        &["topic", "describe", "orders"],
    ] {
        let ended = three.run_on(&ALL, line);
        println!("{line:?}: exit {} after {:?}", ended.code, ended.took);
        assert!(ended.took < COMMAND_TIMEOUT, "{ended:?}");
    }

    three.cluster.node(2).resume().unwrap();
    three.cluster.node_mut(1).start().unwrap();
    let waited = three.run(&[
        "wait",
        "healthy",
        "--ignore",
        "disk_full",
        "--within=100s",
        "-o",
        "json",
    ]);
    let codes = reasons_of(&waited.json());
    assert!(codes.is_empty(), "{codes:?}");
}

#[test]
fn an_unreachable_cluster_exits_with_3() {
    let mut three = Three::start();
    for id in ALL {
        three.cluster.node_mut(id).kill().unwrap();
    }

    for line in [
        &["status"][..],
        &["health"],
        &["raft", "status"],
        &["topic", "list"],
    ] {
        let ended = three.run(&[line, &["-o", "json"]].concat());
        assert_eq!(ended.error_code(), (3, "UNREACHABLE".to_owned()));
        assert_ne!(ended.json()["error"]["hint"], "", "{ended:?}");
    }

    let table = three.run(&["status"]);
    assert!(
        table.stdout.is_empty() && table.stderr.starts_with("error: "),
        "{table:?}"
    );
}

fn group_of(three: &Three, name: &str) -> Value {
    wait::until("a leader", CHANGE_BOUND, || {
        let status = three.data(&["raft", "status", name, "-o", "json"]);
        let group = status["groups"][0].clone();
        (!group["leader"].is_null()).then_some(group)
    })
    .unwrap()
}

#[test]
fn a_node_with_a_full_disk_gives_up_leadership() {
    let dir = test_dir();
    // Each node has its own small disk at that path, and only the first node keeps its data on it.
    let program = small_disk(&dir.path().join("node-1/data"));
    let options = ChronikOptions::new(program, dir.path())
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1");
    let three = Three::of(options.cluster(ALL.len()).expect("three nodes"), dir);
    let create = ["topic", "create", "orders", "-p", "3", "-r", "3", "--yes"];
    assert_eq!(three.run(&create).code, 0);

    let settled = three.cluster.await_preferred_leaders(&ALL, "orders");
    settled.expect("stable leaders");
    assert_eq!(leaders_of(&three, "orders")[&1], 1);
    let bootstrap = three.cluster.bootstrap();
    let loaded = load_into(
        &bootstrap,
        three.dir.path(),
        "orders",
        MORE_THAN_FITS,
        60_000,
    );
    loaded.expect("two of three nodes have disk space");
    assert_eq!(leaders_of(&three, "orders").get(&1), None);

    let history = three.data(&["raft", "history", "-o", "json"]);
    let is_reported = |change: &Value| change["cause"] == "storage" && change["cause_node"] == 1;
    let mut changes = history["changes"].as_array().expect("changes").iter();
    assert!(changes.any(is_reported), "{history}");
    three.finish();
}

/// Returns how many partitions of a topic each node leads, once all have reachable leaders.
fn leaders_of(three: &Three, topic: &str) -> BTreeMap<u64, usize> {
    wait::until("leaders everywhere", CHANGE_BOUND, || {
        let status = three.data(&["raft", "status", "--all", "-o", "json"]);
        let groups = status["groups"].as_array().expect("groups").clone();
        let is_of_it = |group: &&Value| group["name"].as_str().expect("a name").starts_with(topic);
        let mut leaders = BTreeMap::new();
        for group in groups.iter().filter(is_of_it) {
            *leaders.entry(group["leader"].as_u64()?).or_insert(0) += 1;
        }
        Some(leaders)
    })
    .unwrap()
}

/// Whether `orders/0` has a leader again. Meanwhile every command gets a response, which includes the dead node.
fn has_leader_without(three: &Three, dead: u64) -> bool {
    let step_down = ["raft", "step-down", "orders/0", "--dry-run", "-o", "json"];
    let rejected = three.run(&step_down);
    assert!([0, 3, 11, 12].contains(&rejected.code), "{rejected:?}");

    let topic = three.run(&["topic", "describe", "orders"]);
    let status = three.run(&["status", "-o", "json"]);
    let groups = three.run(&["raft", "status", "orders/0", "-o", "json"]);
    for ended in [&rejected, &topic, &status, &groups] {
        assert!(ended.took < COMMAND_TIMEOUT, "{ended:?}");
    }

    assert_eq!((topic.code, status.code), (0, 0), "{topic:?} {status:?}");
    assert_eq!(row(&status.json(), dead)["reachable"], false, "{status:?}");
    let group = groups.data()["groups"][0].clone();
    let views = group["views"].as_array().expect("views").iter();
    let unreachable = views.filter(|view| view["node_id"] == dead);
    for view in unreachable {
        assert_eq!(
            (&view["reachable"], &view["term"], &view["commit"]),
            (&json!(false), &Value::Null, &Value::Null)
        );
    }

    group["leader"].is_u64()
}

fn reasons(three: &Three) -> Vec<String> {
    reasons_of(&three.run(&["health", "-o", "json"]).json())
}

fn reasons_of(health: &Value) -> Vec<String> {
    let reasons = health["data"]["reasons"].as_array().expect("reasons");
    reasons
        .iter()
        .map(|reason| reason["code"].as_str().expect("a code").to_owned())
        .collect()
}

fn row(status: &Value, node: u64) -> Value {
    let rows = status["data"]["nodes"].as_array().expect("nodes");
    let found = rows.iter().find(|row| row["node_id"] == node);
    found.expect("a row for every node").clone()
}
