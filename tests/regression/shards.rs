//! Several shards over one WAL: requests that span them, a number that changes at each restart, and an even load.

use std::time::Duration;

use chronik_client::{requests, topic_name};
use chronik_local::{ChronikOptions, Cluster, Node, wait};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{FetchRequest, FetchResponse, ProduceRequest};

use crate::support::batches::{batch, values};
use crate::support::partitions::try_produce;
use crate::support::topics::delete_topic;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, server, test_dir};

const TOPIC: &str = "wide";
const PARTITIONS: i32 = 24;
const BOUND: Duration = Duration::from_secs(120);
const FETCH_VERSION: i16 = 4;

#[test]
fn a_fetch_over_all_shards_keeps_its_order_and_its_limit_and_wakes_for_any() {
    let broker = start(4);
    let mut wire = Wire::connect(&broker);
    create(&mut wire, TOPIC, PARTITIONS, 1);
    produce_to_all(&mut wire, PARTITIONS, "a");
    let size = i32::try_from(batch(b"a").len()).unwrap();
    let descending = || (0..PARTITIONS).rev();
    for (max_bytes, count) in [(1, 1), (5 * size, 5), (1 << 20, 24)] {
        let request = fetch(descending(), 0).with_max_bytes(max_bytes);
        let response = wire.call(FETCH_VERSION, &request);
        assert_eq!(
            with_records(&response),
            Vec::from_iter(descending().take(count))
        );
    }

    // Longer than the timeout of the connection, so only the second batch ends it in time.
    let request = fetch(descending(), 1)
        .with_min_bytes(2 * size)
        .with_max_wait_ms(300_000);
    let waiting = wire.send(FETCH_VERSION, &request);
    let is_waiting = || (counter(&broker, "chronik_fetch_waiting") == 1).then_some(());
    wait::until("a waiting fetch", BOUND, is_waiting).unwrap();
    let mut producer = Wire::connect(&broker);
    // They are on different shards.
    for partition in [0, 1] {
        assert_eq!(try_produce(&mut producer, TOPIC, partition, "b"), 0);
    }
    assert_eq!(with_records(&wire.receive(waiting)), [1, 0]);
    broker.finish();
}

#[test]
fn a_fetch_from_disk_keeps_its_limit_although_each_batch_exceeds_that_of_its_partition() {
    let mut broker = start(4);
    let mut wire = Wire::connect(&broker);
    create(&mut wire, TOPIC, PARTITIONS, 1);
    produce_to_all(&mut wire, PARTITIONS, "a");
    drop(wire);
    _ = broker.stop().unwrap();
    Node::start(&mut broker).unwrap();
    wait::until("a read", BOUND, || read(&broker, 0..PARTITIONS)).unwrap();

    let size = i32::try_from(batch(b"a").len()).unwrap();
    let mut request = fetch(0..PARTITIONS, 0).with_max_bytes(5 * size + 1);
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = size - 1;
    }

    let filled = with_records(&Wire::connect(&broker).call(FETCH_VERSION, &request));
    assert!((1..=5).contains(&filled.len()), "{filled:?}");
    broker.finish();
}

#[test]
fn records_and_deletions_survive_another_number_of_shards_at_each_restart() {
    let mut broker = start(4);
    create(&mut Wire::connect(&broker), TOPIC, PARTITIONS, 1);
    let mut expected = Vec::new();
    for (shards, is_killed) in [(1, true), (7, false), (2, true), (4, false)] {
        let mut wire = Wire::connect(&broker);
        expected.push(format!("before {shards}"));
        produce_to_all(&mut wire, PARTITIONS, &expected[expected.len() - 1]);
        create(&mut wire, "brief", 8, 1);
        delete_topic(&broker, "brief");
        if is_killed {
            broker.kill().unwrap();
        } else {
            _ = broker.stop().unwrap();
        }

        broker.set("node.shards", &shards.to_string());
        Node::start(&mut broker).unwrap();
        assert_eq!(counter(&broker, "chronik_shards"), shards);
        assert_records_eq!(
            read(&broker, 0..PARTITIONS).unwrap(),
            vec![expected.clone(); 24]
        );

        // The metadata log, and no replica of a deleted topic.
        let has_all = || (counter(&broker, "chronik_raft_groups") == 25).then_some(());
        wait::until("25 Raft groups", BOUND, has_all).unwrap();
    }

    broker.finish();
}

#[test]
fn nodes_with_different_numbers_of_shards_replicate_and_fail_over() {
    let dir = test_dir();
    let options = ChronikOptions::new(server(), dir.path());
    let mut cluster = options.cluster(3).unwrap();
    for (id, shards) in [(1, "4"), (2, "4"), (3, "3")] {
        cluster.node_mut(id).set("node.shards", shards);
    }

    cluster.start().unwrap();
    create(
        &mut Wire::connect_to(cluster.node(1).kafka_address()),
        TOPIC,
        PARTITIONS,
        3,
    );
    write_to_leaders(&cluster, &[1, 2, 3], "a");
    cluster.node_mut(1).kill().unwrap();
    write_to_leaders(&cluster, &[2, 3], "b");
    cluster.node_mut(1).set("node.shards", "2");
    cluster.node_mut(1).start().unwrap();
    cluster.node_mut(2).stop().unwrap();
    write_to_leaders(&cluster, &[1, 3], "c");

    for partition in 0..PARTITIONS {
        let read = |id| read(cluster.node(id), [partition])?.pop();
        let mut found = wait::until("a read", BOUND, || read(1).or_else(|| read(3))).unwrap();
        // A write whose leader changed may have been repeated.
        found.dedup();
        assert_records_eq!(found, ["a", "b", "c"], "partition {partition}");
    }

    cluster.stop().unwrap();
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

#[test]
#[ignore = "full: 4,000 partitions"]
fn with_8_shards_none_handles_more_than_1_3_eighths_of_the_batches() {
    const ROUNDS: u64 = 5;

    let broker = start(8);
    let mut wire = Wire::connect(&broker);
    create(&mut wire, TOPIC, 4000, 1);
    (0..ROUNDS).for_each(|_| produce_to_all(&mut wire, 4000, "a"));

    let series = |shard| format!("chronik_shard_batches_total{{shard=\"{shard}\"}}");
    let batches = Vec::from_iter((0..8).map(|shard| counter(&broker, &series(shard))));
    let total: u64 = batches.iter().sum();
    assert_eq!(total, 4000 * ROUNDS);
    assert!(
        batches.iter().all(|it| it * 80 <= total * 13),
        "{batches:?}"
    );
    broker.finish();
}

fn start(shards: u32) -> Broker {
    Broker::start_with(&[("node.shards", &shards.to_string())])
}

fn create(wire: &mut Wire, topic: &str, partitions: i32, replicas: i16) {
    let topic = requests::new_topic(topic, partitions, replicas, &[]);
    wire.create_topic(topic, Duration::from_secs(50));
}

/// Writes a batch to each partition, in one request.
fn produce_to_all(wire: &mut Wire, partitions: i32, value: &str) {
    let data = |index| {
        PartitionProduceData::default()
            .with_index(index)
            .with_records(Some(batch(value.as_bytes()).into()))
    };
    let topic = TopicProduceData::default()
        .with_name(topic_name(TOPIC))
        .with_partition_data((0..partitions).map(data).collect());
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic]);
    let response = wire.call(9, &request);
    let results = response.responses[0].partition_responses.iter();
    assert!(
        results
            .map(|it| (it.index, it.error_code))
            .eq((0..partitions).map(|it| (it, 0))),
        "{response:?}"
    );
}

fn write_to_leaders(cluster: &Cluster, ids: &[usize], value: &str) {
    let mut wires: Vec<Wire> = ids
        .iter()
        .map(|id| Wire::connect_to(cluster.node(*id).kafka_address()))
        .collect();
    for partition in 0..usize::try_from(PARTITIONS).unwrap() {
        wait::until("a leader that accepts a write", BOUND, || {
            wires
                .iter_mut()
                .any(|wire| try_produce(wire, TOPIC, partition, value) == 0)
                .then_some(())
        })
        .unwrap();
    }
}

fn fetch(partitions: impl IntoIterator<Item = i32>, offset: i64) -> FetchRequest {
    let wanted = |index| {
        FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 16)
    };

    let topic = FetchTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(partitions.into_iter().map(wanted).collect());
    FetchRequest::default()
        .with_max_bytes(16 << 20)
        .with_topics(vec![topic])
}

/// Returns the partitions that have records in a response, in its order.
fn with_records(response: &FetchResponse) -> Vec<i32> {
    let partitions = response.responses[0].partitions.iter();
    let filled = partitions.filter(|it| it.records.as_ref().is_some_and(|it| !it.is_empty()));
    filled.map(|it| it.partition_index).collect()
}

/// Returns the values of each of these partitions, unless one has an error.
fn read(node: &Node, partitions: impl IntoIterator<Item = i32>) -> Option<Vec<Vec<String>>> {
    let mut wire = Wire::connect_to(node.kafka_address());
    let response = wire.call(FETCH_VERSION, &fetch(partitions, 0));
    let partitions = response.responses[0].partitions.iter();
    partitions
        .map(|it| (it.error_code == 0).then(|| values(it.records.as_deref().unwrap_or_default())))
        .collect()
}
