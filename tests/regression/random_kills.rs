//! Random nodes are killed every five seconds under three idempotent producers: nothing acknowledged is lost,
//! duplicated or reordered, and the replicas are byte-identical afterwards.
//!
//! A sample of half a minute; `CHRONIK_KILL_MINUTES=10 cargo test -p regression kills -- --nocapture` is the long run.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use chronik_local::probe::{self, Metadata};
use chronik_local::{ChronikOptions, Cluster, wait};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::RecordBatchDecoder;

use crate::idempotent_producers::{AckLog, Load};
use crate::support::{choice, server, test_dir};
use crate::wire::Wire;

pub(crate) const TOPIC: &str = "kills";
const NODES: usize = 3;
pub(crate) const PARTITIONS: i32 = 6;
const SAMPLE: Duration = Duration::from_secs(30);
const KILL_EVERY: Duration = Duration::from_secs(5);
/// Upper bound for recovery.
const BOUND: Duration = Duration::from_secs(200);
/// The first Fetch version whose clients may be redirected to followers.
const FETCH_VERSION: i16 = 11;
const FETCH_BYTES: i32 = 8 << 20;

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
            assert!(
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

/// Kills a random node every five seconds and starts it again at once; returns how many died.
fn kill_at_random(cluster: &mut Cluster) -> u32 {
    let seed = RandomState::new();
    let end = Instant::now() + length();
    let mut kills = 0;
    while Instant::now() + KILL_EVERY < end {
        let next = Instant::now() + KILL_EVERY;
        let mut dice = seed.build_hasher();
        dice.write_u32(kills);
        let victim = usize::try_from(dice.finish() % NODES as u64).unwrap() + 1;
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

/// Checks that every acknowledged record is at its acknowledged offset, none is duplicated, and numbers increase.
/// Returns the count.
fn verify_partition(ack_log: &[AckLog], partition: i32, records: &[(i64, String)]) -> usize {
    let mut places: BTreeMap<(&str, u64), i64> = BTreeMap::new();
    let mut latest: HashMap<&str, u64> = HashMap::new();
    for (offset, value) in records {
        let words: Vec<&str> = value.split(' ').collect();
        let [name, written_to, number] = words[..] else {
            panic!("{value:?} at {offset} of partition {partition}");
        };
        assert_eq!(written_to, partition.to_string(), "{value:?} at {offset}");
        let number: u64 = number.parse().unwrap();
        let before = places.insert((name, number), *offset);
        assert_eq!(before, None, "{value:?} again at {offset}");
        let earlier = latest.insert(name, number);
        assert!(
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
            assert!(
                is_there,
                "{} {partition} {number}: acknowledged at {offset}, found at {found:?}",
                ack_log.name
            );
        }
    }

    records.len()
}

pub(crate) fn create_topic(cluster: &Cluster) {
    let topic = CreatableTopic::default()
        .with_name(name())
        .with_num_partitions(PARTITIONS)
        .with_replication_factor(3);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let mut wire = connect(cluster, 1);
    assert_eq!(wire.call(5, &request).topics[0].error_code, 0);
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
            assert_eq!(
                offset, end,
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
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(FETCH_BYTES);
    let topic = FetchTopic::default()
        .with_topic(name())
        .with_partitions(vec![wanted]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_bytes(FETCH_BYTES)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    let answer = wire.call(FETCH_VERSION, &request);
    let found = &answer.responses[0].partitions[0];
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

fn name() -> TopicName {
    TopicName(StrBytes::from_static_str(TOPIC))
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
