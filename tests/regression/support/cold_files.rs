//! A node with a small WAL, and numbered records that leave it for cold files.

use std::ops::Range;
use std::time::Duration;

use chronik_local::{ChronikOptions, Node, probe, wait};

use crate::support::batches::batch_at;
use crate::support::kcat::kcat;
use crate::support::partitions::try_append;
use crate::support::wire::Wire;
use crate::support::{TestDir, tolerant_options};

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;
pub(crate) const SEGMENT_BYTES: u64 = 8 * MIB;
const WINDOW_BYTES: u64 = 2 * SEGMENT_BYTES;
pub(crate) const RECORD_BYTES: u64 = 128 << 10;
/// Of each topic: 20 MiB, so that some are in cold files and some in the WAL.
pub(crate) const RECORDS: u64 = 160;

/// Without memory for the index, even large batches move to cold files as soon as their segment is full.
pub(crate) fn small_window(dir: &TestDir) -> ChronikOptions {
    with_window(tolerant_options(dir), WINDOW_BYTES).with("wal.index_bytes", "0B")
}

pub(crate) fn with_window(options: ChronikOptions, bytes: u64) -> ChronikOptions {
    options
        .with("wal.segment_size", &format!("{SEGMENT_BYTES}B"))
        .with("wal.keep_bytes", &format!("{bytes}B"))
        .with("wal.preallocated_segments", "1")
}

/// Creates a topic with one replica, and waits for its leaders.
pub(crate) fn create_unreplicated_topic(node: &Node, topic: &str, partitions: i32) {
    let created = probe::create_topic(node.kafka_address(), topic, partitions, 1);
    assert_eq!(created.unwrap(), 0);
    await_leaders(node);
}

pub(crate) fn await_leaders(node: &Node) {
    wait::until("leaders", BOUND, || {
        let metadata = probe::metadata(node.kafka_address(), None).ok()?;
        metadata.all_have_leaders().then_some(())
    })
    .unwrap();
}

/// Writes to the topics in turn. A record's value is its offset, and its timestamp that much after `first_ms`.
pub(crate) fn write_numbered(node: &Node, topics: &[&str], first_ms: u64) {
    const NOT_LEADER: i16 = 6;

    let mut wire = Wire::connect_to(node.kafka_address());
    for number in 0..RECORDS {
        let mut value = number.to_string().into_bytes();
        value.resize(RECORD_BYTES as usize, b' ');
        let batch = batch_at(&value, first_ms + number);
        for topic in topics {
            let error = wait::until("a leader that serves", BOUND, || {
                Some(try_append(&mut wire, topic, 0, batch.clone())).filter(|it| *it != NOT_LEADER)
            });
            assert_eq!(error.unwrap(), 0);
        }
    }
}

pub(crate) fn assert_has_numbers(node: &Node, topic: &str, numbers: Range<u64>) {
    assert_records_eq!(
        read_numbers(node, topic),
        Vec::from_iter(numbers),
        "{topic}"
    );
}

pub(crate) fn read_numbers(node: &Node, topic: &str) -> Vec<u64> {
    let consume = ["-C", "-e", "-q", "-t", topic, "-X", "check.crcs=true"];
    let values = kcat(
        node,
        &[&consume[..], &["-X", "fetch.wait.max.ms=10"]].concat(),
    );
    let numbers = values.lines().map(|value| value.trim().parse().unwrap());
    numbers.collect()
}
