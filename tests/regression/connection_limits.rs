//! No set of connections keeps a node from answering the others, whether they hold request memory, connection slots or
//! file descriptors.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use chronik_client::requests;
use chronik_local::{ChronikOptions, Listeners, probe, wait};
use kafka_protocol::messages::ApiVersionsRequest;

use crate::support::frames::{allow_files, framed, partial_produce, request};
use crate::support::partitions::try_produce;
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, server, test_dir};

const TOPIC: &str = "t";
const MIB: usize = 1 << 20;
const BOUND: Duration = Duration::from_secs(60);
const FETCH: i16 = 1;
const RECLAIMED: &str = "chronik_kafka_connections_closed_total{reason=\"request_memory\"}";

#[test]
fn four_connections_that_send_17_of_100_mib_hold_up_no_other_client() {
    let broker = start(&[]);
    let _stalled = send_from(&broker, 4, &partial_produce(100 * MIB, 17 * MIB));
    assert_served(broker.kafka_address());

    // They leave room for large requests, too.
    let mut wire = Wire::connect(&broker);
    const MESSAGE_TOO_LARGE: i16 = 10;

    assert_eq!(
        try_produce(&mut wire, TOPIC, 0, &"x".repeat(5 * MIB)),
        MESSAGE_TOO_LARGE
    );
    broker.finish();
}

#[test]
fn four_hundred_trickling_connections_hold_up_no_other_client() {
    allow_files(2_000);
    let broker = start(&[]);
    let mut trickling = send_from(&broker, 200, &partial_produce(100 * MIB, 600 << 10));
    // They have sent so much before they slowed down that the node has to close some.
    trickling.extend(send_from(&broker, 200, &partial_produce(MIB, 300 << 10)));

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                trickling
                    .iter_mut()
                    .for_each(|connection| _ = connection.write(&[0]));
                thread::sleep(Duration::from_millis(100));
            }
        });
        let served = scope.spawn(|| assert_served(broker.kafka_address())).join();
        is_done.store(true, Ordering::Relaxed);
        served.unwrap();
    });
    await_reclaimed(&broker);
    broker.finish();
}

#[test]
fn padded_long_polls_hold_up_no_other_client() {
    let broker = start(&[
        ("limits.max_request_bytes", "4MiB"),
        ("limits.queued_request_bytes", "8MiB"),
    ]);
    let _parked = send_from(&broker, 1, &padded_fetch(300_000, i32::MAX, MIB).repeat(12));
    assert_served(broker.kafka_address());
    // A decoded fetch keeps nothing of its frame.
    assert_eq!(counter(&broker, RECLAIMED), 0);
    broker.finish();
}

#[test]
fn requests_behind_long_polls_hold_up_no_other_client() {
    let broker = start(&[
        ("limits.max_request_bytes", "4MiB"),
        ("limits.queued_request_bytes", "8MiB"),
    ]);
    let long_poll = padded_fetch(300_000, i32::MAX, 100);
    let whole_produce = partial_produce(MIB, 4 + MIB);
    let _parked = send_from(&broker, 12, &[long_poll, whole_produce].concat());
    await_reclaimed(&broker);
    assert_served(broker.kafka_address());
    broker.finish();
}

#[test]
fn clients_that_do_not_read_responses_hold_up_no_other_client() {
    let broker = start(&[
        ("limits.max_request_bytes", "4MiB"),
        ("limits.queued_request_bytes", "8MiB"),
    ]);
    let mut wire = Wire::connect(&broker);
    for _ in 0..40 {
        assert_eq!(try_produce(&mut wire, TOPIC, 0, &"x".repeat(100_000)), 0);
    }
    // Their responses exhaust the memory for responses.
    let _not_reading = send_from(&broker, 8, &padded_fetch(0, 1, 100).repeat(4));
    wait::until("a response for each of them", BOUND, || {
        (counter(&broker, "chronik_kafka_requests_total{api=\"Fetch\"}") >= 8).then_some(())
    })
    .unwrap();
    let fetch = requests::fetch(TOPIC, [(0, 0)], 1_000_000);
    let response = wire.call(4, &fetch);
    let records = response.responses[0].partitions[0]
        .records
        .as_ref()
        .unwrap();
    assert!(records.len() > 800_000, "only {} bytes", records.len());

    // This one's requests, which wait behind its responses, are together larger than the memory for requests.
    let _queued = send_from(&broker, 1, &padded_fetch(0, 1, 256 << 10).repeat(60));
    assert_served(broker.kafka_address());
    broker.finish();
}

#[test]
fn idle_admin_connections_do_not_block_probes() {
    allow_files(2_000);
    let broker = start(&[]);
    let admin = broker.admin_address().unwrap();
    let mut idle = Vec::new();
    for sent in [
        &b""[..],
        b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
        b"GET /v1/cluster/events HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"POST /v1/topics/delete HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n",
    ] {
        for _ in 0..100 {
            let mut connection = TcpStream::connect(admin).unwrap();
            connection.write_all(sent).unwrap();
            idle.push(connection);
        }
        for path in ["/healthz", "/readyz"] {
            let sent = String::from_utf8_lossy(sent);
            assert!(probe::http_ok(admin, path).is_some(), "{path} after {sent:?}");
        }
    }

    broker.finish();
}

#[test]
fn a_node_with_1024_descriptors_survives_1100_idle_clients() {
    allow_files(4_000);
    let dir = test_dir();
    let listeners = Listeners::free().unwrap();
    let mut launch = ChronikOptions::new(server(), dir.path())
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1")
        .launch(listeners)
        .unwrap();
    let script = "ulimit -Sn 256 && ulimit -Hn 1024 && exec \"$0\" \"$@\"";
    let shell = ["-c".into(), script.into(), launch.program.clone().into()];
    launch.args.splice(0..0, shell);
    launch.program = "sh".into();
    let mut process = launch.spawn().unwrap();
    wait::until("readiness", BOUND, || {
        probe::http_ok(listeners.admin, "/readyz")
    })
    .unwrap();
    let mut wire = Wire::connect_to(listeners.kafka);
    assert_eq!(try_create(&mut wire, TOPIC, 1), 0);

    let _idle: Vec<_> = listeners
        .all()
        .into_iter()
        .flat_map(|address| {
            (0..1_100).map(move |_| TcpStream::connect_timeout(&address, BOUND).unwrap())
        })
        .collect();
    // New segments need descriptors. The connection that was in use is not among those that are closed.
    for _ in 0..20 {
        assert_eq!(try_produce(&mut wire, TOPIC, 0, &"x".repeat(1_000_000)), 0);
    }
    assert_served(listeners.kafka);
    let metrics = probe::http_ok(listeners.admin, "/metrics").unwrap();
    assert!(metrics.contains("chronik_listener_connection_cap{listener=\"kafka\"} 384\n"));
    assert!(process.stop(BOUND).unwrap().success());
}

#[test]
fn at_the_cap_clients_in_use_stay_and_a_new_one_is_closed() {
    let broker = start(&[("limits.connections", "4")]);
    let request = ApiVersionsRequest::default();
    let mut served = Vec::new();
    // The node may not have noticed yet that the connections from startup are closed.
    wait::until("four clients", BOUND, || {
        let mut wire = Wire::connect(&broker);
        if wire.gets_response(0, &request) {
            served.push(wire);
        }
        (served.len() == 4).then_some(())
    })
    .unwrap();
    assert!(!Wire::connect(&broker).gets_response(0, &request));
    assert!(
        served
            .iter_mut()
            .all(|wire| wire.gets_response(0, &request))
    );
    broker.finish();
}

/// A node with [`TOPIC`].
fn start(settings: &[(&str, &str)]) -> Broker {
    let broker = Broker::start_with(settings);
    assert_eq!(try_create(&mut Wire::connect(&broker), TOPIC, 1), 0);
    broker
}

/// A new client gets responses to a small request and to produce requests of almost 1 MiB.
fn assert_served(address: SocketAddr) {
    let mut wire = Wire::connect_to(address);
    assert!(wire.gets_response(0, &ApiVersionsRequest::default()));
    for _ in 0..3 {
        assert_eq!(try_produce(&mut wire, TOPIC, 1, &"x".repeat(1_000_000)), 0);
    }
}

fn await_reclaimed(broker: &Broker) {
    wait::until("a connection to be closed for its memory", BOUND, || {
        (counter(broker, RECLAIMED) > 0).then_some(())
    })
    .unwrap();
}

/// Opens connections that each send as much of `bytes` as the node accepts, and read nothing.
fn send_from(broker: &Broker, connections: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let send = || {
        let mut connection = TcpStream::connect(broker.kafka_address()).unwrap();
        connection
            .set_write_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        // The node may stop reading, or close the connection.
        _ = connection.write_all(bytes);
        connection.set_nonblocking(true).unwrap();
        connection
    };
    thread::scope(|scope| {
        let senders: Vec<_> = (0..connections).map(|_| scope.spawn(send)).collect();
        senders
            .into_iter()
            .map(|sender| sender.join().unwrap())
            .collect()
    })
}

/// Fetch version 4 of all of partition 0, followed by zeros up to a length of `len`.
fn padded_fetch(max_wait_ms: i32, min_bytes: i32, len: usize) -> Vec<u8> {
    let max_bytes = 50 << 20;
    let mut body = [-1, max_wait_ms, min_bytes, max_bytes]
        .map(i32::to_be_bytes)
        .concat();
    body.push(0);
    body.extend(1i32.to_be_bytes());
    body.extend((TOPIC.len() as i16).to_be_bytes());
    body.extend(TOPIC.as_bytes());

    // One partition, its number, the two halves of the offset, and its size limit.
    body.extend([1, 0, 0, 0, max_bytes].map(i32::to_be_bytes).concat());
    let mut frame = request(FETCH, 4, &body);
    frame.resize(len, 0);
    framed(&frame)
}
