//! A node that cannot follow the metadata log deletes nothing. It stops serving if its peers can follow the log, and
//! goes on serving if no node can.

use std::fs;
use std::time::Duration;

use chronik_client::requests;
use chronik_local::wait;
use kafka_protocol::messages::{ListGroupsRequest, MetadataRequest};

use crate::support::batches::{batch_at, now_ms};
use crate::support::ctl::{Three, create_on};
use crate::support::home::Home;
use crate::support::links::Links;
use crate::support::partitions::{fetch_records, try_append, try_produce};
use crate::support::topics::{alter_configs, delete_topic};
use crate::support::wire::Wire;
use crate::support::{counter, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(60);
const HOUR_MS: u64 = 3_600_000;
const METADATA_LEADER: usize = 1;
/// The node that reaches both others.
const BRIDGE: usize = 2;
/// The node that loses its link to the metadata leader.
const VICTIM: usize = 3;

const OFFSET_OUT_OF_RANGE: i16 = 1;
const LEADER_NOT_AVAILABLE: i16 = 5;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

#[test]
fn a_node_that_is_cut_off_from_the_metadata_leader_does_not_apply_an_outdated_retention() {
    let (three, links) = start();
    // The first topic has no other replica that could take over. The second is on the other shard.
    let topics = ["only-copy", "replicated"];
    create_led_by_victim(&three, topics[0], &[VICTIM]);
    create_led_by_victim(&three, topics[1], &[VICTIM, BRIDGE, METADATA_LEADER]);
    for topic in topics {
        set_retention(&three, VICTIM, topic, HOUR_MS);
    }

    links.cut(METADATA_LEADER, VICTIM);
    let mut acknowledged = [0; 2];
    for (topic, acknowledged) in topics.iter().zip(&mut acknowledged) {
        set_retention(&three, METADATA_LEADER, topic, 24 * HOUR_MS);
        let mut wire = connect(&three, VICTIM);
        for _ in 0..10 {
            let expired_before = batch_at(b"value", now_ms() - 2 * HOUR_MS);
            *acknowledged += usize::from(try_append(&mut wire, topic, 0, expired_before) == 0);
        }
    }

    // Retention is due ten times a second until the pause is reported.
    wait::until("the report of the pause", BOUND, || {
        for topic in topics {
            let fetch = requests::fetch(topic, [(0, 0)], 1 << 20);
            let fetched = connect(&three, VICTIM).fetch(11, &fetch);
            assert_ne!(fetched.error_code, OFFSET_OUT_OF_RANGE, "{topic}");
        }
        let paused = r#"chronik_deletions_paused{cause="catalog"}"#;
        (counter(three.cluster.node(VICTIM), paused) == 1).then_some(())
    })
    .unwrap();
    let health = three.run_on(&[BRIDGE], &["health"]).stdout;
    assert!(health.contains("DELETIONS_PAUSED"), "{health}");
    assert!(health.contains("paused on node 3"), "{health}");

    links.heal();
    for (topic, acknowledged) in topics.iter().zip(acknowledged) {
        let records = wait::until("the records", BOUND, || {
            fetch_records(&mut connect(&three, VICTIM), topic, 0, 0)
        });
        assert_records!(records.unwrap().len() >= acknowledged, "{topic}");
    }

    // Retention resumes.
    set_retention(&three, METADATA_LEADER, topics[0], 1);
    wait::until("a trim", BOUND, || {
        let fetch = requests::fetch(topics[0], [(0, acknowledged[0] as i64)], 1 << 20);
        let fetched = connect(&three, VICTIM).fetch(11, &fetch);
        (fetched.log_start_offset == acknowledged[0] as i64).then_some(())
    })
    .unwrap();
    three.finish();
}

#[test]
fn a_node_that_is_cut_off_from_the_metadata_leader_gives_up_its_leaderships_and_its_clients() {
    let (three, links) = start();
    create_led_by_victim(&three, "deleted", &[VICTIM]);
    create_led_by_victim(&three, "replicated", &[VICTIM, BRIDGE, METADATA_LEADER]);

    links.cut(METADATA_LEADER, VICTIM);
    delete_topic(three.cluster.node(METADATA_LEADER), "deleted");
    await_produce_result(&three, VICTIM, "deleted", NOT_LEADER_OR_FOLLOWER);
    await_produce_result(&three, BRIDGE, "replicated", 0);

    let mut wire = connect(&three, VICTIM);
    let fetched = wire.fetch(11, &requests::fetch("deleted", [(0, 0)], 1 << 20));
    assert_eq!(fetched.error_code, NOT_LEADER_OR_FOLLOWER);
    let stale = requests::fetch("deleted", [(0, 0)], 1 << 20).with_replica_id((-2).into());
    assert_eq!(wire.fetch(11, &stale).error_code, NOT_LEADER_OR_FOLLOWER);
    assert!(!wire.gets_response(4, &ListGroupsRequest::default()));

    let all_topics = MetadataRequest::default().with_topics(None);
    let metadata = connect(&three, VICTIM).call(9, &all_topics);
    assert_eq!(metadata.brokers.len(), 3);
    assert!(!metadata.topics.is_empty());
    for topic in metadata.topics {
        assert_eq!(topic.error_code, LEADER_NOT_AVAILABLE);
    }

    // Its admin API still answers, and says what is wrong.
    let health = three.run_on(&[VICTIM], &["health"]).stdout;
    assert!(
        health.contains("cannot follow the metadata log"),
        "{health}"
    );

    // It is the preferred leader, and gets the partition back.
    links.heal();
    await_produce_result(&three, VICTIM, "replicated", 0);
    three.finish();
}

#[test]
#[ignore = "full: waits for a node to be cut off, and then for the leases of its peers to end"]
fn without_a_metadata_quorum_a_partition_with_its_majority_serves_and_deletions_are_paused() {
    let (mut three, links) = start();
    create_led_by_victim(&three, "orders", &[VICTIM]);
    links.cut(METADATA_LEADER, VICTIM);
    await_produce_result(&three, VICTIM, "orders", NOT_LEADER_OR_FOLLOWER);

    for id in [METADATA_LEADER, BRIDGE] {
        three.cluster.node_mut(id).kill().unwrap();
    }
    await_produce_result(&three, VICTIM, "orders", 0);

    wait::until("the report of the pause", BOUND, || {
        let health = three.run_on(&[VICTIM], &["health"]).stdout;
        health.contains("DELETIONS_PAUSED").then_some(())
    })
    .unwrap();
    let mut wire = connect(&three, VICTIM);
    assert_eq!(try_produce(&mut wire, "orders", 0, "value"), 0);
}

#[test]
#[ignore = "full: each command waits for the isolated node to give up on the metadata leader"]
fn an_isolated_node_is_no_source_for_an_export_or_a_prune() {
    let (three, links) = start();
    create_led_by_victim(&three, "old", &[VICTIM]);
    let home = Home::new();
    home.succeed(&format!(
        "context add local -b {}",
        three.cluster.node(VICTIM).bootstrap()
    ));
    fs::write(home.path("all.toml"), home.succeed("export *")).unwrap();

    links.cut(METADATA_LEADER, VICTIM);
    links.cut(BRIDGE, VICTIM);
    set_retention(&three, METADATA_LEADER, "old", HOUR_MS);
    for line in ["export", "diff all.toml", "apply all.toml --prune --yes"] {
        home.fail(&format!("{line} --admin none"), 3, "may be outdated");
    }

    links.heal();
    wait::until("the report of the drift", BOUND, || {
        home.finish(&mut home.command("diff all.toml"))
            .stdout
            .find("retention.ms")
    })
    .unwrap();
    three.finish();
}

/// Starts three nodes, and waits until the preferred leader of the metadata log leads it, so that it stays there.
fn start() -> (Three, Links) {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("peer.failure_timeout", "3s")
        .with("node.shards", "2")
        .with("topic.raise_replication_factor", "false")
        .with("retention.check_interval", "100ms");
    let (cluster, links) = Links::cluster(&options, 3);
    let three = Three::of(cluster, dir);

    wait::until("the preferred metadata leader", BOUND, || {
        let no_topics = MetadataRequest::default().with_topics(Some(Vec::new()));
        let controller = connect(&three, VICTIM).call(9, &no_topics).controller_id;
        (controller.0 == METADATA_LEADER as i32).then_some(())
    })
    .unwrap();
    (three, links)
}

fn create_led_by_victim(three: &Three, topic: &'static str, nodes: &[usize]) {
    create_on(three, topic, nodes);
    let cluster = &three.cluster;
    cluster.await_preferred_leaders(&[VICTIM], topic).unwrap();
}

/// Returns once node `via` has applied the change.
fn set_retention(three: &Three, via: usize, topic: &str, retention_ms: u64) {
    let value = retention_ms.to_string();
    let changes = [("retention.ms", Some(value.as_str()))];
    assert_eq!(alter_configs(&mut connect(three, via), topic, &changes), 0);
}

fn await_produce_result(three: &Three, node: usize, topic: &str, error_code: i16) {
    wait::until("the expected result of a produce request", BOUND, || {
        let result = try_produce(&mut connect(three, node), topic, 0, "value");
        (result == error_code).then_some(())
    })
    .unwrap();
}

fn connect(three: &Three, node: usize) -> Wire {
    Wire::connect_to(three.cluster.node(node).kafka_address())
}
