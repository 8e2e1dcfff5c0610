//! Operator changes to members, settings and records, and restarts; the doctor reports the same findings live and from
//! a bundle.

use std::fs;

use chronik_local::wait;
use serde_json::{Value, json};

use super::{ALL, CHANGE_BOUND, Ended, Three};

const BLOCKED: i32 = 11;

#[test]
fn members_are_added_and_removed_and_the_quorum_is_reported() {
    let three = Three::start();
    let created = three.run(&["topic", "create", "orders", "-p", "1", "-r", "2", "--yes"]);
    assert_eq!(created.code, 0, "{created:?}");
    let held = replicas(&three);
    let third = ALL.iter().find(|id| !held.contains(&(**id as u64)));
    let third = third.expect("a node without a replica").to_string();
    let member = |change: &str, node: &str, group: &str| {
        let line = ["raft", "member", change, group, node, "--yes", "-o", "json"];
        three.run(&line)
    };
    let added = member("add", &third, "orders/0").data();
    assert_eq!(added["verified"], true, "{added}");
    assert_eq!(
        (&added["before"]["tolerates"], &added["after"]["tolerates"]),
        (&json!(0), &json!(1))
    );
    assert_eq!(replicas(&three).len(), 3);
    assert_eq!(
        failed_check(&member("add", &third, "orders/0")),
        "ALREADY_VOTER"
    );
    for node in held.iter().map(ToString::to_string) {
        let removed = member("remove", &node, "orders/0").data();
        assert_eq!(removed["verified"], true, "{removed}");
    }
    assert_eq!(replicas(&three), [third.parse::<u64>().unwrap()]);
    assert_eq!(
        failed_check(&member("remove", &third, "orders/0")),
        "LAST_REPLICA"
    );
    let unknown = member("add", "9", "orders/0");
    assert_eq!(unknown.error_code(), (1, "NOT_FOUND".to_owned()));

    let leader = meta(&three)["leader"].as_u64().expect("a leader");
    let voter = leader % 3 + 1;
    let other = voter.to_string();
    assert_eq!(
        failed_check(&member("add", &other, "meta")),
        "ALREADY_VOTER"
    );
    // Automatic growth would undo this, unless the cluster is shrinking.
    assert_eq!(
        failed_check(&member("remove", &other, "meta")),
        "TOO_FEW_VOTERS"
    );
    let drained = three.run(&["node", "drain", &other, "--yes"]);
    assert_eq!(drained.code, 0, "{drained:?}");
    let demoted = member("remove", &other, "meta").data();
    assert_eq!(demoted["verified"], true, "{demoted}");
    wait::until("a learner", CHANGE_BOUND, || {
        let views = meta(&three)["views"].clone();
        let learns = |view: &Value| {
            let learners = view["learners"].as_array().expect("learners");
            learners.iter().any(|node| *node == voter)
        };
        views
            .as_array()
            .expect("views")
            .iter()
            .any(learns)
            .then_some(())
    })
    .unwrap();
    let promoted = member("add", &other, "meta").data();
    assert_eq!(promoted["verified"], true, "{promoted}");
    three.finish();
}

#[test]
fn config_trim_and_restart_check_work_and_a_bundle_gives_the_same_findings() {
    let mut three = Three::with_topic("orders");
    settings(&three);
    records(&three);
    let safe = three.run(&["node", "restart-check", "2", "-o", "json"]);
    assert_eq!(safe.data()["safe"], true);
    let clocks = three.run(&["check", "clock", "-o", "json"]);
    assert_eq!(clocks.json()["data"]["status"], "OK", "{clocks:?}");
    let extra = three.data(&["status", "--all", "-o", "json"])["extra"].clone();
    assert_eq!(
        extra["systems"].as_array().map(Vec::len),
        Some(3),
        "{extra}"
    );

    three.cluster.node_mut(3).kill().unwrap();
    let file = three.dir.path().join("bundle.tar.gz").display().to_string();
    let found = wait::until("an unreachable node", CHANGE_BOUND, || {
        let found = findings(&three.run(&["doctor", "-o", "json"]));
        let is_known = found.iter().any(|code| code == "NODE_UNREACHABLE");
        let is_reported = found.iter().any(|code| code == "UNDER_REPLICATED");
        (is_known && is_reported).then_some(found)
    })
    .unwrap();
    let bundle = three.run(&[
        "bundle", "create", "--save", &file, "--since", "1h", "-o", "json",
    ]);
    assert_eq!(bundle.code, 1, "{bundle:?}");
    let unsafe_now = three.run(&["node", "restart-check", "1", "-o", "json"]);
    assert_eq!(unsafe_now.code, BLOCKED, "{unsafe_now:?}");
    let reasons = unsafe_now.json()["data"]["reasons"].clone();
    assert_eq!(reasons[0]["check"], "WOULD_LOSE_QUORUM", "{reasons}");
    for id in ALL {
        // No node is contacted: the bundle is enough.
        _ = three.cluster.node_mut(id).kill();
    }
    let analyzed = three.run(&["doctor", &file, "-o", "json"]);
    let again = findings(&analyzed);
    for code in ["NODE_UNREACHABLE", "UNDER_REPLICATED"] {
        assert!(
            found.contains(&code.to_owned()) && again.contains(&code.to_owned()),
            "{again:?}"
        );
    }
    let gaps = analyzed.json()["data"]["gaps"].clone();
    assert!(gaps.to_string().contains("node-3/status.json"), "{gaps}");
}

/// Whether a node logs at debug level; handling a request produces such a line.
fn logs_details(three: &Three, node: usize) -> bool {
    assert_eq!(three.run_on(&[node], &["status"]).code, 0);
    let log = fs::read_to_string(three.cluster.node(node).log()).expect("the node's log");
    log.lines().any(|line| line.contains("DEBUG"))
}

fn settings(three: &Three) {
    let of_node = three.data(&["config", "get", "--node", "2", "node.id", "-o", "json"]);
    let node_id = of_node["settings"][0].clone();
    assert_eq!(
        (&node_id["value"], &node_id["source"]),
        (&json!("2"), &json!("environment"))
    );

    let late = three.run(&[
        "config",
        "set",
        "--node",
        "2",
        "raft.tick=1s",
        "--yes",
        "-o",
        "json",
    ]);
    assert_eq!(failed_check(&late), "NEEDS_RESTART");
    assert!(!logs_details(three, 2));

    let level = three.run(&["config", "set", "--node", "2", "log.level=debug", "--yes"]);
    assert_eq!(level.code, 0, "{level:?}");
    let logged = wait::until("a line that was not logged before", CHANGE_BOUND, || {
        logs_details(three, 2).then_some(())
    });
    logged.unwrap();

    let level = three.data(&["config", "get", "--node", "2", "log.level", "-o", "json"]);
    assert_eq!(level["settings"][0]["value"], "debug");
    assert_eq!(level["settings"][0]["source"], "operator");
    let set = [
        "config",
        "set",
        "--topic",
        "orders",
        "retention.ms=1000000",
        "--yes",
        "-o",
        "json",
    ];
    assert_eq!(three.run(&set).code, 0);

    let changed = three.data(&[
        "config",
        "get",
        "--topic",
        "orders",
        "--changed",
        "-o",
        "json",
    ]);

    assert_eq!(
        changed["settings"].as_array().map(Vec::len),
        Some(1),
        "{changed}"
    );

    let reset = [
        "config",
        "set",
        "--topic",
        "orders",
        "--reset",
        "retention.ms",
        "--yes",
    ];
    assert_eq!(three.run(&reset).code, 0);
    let diff = three.data(&["config", "diff", "-o", "json"]);
    assert_eq!(diff["settings"], json!([]));
}

fn records(three: &Three) {
    let lines = three.dir.path().join("lines");
    fs::write(&lines, "one\ntwo\nthree\n").unwrap();
    let file = lines.display().to_string();
    assert_eq!(three.run(&["produce", "orders", "--file", &file]).code, 0);

    let planned = three.data(&[
        "topic",
        "trim",
        "orders",
        "--before",
        "2",
        "--dry-run",
        "-o",
        "json",
    ]);

    assert!(
        planned["changes"][0]
            .to_string()
            .contains("permanently delete 2 records"),
        "{planned}"
    );

    let trimmed = three.data(&[
        "topic", "trim", "orders", "--before", "2", "--yes", "-o", "json",
    ]);
    assert_eq!(trimmed["partitions"][0]["start_after"], 2, "{trimmed}");
    assert_records_eq!(three.run(&["consume", "orders"]).stdout, "three\n");

    let regex = [
        "topic", "delete", "--regex", "^orders$", "--yes", "-o", "json",
    ];
    assert_eq!(failed_check(&three.run(&regex)), "HASH_REQUIRED");
}

fn replicas(three: &Three) -> Vec<u64> {
    let listed = three.data(&["partition", "list", "--topic", "orders", "-o", "json"]);
    let replicas = listed["partitions"][0]["replicas"].clone();
    let replicas = replicas.as_array().expect("replicas");
    replicas.iter().filter_map(Value::as_u64).collect()
}

fn meta(three: &Three) -> Value {
    wait::until("a leader of the metadata group", CHANGE_BOUND, || {
        let status = three.data(&["raft", "status", "meta", "-o", "json"]);
        let group = status["groups"][0].clone();
        (!group["leader"].is_null()).then_some(group)
    })
    .unwrap()
}

/// Returns the name of the check that blocked the command.
fn failed_check(ended: &Ended) -> String {
    assert_eq!(ended.error_code(), (BLOCKED, "BLOCKED".to_owned()));
    let message = ended.json()["error"]["message"].clone();
    let message = message.as_str().expect("a message");
    message.split(':').next().unwrap_or_default().to_owned()
}

/// Returns the codes of the findings and of their consequences.
fn findings(ended: &Ended) -> Vec<String> {
    let findings = ended.json()["data"]["findings"].clone();
    let findings = findings.as_array().expect("findings").iter();
    let all = findings.flat_map(|finding| {
        let consequences = finding["consequences"].as_array().expect("consequences");
        std::iter::once(finding).chain(consequences)
    });
    all.map(|finding| finding["code"].as_str().expect("a code").to_owned())
        .collect()
}
