//! Disks that complete their writes, but slowly: memory stays bounded, and a leadership moves only to a better disk.

use std::time::Duration;

use bytes::Bytes;
use chronik_client::{LATEST, requests};
use chronik_local::{ChronikOptions, wait};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::{BrokerId, ProduceRequest};
use serde_json::Value;

use crate::support::batches::batch;
use crate::support::ctl::{ALL, CHANGE_BOUND, Three, create_on};
use crate::support::libc_faults::{self, LibcFault};
use crate::support::partitions::try_produce;
use crate::support::wire::Wire;
use crate::support::{TestDir, cluster, counter, server, test_dir, tolerant_options};

/// The topics of one partition that the nodes 1, 2 and 3 lead.
const LED_BY: [&str; 3] = ["led-by-1", "led-by-2", "led-by-3"];
/// Longer than the default `peer.failure_timeout`.
const SLOW_FSYNC: Duration = Duration::from_millis(1200);
/// Also longer than Raft's default election timeout.
const VERY_SLOW_FSYNC: Duration = Duration::from_millis(2500);
/// No fsync is late, but with frames of 4 MiB the disk writes only 5 MB/s.
const NARROW_FSYNC: Duration = Duration::from_millis(800);

const WIDE_TOPIC: &str = "wide";
const PARTITIONS: i32 = 64;
const BATCH_BYTES: usize = 64 << 10;
/// With one batch for each partition, these are 96 MiB.
const REQUESTS: i64 = 24;
const QUEUED_BYTES: &str = "chronik_wal_queued_bytes";

#[test]
fn a_slow_follower_queues_few_bytes_and_holds_up_neither_producers_nor_metadata() {
    let three = start(tolerant_options);
    create_wide_topic(&three, &[1, 2, 3]);
    let follower = three.cluster.node(3);
    let mut producer = connect(&three, 1);

    // The limit follows the speed of the disk, which the node learns from one fsync.
    let slow = LibcFault::slow_disk(follower, SLOW_FSYNC);
    let syncs = counter(follower, "chronik_wal_syncs_total");
    assert!(produce_to_all(&mut producer));
    wait::until("a slow fsync", CHANGE_BOUND, || {
        (counter(follower, "chronik_wal_syncs_total") > syncs).then_some(())
    })
    .unwrap();

    for _ in 1..REQUESTS {
        assert!(produce_to_all(&mut producer));
        let queued_bytes = counter(follower, QUEUED_BYTES);
        assert!(queued_bytes < 32 << 20, "{queued_bytes} bytes are queued");
    }

    create_on(&three, "later", &[1, 2]);
    let known = three
        .cluster
        .await_metadata(3, "the new topic", |metadata| {
            !metadata.partitions("later").is_empty()
        });
    known.unwrap();
    assert!(counter(follower, "chronik_raft_follower_pauses_total") > 0);
    let produced_bytes = REQUESTS as u64 * PARTITIONS as u64 * BATCH_BYTES as u64;
    assert!(
        counter(follower, "chronik_wal_bytes_total") < produced_bytes,
        "the new topic has waited behind all records"
    );

    drop(slow);
    let mut consumer = connect(&three, 3);
    for partition in 0..PARTITIONS {
        let request = requests::fetch(WIDE_TOPIC, [(partition, REQUESTS - 1)], 1 << 20);
        let fetched = wait::until("the last batch on the follower", CHANGE_BOUND, || {
            let records = consumer.fetch(11, &request).records?;
            (!records.is_empty()).then_some(())
        });
        fetched.unwrap();
    }
    three.finish();
}

#[test]
fn the_producers_of_a_node_do_not_pause_its_followers() {
    let three = start(tolerant_options);
    create_wide_topic(&three, &[3]);
    create_on(&three, LED_BY[0], &ALL);
    three
        .cluster
        .await_preferred_leaders(&ALL, LED_BY[0])
        .unwrap();
    let node = three.cluster.node(3);

    // After one such fsync, followers may queue 8 MiB.
    let slow = LibcFault::slow_disk(node, SLOW_FSYNC);
    let syncs = counter(node, "chronik_wal_syncs_total");
    let mut flooder = connect(&three, 3);
    let flood = request_for_all();
    let in_flight: Vec<_> = (0..REQUESTS).map(|_| flooder.send(9, &flood)).collect();
    let filled = wait::until("a long queue", CHANGE_BOUND, || {
        let has_synced = counter(node, "chronik_wal_syncs_total") > syncs;
        (has_synced && counter(node, QUEUED_BYTES) > 16 << 20).then_some(())
    });
    filled.unwrap();

    let value = "x".repeat(BATCH_BYTES);
    assert_eq!(
        try_produce(&mut connect(&three, 1), LED_BY[0], 0, &value),
        0
    );

    drop(slow);
    for request in in_flight {
        flooder.receive(request);
    }
    assert_eq!(counter(node, "chronik_raft_follower_pauses_total"), 0);
}

#[test]
#[ignore = "full: waits for many slow fsyncs"]
fn a_leader_whose_disk_cannot_keep_up_queues_few_bytes_and_hands_off() {
    let three = start(default_options);
    create_wide_topic(&three, &[3, 1, 2]);
    let leader = three.cluster.node(3);
    let mut producer = connect(&three, 3);

    let _slow = LibcFault::slow_disk(leader, NARROW_FSYNC);
    let refused = wait::until("a change of leader", CHANGE_BOUND, || {
        let is_accepted = produce_to_all(&mut producer);
        let queued_bytes = counter(leader, QUEUED_BYTES);
        assert!(queued_bytes < 96 << 20, "{queued_bytes} bytes are queued");
        (!is_accepted).then_some(())
    });
    refused.unwrap();
    three
        .cluster
        .await_leader(1, WIDE_TOPIC, 0, &[1, 2])
        .unwrap();
}

#[test]
fn requests_that_time_out_at_once_queue_no_more_than_their_budget() {
    const TOPIC: &str = "t";
    const BATCHES: i64 = 20;
    const BATCHES_IN_BUDGET: i64 = 8;

    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("limits.max_request_bytes", "4MiB")
        .with("limits.queued_request_bytes", "8MiB");
    let mut nodes = options.cluster(1).unwrap();
    libc_faults::preload(&mut nodes, &dir);
    nodes.spawn(&[1]).unwrap();
    nodes.await_ready(&[1]).unwrap();

    let mut producer = Wire::connect_to(nodes.node(1).kafka_address());
    producer.create_topic(requests::new_topic(TOPIC, 1, 1, &[]), CHANGE_BOUND);
    wait::until("a first record", CHANGE_BOUND, || {
        (try_produce(&mut producer, TOPIC, 0, "record") == 0).then_some(())
    })
    .unwrap();

    let slow = LibcFault::slow_disk(nodes.node(1), NARROW_FSYNC);
    let records = Bytes::from(batch(&vec![0; 1_000_000]));
    let request = requests::produce(TOPIC, [(0, records)], Duration::ZERO);
    for _ in 0..BATCHES {
        producer.call(9, &request);
    }

    // The node has read the last request, so the earlier ones must have made room for it.
    let response = producer.call(4, &requests::list_offsets(TOPIC, [0], LATEST));
    let durable = response.topics[0].partitions[0].offset;
    assert!(durable >= BATCHES - BATCHES_IN_BUDGET, "{durable} batches");

    drop(slow);
    cluster::finish(nodes, &[]);
}

#[test]
fn a_single_slow_disk_loses_its_leaderships() {
    let three = start_with_three_leaders();
    let _slow = LibcFault::slow_disk(three.cluster.node(3), SLOW_FSYNC);

    let mut producer = connect(&three, 3);
    let refused = wait::until("a change of leader", CHANGE_BOUND, || {
        (try_produce(&mut producer, LED_BY[2], 0, "record") != 0).then_some(())
    });
    refused.unwrap();
    assert_write_succeeds_without_node_3(&three);
}

#[test]
#[ignore = "full: waits for several probes of an idle disk"]
fn an_idle_slow_disk_gets_its_leaderships_back_only_once_it_has_recovered() {
    let three = start_with_three_leaders();
    let node = three.cluster.node(3);
    let slow = LibcFault::slow_disk(node, SLOW_FSYNC);

    let mut producer = connect(&three, 3);
    let refused = wait::until("a change of leader", CHANGE_BOUND, || {
        (try_produce(&mut producer, LED_BY[2], 0, "record") != 0).then_some(())
    });
    refused.unwrap();
    assert_write_succeeds_without_node_3(&three);

    // No client writes from here on, so all but the first few fsyncs are probes.
    let syncs = counter(node, "chronik_wal_syncs_total");
    let probed = wait::until("several probes", CHANGE_BOUND * 2, || {
        let metadata = three.cluster.metadata(1, None)?;
        assert_ne!(metadata.partitions(LED_BY[2])[0].leader, Some(3));
        (counter(node, "chronik_wal_syncs_total") >= syncs + 8).then_some(())
    });
    probed.unwrap();

    drop(slow);
    let returned = wait::until("the preferred leader", CHANGE_BOUND, || {
        let metadata = three.cluster.metadata(1, None)?;
        (metadata.partitions(LED_BY[2])[0].leader == Some(3)).then_some(())
    });
    returned.unwrap();
}

#[test]
fn if_all_disks_are_slow_leaders_stay_reads_go_on_and_doctor_names_the_disks() {
    let three = start_with_three_leaders();
    let epochs = leader_epochs(&three);

    let _slow = ALL.map(|id| LibcFault::slow_disk(three.cluster.node(id), SLOW_FSYNC));
    for _ in 0..3 {
        write_and_read_on_all_leaders(&three);
    }

    let mut last = String::new();
    let named = wait::until("a finding for each disk", CHANGE_BOUND, || {
        write_and_read_on_all_leaders(&three);
        let doctor = three.run(&["doctor", "-o", "json"]).json();
        let mut findings = doctor["data"]["findings"].as_array()?.clone();
        findings.retain(|finding| finding["code"] == "DISK_SLOW");
        last = Value::from(findings).to_string();
        let is_named = |id: &usize| last.contains(&format!("node {id}"));
        ALL.iter().all(is_named).then_some(())
    });
    assert!(named.is_ok(), "{last}");
    assert_eq!(leader_epochs(&three), epochs);
}

#[test]
#[ignore = "full: waits for many slow fsyncs"]
fn if_all_disks_are_very_slow_nodes_stay_ready_and_a_dead_leader_is_replaced() {
    let mut three = start_with_three_leaders();
    let epochs = leader_epochs(&three);

    let _slow = ALL.map(|id| LibcFault::slow_disk(three.cluster.node(id), VERY_SLOW_FSYNC));
    create_on(&three, "later", &[1, 2, 3]);
    for _ in 0..5 {
        write_and_read_on_all_leaders(&three);
        for id in ALL {
            let (is_ready, reason) = three.cluster.node(id).readiness().unwrap();
            assert!(is_ready, "node {id}: {reason}");
        }
    }
    assert_eq!(leader_epochs(&three), epochs);

    three.cluster.node_mut(3).kill().unwrap();
    assert_write_succeeds_without_node_3(&three);
    assert_eq!(leader_epochs(&three)[..2], epochs[..2]);
}

fn default_options(dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(server(), dir.path())
}

fn start(options: fn(&TestDir) -> ChronikOptions) -> Three {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(3).unwrap();
    libc_faults::preload(&mut cluster, &dir);
    Three::of(cluster, dir)
}

fn start_with_three_leaders() -> Three {
    let three = start(default_options);
    for (topic, nodes) in LED_BY.into_iter().zip([[1, 2, 3], [2, 3, 1], [3, 1, 2]]) {
        create_on(&three, topic, &nodes);
        three.cluster.await_preferred_leaders(&ALL, topic).unwrap();
    }
    three
}

/// Creates a topic whose partitions all have these replicas, and so the same leader.
fn create_wide_topic(three: &Three, nodes: &[i32]) {
    let assignments = (0..PARTITIONS).map(|partition| {
        CreatableReplicaAssignment::default()
            .with_partition_index(partition)
            .with_broker_ids(nodes.iter().copied().map(BrokerId).collect())
    });
    let topic =
        requests::new_topic(WIDE_TOPIC, -1, -1, &[]).with_assignments(assignments.collect());
    connect(three, 1).create_topic(topic, Duration::from_secs(30));
    three
        .cluster
        .await_preferred_leaders(&ALL, WIDE_TOPIC)
        .unwrap();
}

fn connect(three: &Three, id: usize) -> Wire {
    Wire::connect_to(three.cluster.node(id).kafka_address())
}

/// Returns a request with a batch for each partition of the wide topic.
fn request_for_all() -> ProduceRequest {
    let records = Bytes::from(batch(&vec![0; BATCH_BYTES]));
    let batches = (0..PARTITIONS).map(|partition| (partition, records.clone()));
    requests::produce(WIDE_TOPIC, batches, CHANGE_BOUND)
}

/// Writes a batch to each partition of the wide topic, and returns whether all were acknowledged.
fn produce_to_all(producer: &mut Wire) -> bool {
    let response = producer.call(9, &request_for_all());
    let partitions = &response.responses[0].partition_responses;
    partitions.iter().all(|partition| partition.error_code == 0)
}

/// Asks each leader for its end offset, which takes a ReadIndex round, while a write waits for the disks.
fn write_and_read_on_all_leaders(three: &Three) {
    let mut writes = Vec::new();
    for (id, topic) in ALL.into_iter().zip(LED_BY) {
        let mut producer = connect(three, id);
        let request = requests::produce(topic, [(0, batch(b"record").into())], CHANGE_BOUND);
        let in_flight = producer.send(9, &request);
        writes.push((producer, in_flight));
    }

    for (id, topic) in ALL.into_iter().zip(LED_BY) {
        let response = connect(three, id).call(4, &requests::list_offsets(topic, [0], LATEST));
        assert_eq!(response.topics[0].partitions[0].error_code, 0, "{topic}");
    }

    for (mut producer, in_flight) in writes {
        let response = producer.receive(in_flight);
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
}

/// Waits until another node leads the topic of node 3 and commits a record.
fn assert_write_succeeds_without_node_3(three: &Three) {
    let written = wait::until("a write to another leader", CHANGE_BOUND, || {
        let leader = three.cluster.await_leader(1, LED_BY[2], 0, &[1, 2]).ok()?;
        (try_produce(&mut connect(three, leader), LED_BY[2], 0, "record") == 0).then_some(())
    });
    written.unwrap();
}

fn leader_epochs(three: &Three) -> [i32; 3] {
    let metadata = three.cluster.metadata(1, None).unwrap();
    LED_BY.map(|topic| metadata.partitions(topic)[0].leader_epoch)
}
