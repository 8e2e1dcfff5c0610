//! What one request can cost.
//!
//! These are single attacks on a real process. `chronik-server/tests/cost` generates requests for every API.

use chronik_client::{metadata_request, requests};
use chronik_local::{probe, wait};

use crate::support::partitions::try_produce;
use crate::support::security::{TIMEOUT, secured_broker};
use crate::support::wire::Wire;
use crate::support::{Broker, attacks, counter};

const TOPIC: &str = "t";
const LONGEST_STRING: usize = 32_767;
const INVALID_COMMIT_OFFSET_SIZE: i16 = 28;
const INVALID_REQUEST: i16 = 42;

#[test]
fn one_topic_id_under_many_names_is_described_once() {
    let (broker, mut wire) = start();
    let described = wire.call(12, &metadata_request(Some(&[TOPIC][..])));

    let request = attacks::one_topic_under_many_names(described.topics[0].topic_id, 10_000);
    assert_eq!(wire.call(12, &request).topics.len(), 1);
    broker.finish();
}

#[test]
fn a_long_group_id_is_not_copied_for_thousands_of_offsets() {
    let (broker, mut wire) = start();
    let group = "g".repeat(LONGEST_STRING);
    commit_first_offset(&mut wire, &group);
    let before = peak_bytes(&broker);

    let response = wire.call(
        8,
        &requests::offset_commit(&group, TOPIC, vec![(0, 1); 3_000]),
    );
    let growth = peak_bytes(&broker) - before;
    assert!(growth < 64 << 20, "{growth} bytes");
    assert_eq!(
        response.topics[0].partitions[0].error_code,
        INVALID_COMMIT_OFFSET_SIZE
    );
    broker.finish();
}

#[test]
fn a_repeated_partition_gets_its_committed_offset_once() {
    let (broker, mut wire) = start();
    commit_first_offset(&mut wire, "g");

    let mut request = requests::offset_fetch("g", TOPIC, &[0; 2_000]);
    request.topics.as_mut().unwrap().extend_from_within(..);
    let topics = wire.call(7, &request).topics;
    assert_eq!(topics.iter().flat_map(|topic| &topic.partitions).count(), 1);
    broker.finish();
}

#[test]
fn a_repeated_partition_is_not_searched() {
    let (broker, mut wire) = start();
    let response = wire.call(7, &requests::list_offsets(TOPIC, [0, 1, 0], 5));
    let errors = response.topics[0]
        .partitions
        .iter()
        .map(|partition| partition.error_code);
    assert_eq!(
        Vec::from_iter(errors),
        [INVALID_REQUEST, 0, INVALID_REQUEST]
    );
    broker.finish();
}

#[test]
fn a_string_beyond_the_limit_of_kafka_closes_the_connection() {
    let (broker, mut wire) = start();
    for (len, is_served) in [(LONGEST_STRING, true), (LONGEST_STRING + 1, false)] {
        let request = requests::find_group_coordinator(&"g".repeat(len));
        assert_eq!(wire.gets_response(3, &request), is_served);
    }
    broker.finish();
}

#[test]
fn an_error_that_quotes_the_longest_string_is_truncated() {
    let (broker, mut wire) = start();
    let key = "k".repeat(LONGEST_STRING);
    let topic = requests::new_topic("other", 1, 1, &[(key.as_str(), "1")]);

    let response = wire.call(2, &requests::create_topics([topic], TIMEOUT));
    assert_ne!(response.topics[0].error_code, 0);
    broker.finish();
}

#[test]
fn a_request_may_name_100_000_partitions_but_not_a_million() {
    let (broker, mut wire) = start();
    let partitions = (0..100_000).map(|index| (index, 0));
    assert!(wire.gets_response(12, &requests::fetch(TOPIC, partitions, 1 << 20)));
    assert!(wire.gets_response(7, &requests::list_offsets(TOPIC, 0..100_000, -1)));

    let request = requests::offset_fetch("g", TOPIC, &Vec::from_iter(0..1_000_000));
    assert!(!wire.gets_response(7, &request));
    assert_eq!(
        counter(
            &broker,
            "chronik_kafka_connections_closed_total{reason=\"request_cost\"}"
        ),
        1
    );
    broker.finish();
}

#[test]
fn a_commit_does_not_overtake_a_heavy_one() {
    let (broker, mut wire) = start();
    commit_first_offset(&mut wire, "g");

    let heavy = wire.send(8, &requests::offset_commit("g", TOPIC, vec![(0, 1); 5_000]));
    let light = wire.send(8, &requests::offset_commit("g", TOPIC, [(0, 2)]));
    assert_eq!(wire.receive(heavy).topics[0].partitions[0].error_code, 0);
    wire.receive(light);

    let response = wire.call(7, &requests::offset_fetch("g", TOPIC, &[0]));
    assert_eq!(response.topics[0].partitions[0].committed_offset, 2);
    broker.finish();
}

#[test]
fn unread_responses_hold_only_the_share_of_their_user() {
    const CONNECTIONS: u64 = 30;

    let (broker, _) = secured_broker(|options| {
        options
            .with_listener("open", "plaintext")
            .with("limits.queued_request_bytes", "100MiB")
    });
    let mut other_user = Wire::connect(&broker);
    other_user.create_topic(requests::new_topic(TOPIC, 2, 1, &[]), TIMEOUT);

    let request = attacks::find_many_coordinators();
    let mut not_reading = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut wire = Wire::connect_to(broker.listener("open"));
        let _unread = wire.send(4, &request);
        not_reading.push(wire);
    }

    // About ten responses fill the share of their user. The node goes on only after it has closed a connection that does not read.
    wait::until("a closed connection", 5 * TIMEOUT, || {
        let built = counter(
            &broker,
            "chronik_kafka_requests_total{api=\"FindCoordinator\"}",
        );
        let closed = counter(
            &broker,
            "chronik_kafka_connections_closed_total{reason=\"request_memory\"}",
        );
        assert!(built <= closed + 16, "the node holds {built} responses");
        let gave_up = counter(
            &broker,
            "chronik_kafka_connections_closed_total{reason=\"request_cost\"}",
        );
        if closed + gave_up > 0 { Some(()) } else { None }
    })
    .unwrap();

    assert_eq!(try_produce(&mut other_user, TOPIC, 0, "value"), 0);
    commit_first_offset(&mut other_user, "g");
    let heavy = requests::offset_fetch("g", TOPIC, &Vec::from_iter(0..10_000));
    assert_eq!(other_user.call(7, &heavy).error_code, 0);
    assert!(probe::http_ok(broker.admin_endpoint().unwrap(), "/healthz").is_some());

    drop(not_reading);
    broker.finish();
}

/// A node with [`TOPIC`], and a connection to it.
fn start() -> (Broker, Wire) {
    let broker = Broker::start_with(&[]);
    let mut wire = Wire::connect(&broker);
    wire.create_topic(requests::new_topic(TOPIC, 2, 1, &[]), TIMEOUT);
    (broker, wire)
}

/// Waits for the group's coordinator to load.
fn commit_first_offset(wire: &mut Wire, group: &str) {
    wait::until("a commit", TIMEOUT, || {
        wire.call(3, &requests::find_group_coordinator(group));
        let response = wire.call(8, &requests::offset_commit(group, TOPIC, [(0, 0)]));
        if response.topics[0].partitions[0].error_code == 0 {
            Some(())
        } else {
            None
        }
    })
    .unwrap();
}

fn peak_bytes(broker: &Broker) -> u64 {
    let sample = wait::until("a sample of the node", TIMEOUT, || broker.sample().ok());
    sample.unwrap().resident_peak_bytes
}
