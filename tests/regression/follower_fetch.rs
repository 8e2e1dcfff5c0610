//! Fetching from followers: in the client's rack, and never behind what was acknowledged.

use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_client::requests;
use chronik_local::foreign::require;
use chronik_local::{Cluster, wait};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::support::batches::batch;
use crate::support::fetch_session::{Session, with_records};
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::wire::Wire;
use crate::support::{TestDir, counter, drive, test_dir, tolerant_options};

const TOPIC: &str = "near";
const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(60);
/// The first Fetch version whose clients may be redirected to followers.
const FETCH_VERSION: i16 = 11;
const NOT_LEADER: i16 = 6;

#[test]
fn a_client_reads_from_the_replica_in_its_rack() {
    require("kcat", "apt-get install -y kcat").unwrap_or_else(|missing| panic!("{missing}"));
    let (mut cluster, _dir) = three_racks();
    let (leader, follower) = leader_and_follower(&cluster);
    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    let mut expected = String::new();
    for number in 0..50 {
        let value = format!("record {number}");
        produce(&mut wire, &value);
        expected.push_str(&value);
        expected.push('\n');
    }

    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &cluster.bootstrap(), "-C", "-t", TOPIC, "-p", "0"])
        .args(["-o", "beginning", "-e", "-q"])
        .args(["-X", &format!("client.rack=rack-{follower}")]);
    assert_records_eq!(drive("kcat", &mut kcat), expected);
    assert_eq!(fetched_bytes(&cluster, leader), 0);
    assert!(fetched_bytes(&cluster, follower) > 0);
    finish(&mut cluster);
}

/// kcat's librdkafka stays with a follower that returns errors for as long as the leader does not change.
#[test]
fn a_client_returns_to_the_leader_when_the_replica_in_its_rack_is_removed() {
    let (mut cluster, _dir) = three_racks();
    let (leader, follower) = leader_and_follower(&cluster);
    let other = follower % ALL.len() + 1;
    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    produce(&mut wire, "before");

    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &cluster.bootstrap(), "-C", "-t", TOPIC, "-p", "0"])
        .args(["-o", "beginning", "-c", "2", "-q"])
        .args(["-X", &format!("client.rack=rack-{follower}")]);

    let consumed = thread::scope(|scope| {
        let consumer = scope.spawn(|| drive("kcat", &mut kcat));
        wait::until("a fetch from the follower", BOUND, || {
            (fetched_bytes(&cluster, follower) > 0).then_some(())
        })
        .unwrap();
        reassign_of(&cluster, TOPIC, leader, &[0], &[leader, other]);
        let mut removed = Wire::connect_to(cluster.node(follower).kafka_address());
        await_settled(&cluster, follower);
        wait::until("the replica to be removed", BOUND, || {
            (fetch(&mut removed, 0).0 != 0).then_some(())
        })
        .unwrap();
        produce(&mut wire, "after");
        consumer.join().unwrap()
    });
    assert_records_eq!(consumed, "before\nafter\n");
    finish(&mut cluster);
}

#[test]
fn a_follower_fetch_returns_all_previously_acknowledged_records() {
    const RECORDS: i64 = 300;

    let (mut cluster, _dir) = three_racks();
    let (leader, follower) = leader_and_follower(&cluster);
    let mut writer = Wire::connect_to(cluster.node(leader).kafka_address());
    let mut reader = Wire::connect_to(cluster.node(follower).kafka_address());
    let mut taken = Vec::new();
    for offset in 0..RECORDS {
        produce(&mut writer, "acknowledged");
        let asked_at = Instant::now();
        let records = fetch_without_wait(&mut reader, offset);
        taken.push(asked_at.elapsed());
        assert_records!(!records.is_empty(), "record {offset} is missing");
    }

    taken.sort_unstable();
    println!(
        "a read at a follower right after the acknowledgement: p50 {:?}, p99 {:?}, max {:?}",
        taken[taken.len() / 2],
        taken[taken.len() * 99 / 100],
        taken[taken.len() - 1]
    );
    finish(&mut cluster);
}

#[test]
fn a_session_on_a_follower_wakes_for_records_and_for_the_loss_of_its_leader() {
    let (mut cluster, _dir) = three_racks();
    let (leader, follower) = leader_and_follower(&cluster);
    let mut writer = Wire::connect_to(cluster.node(leader).kafka_address());
    let reader = Wire::connect_to(cluster.node(follower).kafka_address());
    let mut session = Session::open(reader, TOPIC, 1);
    let waiting = session.start_waiting(cluster.node(follower));
    produce(&mut writer, "awaited");
    assert_eq!(with_records(&session.receive(waiting)), [0]);
    assert!(session.fetch(&[(0, 1)]).is_empty());

    for other in ALL.into_iter().filter(|id| *id != follower) {
        cluster.node_mut(other).kill().unwrap();
    }
    wait::until("a refusal", BOUND, || {
        (session.fetch(&[]).first()?.error_code == NOT_LEADER).then_some(())
    })
    .unwrap();
}

#[test]
fn a_restarted_replica_reports_no_high_watermark_from_before_its_start() {
    const RECORDS: i64 = 200;

    let (mut cluster, _dir) = three_racks();
    let (leader, follower) = leader_and_follower(&cluster);
    let mut writer = Wire::connect_to(cluster.node(leader).kafka_address());
    produce(&mut writer, "on every replica");
    cluster.node_mut(follower).kill().unwrap();

    let value = "x".repeat(200 << 10);
    (1..RECORDS).for_each(|_| produce(&mut writer, &value));
    cluster.spawn(&[follower]).unwrap();
    cluster.await_listening(&[follower]).unwrap();

    let mut reader = Wire::connect_to(cluster.node(follower).kafka_address());
    let first_answer = wait::until("an answer", BOUND, || {
        let found = fetch_partition(&mut reader, 0);
        (found.error_code == 0).then_some(found.high_watermark)
    });
    assert_records_eq!(first_answer.unwrap(), RECORDS);
    finish(&mut cluster);
}

#[test]
fn a_follower_without_a_leader_rejects_fetches() {
    let (mut cluster, _dir) = three_racks();
    let (leader, follower) = leader_and_follower(&cluster);
    produce(
        &mut Wire::connect_to(cluster.node(leader).kafka_address()),
        "kept",
    );
    for other in ALL.into_iter().filter(|id| *id != follower) {
        cluster.node_mut(other).kill().unwrap();
    }

    let address = cluster.node(follower).kafka_address();
    wait::until("a refusal", BOUND, || {
        (fetch(&mut Wire::connect_to(address), 0).0 != 0).then_some(())
    })
    .unwrap();
}

#[test]
fn a_leader_without_quorum_reports_no_latest_offset() {
    let (mut cluster, _dir) = three_racks();
    let (leader, _) = leader_and_follower(&cluster);
    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    produce(&mut wire, "known");
    assert_eq!(end(&mut wire), (0, 1));

    let others = || ALL.into_iter().filter(|id| *id != leader);
    for other in others() {
        cluster.node(other).pause().unwrap();
    }

    // As far as this node knows, another node may be the leader by now and have acknowledged more.
    let (error, offset) = end(&mut wire);
    assert_ne!(error, 0, "it claims to end at {offset}");
    for other in others() {
        cluster.node(other).resume().unwrap();
    }

    wait::until("the end", BOUND, || {
        let leader = cluster.await_leader(leader, TOPIC, 0, &ALL).ok()?;
        let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
        (end(&mut wire) == (0, 1)).then_some(())
    })
    .unwrap();
    finish(&mut cluster);
}

/// Clients learn of a new leader before it has committed anything.
#[test]
#[ignore = "full: slow"]
fn a_new_leader_delays_fetches_instead_of_rejecting_them() {
    const TRANSFERS: usize = 5;

    let (mut cluster, _dir) = three_racks();
    let (mut leader, _) = leader_and_follower(&cluster);
    produce(
        &mut Wire::connect_to(cluster.node(leader).kafka_address()),
        "read",
    );

    let is_over = AtomicBool::new(false);
    let errors = thread::scope(|scope| {
        let cluster = &cluster;
        let is_over = &is_over;
        let readers = ALL.map(|id| scope.spawn(move || fetch_errors(cluster, id, is_over)));
        for _ in 0..TRANSFERS {
            let [next, other] = [1, 2].map(|ahead| (leader - 1 + ahead) % ALL.len() + 1);
            reassign_of(cluster, TOPIC, leader, &[0], &[next, other, leader]);
            leader = cluster.await_leader(other, TOPIC, 0, &[next]).unwrap();
        }
        is_over.store(true, Relaxed);
        readers.map(|reader| reader.join().unwrap()).concat()
    });

    // While there is no leader, consumers get an error that makes them look up the leader.
    let others: Vec<i16> = errors
        .into_iter()
        .filter(|error| *error != NOT_LEADER)
        .collect();
    assert!(others.is_empty(), "{others:?}");
    finish(&mut cluster);
}

/// Repeatedly asks one node for the first record, the one after the last, and the end offset.
fn fetch_errors(cluster: &Cluster, node: usize, is_over: &AtomicBool) -> Vec<i16> {
    let mut wire = Wire::connect_to(cluster.node(node).kafka_address());
    let mut errors = Vec::new();
    while !is_over.load(Relaxed) {
        errors.extend([
            fetch(&mut wire, 0).0,
            fetch(&mut wire, 1).0,
            end(&mut wire).0,
        ]);
        errors.retain(|error| *error != 0);
    }

    errors
}

/// Starts three nodes, each in its own rack, and creates a topic with a replica on each.
fn three_racks() -> (Cluster, TestDir) {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir)
        .with("topic.raise_replication_factor", "false")
        .with_numbered("node.rack", "rack-")
        .cluster(ALL.len())
        .unwrap_or_else(|refused| panic!("{refused}"));
    cluster.start().unwrap();

    let topic = requests::new_topic(TOPIC, 1, 3, &[]);
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    wire.create_topic(topic, Duration::from_secs(30));
    (cluster, dir)
}

fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    let leader = cluster.await_leader(1, TOPIC, 0, &ALL).unwrap();
    let follower = leader % ALL.len() + 1;
    (leader, follower)
}

fn finish(cluster: &mut Cluster) {
    cluster.stop().unwrap_or_else(|refused| panic!("{refused}"));
    let offences = cluster.unexpected_errors(&[]).unwrap();
    assert!(offences.is_empty(), "{}", offences.join("\n"));
}

fn name() -> TopicName {
    TopicName(StrBytes::from_static_str(TOPIC))
}

fn produce(wire: &mut Wire, value: &str) {
    assert_eq!(
        wire.produce(TOPIC, 0, Bytes::from(batch(value.as_bytes())), -1)
            .error_code,
        0
    );
}

/// Returns the first successful response: a follower that cannot reach its leader immediately rejects fetches.
fn fetch_without_wait(wire: &mut Wire, offset: i64) -> Bytes {
    wait::until("an answer", BOUND, || {
        let (error, records) = fetch(wire, offset);
        (error == 0).then_some(records)
    })
    .unwrap()
}

/// Fetches without waiting. Returns the Kafka error code and the records.
fn fetch(wire: &mut Wire, offset: i64) -> (i16, Bytes) {
    let found = fetch_partition(wire, offset);
    (found.error_code, found.records.unwrap_or_default())
}

fn fetch_partition(wire: &mut Wire, offset: i64) -> PartitionData {
    let request = requests::fetch(TOPIC, [(0, offset)], 1 << 20).with_max_bytes(1 << 20);
    let answer = wire.call(FETCH_VERSION, &request);
    answer.responses[0].partitions[0].clone()
}

/// Asks a node for the latest offset. Returns the Kafka error code and the offset.
fn end(wire: &mut Wire) -> (i16, i64) {
    const LATEST: i64 = -1;
    let topic = ListOffsetsTopic::default()
        .with_name(name())
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(LATEST)]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![topic]);
    let answer = wire.call(6, &request);
    let found = &answer.topics[0].partitions[0];
    (found.error_code, found.offset)
}

/// Returns the bytes that a node has sent to consumers.
fn fetched_bytes(cluster: &Cluster, id: usize) -> u64 {
    counter(cluster.node(id), "chronik_fetch_bytes_total")
}
