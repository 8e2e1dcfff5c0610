//! Incremental fetch sessions (KIP-227): a fetch costs what has changed, and misses no change.

use chronik_client::topic_name;
use chronik_local::{ChronikOptions, probe};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::ForgottenTopic;

use crate::support::batches::batch;
use crate::support::fetch_session::{Session, VERSION, await_gauge, request, rows, with_records};
use crate::support::partitions::{delete_records, try_append};
use crate::support::topics::delete_topic;
use crate::support::wire::Wire;
use crate::support::{Broker, JAVA_CLIENTS, counter, drive, java, server, test_dir};

const TOPIC: &str = "wide";
const VISITED: &str = "chronik_fetch_partitions_visited_total";
const REFUSALS: &str = r#"chronik_pool_refusals_total{pool="fetch_sessions"}"#;
const SESSION_PARTITIONS: &str = "chronik_fetch_session_partitions";

const UNKNOWN_TOPIC: i16 = 3;
const NOT_LEADER: i16 = 6;
const ID_NOT_FOUND: i16 = 70;
const INVALID_EPOCH: i16 = 71;
const TOPIC_ID_ERROR: i16 = 106;

#[test]
fn an_incremental_fetch_does_not_visit_idle_partitions() {
    visits_only_the_busy_partition(100);
}

#[test]
#[ignore = "full: scale test"]
fn an_incremental_fetch_does_not_visit_5000_idle_partitions() {
    visits_only_the_busy_partition(5000);
}

#[test]
#[ignore = "full: starts a JVM"]
fn the_java_consumer_does_not_visit_idle_partitions() {
    const PARTITIONS: i32 = 1000;

    let broker = Broker::start();
    drop(create_and_open(&broker, PARTITIONS));
    let before = counter(&broker, VISITED);
    let mut consumer = java(JAVA_CLIENTS[1], "IdlePartitions");
    consumer.args([&broker.bootstrap(), TOPIC, &PARTITIONS.to_string(), "100"]);
    drive("java", &mut consumer);

    // Full fetches would visit every partition at least once for each of the 100 records.
    let visited = counter(&broker, VISITED) - before;
    assert!(visited < 10 * PARTITIONS as u64, "{visited} visits");
    broker.finish();
}

#[test]
fn a_response_has_what_changed_and_partitions_take_turns() {
    let broker = Broker::start();
    let mut session = create_and_open(&broker, 3);
    let mut producer = Wire::connect(&broker);
    (0..3).for_each(|partition| produce(&mut producer, partition));
    // Only the first batch fits, and the client does not move on.
    let mut first_with_records = || {
        let request = session.next_request(&[]).with_max_bytes(1);
        with_records(&session.call(&request))
    };
    let turns = [(); 4].map(|()| first_with_records());
    assert_eq!(turns, [[0], [1], [2], [0]]);
    assert!(session.fetch(&[(0, 1), (1, 1), (2, 1)]).is_empty());

    delete_records(&broker, TOPIC, 1);
    let rows = session.fetch(&[]);
    let starts = rows
        .iter()
        .map(|it| (it.partition_index, it.log_start_offset));
    assert_eq!(Vec::from_iter(starts), [(0, 1)]);

    // An error is repeated, and the partition is included once more after it.
    assert_eq!(session.fetch(&[(1, 99)])[0].error_code, 1);
    assert_eq!(session.fetch(&[])[0].error_code, 1);
    assert_eq!(session.fetch(&[(1, 1)])[0].error_code, 0);

    produce(&mut producer, 2);
    let request = session.next_request(&[]);
    assert!(session.call(&forgetting(request, &[1, 2])).is_empty());
    assert_eq!(counter(&broker, SESSION_PARTITIONS), 1);

    let waiting = session.start_waiting(&broker);
    delete_topic(&broker, TOPIC);
    // The replica is destroyed just before the catalog without it is published.
    let error = session.receive(waiting)[0].error_code;
    assert!([UNKNOWN_TOPIC, NOT_LEADER].contains(&error), "{error}");
    broker.finish();
}

#[test]
fn sessions_are_refused_closed_and_limited() {
    let dir = test_dir();
    let options =
        ChronikOptions::new(server(), dir.path()).with("limits.fetch_session_partitions", "3");
    let broker = Broker::of(options.start().unwrap(), dir);
    let mut session = create_and_open(&broker, 2);
    let id = session.id;
    let epoch = session.epoch;
    let outcome = |wire: &mut Wire, version, request: &FetchRequest| {
        let response = wire.call(version, request);
        (response.error_code, response.session_id)
    };
    let wire = &mut session.wire;
    let mut other = Wire::connect(&broker);
    let next = request(id, epoch, TOPIC, &[]);
    assert_eq!(outcome(&mut other, VERSION, &next), (ID_NOT_FOUND, 0));
    let early = request(id, epoch + 1, TOPIC, &[]);
    assert_eq!(outcome(wire, VERSION, &early), (INVALID_EPOCH, 0));
    assert_eq!(outcome(wire, 13, &next), (TOPIC_ID_ERROR, 0));
    let sessionless = request(0, -1, TOPIC, &[(0, 0)]);
    assert_eq!(outcome(wire, VERSION, &sessionless), (0, 0));
    assert_eq!(outcome(wire, VERSION, &next), (0, id));

    // It names a session that its connection does not have, as after a reconnect.
    let full = request(id, 0, TOPIC, &[(0, 0), (1, 0)]);
    let response = other.call(VERSION, &full);
    assert_eq!((response.error_code, response.session_id), (0, 0));
    assert_eq!(rows(response).len(), 2);
    let grown = request(id, epoch + 1, TOPIC, &[(2, 0), (3, 0)]);
    assert_eq!(outcome(wire, VERSION, &grown), (ID_NOT_FOUND, 0));
    assert_eq!(counter(&broker, REFUSALS), 2);

    let closing: [fn(i32) -> FetchRequest; 2] = [
        |id| request(id, -1, TOPIC, &[]),
        |id| forgetting(request(id, 1, TOPIC, &[]), &[0, 1]),
    ];
    for close in closing {
        let (_, id) = outcome(wire, VERSION, &full);
        assert_eq!(counter(&broker, SESSION_PARTITIONS), 2);
        assert_eq!(outcome(wire, VERSION, &close(id)), (0, 0));
        assert_eq!(counter(&broker, SESSION_PARTITIONS), 0);
    }
    assert_ne!(outcome(&mut other, VERSION, &full).1, 0);
    drop(other);
    await_gauge(&broker, "chronik_fetch_sessions", 0);
    broker.finish();
}

fn visits_only_the_busy_partition(idle: i32) {
    const RECORDS: i64 = 20;
    let broker = Broker::start();
    let mut session = create_and_open(&broker, idle + 1);
    let mut producer = Wire::connect(&broker);
    let before = counter(&broker, VISITED);
    for offset in 0..RECORDS {
        produce(&mut producer, 0);
        assert_eq!(with_records(&session.fetch(&[])), [0]);
        assert!(session.fetch(&[(0, offset + 1)]).is_empty());
    }
    assert_eq!(counter(&broker, VISITED) - before, 2 * RECORDS as u64);

    let waiting = session.start_waiting(&broker);
    produce(&mut producer, idle);
    assert_eq!(with_records(&session.receive(waiting)), [idle]);
    assert_eq!(counter(&broker, VISITED) - before, 2 * RECORDS as u64 + 1);
    broker.finish();
}

fn create_and_open(broker: &Broker, partitions: i32) -> Session {
    let created = probe::create_topic(broker.kafka_endpoint(), TOPIC, partitions, 1);
    assert_eq!(created.unwrap(), 0);
    Session::open(Wire::connect(broker), TOPIC, partitions)
}

fn forgetting(request: FetchRequest, partitions: &[i32]) -> FetchRequest {
    let topic = ForgottenTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(partitions.to_vec());
    request.with_forgotten_topics_data(vec![topic])
}

fn produce(wire: &mut Wire, partition: i32) {
    let batch = batch(b"record").into();
    assert_eq!(try_append(wire, TOPIC, partition as usize, batch), 0);
}
