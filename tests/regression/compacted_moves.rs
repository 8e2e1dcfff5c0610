//! Moving a compacted partition costs what is live, on the wire and on disk.

use std::time::Duration;

use chronik_client::requests;
use chronik_local::Node;
use chronik_records::BatchBuilder;

use crate::support::batches::now_ms;
use crate::support::cold_files::small_window;
use crate::support::ctl::{Three, create_on};
use crate::support::partitions::fetch_records;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::records::await_expected_records;
use crate::support::topics::alter_configs;
use crate::support::wire::Wire;
use crate::support::{counter, test_dir};

const TOPIC: &str = "state";
const BOUND: Duration = Duration::from_secs(120);

#[test]
fn erased_entries_are_neither_sent_nor_written_one_by_one() {
    move_after_updates(20_000);
}

#[test]
#[ignore = "full: the same with 100,000 produce requests"]
fn a_long_history_of_erased_entries_moves() {
    move_after_updates(100_000);
}

fn move_after_updates(updates: u64) {
    let dir = test_dir();
    let options = small_window(&dir)
        .with("topic.raise_replication_factor", "false")
        .with("compaction.check_interval", "100ms");
    let cluster = options.cluster(3).unwrap();
    let mut three = Three::of(cluster, dir);
    create_on(&three, TOPIC, &[1]);
    let cluster = &mut three.cluster;
    cluster.await_leader(1, TOPIC, 0, &[1]).unwrap();

    write(cluster.node(1), b"first", 1);
    write(cluster.node(1), b"second", updates);
    set_config(cluster.node(1), "cleanup.policy", "compact");
    set_config(cluster.node(1), "max.compaction.lag.ms", "100");
    await_offsets(cluster.node(1), &[0, updates]);

    // Without compaction the second move reads from the WAL, where the first one read from cold files.
    set_config(cluster.node(1), "cleanup.policy", "delete");
    for (from, to) in [(1, 2), (2, 3)] {
        let series = [
            format!(r#"chronik_peer_bytes_received_total{{peer="{from}"}}"#),
            "chronik_wal_bytes_total".to_owned(),
        ];
        let before = series
            .each_ref()
            .map(|series| counter(cluster.node(to), series));
        reassign_of(cluster, TOPIC, to, &[0], &[to]);
        await_settled(cluster, to);
        cluster.await_leader(to, TOPIC, 0, &[to]).unwrap();

        // An entry of its own takes 25 bytes in a message, and 64 in the WAL.
        for (series, before) in series.iter().zip(before) {
            let bytes = counter(cluster.node(to), series) - before;
            println!("{series} grew by {bytes}");
            assert!((1..300_000 + updates).contains(&bytes));
        }

        await_offsets(cluster.node(to), &[0, updates]);
        cluster.node_mut(to).kill().unwrap();
        cluster.node_mut(to).start().unwrap();
        await_offsets(cluster.node(to), &[0, updates]);
    }

    write(cluster.node(3), b"first", 1);
    set_config(cluster.node(3), "cleanup.policy", "compact");
    await_offsets(cluster.node(3), &[updates, updates + 1]);
    three.finish();
}

/// Each record gets an entry of its own.
fn write(node: &Node, key: &[u8], count: u64) {
    const IN_FLIGHT: u64 = 200;

    let mut batch = BatchBuilder::default();
    batch.push(now_ms() as i64, Some(key), Some(b"value"), &[]);
    let request = requests::produce(TOPIC, [(0, bytes::Bytes::from(batch.build()))], BOUND);

    let mut wire = Wire::connect_to(node.kafka_address());
    for first in (0..count).step_by(IN_FLIGHT as usize) {
        let sent: Vec<_> = (first..count.min(first + IN_FLIGHT))
            .map(|_| wire.send(9, &request))
            .collect();
        for in_flight in sent {
            let response = wire.receive(in_flight);
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
    }
}

fn set_config(node: &Node, key: &str, value: &str) {
    let mut wire = Wire::connect_to(node.kafka_address());
    assert_eq!(alter_configs(&mut wire, TOPIC, &[(key, Some(value))]), 0);
}

fn await_offsets(node: &Node, expected: &[u64]) {
    let mut wire = Wire::connect_to(node.kafka_address());
    await_expected_records("exactly the live records", BOUND, || {
        let records = fetch_records(&mut wire, TOPIC, 0, 0)?;
        let offsets: Vec<u64> = records.iter().map(|record| record.offset as u64).collect();
        Some(offsets == expected)
    });
}
