//! Transactions: the coordinator's responses on the wire, and librdkafka while its coordinator is killed.

use std::time::Duration;

use chronik_client::{requests, text, topic_name};
use chronik_local::wait;
use kafka_protocol::messages::*;

use crate::support::topics::try_create;
use crate::support::transactional_producer::{LONG_MS, Producer, TRANSACTION_KEY};
use crate::support::wire::Wire;
use crate::support::{Broker, counter, drive, python, test_dir, tolerant_options};

const TOPIC: &str = "orders";
const ID: &str = "billing";
const BOUND: Duration = Duration::from_secs(60);

const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const INVALID_TOPIC: i16 = 17;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const INVALID_REQUEST: i16 = 42;
const INVALID_PRODUCER_EPOCH: i16 = 47;
const INVALID_TXN_STATE: i16 = 48;
const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
const INVALID_TRANSACTION_TIMEOUT: i16 = 50;
const OPERATION_NOT_ATTEMPTED: i16 = 55;
const PRODUCER_FENCED: i16 = 90;
const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
const TRANSACTION_ABORTABLE: i16 = 120;
const INVALID_REGULAR_EXPRESSION: i16 = 128;

#[test]
fn the_old_dialect_gets_the_responses_of_kafka() {
    let (broker, client) = start(&[]);
    let nameless = Producer::new(&[&broker], "", TOPIC);
    assert_eq!(nameless.init(LONG_MS, None, 4), Err(INVALID_REQUEST));
    let too_long = client.init(3_600_001, None, 4);
    assert_eq!(too_long, Err(INVALID_TRANSACTION_TIMEOUT));
    let pair = client.init(LONG_MS, None, 4).unwrap();
    assert_eq!(pair.1, 0);
    assert_eq!(client.end(pair, true, 4), Err(INVALID_TXN_STATE));

    let refused = [OPERATION_NOT_ATTEMPTED, UNKNOWN_TOPIC_OR_PARTITION];
    assert_eq!(client.add(pair, TOPIC, &[0, 9], 3), refused);
    let internal = client.add(pair, "__transaction_state", &[0], 3);
    assert_eq!(internal, [TOPIC_AUTHORIZATION_FAILED]);
    let stranger = client.add((pair.0 + 1, 0), TOPIC, &[0], 3);
    assert_eq!(stranger, [INVALID_PRODUCER_ID_MAPPING]);
    assert_eq!(client.produce(pair, 0, "value", 9), Err(INVALID_TXN_STATE));
    assert_eq!(
        client.produce(pair, 0, "value", 11),
        Err(TRANSACTION_ABORTABLE)
    );

    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    client.produce(pair, 0, "value", 9).unwrap();
    assert_eq!(stable_offset(&client), 0);
    for _ in 0..2 {
        assert!(client.end(pair, true, 4).is_ok());
    }
    assert_eq!(client.end(pair, false, 4), Err(INVALID_TXN_STATE));
    await_stable(&client, 2);

    // A new instance aborts what is open, and fences the old one.
    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    client.produce(pair, 1, "value", 9).unwrap();
    assert_eq!(client.init(LONG_MS, None, 4), Ok((pair.0, 2)));
    assert_eq!(stable_offset(&client), 4);
    assert_eq!(
        client.produce(pair, 2, "value", 9),
        Err(INVALID_PRODUCER_EPOCH)
    );
    for (is_newer, error) in [(0, INVALID_PRODUCER_EPOCH), (1, PRODUCER_FENCED)] {
        assert_eq!(client.add(pair, TOPIC, &[0], 1 + is_newer), [error]);
        assert_eq!(client.end(pair, true, 1 + is_newer), Err(error));
        assert_eq!(client.init(LONG_MS, Some(pair), 3 + is_newer), Err(error));
    }
    assert_eq!(counter(&broker, "chronik_transaction_commits_total"), 1);
    assert_eq!(aborts(&broker, "fenced"), 1);
    broker.finish();
}

#[test]
fn the_new_dialect_outlives_its_last_epoch_and_a_restart() {
    let (mut broker, client) = start(&[("transaction.last_epoch", "1")]);
    let first = client.init(LONG_MS, None, 5).unwrap();
    client.produce(first, 0, "value", 12).unwrap();
    let last = client.end(first, true, 5).unwrap();
    assert_eq!(last, (first.0, 1));
    assert_eq!(client.end(last, true, 5), Err(INVALID_TXN_STATE));
    client.produce(last, 0, "value", 12).unwrap();
    let next = client.end(last, true, 5).unwrap();
    assert!(next.0 != last.0 && next.1 == 0, "{next:?}");

    broker.kill_and_restart();
    assert_eq!(client.end(last, true, 5), Ok(next));
    // Flink commits again from a process that never called InitProducerId.
    assert!(client.end(last, true, 4).is_ok());
    await_stable(&client, 4);
    assert_eq!(client.end(next, false, 5), Ok((next.0, 1)));
    broker.finish();
}

#[test]
fn an_end_from_an_abandoned_connection_closes_it() {
    let (broker, client) = start(&[]);
    let pair = client.init(LONG_MS, None, 4).unwrap();
    let mut abandoned = Wire::connect(&broker);
    // The response shows that the node has accepted the connection.
    abandoned.call(0, &ApiVersionsRequest::default());
    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    assert!(!abandoned.gets_response(4, &client.end_request(pair, true)));
    assert!(client.end(pair, false, 4).is_ok());
    broker.finish();
}

#[test]
fn a_transaction_that_times_out_is_aborted() {
    let (broker, client) = start(&[]);
    let pair = client.init(1, None, 4).unwrap();
    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    // The partition has no record of the transaction, and still gets its marker.
    await_stable(&client, 1);
    assert_eq!(client.end(pair, true, 4), Err(PRODUCER_FENCED));
    assert_eq!(client.init(LONG_MS, Some(pair), 4), Ok((pair.0, 1)));
    assert_eq!(aborts(&broker, "timeout"), 1);
    broker.finish();
}

#[test]
fn an_operator_finds_and_aborts_a_transaction() {
    let (broker, client) = start(&[]);
    let pair = client.init(LONG_MS, None, 5).unwrap();
    Producer::start(&[&broker], "idle", TOPIC);
    let mut wire = Wire::connect(&broker);
    client.produce(pair, 0, "value", 12).unwrap();

    let ids = [ID, "missing"].map(|id| TransactionalId(text(id)));
    let describe = DescribeTransactionsRequest::default().with_transactional_ids(ids.to_vec());
    let states = wire.call(0, &describe).transaction_states;
    assert_eq!(states[0].transaction_state.as_str(), "Ongoing");
    assert_eq!(states[0].topics[0].topic, topic_name(TOPIC));
    assert_eq!(states[0].topics[0].partitions, [0]);
    assert_eq!(states[1].error_code, TRANSACTIONAL_ID_NOT_FOUND);

    let all = ListTransactionsRequest::default;
    let pattern = |pattern| all().with_transactional_id_pattern(Some(text(pattern)));
    for (request, expected) in [
        (all().with_state_filters(vec![text("Ongoing")]), &[ID][..]),
        (all().with_state_filters(vec![text("Unheard")]), &[]),
        (
            all().with_producer_id_filters(vec![ProducerId(pair.0)]),
            &[ID],
        ),
        (pattern("i.*"), &["idle"]),
    ] {
        let listed = wire.call(2, &request).transaction_states;
        let ids: Vec<&str> = listed
            .iter()
            .map(|it| it.transactional_id.as_str())
            .collect();
        assert_eq!(ids, expected);
    }
    let invalid = wire.call(2, &pattern("(")).error_code;
    assert_eq!(invalid, INVALID_REGULAR_EXPRESSION);

    for (commits, error) in [(true, INVALID_REQUEST), (false, 0)] {
        let topic = write_txn_markers_request::WritableTxnMarkerTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partition_indexes(vec![0]);
        let marker = write_txn_markers_request::WritableTxnMarker::default()
            .with_producer_id(ProducerId(pair.0))
            .with_producer_epoch(pair.1)
            .with_transaction_result(commits)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let results = wire.call(1, &request).markers;
        assert_eq!(results[0].topics[0].partitions[0].error_code, error);
    }
    await_stable(&client, 2);
    assert_eq!(client.end(pair, true, 5), Err(PRODUCER_FENCED));
    assert_eq!(aborts(&broker, "operator"), 1);
    broker.finish();
}

#[test]
fn librdkafka_commits_across_the_loss_of_its_coordinator() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(3).unwrap();
    cluster.start().unwrap();
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    assert_eq!(try_create(&mut wire, TOPIC, 3), 0);

    let coordinator =
        Producer::new(&[cluster.node(1)], ID, TOPIC).find_coordinator(TRANSACTION_KEY, ID);
    let pid = cluster.node(coordinator).pid().unwrap().to_string();
    let mut script = python("transactions.py");
    drive(
        "librdkafka",
        script.args([&cluster.bootstrap(), TOPIC, ID, &pid]),
    );
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

/// Starts a node with the topic and with the coordinator's own topic.
fn start(settings: &[(&str, &str)]) -> (Broker, Producer) {
    let broker = Broker::start_with(settings);
    let mut wire = Wire::connect(&broker);
    assert_eq!(try_create(&mut wire, TOPIC, 1), 0);

    for reserved in ["__transaction_state", "__consumer.offsets"] {
        assert_eq!(try_create(&mut wire, reserved, 1), INVALID_TOPIC);
    }
    let client = Producer::new(&[&broker], ID, TOPIC);
    client.find_coordinator(TRANSACTION_KEY, ID);
    (broker, client)
}

fn aborts(broker: &Broker, cause: &str) -> u64 {
    let series = format!("chronik_transaction_aborts_total{{cause=\"{cause}\"}}");
    counter(broker, &series)
}

/// Waits for the last stable offset.
fn await_stable(client: &Producer, offset: i64) {
    let is_reached = || (stable_offset(client) == offset).then_some(());
    wait::until("the markers", BOUND, is_reached).unwrap();
}

fn stable_offset(client: &Producer) -> i64 {
    let request = requests::list_offsets(TOPIC, [0], -1).with_isolation_level(1);
    let response = client.call(5, &request, |it| it.topics[0].partitions[0].error_code);
    response.unwrap().topics[0].partitions[0].offset
}
