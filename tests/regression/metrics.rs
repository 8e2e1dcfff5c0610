//! What `/metrics` and the admin API report about topics, consumer groups and dead nodes, with kcat as the client.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_local::foreign::{require, run_within};
use chronik_local::{Cluster, Node, probe, wait};
use serde_json::{Value, json};

use crate::support::{TestDir, test_dir, tolerant_options};

const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(90);
/// A group name with every character that the text format escapes.
const GROUP: &str = "bill\"ing\\\nteam";
const GROUP_LABELS: &str = r#"{group="bill\"ing\\\nteam",topic="orders"}"#;

#[test]
fn traffic_and_consumer_lag_are_reported_until_their_subject_is_deleted() {
    let dir = test_dir();
    let mut cluster = start_cluster(&dir);
    let records_in = r#"chronik_topic_records_in_total{topic="orders"}"#;
    let records_out = r#"chronik_topic_records_out_total{topic="orders"}"#;
    let lag = format!("chronik_consumer_lag_records{GROUP_LABELS}");
    let lag_seconds = format!("chronik_consumer_lag_seconds{GROUP_LABELS}");
    (0..3).for_each(|partition| produce(&cluster.bootstrap(), &dir, "orders", partition, 10));
    let mut consumer = kcat(&cluster.bootstrap());
    consumer.args(["-X", "auto.offset.reset=earliest", "-c", "30"]);
    run_within("kcat", consumer.args(["-G", GROUP, "orders"]), BOUND).unwrap();
    await_values(&cluster, &lag, |lags| lags == [0.0]);
    await_values(&cluster, &lag_seconds, |lags| lags == [0.0]);
    // A client that retries or fetches again is counted again.
    assert!(sum(&values(&cluster, records_in)) >= 30.0);
    assert!(sum(&values(&cluster, records_out)) >= 30.0);

    // The group has no members now, and two of the three leaders are not its coordinator.
    let produced_at = Instant::now();
    (0..3).for_each(|partition| produce(&cluster.bootstrap(), &dir, "orders", partition, 7));
    await_values(&cluster, &lag, |lags| lags == [21.0]);
    let seconds = await_values(&cluster, &lag_seconds, |lags| sum(lags) >= 0.5);
    assert!(seconds[0] <= produced_at.elapsed().as_secs_f64() + 0.1);
    await_json(cluster.node(1), "/v1/groups/lag", |lags| {
        lags["groups"][0]["lag"] == 21 && lags["groups"][0]["lag_ms"].as_u64() >= Some(500)
    });
    await_values(&cluster, "chronik_consumer_lag_incomplete", |it| {
        it == [0.0; 3]
    });

    let size = r#"chronik_topic_size_bytes{topic="orders"}"#;
    let bytes_in = r#"chronik_topic_bytes_in_total{topic="orders"}"#;
    await_values(&cluster, size, |sizes| {
        sizes.len() == 3 && sizes.iter().all(|size| *size >= 51.0 * 61.0)
    });
    await_json(cluster.node(2), "/v1/topics?usage=true", |list| {
        let usage = &list["topics"][0]["usage"];
        let is_equal = |field, series| usage[field] == sum(&values(&cluster, series)) as u64;
        is_equal("size_bytes", size)
            && is_equal("bytes_in", bytes_in)
            && is_equal("records_in", records_in)
            && is_equal("records_out", records_out)
    });

    post(
        cluster.node(1),
        "/v1/groups/delete",
        json!({"group": GROUP}),
    );
    await_values(&cluster, &lag, <[f64]>::is_empty);
    post(
        cluster.node(1),
        "/v1/topics/delete",
        json!({"name": "orders"}),
    );
    await_values(&cluster, records_in, <[f64]>::is_empty);
    cluster.stop().unwrap();
}

#[test]
fn dead_nodes_show_as_under_replicated_and_offline_partitions() {
    const ENTRIES: usize = 40;
    let dir = test_dir();
    let mut cluster = start_cluster(&dir);
    for (name, factor, min_isr) in [("single", 1, "1"), ("strict", 3, "3")] {
        let configs = json!({"min.insync.replicas": min_isr});
        let topic = json!({"name": name, "partitions": 3, "replication_factor": factor, "configs": configs});
        post(cluster.node(1), "/v1/topics/create", topic);
        cluster.await_preferred_leaders(&ALL, name).unwrap();
    }
    let offline = "chronik_offline_partitions";
    let under_replicated = "chronik_under_replicated_partitions";
    produce(&cluster.bootstrap(), &dir, "orders", 0, ENTRIES);
    await_values(&cluster, offline, |counts| counts == [0.0; 3]);
    await_values(&cluster, under_replicated, |counts| counts == [0.0; 3]);
    await_values(&cluster, "chronik_metadata_leader", |it| sum(it) == 1.0);
    let metadata_isr = r#"chronik_raft_isr_size{topic="__metadata",partition="0"}"#;
    let orders_isr = r#"chronik_raft_isr_size{topic="orders",partition="0"}"#;
    await_values(&cluster, metadata_isr, |sizes| sizes == [3.0]);
    await_values(&cluster, orders_isr, |sizes| sizes == [3.0]);

    let dead = cluster.await_leader(1, "orders", 0, &ALL).unwrap();
    let alive: Vec<usize> = ALL.into_iter().filter(|id| *id != dead).collect();
    cluster.node_mut(dead).kill().unwrap();
    // Each node holds one of the three unreplicated partitions.
    await_values(&cluster, offline, |counts| counts == [1.0; 2]);
    await_values(&cluster, under_replicated, |counts| sum(counts) == 6.0);
    let under_min_isr = "chronik_under_min_isr_partitions";
    await_values(&cluster, under_min_isr, |counts| sum(counts) == 3.0);
    await_values(&cluster, orders_isr, |sizes| sizes == [2.0]);
    await_values(&cluster, metadata_isr, |sizes| sizes == [2.0]);
    let metadata_short = "chronik_metadata_under_replicated";
    await_values(&cluster, metadata_short, |it| sum(it) == 1.0);
    let elections = "chronik_raft_election_latency_ms_count";
    await_values(&cluster, elections, |counts| sum(counts) >= 2.0);
    let trips = format!("chronik_circuit_breaker_trips_total{{peer=\"{dead}\"}}");
    await_values(&cluster, &trips, |counts| sum(counts) >= 2.0);
    let counts = json!({"offline": 1, "under_replicated": 6, "under_min_isr": 3, "reassigning": 0});
    await_json(cluster.node(alive[0]), "/v1/cluster/view", |view| {
        view["partition_counts"] == counts
    });

    // The former leader has the whole log, except what its successor has appended.
    let labels = format!(r#"{{topic="orders",partition="0",follower="{dead}"}}"#);
    let lag = format!("chronik_raft_follower_lag_entries{labels}");
    let entries = await_values(&cluster, &lag, |lags| sum(lags) > 0.0);
    assert!(entries[0] < (ENTRIES / 2) as f64, "{entries:?}");
    let lag_of_dead = |status: &Value| {
        let views = status["groups"][0]["views"].as_array()?.iter();
        let mut progress = views
            .filter_map(|view| view["progress"].as_array())
            .flatten();
        progress.find(|peer| peer["node_id"] == dead)?["lag_entries"].as_u64()
    };
    let path = "/v1/raft/status?group=orders%2F0";
    let status = await_json(cluster.node(alive[0]), path, |it| lag_of_dead(it).is_some());
    assert!(lag_of_dead(&status) < Some(ENTRIES as u64 / 2), "{status}");

    // Only the survivor's own unreplicated partition still has a leader.
    cluster.node_mut(alive[0]).kill().unwrap();
    await_values(&cluster, offline, |counts| counts == [8.0]);
    await_values(&cluster, "chronik_metadata_leader", |it| it == [0.0]);
    await_values(&cluster, orders_isr, <[f64]>::is_empty);
    cluster.stop().unwrap();
}

#[test]
fn limits_keep_the_largest_topic_and_count_the_rest() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("metrics.max_topics", "1")
        .with("metrics.partitions", "all")
        .with("metrics.max_partitions", "2");
    let mut node = options.start().unwrap();
    for topic in ["a", "large", "z"] {
        let created = probe::create_topic(node.kafka_address(), topic, 2, 1);
        assert_eq!(created.unwrap(), 0);
    }

    produce(&node.bootstrap(), &dir, "large", 0, 5);
    let page = wait::until("leaders of all partitions", BOUND, || {
        scrape(&node).filter(|page| value(page, "chronik_offline_partitions") == Some(0.0))
    });
    let page = page.unwrap();
    let count = |name: &str| page.lines().filter(|line| line.starts_with(name)).count();
    assert_eq!(count("chronik_topic_size_bytes{"), 1);
    assert_eq!(count("chronik_topic_size_bytes{topic=\"large\"}"), 1);

    // The metadata log does not count towards the limit.
    assert_eq!(count("chronik_raft_isr_size{"), 3);
    let omitted = |kind| {
        value(
            &page,
            &format!("chronik_metrics_omitted{{kind=\"{kind}\"}}"),
        )
    };

    assert_eq!(
        (omitted("topic"), omitted("partition")),
        (Some(2.0), Some(4.0))
    );

    let free = value(&page, "chronik_disk_free_bytes");
    assert!(Some(0.0) < free && free <= value(&page, "chronik_disk_size_bytes"));
    node.stop().unwrap();
}

#[test]
fn healthy_partitions_have_series_while_all_of_them_fit_the_limit() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("metrics.max_partitions", "2");
    let mut node = options.start().unwrap();

    // One of the series is that of the metadata log.
    for (topic, expected) in [("fits", 3), ("exceeds", 1)] {
        let created = probe::create_topic(node.kafka_address(), topic, 2, 1);
        assert_eq!(created.unwrap(), 0);

        wait::until("the series of the partitions", BOUND, || {
            let series = scrape(&node)?.matches("chronik_raft_isr_size{").count();
            (series == expected).then_some(())
        })
        .unwrap();
    }
    node.stop().unwrap();
}

/// Starts three nodes with the topic `orders`, of which each node leads one partition.
fn start_cluster(dir: &TestDir) -> Cluster {
    let options = tolerant_options(dir)
        .with("group.initial_rebalance_delay", "0ms")
        .with("metrics.consumer_lag_interval", "100ms");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    let created = probe::create_topic(cluster.node(1).kafka_address(), "orders", 3, 3);
    assert_eq!(created.unwrap(), 0);
    cluster.await_preferred_leaders(&ALL, "orders").unwrap();
    cluster
}

fn kcat(bootstrap: &str) -> Command {
    require("kcat", "apt-get install -y kcat").unwrap_or_else(|missing| panic!("{missing}"));
    let mut kcat = Command::new("kcat");
    kcat.args(["-q", "-b", bootstrap]);
    kcat
}

/// Produces each record exactly once, as a log entry of its own.
fn produce(bootstrap: &str, dir: &TestDir, topic: &str, partition: usize, records: usize) {
    let input = dir.path().join("records");
    fs::write(&input, "record\n".repeat(records)).unwrap();
    let mut producer = kcat(bootstrap);
    producer.args(["-P", "-t", topic, "-p", &partition.to_string()]);

    for setting in [
        "enable.idempotence=true",
        "batch.num.messages=1",
        "max.in.flight=1",
    ] {
        producer.args(["-X", setting]);
    }

    run_within("kcat", producer.arg("-l").arg(input), BOUND).unwrap();
}

fn scrape(node: &Node) -> Option<String> {
    probe::http_ok(node.admin_address()?, "/metrics")
}

fn value(page: &str, series: &str) -> Option<f64> {
    let mut lines = page.lines();
    lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Returns the values of a series on the running nodes that have it.
fn values(cluster: &Cluster, series: &str) -> Vec<f64> {
    let nodes = ALL.into_iter().map(|id| cluster.node(id));
    let pages = nodes.filter(|node| node.pid().is_some());
    let pages = pages.map(|node| wait::until("a scrape", BOUND, || scrape(node)).unwrap());
    pages.filter_map(|page| value(&page, series)).collect()
}

fn sum(values: &[f64]) -> f64 {
    values.iter().sum()
}

fn await_values(cluster: &Cluster, series: &str, is_expected: impl Fn(&[f64]) -> bool) -> Vec<f64> {
    let mut last = Vec::new();
    let found = wait::until("the expected values", BOUND, || {
        last = values(cluster, series);
        is_expected(&last).then_some(())
    });
    assert!(found.is_ok(), "{series} stays at {last:?}");
    last
}

fn await_json(node: &Node, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let found = wait::until("the expected response", BOUND, || {
        let (_, body) = probe::http(node.admin_address()?, path).ok()?;
        last = serde_json::from_str(&body).ok()?;
        is_expected(&last).then_some(())
    });
    assert!(found.is_ok(), "{path} stays at {last}");
    last
}

/// Repeats a change while the node reports that it cannot make it yet. An attempt that timed out may have succeeded.
fn post(node: &Node, path: &str, request: Value) {
    let mut last = None;
    let done = wait::until("the change", BOUND, || {
        last = probe::http_post(node.admin_address()?, path, &request.to_string()).ok();
        let (status, body) = last.as_ref()?;
        (*status == 200 || body.contains("ALREADY_EXISTS") || body.contains("NOT_FOUND"))
            .then_some(())
    });
    assert!(done.is_ok(), "{path}: {last:?}");
}
