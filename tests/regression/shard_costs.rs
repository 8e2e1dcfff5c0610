//! What cached batches and idempotent producers cost a node, by its counters.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{requests, topic_name};
use chronik_local::{Node, wait};
use chronik_records::{BatchBuilder, Compression};
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};

use crate::support::batches::{batch, now_ms};
use crate::support::topics::{create_topic, try_create};
use crate::support::wire::Wire;
use crate::support::{counter, test_dir, tolerant_options};

const TOPIC: &str = "costs";
const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(60);

#[test]
fn a_follower_caches_older_batches_only_for_readers() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("node.shards", "1")
        .with("cache.tail_bytes", "8MiB")
        .with("cluster.min_insync_replicas", "3");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    assert_eq!(
        try_create(
            &mut Wire::connect_to(cluster.node(1).kafka_address()),
            TOPIC,
            ALL.len()
        ),
        0
    );
    cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    let leader = cluster.await_leader(1, TOPIC, 0, &ALL).unwrap();
    let with_reader = leader % ALL.len() + 1;
    let without_reader = with_reader % ALL.len() + 1;

    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    produce_all(&mut wire, vec![batch(b"first")]);
    assert!(is_cached(cluster.node(with_reader), 0));

    // Half of the cache.
    for _ in 0..8 {
        produce_all(&mut wire, vec![batch(&vec![0; 512 << 10])]);
    }
    assert!(is_cached(cluster.node(leader), 0));
    assert!(is_cached(cluster.node(with_reader), 0));
    assert!(!is_cached(cluster.node(without_reader), 0));
    assert!(is_cached(cluster.node(without_reader), 8));
}

#[test]
fn the_cache_counts_the_bookkeeping_of_small_batches() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("node.shards", "1")
        .with("cache.tail_bytes", "8MiB");
    let node = options.start().unwrap();
    let mut wire = Wire::connect_to(node.kafka_address());
    create_topic(&mut wire, TOPIC, &[]);

    // The batches themselves take less than half of the cache.
    for _ in 0..40 {
        produce_all(&mut wire, vec![batch(&[0; 100]); 500]);
    }
    assert!(!is_cached(&node, 0));
    assert!(is_cached(&node, 10_000));
}

#[test]
fn a_checkpoint_remembers_a_producer_in_80_bytes() {
    const PRODUCERS: i64 = 500;

    let dir = test_dir();
    let mut node = tolerant_options(&dir).start().unwrap();
    let mut wire = Wire::connect_to(node.kafka_address());
    create_topic(&mut wire, TOPIC, &[]);
    let batches = |sequence: i32| -> Vec<Vec<u8>> {
        (0..PRODUCERS)
            .map(|producer| one_record(producer, sequence, b"value").build())
            .collect()
    };
    let offsets: Vec<Vec<i64>> = (0..5)
        .map(|sequence| produce_all(&mut wire, batches(sequence)))
        .collect();

    node.stop().unwrap();
    let bytes = fs::metadata(dir.path().join("data/wal/checkpoint"))
        .unwrap()
        .len();
    assert!(bytes <= 80 * PRODUCERS as u64, "{bytes}");

    // Every batch is recognized as a duplicate.
    node.start().unwrap();
    let mut wire = Wire::connect_to(node.kafka_address());
    for (original, sequence) in offsets.iter().zip(0..) {
        assert_records_eq!(produce_all(&mut wire, batches(sequence)), *original);
    }
}

#[test]
fn compressed_batches_are_accepted_on_both_sides_of_the_inline_limit() {
    let dir = test_dir();
    let node = tolerant_options(&dir).start().unwrap();
    let mut wire = Wire::connect_to(node.kafka_address());
    create_topic(&mut wire, TOPIC, &[]);

    for compression in [
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        let small = one_record(-1, -1, b"value").build_compressed(compression);
        for value_bytes in [100, 40_000, 100_000] {
            let large = one_record(-1, -1, &vec![0; value_bytes]).build_compressed(compression);
            produce_all(&mut wire, vec![small.clone(), large]);
        }
    }
}

fn one_record(producer: i64, sequence: i32, value: &[u8]) -> BatchBuilder {
    let mut builder = BatchBuilder::idempotent(producer, 0, sequence);
    builder.push(now_ms().cast_signed(), None, Some(value), &[]);
    builder
}

/// Sends the batches to the first partition in one request, and returns their offsets.
fn produce_all(wire: &mut Wire, batches: Vec<Vec<u8>>) -> Vec<i64> {
    let rows = batches
        .into_iter()
        .map(|batch| PartitionProduceData::default().with_records(Some(Bytes::from(batch))));
    let topic = TopicProduceData::default()
        .with_name(topic_name(TOPIC))
        .with_partition_data(rows.collect());
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic]);

    let mut offsets = Vec::new();
    for row in &wire.call(8, &request).responses[0].partition_responses {
        assert_eq!(row.error_code, 0, "{row:?}");
        offsets.push(row.base_offset);
    }
    offsets
}

/// Fetches one batch, and returns whether the node had it in memory.
fn is_cached(node: &Node, offset: i64) -> bool {
    const MISSES: &str = "chronik_fetch_cache_misses_total";

    let before = counter(node, MISSES);
    let mut wire = Wire::connect_to(node.kafka_address());
    let request = requests::fetch(TOPIC, [(0, offset)], 1).with_max_bytes(1);
    wait::until("the batch", BOUND, || {
        wire.fetch(11, &request)
            .records
            .filter(|records| !records.is_empty())
    })
    .unwrap();
    counter(node, MISSES) == before
}
