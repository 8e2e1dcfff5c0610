//! Replica reassignment, leader changes and node replacement while clients run.

use std::time::Duration;

use chronik_client::{requests, topic_name};
use chronik_local::{ChronikOptions, Cluster, wait};
use kafka_protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    BrokerId, ElectLeadersRequest, MetadataRequest, UnregisterBrokerRequest,
};

use crate::support::cluster::finish;
use crate::support::partitions::try_produce;
use crate::support::reassignment::{Load, await_settled, reassign_of};
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{server, test_dir};

const TOPIC: &str = "moving";
const PARTITIONS: i32 = 3;
const BOUND: Duration = Duration::from_secs(60);
const STILL_HAS_REPLICAS: i16 = 44;
const LATEST: i64 = -1;

#[test]
fn elect_leaders_moves_leadership() {
    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster(3)
        .unwrap();
    cluster.start().unwrap();
    create_topic(&cluster);

    let leader = cluster.await_leader(1, TOPIC, 0, &[1, 2, 3]).unwrap();
    let next = leader % 3 + 1;
    let other = next % 3 + 1;
    // The same replicas in another order change the preferred leader.
    reassign(&cluster, leader, &[0], &[next, other, leader]);
    await_settled(&cluster, leader);

    let mut wire = Wire::connect_to(cluster.node(other).kafka_address());
    let topic = TopicPartitions::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(vec![0]);
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![topic]))
        .with_timeout_ms(30_000);
    let answer = wire.call(2, &request);
    let error = answer.replica_election_results[0].partition_result[0].error_code;

    // 84 (ELECTION_NOT_NEEDED): automatic leader balancing got there first.
    assert!([0, 84].contains(&error), "{error}");
    cluster.await_leader(other, TOPIC, 0, &[next]).unwrap();
    let again = wire.call(2, &request);
    assert_eq!(
        again.replica_election_results[0].partition_result[0].error_code,
        84
    );

    let (voters, _) = quorum(&cluster, other);
    assert_eq!(voters, [1, 2, 3]);
    finish(cluster, &[]);
}

#[test]
fn a_fourth_node_replaces_a_decommissioned_one() {
    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster_with_joiners(3, 1)
        .unwrap();
    cluster.spawn(&[1, 2, 3]).unwrap();
    cluster.await_ready(&[1, 2, 3]).unwrap();
    create_topic(&cluster);
    let mut load = Load::start(&cluster, TOPIC, PARTITIONS);
    load.await_line("steady");

    cluster.node_mut(4).start().unwrap();
    let all_nodes = "four nodes";
    cluster
        .await_metadata(2, all_nodes, |metadata| metadata.brokers.len() == 4)
        .unwrap();
    assert_eq!(unregister(&cluster, 1), STILL_HAS_REPLICAS);
    let all: Vec<i32> = (0..PARTITIONS).collect();
    // Another node may learn of the reassignments so late that it has none to wait for.
    reassign(&cluster, 2, &all, &[4, 2, 3]);
    await_settled(&cluster, 2);
    assert_eq!(unregister(&cluster, 1), 0);
    // Another node replaces this one as a voter before it stops.
    wait::until("three other voters", BOUND, || {
        let (voters, observers) = quorum(&cluster, 2);
        (voters == [2, 3, 4] && observers.is_empty()).then_some(())
    })
    .unwrap();
    cluster.node_mut(1).stop().unwrap();
    load.send_command("fault");
    load.await_line("recovered");
    load.stop();
    let metadata = cluster.metadata(4, Some(&[TOPIC])).unwrap();
    for partition in metadata.partitions(TOPIC) {
        assert_eq!(partition.replicas, [4, 2, 3]);
    }
    finish(cluster, &[]);
}

#[test]
fn a_departing_replica_that_lags_is_not_in_the_isr() {
    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster_with_joiners(3, 1)
        .unwrap();
    cluster.spawn(&[1, 2, 3]).unwrap();
    cluster.await_ready(&[1, 2, 3]).unwrap();
    create_topic(&cluster);
    cluster.node_mut(4).start().unwrap();
    cluster
        .await_metadata(1, "four nodes", |metadata| metadata.brokers.len() == 4)
        .unwrap();

    // The reassignment cannot finish without its new node.
    cluster.node_mut(4).kill().unwrap();
    reassign(&cluster, 1, &[0], &[1, 2, 4]);
    let await_isr = |cluster: &Cluster, expected: &[i32]| {
        let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
        wait::until("the expected ISR", BOUND, || {
            let response = wire.call(9, &MetadataRequest::default().with_topics(None));
            let mut topics = response.topics.iter();
            let partition = topics
                .find(|it| it.name == Some(topic_name(TOPIC)))?
                .partitions
                .first()?;
            let isr: Vec<i32> = partition.isr_nodes.iter().map(|node| node.0).collect();
            (partition.replica_nodes.len() == 4 && isr == expected).then_some(())
        })
        .unwrap();
    };
    await_isr(&cluster, &[1, 2, 3]);
    cluster.node_mut(3).kill().unwrap();
    await_isr(&cluster, &[1, 2]);
    cluster.stop().unwrap();
}

/// A checkpoint is older than the log after it. A node that starts from one that still lists it as a partition's only
/// replica must not recreate the partition: it would become the leader immediately and acknowledge writes.
#[test]
fn a_reassigned_replica_is_not_recreated_after_all_nodes_crash() {
    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster(3)
        .unwrap();
    cluster.start().unwrap();
    create_topic_with(&cluster, 1);
    let old = cluster.await_leader(1, TOPIC, 0, &[1, 2, 3]).unwrap();
    let new = old % 3 + 1;
    produce(&cluster, old, "kept");
    let checkpoint = cluster.node(old).data_dir().join("wal/checkpoint");
    let names_it = || {
        std::fs::read(&checkpoint)
            .ok()
            .filter(|now| holds(now, TOPIC))
    };
    let older = wait::until("a checkpoint with the topic", BOUND, names_it).unwrap();
    reassign(&cluster, old, &[0], &[new]);
    await_settled(&cluster, old);
    let log = cluster.node(old).log().to_owned();
    let destroyed = || {
        let log = std::fs::read_to_string(&log).expect("a log");
        log.matches("deleting a replica that was reassigned")
            .count()
    };
    wait::until("the end of the old replica", BOUND, || {
        (destroyed() == 1).then_some(())
    })
    .unwrap();
    write_on_node(&cluster, old);

    for id in [1, 2, 3] {
        cluster.node_mut(id).kill().unwrap();
    }
    std::fs::write(&checkpoint, older).unwrap();
    cluster.spawn(&[old]).unwrap();
    cluster.await_listening(&[old]).unwrap();
    // Long enough for a replica without peers to become the leader.
    for _ in 0..20 {
        let mut wire = Wire::connect_to(cluster.node(old).kafka_address());
        assert_ne!(try_produce(&mut wire, TOPIC, 0, "lost"), 0);
    }
    let others: Vec<usize> = [1, 2, 3].into_iter().filter(|id| *id != old).collect();
    cluster.spawn(&others).unwrap();
    cluster.await_ready(&[1, 2, 3]).unwrap();
    assert_eq!(
        cluster.await_leader(old, TOPIC, 0, &[1, 2, 3]).unwrap(),
        new
    );
    assert_records_eq!(end_offset(&cluster, 0), 1);
    assert_eq!(destroyed(), 1, "the replica was recreated");
    finish(cluster, &[]);
}

fn create_topic(cluster: &Cluster) {
    create_topic_with(cluster, 3);
}

fn create_topic_with(cluster: &Cluster, replicas: i16) {
    let topic = requests::new_topic(TOPIC, PARTITIONS, replicas, &[]);
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    wire.create_topic(topic, Duration::from_secs(30));
}

fn reassign(cluster: &Cluster, asked: usize, partitions: &[i32], replicas: &[usize]) {
    reassign_of(cluster, TOPIC, asked, partitions, replicas);
}

fn unregister(cluster: &Cluster, node: i32) -> i16 {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
    Wire::connect_to(cluster.node(2).kafka_address())
        .call(0, &request)
        .error_code
}

/// Returns the voters and the learners of the metadata group.
fn quorum(cluster: &Cluster, asked: usize) -> (Vec<i32>, Vec<i32>) {
    let topic = TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    let answer = Wire::connect_to(cluster.node(asked).kafka_address()).call(2, &request);
    let partition = &answer.topics[0].partitions[0];
    let ids = |states: &[kafka_protocol::messages::describe_quorum_response::ReplicaState]| {
        let mut ids: Vec<i32> = states.iter().map(|state| state.replica_id.0).collect();
        ids.sort_unstable();
        ids
    };
    (ids(&partition.current_voters), ids(&partition.observers))
}

fn end_offset(cluster: &Cluster, partition: i32) -> i64 {
    let at = usize::try_from(partition).unwrap();
    let leader = cluster.await_leader(2, TOPIC, at, &cluster.ids()).unwrap();
    let request = requests::list_offsets(TOPIC, [partition], LATEST);
    let answer = Wire::connect_to(cluster.node(leader).kafka_address()).call(1, &request);
    answer.topics[0].partitions[0].offset
}

fn produce(cluster: &Cluster, leader: usize, value: &str) {
    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    assert_eq!(try_produce(&mut wire, TOPIC, 0, value), 0);
}

/// Writes a record on this node, so that all its earlier writes are on disk afterwards.
fn write_on_node(cluster: &Cluster, node: usize) {
    const LATER: &str = "later";
    let mut wire = Wire::connect_to(cluster.node(node).kafka_address());
    assert_eq!(try_create(&mut wire, LATER, 1), 0);
    let led_here = (0..cluster.ids().len()).find(|partition| {
        let led = cluster.await_leader(node, LATER, *partition, &cluster.ids());
        led.unwrap() == node
    });
    let partition = led_here.expect("a topic is spread over all nodes");
    assert_eq!(try_produce(&mut wire, LATER, partition, "later"), 0);
}

fn holds(bytes: &[u8], text: &str) -> bool {
    bytes
        .windows(text.len())
        .any(|part| part == text.as_bytes())
}
