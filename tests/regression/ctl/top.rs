//! An operator finds out who loads the cluster, and throttles that client.
//!
//! The nodes count only the last seconds, so each check repeats its traffic until it has seen it.

use std::fs;
use std::process::Command;

use chronik_client::{Connection, requests};
use chronik_local::{Node, wait};
use kafka_protocol::messages::HeartbeatRequest;
use serde_json::{Value, json};

use super::{ALL, RUN_BOUND, Three};
use crate::support::ctl::{run_ctl, run_json};
use crate::support::home::Home;
use crate::support::partitions::try_produce;
use crate::support::wire::Wire;
use crate::support::{Broker, drive, test_dir, tolerant_options};

#[test]
fn the_noisiest_client_is_found_through_any_node_and_throttled() {
    let mut three = Three::with_topic("orders");
    let leader = three.cluster.await_leader(1, "orders", 0, &ALL).unwrap();
    let follower = leader % 3 + 1;
    let node = three.cluster.node(leader);
    let asked = three.cluster.node(follower);
    let record = "x".repeat(10_000);

    let mut noisy = connect(node, "noisy");
    let mut lost = connect(node, "\x1b[2J".repeat(1_000).leak());
    let rows = await_rows(asked, "top", &["noisy", "reconnecting"], || {
        assert_ne!(try_produce(&mut lost, "missing", 0, "x"), 0);
        assert_eq!(
            try_produce(&mut connect(node, "reconnecting"), "orders", 0, "x"),
            0
        );
        assert_eq!(try_produce(&mut noisy, "orders", 0, &record), 0);
    });
    assert_eq!(rows[0]["client_id"], "noisy", "{rows:?}");
    assert_eq!(rows[0]["nodes"], json!([leader]));
    assert_eq!(rows[0]["topics"][0]["topic"], "orders");
    let batch_bytes = rate(&rows[0], "bytes_in") / rate(&rows[0], "batches_in");
    assert!((10_000.0..10_100.0).contains(&batch_bytes), "{rows:?}");

    let failing = await_first(asked, "top --sort errors", "errors_per_second", || {
        try_produce(&mut lost, "missing", 0, "x");
    });
    assert_eq!(failing["last_error"], "UNKNOWN_TOPIC_OR_PARTITION");
    assert_eq!(failing["client_id"], "\x1b[2J".repeat(32) + "…");
    for line in ["top -o wide", "tui --snapshot --view clients --size 160x30"] {
        let shown = three.run(&split(line)).stdout;
        assert!(
            shown.contains("noisy") && !shown.contains('\x1b'),
            "{shown}"
        );
    }

    let mut reader = connect(node, "reader");
    await_rows(
        asked,
        "top --topic orders --sort out -n 1",
        &["reader"],
        || {
            reader.fetch(11, &requests::fetch("orders", [(0, 0)], 1 << 20));
        },
    );
    let topic = run_json(asked, &split("topic describe orders --sample 10ms")).data();
    let producers = topic["producers"].as_array().unwrap();
    assert!(
        producers.iter().any(|row| row["client_id"] == "noisy"),
        "{topic}"
    );
    assert!(
        producers.iter().all(|row| row["client_id"] != "reader"),
        "{topic}"
    );

    // One request overdraws this quota by minutes.
    run_ctl(
        node,
        &split("quota set --client-id=noisy producer_byte_rate=1KiB/s --yes"),
    );
    try_produce(&mut noisy, "orders", 0, &record.repeat(50));
    let throttled = await_first(asked, "top --sort throttled", "throttled_share", || ());
    assert_eq!(throttled["client_id"], "noisy");

    three.cluster.node_mut(leader).kill().unwrap();
    let partial = three.run_on(&[follower], &["top"]);
    assert!(
        partial.stdout.contains(&format!("without node {leader}")),
        "{partial:?}"
    );

    three.cluster.node_mut(follower % 3 + 1).kill().unwrap();
    wait::until(
        "a warning about the leaderless partition",
        RUN_BOUND,
        || {
            let ranked = three.run_on(&[follower], &split("top partitions --sample 10ms"));
            ranked.stderr.find("is unknown; see `chronikctl --admin ")
        },
    )
    .unwrap();
}

/// Every record is written before the topics are listed, so a sample of the present would find them all idle.
#[test]
fn a_topic_whose_burst_has_ended_is_still_the_busiest() {
    let broker = Broker::start_with(&[]);
    let home = Home::new();
    home.succeed(&format!("context add test -b {}", broker.bootstrap()));
    home.succeed("topic create audit shop.idle shop.views -p 2 -r 1 --yes");
    for (topic, records) in [("audit", 3_600), ("shop.views", 10_800)] {
        fs::write(home.path("input"), "record\n".repeat(records)).unwrap();
        home.succeed(&format!("produce {topic} --file input"));
    }

    for source in ["", " --admin none"] {
        let list = |arguments: &str, field: &str| -> Value {
            let listed = home.data(&format!("topic list {arguments}{source}"));
            let topics = listed["topics"].as_array().unwrap();
            topics.iter().map(|topic| topic[field].clone()).collect()
        };
        for order in ["rate", "in"] {
            assert_eq!(
                list(&format!("--sort {order}"), "name"),
                json!(["shop.views", "audit", "shop.idle"])
            );
        }
        assert_eq!(
            list("shop.* --since 1h", "records_in_per_second"),
            json!([0, 3])
        );
        assert_eq!(list("--sort rate -n 1", "name"), json!(["shop.views"]));
        assert_eq!(
            list("--sample 10ms", "records_in_per_second"),
            json!([0, 0, 0])
        );
    }
    broker.finish();
}

#[test]
fn a_consumer_that_fails_before_it_fetches_has_its_errors() {
    let broker = Broker::start_with(&[]);
    let mut evicted = connect(&broker, "evicted");
    let mut seeking = connect(&broker, "seeking");

    poll(
        &broker,
        "top",
        || {
            evicted.call(3, &HeartbeatRequest::default());
            seeking.call(5, &requests::list_offsets("missing", [0], -1));
        },
        |rows| {
            ["evicted", "seeking"].iter().all(|id| {
                rows.iter()
                    .any(|row| row["client_id"] == *id && row["last_error"].is_string())
            })
        },
    );
    broker.finish();
}

/// A client names its software before its login, and gets its principal by it.
#[test]
fn a_client_that_logs_in_has_its_principal_and_its_software() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with_listener("users", "sasl_plaintext")
        .with("security.insecure", "true");
    let broker = Broker::of(options.start().unwrap(), dir);
    let file = broker.dir().join("password");
    fs::write(&file, "alice-secret\n").unwrap();
    run_ctl(
        &broker,
        &[
            "user",
            "create",
            "alice",
            "--yes",
            "--password-file",
            file.to_str().unwrap(),
        ],
    );
    run_ctl(&broker, &split("topic create orders --yes"));

    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &broker.listener("users").to_string()])
        .args(split(
            "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanisms=SCRAM-SHA-256",
        ))
        .args(split(
            "-X sasl.username=alice -X sasl.password=alice-secret -X client.id=shop",
        ))
        .args(["-P", "-t", "orders", "-l"])
        .arg(&file);
    let rows = await_rows(&broker, "top --user alice --by software", &["shop"], || {
        drive("kcat -P", &mut kcat);
    });
    assert_eq!(rows[0]["principal"], "User:alice");
    assert!(
        rows[0]["software"][0]
            .as_str()
            .unwrap()
            .starts_with("librdkafka "),
        "{rows:?}"
    );
    broker.finish();
}

fn connect(node: &Node, client_id: &'static str) -> Wire {
    Connection::open(node.kafka_address(), client_id, RUN_BOUND)
        .unwrap()
        .into()
}

fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn rate(row: &Value, name: &str) -> f64 {
    row["per_second"][name].as_f64().unwrap()
}

/// Returns the rows once they have bytes of each of these clients.
fn await_rows(node: &Node, line: &str, client_ids: &[&str], traffic: impl FnMut()) -> Vec<Value> {
    poll(node, line, traffic, |rows| {
        client_ids.iter().all(|id| {
            rows.iter().any(|row| {
                row["client_id"] == *id && rate(row, "bytes_in") + rate(row, "bytes_out") > 0.0
            })
        })
    })
}

/// Returns the first row once this figure of it is above zero.
fn await_first(node: &Node, line: &str, figure: &str, traffic: impl FnMut()) -> Value {
    let mut rows = poll(node, line, traffic, |rows| {
        rows.first()
            .is_some_and(|row| row[figure].as_f64() > Some(0.0))
    });
    rows.remove(0)
}

fn poll(
    node: &Node,
    line: &str,
    mut traffic: impl FnMut(),
    is_seen: impl Fn(&[Value]) -> bool,
) -> Vec<Value> {
    let mut rows = Vec::new();
    let seen = wait::until("the traffic to be listed", RUN_BOUND, || {
        traffic();
        rows = run_json(node, &split(line)).data()["clients"]
            .as_array()?
            .clone();
        if is_seen(rows.as_slice()) {
            Some(())
        } else {
            None
        }
    });
    assert!(seen.is_ok(), "{line}: {rows:#?}");
    rows
}
