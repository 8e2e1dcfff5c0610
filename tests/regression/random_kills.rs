//! Random nodes are killed every five seconds under three idempotent producers: nothing acknowledged is lost,
//! duplicated or reordered, and the replicas are byte-identical afterwards.
//!
//! A sample of half a minute; `CHRONIK_KILL_MINUTES=10 cargo test -p regression kills -- --nocapture` is the long run.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use chronik_local::probe::{self, Metadata};
use chronik_local::{ChronikOptions, Cluster, wait};

use crate::support::idempotent_load::AckLog;
use crate::support::kills::{NODES, assert_nothing_is_lost_with, verify_partition};
use crate::support::random::Random;
use crate::support::{allow_time, choice, seed, server, test_dir};

const SAMPLE: Duration = Duration::from_secs(30);
const KILL_EVERY: Duration = Duration::from_secs(5);

#[test]
#[ignore = "full: kill loop"]
fn acknowledged_records_of_three_clients_survive_random_kills() {
    assert_nothing_is_lost(kill_at_random);
}

#[test]
#[ignore = "full: kill loop"]
fn wiping_every_node_in_turn_and_waiting_only_for_readiness_loses_nothing() {
    assert_nothing_is_lost(|cluster| {
        // More partitions than a leader copies at once, so that some wait for their turn.
        let created = probe::create_topic(cluster.node(1).kafka_address(), "idle", 120, 3);
        assert_eq!(created.unwrap(), 0);
        for id in cluster.ids() {
            let node = cluster.node_mut(id);
            node.kill().unwrap();
            node.wipe().unwrap();
            node.start().unwrap_or_else(|refused| panic!("{refused}"));
        }
        let led =
            cluster.await_metadata(1, "a leader of every partition", Metadata::all_have_leaders);
        led.unwrap();
        NODES as u32
    });
}

/// Runs three third-party producers while `break_nodes` kills nodes and returns the number of kills.
fn assert_nothing_is_lost(break_nodes: impl FnOnce(&mut Cluster) -> u32) {
    let dir = test_dir();
    assert_nothing_is_lost_with(&ChronikOptions::new(server(), dir.path()), break_nodes);
}

/// Kills a random node every five seconds and starts it again at once; returns how many died.
fn kill_at_random(cluster: &mut Cluster) -> u32 {
    let mut random = Random(seed());
    allow_time(length() + Duration::from_mins(10));
    let end = Instant::now() + length();
    let mut kills = 0;
    while Instant::now() + KILL_EVERY < end {
        let next = Instant::now() + KILL_EVERY;
        let victim = usize::try_from(random.draw() % NODES as u64).unwrap() + 1;
        println!("kill {victim}");
        cluster.node_mut(victim).kill().unwrap();
        cluster
            .node_mut(victim)
            .start()
            .unwrap_or_else(|refused| panic!("{refused}"));
        kills += 1;
        wait::until("the next kill", KILL_EVERY * 2, || {
            (Instant::now() >= next).then_some(())
        })
        .unwrap();
    }

    kills
}

fn length() -> Duration {
    let minutes = choice("CHRONIK_KILL_MINUTES").and_then(|text| text.parse::<f64>().ok());
    minutes.map_or(SAMPLE, |minutes| Duration::from_secs_f64(minutes * 60.0))
}

/// One producer whose numbers 0 and 1 were acknowledged at offsets 0 and 1.
fn two_acks() -> Vec<AckLog> {
    vec![AckLog {
        name: "a",
        acks: HashMap::from([((0, 0), 0), ((0, 1), 1)]),
        sent: 2,
    }]
}

fn log_of(values: &[&str]) -> Vec<(i64, String)> {
    (0..)
        .zip(values.iter().map(|value| (*value).to_owned()))
        .collect()
}

#[test]
fn a_whole_log_is_accepted() {
    assert_eq!(
        verify_partition(&two_acks(), 0, &log_of(&["a 0 0", "a 0 1"])),
        2
    );
}

#[test]
#[should_panic(expected = "acknowledged at 1, found at None")]
fn a_lost_record_is_found() {
    verify_partition(&two_acks(), 0, &log_of(&["a 0 0"]));
}

#[test]
#[should_panic(expected = "again at 2")]
fn a_duplicate_record_is_found() {
    verify_partition(&two_acks(), 0, &log_of(&["a 0 0", "a 0 1", "a 0 1"]));
}

#[test]
#[should_panic(expected = "after number")]
fn a_reordered_record_is_found() {
    verify_partition(&two_acks(), 0, &log_of(&["a 0 1", "a 0 0"]));
}
