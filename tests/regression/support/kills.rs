//! Breaks nodes under load, and compares the logs of all replicas with the acknowledged records.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_client::requests;
use chronik_local::{ChronikOptions, Cluster, wait};
use kafka_protocol::records::RecordBatchDecoder;
use xtask::test_log::WRONG_RECORDS;

use crate::support::idempotent_load::{AckLog, Load};
use crate::support::wire::Wire;

pub(crate) const TOPIC: &str = "kills";
pub(crate) const NODES: usize = 3;
pub(crate) const PARTITIONS: i32 = 6;
/// Upper bound for recovery.
const BOUND: Duration = Duration::from_secs(200);
/// The first Fetch version whose clients may be redirected to followers.
const FETCH_VERSION: i16 = 11;
const FETCH_BYTES: i32 = 8 << 20;

/// The same with three nodes that are started with these options.
pub(crate) fn assert_nothing_is_lost_with(
    options: &ChronikOptions,
    break_nodes: impl FnOnce(&mut Cluster) -> u32,
) {
    let mut cluster = options
        .cluster(NODES)
        .unwrap_or_else(|refused| panic!("{refused}"));
    cluster.start().unwrap();
    create_topic(&cluster);

    let loads = Load::of_all(&cluster, TOPIC, PARTITIONS);
    let kills = break_nodes(&mut cluster);
    let ack_log: Vec<AckLog> = loads.into_iter().map(Load::stop).collect();
    println!("{kills} kills");
    assert!(kills > 0);
    assert_logs_match(&cluster, &ack_log);
    cluster.stop().unwrap();
}

/// Checks that all replicas are equal, and hold every acknowledged record once and in order.
pub(crate) fn assert_logs_match(cluster: &Cluster, ack_log: &[AckLog]) {
    await_in_sync(cluster);
    let acknowledged: usize = ack_log.iter().map(|ack_log| ack_log.acks.len()).sum();
    let mut found = 0;
    for partition in 0..PARTITIONS {
        let bytes = read_all(cluster, 1, partition);
        for node in 2..=NODES {
            let other = read_all(cluster, node, partition);
            assert_records!(
                bytes == other,
                "partition {partition}: node 1 holds {} bytes, node {node} {} other ones",
                bytes.len(),
                other.len()
            );
        }
        found += verify_partition(ack_log, partition, &records(bytes));
    }

    println!(
        "{acknowledged} records acknowledged, {found} found, once and in order, on {NODES} equal replicas"
    );
    assert!(acknowledged > 0);
}

/// Checks that every acknowledged record is at its acknowledged offset, none is duplicated, and numbers increase.
/// Returns the count.
pub(crate) fn verify_partition(
    ack_log: &[AckLog],
    partition: i32,
    records: &[(i64, String)],
) -> usize {
    let mut places: BTreeMap<(&str, u64), i64> = BTreeMap::new();
    let mut latest: HashMap<&str, u64> = HashMap::new();
    for (offset, value) in records {
        let words: Vec<&str> = value.split(' ').collect();
        let [name, written_to, number] = words[..] else {
            panic!("{WRONG_RECORDS}: {value:?} at {offset} of partition {partition}");
        };
        assert_records_eq!(written_to, partition.to_string(), "{value:?} at {offset}");
        let number: u64 = number.parse().unwrap();
        let before = places.insert((name, number), *offset);
        assert_records_eq!(before, None, "{value:?} again at {offset}");
        let earlier = latest.insert(name, number);
        assert_records!(
            earlier < Some(number),
            "{value:?} at {offset} after number {earlier:?}"
        );
    }

    for ack_log in ack_log {
        let acks = ack_log.acks.iter().filter(|((to, _), _)| *to == partition);
        for ((_, number), offset) in acks {
            let found = places.get(&(ack_log.name, *number)).copied();
            // The response to a retried duplicate may not carry its offset.
            let is_there = found.is_some_and(|found| *offset < 0 || found == *offset);
            assert_records!(
                is_there,
                "{} {partition} {number}: acknowledged at {offset}, found at {found:?}",
                ack_log.name
            );
        }
    }

    records.len()
}

pub(crate) fn create_topic(cluster: &Cluster) {
    let topic = requests::new_topic(TOPIC, PARTITIONS, 3, &[]);
    let mut wire = connect(cluster, 1);
    wire.create_topic(topic, Duration::from_secs(30));
}

fn connect(cluster: &Cluster, node: usize) -> Wire {
    Wire::from(cluster.node(node).kafka_endpoint().connect(BOUND).unwrap())
}

fn await_in_sync(cluster: &Cluster) {
    wait::until("all replicas in sync", BOUND, || {
        let is_whole = cluster.ids().into_iter().all(|id| {
            let found = cluster.metadata(id, Some(&[TOPIC]));
            found.is_some_and(|found| {
                let mut partitions = found.partitions(TOPIC).iter();
                partitions.all(|known| {
                    // Otherwise leadership moves once more while the test is reading.
                    let leads_for_good =
                        known.leader.is_some() && known.leader == known.replicas.first().copied();
                    leads_for_good && known.in_sync.len() == NODES
                })
            })
        });
        is_whole.then_some(())
    })
    .unwrap();
}

/// All batches of a partition as one node holds them.
fn read_all(cluster: &Cluster, node: usize, partition: i32) -> Bytes {
    let mut wire = connect(cluster, node);
    let mut bytes = BytesMut::new();
    let mut offset = 0;
    loop {
        let (fetched, end) = fetch(&mut wire, partition, offset);
        let whole = whole_batches(&fetched);
        if whole.is_empty() {
            assert_records_eq!(
                offset,
                end,
                "partition {partition} of node {node} ends early"
            );
            return bytes.freeze();
        }
        for (batch, next) in whole {
            bytes.extend_from_slice(batch);
            offset = next;
        }
    }
}

/// Returns the records and the high watermark.
fn fetch(wire: &mut Wire, partition: i32, offset: i64) -> (Bytes, i64) {
    let request =
        requests::fetch(TOPIC, [(partition, offset)], FETCH_BYTES).with_max_bytes(FETCH_BYTES);
    let found = wire.fetch(FETCH_VERSION, &request);
    assert_eq!(found.error_code, 0, "a fetch at {offset} of {partition}");

    (
        found.records.clone().unwrap_or_default(),
        found.high_watermark,
    )
}

/// Returns each complete batch and the offset after it; a truncated batch at the end is omitted.
fn whole_batches(mut bytes: &[u8]) -> Vec<(&[u8], i64)> {
    const LENGTH_AT: usize = 8;
    const BEFORE_LENGTH_COUNTS: usize = 12;
    const LAST_DELTA_AT: usize = 23;

    let number =
        |bytes: &[u8], at: usize| i32::from_be_bytes(bytes[at..at + 4].try_into().unwrap());
    let mut batches = Vec::new();
    while bytes.len() > LAST_DELTA_AT + 4 {
        let length = usize::try_from(number(bytes, LENGTH_AT)).unwrap() + BEFORE_LENGTH_COUNTS;
        if bytes.len() < length {
            break;
        }
        let (batch, rest) = bytes.split_at(length);
        let base = i64::from_be_bytes(batch[..8].try_into().unwrap());
        batches.push((batch, base + i64::from(number(batch, LAST_DELTA_AT)) + 1));
        bytes = rest;
    }

    batches
}

/// Offset and value of each record.
fn records(mut bytes: Bytes) -> Vec<(i64, String)> {
    let sets = RecordBatchDecoder::decode_all(&mut bytes).unwrap();
    let records = sets.into_iter().flat_map(|set| set.records);
    records
        .map(|record| {
            let value = record.value.unwrap_or_default();
            (record.offset, String::from_utf8(value.to_vec()).unwrap())
        })
        .collect()
}
