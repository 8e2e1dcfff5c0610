//! Reads share their round trips to other nodes, and a Metadata request waits only while a node does not respond.

use std::time::Duration;

use chronik_client::requests::{self, LATEST};
use chronik_client::text;
use chronik_local::{Cluster, Node, wait};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::*;

use crate::support::batches::{batch_at, now_ms};
use crate::support::cluster::finish;
use crate::support::links::Links;
use crate::support::transactional_producer::Producer;
use crate::support::wire::Wire;
use crate::support::{Broker, TestDir, counter, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(20);
const ROUNDS: &str = "chronik_raft_read_rounds_total";
const WAITING_READS: &str = "chronik_raft_waiting_reads";
const DELAYED_METADATA: &str = "chronik_kafka_delayed_metadata_requests_total";
const GROUP_ID_NOT_FOUND: i16 = 69;
const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;

#[test]
fn the_end_offsets_of_many_topics_and_of_pipelined_requests_are_confirmed_together() {
    const TOPICS: u64 = 20;
    const REQUESTS: u64 = 50;

    let dir = test_dir();
    let (cluster, links) = start_cluster(&dir);
    let leader = cluster.node(1);
    let mut wire = Wire::connect_to(leader.kafka_address());
    let mut all_topics = requests::list_offsets("t0", [0], LATEST).with_topics(Vec::new());
    for number in 0..TOPICS {
        let name = format!("t{number}");
        let replicas =
            CreatableReplicaAssignment::default().with_broker_ids([1, 2, 3].map(BrokerId).into());
        wire.create_topic(
            requests::new_topic(&name, -1, -1, &[]).with_assignments(vec![replicas]),
            BOUND,
        );
        all_topics
            .topics
            .extend(requests::list_offsets(&name, [0], LATEST).topics);
    }
    wait::until("all leaders", BOUND, || {
        let offsets = list_end_offsets(&wire.call(7, &all_topics));
        (offsets == [0; TOPICS as usize]).then_some(())
    })
    .unwrap();
    assert_eq!(
        wire.produce("t1", 0, batch_at(b"value", now_ms()), -1)
            .error_code,
        0
    );

    // No round ends while the links are stalled, so the reads that wait together share one round trip.
    let before = counter(leader, ROUNDS);
    stall_node_1(&links);
    let sent = wire.send(7, &all_topics);
    await_waiting_reads(leader, TOPICS);
    links.heal();
    let mut expected = [0; TOPICS as usize];
    expected[1] = 1;
    assert_eq!(list_end_offsets(&wire.receive(sent)), expected);
    assert_eq!(counter(leader, ROUNDS) - before, TOPICS);

    // The first requests begin a round, and all others share the next one.
    let before = counter(leader, ROUNDS);
    stall_node_1(&links);
    let one_topic = requests::list_offsets("t1", [0], LATEST);
    let pipelined: Vec<_> = (0..REQUESTS).map(|_| wire.send(7, &one_topic)).collect();
    await_waiting_reads(leader, REQUESTS);
    links.heal();
    for sent in pipelined {
        assert_eq!(list_end_offsets(&wire.receive(sent)), [1]);
    }
    assert!(counter(leader, ROUNDS) - before <= 2);
    finish(cluster, &[]);
}

#[test]
fn a_request_for_many_groups_or_transactions_needs_one_round_of_their_coordinator() {
    let broker = Broker::start_with(&[
        ("group.offsets_partitions", "1"),
        ("transaction.state_partitions", "1"),
    ]);
    let node: &Node = &broker;
    let mut wire = Wire::connect(&broker);
    let names = Vec::from_iter((0..30).map(|number| text(&format!("missing-{number}"))));
    let groups = Vec::from_iter(names.iter().cloned().map(GroupId));

    let stable_offsets = OffsetFetchRequest::default()
        .with_require_stable(true)
        .with_groups(Vec::from_iter(groups.iter().map(|group| {
            OffsetFetchRequestGroup::default().with_group_id(group.clone())
        })));
    Producer::start(&[node], "any", "t");
    wait::until("the group coordinator", BOUND, || {
        wire.call(3, &requests::find_group_coordinator("any"));
        (wire.call(8, &stable_offsets).groups[0].error_code == 0).then_some(())
    })
    .unwrap();

    let before = counter(node, ROUNDS);
    let fetched = wire.call(8, &stable_offsets).groups;
    assert!(fetched.iter().all(|group| group.error_code == 0));
    assert_eq!(counter(node, ROUNDS) - before, 1);

    // A coordinator confirms its leadership before it says that something does not exist.
    let described = wire.call(
        5,
        &DescribeGroupsRequest::default().with_groups(groups.clone()),
    );
    assert!(described.groups.iter().all(|group| group.error_code == 0));
    assert_eq!(counter(node, ROUNDS) - before, 2);

    let described = wire.call(
        0,
        &ConsumerGroupDescribeRequest::default().with_group_ids(groups),
    );
    assert!(
        described
            .groups
            .iter()
            .all(|group| group.error_code == GROUP_ID_NOT_FOUND)
    );
    assert_eq!(counter(node, ROUNDS) - before, 3);

    let ids = names.into_iter().map(TransactionalId).collect();
    let described = wire.call(
        0,
        &DescribeTransactionsRequest::default().with_transactional_ids(ids),
    );
    let mut states = described.transaction_states.iter();
    assert!(states.all(|state| state.error_code == TRANSACTIONAL_ID_NOT_FOUND));
    assert_eq!(counter(node, ROUNDS) - before, 4);
    broker.finish();
}

#[test]
fn a_metadata_request_is_delayed_only_while_another_node_does_not_respond() {
    let dir = test_dir();
    let (cluster, links) = start_cluster(&dir);
    cluster
        .await_metadata(1, "three brokers", |metadata| metadata.brokers.len() == 3)
        .unwrap();
    let node = cluster.node(1);
    let mut wire = Wire::connect_to(node.kafka_address());
    let mut is_delayed = || {
        let before = counter(node, DELAYED_METADATA);
        wire.call(9, &MetadataRequest::default().with_topics(None));
        counter(node, DELAYED_METADATA) > before
    };

    // Only a connection that is a second old may belong to a client that has just lost another one.
    links.stall(1, 3);
    wait::until("a delayed request", BOUND, || is_delayed().then_some(())).unwrap();

    links.heal();
    wait::until("a request without delay", BOUND, || {
        (!is_delayed()).then_some(())
    })
    .unwrap();
    finish(cluster, &[]);
}

/// No node is suspected and no read times out while a test stalls the links.
fn start_cluster(dir: &TestDir) -> (Cluster, Links) {
    let options = tolerant_options(dir)
        .with("peer.failure_timeout", "30s")
        .with("raft.election_ticks", "120");
    let (mut cluster, links) = Links::cluster(&options, 3);
    cluster.start().unwrap();
    (cluster, links)
}

fn stall_node_1(links: &Links) {
    links.stall(1, 2);
    links.stall(1, 3);
}

fn await_waiting_reads(node: &Node, reads: u64) {
    wait::until("all reads to wait together", BOUND, || {
        (counter(node, WAITING_READS) == reads).then_some(())
    })
    .unwrap();
}

/// An error shows as the offset -1.
fn list_end_offsets(response: &ListOffsetsResponse) -> Vec<i64> {
    let topics = response.topics.iter();
    topics.map(|topic| topic.partitions[0].offset).collect()
}
