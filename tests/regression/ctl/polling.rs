//! What watching a cluster costs it, and what the tool can tell from the Kafka port alone.

use std::fs::{self, File};
use std::time::Instant;

use chronik_local::{probe, wait};

use crate::support::ctl::{ALL, CHANGE_BOUND, Ended, Three, run};
use crate::support::{test_dir, tolerant_options};

const PARTITIONS: u64 = 60;

#[test]
fn polling_all_offsets_wakes_no_partition() {
    let dir = test_dir();
    let cluster = tolerant_options(&dir)
        .with("raft.tick", "250ms")
        .with("raft.heartbeat_ticks", "4")
        .cluster_with_joiners(ALL.len(), 0);
    let three = Three::of(cluster.unwrap(), dir);
    let created = three.run(&[
        "topic",
        "create",
        "idle",
        "-p",
        &PARTITIONS.to_string(),
        "-r",
        "3",
        "--yes",
    ]);
    assert_eq!(created.code, 0, "{created:?}");

    // Waking a partition costs two heartbeats and their responses, every time. A hibernating one sends the same now and
    // then, so it is enough that one poll passes with fewer messages.
    let await_quiet_poll = |what: &'static str, poll: &dyn Fn() -> bool| {
        wait::until(what, CHANGE_BOUND, || {
            let before = count(&three, "chronik_peer_messages_sent_total");
            let has_offsets = poll();
            let sent = count(&three, "chronik_peer_messages_sent_total") - before;
            (has_offsets && sent < 2 * PARTITIONS).then_some(())
        })
        .unwrap();
    };
    await_quiet_poll("a quiet poll of the Kafka port", &|| {
        let topic = run_on_kafka_port(&three, "topic describe idle --sample 100ms -o json").data();
        topic["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .all(|partition| partition["end_offset"] == 0)
    });
    await_quiet_poll("a quiet poll of the admin API", &|| {
        three.data(&["partition", "describe", "idle/0", "-o", "json"])["end"] == 0
    });
    three.finish();
}

#[test]
fn the_kafka_port_tells_of_a_dead_node_with_few_requests() {
    const METADATA: &str = r#"chronik_kafka_requests_total{api="Metadata"}"#;
    let mut three = Three::with_topic("orders");

    // Every two seconds it may ask for the topics and the brokers, and try each of the three.
    let before = count(&three, METADATA);
    let started = Instant::now();
    assert_eq!(run_on_kafka_port(&three, "events --for 3s").code, 0);
    let rounds = started.elapsed().as_secs() / 2 + 2;
    let requests = count(&three, METADATA) - before;
    assert!(
        (1..=5 * rounds).contains(&requests),
        "{requests} requests in {rounds} rounds"
    );

    let output = three.dir.path().join("events");
    let file = File::create(&output).unwrap();
    let mut events = three.command();
    events.args(["-b", &three.cluster.bootstrap(), "--admin", "none"]);
    events.args([
        "events",
        "--only",
        "NODE_UNREACHABLE",
        "-n",
        "1",
        "--for",
        "2m",
    ]);
    let mut events = events
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    wait::until("the first poll", CHANGE_BOUND, || {
        fs::read_to_string(&output).unwrap().find("watching")
    })
    .unwrap();

    three.cluster.node_mut(3).kill().unwrap();
    assert!(events.wait().unwrap().success());
    let printed = fs::read_to_string(&output).unwrap();
    assert!(printed.contains("node 3 is"), "{printed}");

    let status = wait::until("the cluster to miss the node", CHANGE_BOUND, || {
        let status = run_on_kafka_port(&three, "status -o json").json();
        (status["data"]["nodes"][2]["state"] == "down").then_some(status)
    })
    .unwrap();
    assert_eq!(status["data"]["health"]["healthy"], false, "{status}");
    assert!(
        status["data"]["nodes"][2]["size_bytes"].is_null(),
        "{status}"
    );
    let gaps = status["unavailable"].as_array().unwrap();
    assert!(
        gaps.iter()
            .any(|gap| gap["part"] == "sizes" && gap["why"] == "unreachable"),
        "{status}"
    );
}

fn run_on_kafka_port(three: &Three, line: &str) -> Ended {
    let mut command = three.command();
    command.args(["-b", &three.cluster.bootstrap(), "--admin", "none"]);
    run(command.args(line.split(' ')), &three.dir)
}

/// Sums the series with this prefix over all nodes.
fn count(three: &Three, prefix: &str) -> u64 {
    let mut total = 0;
    for id in ALL {
        let admin = three
            .cluster
            .node(id)
            .admin_address()
            .expect("an admin listener");
        let metrics = probe::http_ok(admin, "/metrics").expect("the metrics");
        for line in metrics.lines().filter(|line| line.starts_with(prefix)) {
            let (_, value) = line.rsplit_once(' ').expect("a value");
            total += value.parse::<u64>().expect("a count");
        }
    }
    total
}
