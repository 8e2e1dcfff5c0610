//! Transactions: the coordinator's responses on the wire, and librdkafka while its coordinator is killed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_client::{text, topic_name};
use chronik_local::{ChronikOptions, wait};
use kafka_protocol::messages::*;
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use crate::cluster::try_create;
use crate::support::{Broker, counter, drive, python, server, test_dir, tolerant_options};
use crate::wire::Wire;

const TOPIC: &str = "orders";
const ID: &str = "billing";
const BOUND: Duration = Duration::from_secs(60);
const LONG_MS: i32 = 600_000;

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
/// The coordinator is loading, unavailable, elsewhere or busy, or a partition cannot reach it.
const RETRIABLE: [i16; 5] = [14, 15, 16, 51, 19];

/// A producer id and its epoch.
type Pair = (i64, i16);

#[test]
fn the_old_dialect_gets_the_responses_of_kafka() {
    let (broker, mut client) = start(&[]);
    assert_eq!(client.init("", LONG_MS, None, 4), Err(INVALID_REQUEST));
    let too_long = client.init(ID, 3_600_001, None, 4);
    assert_eq!(too_long, Err(INVALID_TRANSACTION_TIMEOUT));
    let pair = client.init(ID, LONG_MS, None, 4).unwrap();
    assert_eq!(pair.1, 0);
    assert_eq!(client.end(pair, true, 4), Err(INVALID_TXN_STATE));

    let refused = [OPERATION_NOT_ATTEMPTED, UNKNOWN_TOPIC_OR_PARTITION];
    assert_eq!(client.add(pair, TOPIC, &[0, 9], 3), refused);
    let internal = client.add(pair, "__transaction_state", &[0], 3);
    assert_eq!(internal, [TOPIC_AUTHORIZATION_FAILED]);
    let stranger = client.add((pair.0 + 1, 0), TOPIC, &[0], 3);
    assert_eq!(stranger, [INVALID_PRODUCER_ID_MAPPING]);
    assert_eq!(client.produce(pair, 0, 9), INVALID_TXN_STATE);
    assert_eq!(client.produce(pair, 0, 11), TRANSACTION_ABORTABLE);

    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    assert_eq!(client.produce(pair, 0, 9), 0);
    assert_eq!(client.stable_offset(), 0);
    for _ in 0..2 {
        assert!(client.end(pair, true, 4).is_ok());
    }
    assert_eq!(client.end(pair, false, 4), Err(INVALID_TXN_STATE));
    client.await_stable_offset(2);

    // A new instance aborts what is open, and fences the old one.
    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    assert_eq!(client.produce(pair, 1, 9), 0);
    assert_eq!(client.init(ID, LONG_MS, None, 4), Ok((pair.0, 2)));
    assert_eq!(client.stable_offset(), 4);
    assert_eq!(client.produce(pair, 2, 9), INVALID_PRODUCER_EPOCH);
    for (is_newer, error) in [(0, INVALID_PRODUCER_EPOCH), (1, PRODUCER_FENCED)] {
        assert_eq!(client.add(pair, TOPIC, &[0], 1 + is_newer), [error]);
        assert_eq!(client.end(pair, true, 1 + is_newer), Err(error));
        assert_eq!(
            client.init(ID, LONG_MS, Some(pair), 3 + is_newer),
            Err(error)
        );
    }
    assert_eq!(counter(&broker, "chronik_transaction_commits_total"), 1);
    assert_eq!(aborts(&broker, "fenced"), 1);
    broker.finish();
}

#[test]
fn the_new_dialect_outlives_its_last_epoch_and_a_restart() {
    let (mut broker, mut client) = start(&[("transaction.last_epoch", "1")]);
    let first = client.init(ID, LONG_MS, None, 5).unwrap();
    assert_eq!(client.produce(first, 0, 12), 0);
    let last = client.end(first, true, 5).unwrap();
    assert_eq!(last, (first.0, 1));
    assert_eq!(client.end(last, true, 5), Err(INVALID_TXN_STATE));
    assert_eq!(client.produce(last, 0, 12), 0);
    let next = client.end(last, true, 5).unwrap();
    assert!(next.0 != last.0 && next.1 == 0, "{next:?}");

    broker.kill_and_restart();
    let mut client = Client::connect(&broker);
    assert_eq!(client.end(last, true, 5), Ok(next));
    // Flink commits again from a process that never called InitProducerId.
    assert!(client.end(last, true, 4).is_ok());
    client.await_stable_offset(4);
    assert_eq!(client.end(next, false, 5), Ok((next.0, 1)));
    broker.finish();
}

#[test]
fn an_end_from_an_abandoned_connection_closes_it() {
    let (broker, mut abandoned) = start(&[]);
    let pair = abandoned.init(ID, LONG_MS, None, 4).unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    assert!(!abandoned.0.gets_response(4, &end_request(pair, true)));
    assert!(client.end(pair, false, 4).is_ok());
    broker.finish();
}

#[test]
fn a_transaction_that_times_out_is_aborted() {
    let (broker, mut client) = start(&[]);
    let pair = client.init(ID, 1, None, 4).unwrap();
    assert_eq!(client.add(pair, TOPIC, &[0], 3), [0]);
    // The partition has no record of the transaction, and still gets its marker.
    client.await_stable_offset(1);
    assert_eq!(client.end(pair, true, 4), Err(PRODUCER_FENCED));
    assert_eq!(client.init(ID, LONG_MS, Some(pair), 4), Ok((pair.0, 1)));
    assert_eq!(aborts(&broker, "timeout"), 1);
    broker.finish();
}

#[test]
fn an_operator_finds_and_aborts_a_transaction() {
    let (broker, mut client) = start(&[]);
    let pair = client.init(ID, LONG_MS, None, 5).unwrap();
    client.init("idle", LONG_MS, None, 5).unwrap();
    assert_eq!(client.produce(pair, 0, 12), 0);

    let ids = [ID, "missing"].map(|id| TransactionalId(text(id)));
    let describe = DescribeTransactionsRequest::default().with_transactional_ids(ids.to_vec());
    let states = client.0.call(0, &describe).transaction_states;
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
        let listed = client.0.call(2, &request).transaction_states;
        let ids: Vec<&str> = listed
            .iter()
            .map(|it| it.transactional_id.as_str())
            .collect();
        assert_eq!(ids, expected);
    }
    let invalid = client.0.call(2, &pattern("(")).error_code;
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
        let results = client.0.call(1, &request).markers;
        assert_eq!(results[0].topics[0].partitions[0].error_code, error);
    }
    client.await_stable_offset(2);
    assert_eq!(client.end(pair, true, 5), Err(PRODUCER_FENCED));
    assert_eq!(aborts(&broker, "operator"), 1);
    broker.finish();
}

#[test]
fn librdkafka_commits_across_the_loss_of_its_coordinator() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(3).unwrap();
    cluster.start().unwrap();
    let mut client = Client(Wire::connect_to(cluster.node(1).kafka_address()));
    assert_eq!(try_create(&mut client.0, TOPIC, 3), 0);
    let coordinator = client.find_coordinator();
    let pid = cluster.node(coordinator).pid().unwrap().to_string();
    let mut script = python("transactions.py");
    drive(
        "librdkafka",
        script.args([&cluster.bootstrap(), TOPIC, ID, &pid]),
    );
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

/// Starts a node with the topic and with the coordinator's own topic.
fn start(settings: &[(&str, &str)]) -> (Broker, Client) {
    let dir = test_dir();
    let options = ChronikOptions::new(server(), dir.path());
    let options = (settings.iter()).fold(options, |options, (key, value)| options.with(key, value));
    let broker = Broker::of(options.start().unwrap(), dir);
    let mut client = Client::connect(&broker);
    assert_eq!(try_create(&mut client.0, TOPIC, 1), 0);
    let reserved = try_create(&mut client.0, "__transaction_state", 1);
    assert_eq!(reserved, INVALID_TOPIC);
    client.find_coordinator();
    (broker, client)
}

fn aborts(broker: &Broker, cause: &str) -> u64 {
    let series = format!("chronik_transaction_aborts_total{{cause=\"{cause}\"}}");
    counter(broker, &series)
}

fn end_request(pair: Pair, commits: bool) -> EndTxnRequest {
    EndTxnRequest::default()
        .with_transactional_id(TransactionalId(text(ID)))
        .with_producer_id(ProducerId(pair.0))
        .with_producer_epoch(pair.1)
        .with_committed(commits)
}

/// Repeats a request as a client must. `call` returns the error code and a result.
fn until_definite<T>(mut call: impl FnMut() -> (i16, T)) -> Result<T, i16> {
    let definite = || Some(call()).filter(|(error, _)| !RETRIABLE.contains(error));
    match wait::until("a definite response", BOUND, definite).unwrap() {
        (0, result) => Ok(result),
        (error, _) => Err(error),
    }
}

/// A transactional producer that writes to partition 0 of the topic.
struct Client(Wire);

impl Client {
    fn connect(broker: &Broker) -> Client {
        Client(Wire::connect(broker))
    }

    fn find_coordinator(&mut self) -> usize {
        let request = FindCoordinatorRequest::default().with_key_type(1);
        let request = request.with_key(text(ID));
        let node = until_definite(|| {
            let response = self.0.call(3, &request);
            (response.error_code, response.node_id.0)
        });
        node.unwrap().try_into().unwrap()
    }

    fn init(
        &mut self,
        id: &str,
        timeout_ms: i32,
        expected: Option<Pair>,
        version: i16,
    ) -> Result<Pair, i16> {
        let (producer_id, epoch) = expected.unwrap_or((-1, -1));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(id))))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id(ProducerId(producer_id))
            .with_producer_epoch(epoch);
        until_definite(|| {
            let response = self.0.call(version, &request);
            let pair = (response.producer_id.0, response.producer_epoch);
            (response.error_code, pair)
        })
    }

    /// Returns the error code of each partition.
    fn add(&mut self, pair: Pair, topic: &str, partitions: &[i32], version: i16) -> Vec<i16> {
        let topic = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.to_vec());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(TransactionalId(text(ID)))
            .with_v3_and_below_producer_id(ProducerId(pair.0))
            .with_v3_and_below_producer_epoch(pair.1)
            .with_v3_and_below_topics(vec![topic]);
        let mut errors = Vec::new();
        _ = until_definite(|| {
            let topics = self.0.call(version, &request).results_by_topic_v3_and_below;
            let results = topics[0].results_by_partition.iter();
            errors = results.map(|result| result.partition_error_code).collect();
            (errors[0], ())
        });
        errors
    }

    fn end(&mut self, pair: Pair, commits: bool, version: i16) -> Result<Pair, i16> {
        until_definite(|| {
            let response = self.0.call(version, &end_request(pair, commits));
            let next = (response.producer_id.0, response.producer_epoch);
            (response.error_code, next)
        })
    }

    /// Writes one record, and returns the error code.
    fn produce(&mut self, pair: Pair, sequence: i32, version: i16) -> i16 {
        let record = Record {
            transactional: true,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: pair.0,
            producer_epoch: pair.1,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence,
            timestamp: 1,
            key: None,
            value: Some(Bytes::from_static(b"value")),
            headers: Default::default(),
        };
        let options = RecordEncodeOptions {
            version: 2,
            compression: Compression::None,
        };
        let mut batch = BytesMut::new();
        RecordBatchEncoder::encode(&mut batch, &[record], &options).unwrap();
        let partition = produce_request::PartitionProduceData::default();
        let topic = produce_request::TopicProduceData::default()
            .with_name(topic_name(TOPIC))
            .with_partition_data(vec![partition.with_records(Some(batch.freeze()))]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(TransactionalId(text(ID))))
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic]);
        let produced = until_definite(|| {
            let topics = self.0.call(version, &request).responses;
            (topics[0].partition_responses[0].error_code, ())
        });
        produced.err().unwrap_or(0)
    }

    /// The last stable offset, or -1 while the partition has no leader.
    fn stable_offset(&mut self) -> i64 {
        let latest = list_offsets_request::ListOffsetsPartition::default().with_timestamp(-1);
        let topic = list_offsets_request::ListOffsetsTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![latest]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(1)
            .with_topics(vec![topic]);
        self.0.call(5, &request).topics[0].partitions[0].offset
    }

    fn await_stable_offset(&mut self, offset: i64) {
        let is_reached = || (self.stable_offset() == offset).then_some(());
        wait::until("the markers", BOUND, is_reached).unwrap();
    }
}
