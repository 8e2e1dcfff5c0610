//! The node's budgets do not hold up a heavy but honest load, and an operator learns which limit a client has met.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use chronik_client::requests::{self, new_topic};
use chronik_local::wait;
use serde_json::json;

use crate::support::batches::{batch, batch_of, gzip_of_zeros};
use crate::support::ctl::run_json;
use crate::support::frames::{framed, partial_produce, request};
use crate::support::partitions::{append, try_append, try_produce};
use crate::support::security::{TIMEOUT, is_served, secured_broker};
use crate::support::tenants::Fixture;
use crate::support::wire::Wire;
use crate::support::{Broker, counter};

const TOPIC: &str = "t";
const LARGE_BATCHES: [(&str, &str); 1] = [("max.message.bytes", "20000000")];
const MIB: usize = 1 << 20;
const REQUEST_TIMED_OUT: i16 = 7;
const RECLAIMED: &str = "chronik_kafka_connections_closed_total{reason=\"request_memory\"}";

#[test]
fn ten_slow_senders_of_one_user_are_read_at_once() {
    assert_read_at_once(10, 2_500_000);
}

#[test]
fn eight_requests_of_ten_megabytes_are_read_at_once() {
    assert_read_at_once(8, 10_000_000);
}

#[test]
fn parked_fetches_hold_no_memory_that_a_producer_needs() {
    const CONSUMERS: u64 = 130;
    const PARTITIONS: i32 = 1_000;

    // The working memory of all these fetches together exceeds what one user may take of this budget.
    let broker = Broker::start_with(&[
        ("limits.max_request_bytes", "4MiB"),
        ("limits.queued_request_bytes", "64MiB"),
    ]);
    let mut producer = Wire::connect(&broker);
    producer.create_topic(new_topic("idle", PARTITIONS, 1, &[]), TIMEOUT);
    producer.create_topic(new_topic(TOPIC, 50, 1, &[]), TIMEOUT);

    let offsets = (0..PARTITIONS).map(|partition| (partition, 0));
    let fetch = requests::fetch("idle", offsets, 1 << 20)
        .with_min_bytes(1)
        .with_max_wait_ms(300_000);
    let mut consumers = Vec::new();
    for _ in 0..CONSUMERS {
        let mut wire = Wire::connect(&broker);
        let in_flight = wire.send(11, &fetch);
        consumers.push((wire, in_flight));
    }
    wait::until("all fetches to wait for records", TIMEOUT, || {
        (counter(&broker, "chronik_fetch_waiting") == CONSUMERS).then_some(())
    })
    .unwrap();

    // With this many partitions, the request does not fit the reserve of its connection.
    let batches = (0..50).map(|partition| (partition, Bytes::from(batch(b"value"))));
    let produced = producer.call(9, &requests::produce(TOPIC, batches, TIMEOUT));
    let results = &produced.responses[0].partition_responses;
    assert!(results.iter().all(|result| result.error_code == 0));

    assert_eq!(try_produce(&mut producer, "idle", 0, "value"), 0);
    for (mut wire, in_flight) in consumers {
        let response = wire.receive(in_flight);
        assert_eq!(response.responses[0].partitions[0].high_watermark, 1);
    }
    assert_eq!(counter(&broker, RECLAIMED), 0);
    broker.finish();
}

#[test]
fn a_hundred_trickling_connections_stop_no_producer() {
    let node = start_with_two_users();
    let open = node.broker.listener("open");
    let mut same_user = Wire::connect_to(open);
    let mut other_user = Wire::connect(&node.broker);

    let mut trickling = Vec::new();
    for announced in [100 * MIB, 16 * MIB, 2 * MIB, MIB].repeat(25) {
        let mut connection = connect(open);
        let head = partial_produce(announced, 5 << 10);
        connection.write_all(&head).unwrap();
        trickling.push(connection);
    }
    wait::until("the first 64 KiB for each of them", TIMEOUT, || {
        // Each request updates the gauge.
        assert!(is_served(&mut same_user));
        let held_bytes = counter(&node.broker, "chronik_kafka_request_bytes_in_flight");
        (held_bytes >= 100 * (64 << 10)).then_some(())
    })
    .unwrap();

    for value_bytes in [1_000, 1_000_000, 5_000_000, 17_000_000] {
        for connection in &mut trickling {
            connection.write_all(&[0]).unwrap();
        }
        for producer in [&mut same_user, &mut other_user] {
            assert_eq!(try_produce(producer, TOPIC, 0, &"x".repeat(value_bytes)), 0);
        }
    }

    // No producer had to wait, not even until the node had closed a trickling connection.
    assert_eq!(count_limited(&node.broker, "request_memory"), 0);
    assert_eq!(counter(&node.broker, RECLAIMED), 0);
    drop(trickling);
    node.broker.finish();
}

#[test]
fn a_record_does_not_wait_behind_the_gzip_bombs_of_another_user() {
    const BOMBS: u64 = 22;

    let node = start_with_two_users();
    let mut other_user = Wire::connect(&node.broker);
    let record = Bytes::from(gzip_of_zeros(3));
    let bomb = requests::produce(TOPIC, [(0, Bytes::from(gzip_of_zeros(100)))], TIMEOUT);

    let mut attackers =
        Vec::from_iter((0..BOMBS).map(|_| Wire::connect_to(node.broker.listener("open"))));
    let bombs = Vec::from_iter(attackers.iter_mut().map(|wire| wire.send(9, &bomb)));
    let appended_before = wait::until("all bombs to have arrived", TIMEOUT, || {
        let appended = counter(&node.broker, "chronik_produce_batches_total");
        let in_flight = counter(&node.broker, "chronik_kafka_requests_in_flight");
        (appended + in_flight >= BOMBS).then_some(appended)
    })
    .unwrap();

    // Its offset counts the bombs before it. A few complete while it is sent, and while it is tried as a small batch.
    let (error, offset) = append(&mut other_user, TOPIC, 0, record, -1);
    assert_eq!(error, 0);
    assert!(
        offset.unsigned_abs() <= appended_before + BOMBS / 2,
        "{offset}"
    );

    for (wire, in_flight) in attackers.iter_mut().zip(bombs) {
        wire.receive(in_flight);
    }
    node.broker.finish();
}

#[test]
fn top_clients_a_metric_and_one_log_line_name_the_limit_and_its_setting() {
    let broker = Broker::start_with(&[("limits.producers", "16")]);
    let mut wire = Wire::connect(&broker);
    wire.create_topic(new_topic(TOPIC, 1, 1, &[]), TIMEOUT);

    // The list of clients covers only the last seconds, so the producers go on until it shows the limit.
    let mut producers = 0..;
    let mut refusals = 0;
    let advice = wait::until("the limit to be listed", TIMEOUT, || {
        for producer in producers.by_ref().take(20) {
            let error = try_append(&mut wire, TOPIC, 0, batch_of(producer, b"value").into());
            refusals += u64::from(error == REQUEST_TIMED_OUT);
        }
        let listed = run_json(&broker, &["top", "clients", "--sort", "throttled"]).data();
        let advice = listed["clients"][0]["limits"]["producers"].as_str()?;
        Some(advice.to_owned())
    })
    .unwrap();
    assert!(advice.contains("`limits.producers`"), "{advice}");
    assert!(refusals > 1);
    assert_eq!(count_limited(&broker, "producers"), refusals);

    let lines = wait::until("the log line", TIMEOUT, || {
        let log = fs::read_to_string(broker.log()).unwrap();
        let lines = log.lines().filter(|line| line.contains(&advice)).count();
        (lines > 0).then_some(lines)
    })
    .unwrap();
    assert_eq!(lines, 1);
    broker.finish();
}

#[test]
fn top_clients_names_the_client_whose_topic_has_too_many_partitions() {
    const POLICY_VIOLATION: i16 = 44;

    let broker = Broker::start_with(&[("cluster.max_partitions", "100")]);
    let mut wire = Wire::connect(&broker);
    let request = requests::create_topics([new_topic(TOPIC, 101, 1, &[])], TIMEOUT);

    // The list of clients covers only the last seconds, so the client goes on until it shows the limit.
    wait::until("the limit to be listed", TIMEOUT, || {
        assert_eq!(
            wire.call(4, &request).topics[0].error_code,
            POLICY_VIOLATION
        );
        let listed = run_json(&broker, &["top", "clients", "--sort", "throttled"]).data();
        let is_listed = listed["clients"][0]["limits"]["partitions"].is_string();
        is_listed.then_some(())
    })
    .unwrap();
    broker.finish();
}

/// Each producer sends half of its request. Then they finish in reverse order, so the last one gets its response while
/// all other requests are still arriving.
fn assert_read_at_once(producers: usize, value_bytes: usize) {
    let broker = Broker::start_with(&[]);
    Wire::connect(&broker).create_topic(new_topic(TOPIC, 1, 1, &LARGE_BATCHES), TIMEOUT);
    let frame = produce_frame(&batch(&vec![0; value_bytes]));
    let (first_half, second_half) = frame.split_at(frame.len() / 2);

    let mut connections = Vec::new();
    for _ in 0..producers {
        let mut connection = connect(broker.kafka_address());
        connection.write_all(first_half).unwrap();
        connections.push(connection);
    }
    for mut connection in connections.into_iter().rev() {
        connection.write_all(second_half).unwrap();
        assert_eq!(read_produce_error(&mut connection), 0);
    }

    assert_eq!(count_limited(&broker, "request_memory"), 0);
    assert_eq!(counter(&broker, RECLAIMED), 0);
    broker.finish();
}

/// A node with [`TOPIC`], to which its administrator and the anonymous clients of the listener `open` may write.
fn start_with_two_users() -> Fixture {
    let (broker, security) = secured_broker(|options| {
        options
            .with_listener("open", "plaintext")
            .with("threads.decompression", "2")
    });
    let node = Fixture { broker, security };
    Wire::connect(&node.broker).create_topic(new_topic(TOPIC, 1, 1, &LARGE_BATCHES), TIMEOUT);

    let acl = json!({"principal": "User:ANONYMOUS", "resource_type": "topic", "resource_name": TOPIC,
        "operation": "write", "permission": "allow"});
    node.call_as_admin("/v1/security/acls/create", &json!({"acls": [acl]}));
    node
}

fn count_limited(broker: &Broker, limit: &str) -> u64 {
    counter(
        broker,
        &format!("chronik_kafka_limited_total{{limit=\"{limit}\"}}"),
    )
}

fn connect(address: SocketAddr) -> TcpStream {
    let connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection.set_write_timeout(Some(TIMEOUT)).unwrap();
    connection
}

/// Produce version 3 of one batch to partition 0 of [`TOPIC`].
fn produce_frame(batch: &[u8]) -> Vec<u8> {
    // No transactional id, acks from all replicas, the timeout, and one topic.
    let mut body = [-1, -1].map(i16::to_be_bytes).concat();
    body.extend([30_000, 1].map(i32::to_be_bytes).concat());
    body.extend((TOPIC.len() as i16).to_be_bytes());
    body.extend(TOPIC.as_bytes());

    // One partition, its number, and the length of its records.
    body.extend([1, 0, batch.len() as i32].map(i32::to_be_bytes).concat());
    body.extend(batch);
    framed(&request(0, 3, &body))
}

/// Reads the response to [`produce_frame`].
fn read_produce_error(connection: &mut TcpStream) -> i16 {
    /// The correlation id, the number of topics, the topic's name, the number of partitions, and the partition.
    const ERROR_POSITION: usize = 4 + 4 + 2 + TOPIC.len() + 4 + 4;

    let mut len = [0; 4];
    connection.read_exact(&mut len).unwrap();
    let mut response = vec![0; u32::from_be_bytes(len) as usize];
    connection.read_exact(&mut response).unwrap();
    i16::from_be_bytes([response[ERROR_POSITION], response[ERROR_POSITION + 1]])
}
