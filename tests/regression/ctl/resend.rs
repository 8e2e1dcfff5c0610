//! `chronikctl produce` and `consume --resend-to` write each record once, and a copy has the bytes of its original.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use chronik_local::{Cluster, Listeners, Node};
use chronik_records::{BatchBuilder, Compression, Header};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::RUN_BOUND;
use crate::support::batches::now_ms;
use crate::support::home::Home;
use crate::support::kcat::kcat;
use crate::support::tolerant_options;
use crate::support::wire::Wire;

#[test]
fn a_selection_is_planned_and_copied_byte_for_byte() {
    let home = Home::new();
    let mut node = tolerant_options(&home.dir).start().unwrap();
    use_node(&home, &node);
    home.succeed("topic create dead orders -p 1 -r 1 --yes");

    let failed: Header<'_> = (b"error", Some(b"timeout"));
    let written_ms = now_ms() as i64 - 60_000;
    let mut batch = BatchBuilder::default();
    batch.push(
        written_ms,
        Some(b"\xff\x00"),
        Some(b"{ \"a\" : 1.0 }"),
        &[failed, (b"empty", None), failed],
    );
    batch.push(written_ms, Some(b"other"), Some(b"stays"), &[]);
    batch.push(written_ms, Some(b"gone"), None, &[failed]);
    batch.push(written_ms, None, Some(b""), &[failed]);
    let batch = batch.build_compressed(Compression::Zstd).into();
    let mut wire = Wire::connect_to(node.kafka_address());
    assert_eq!(wire.produce("dead", 0, batch, -1).error_code, 0);

    let resend = "consume dead --grep error=timeout --resend-to orders";
    home.fail(
        &format!("{resend} --dry-run"),
        0,
        "resend 3 records from dead to orders",
    );
    home.fail(resend, 4, "nothing was changed");
    home.fail(
        "consume dead --key absent --resend-to orders --yes",
        10,
        "nothing was sent",
    );
    home.fail(
        "consume dead --resend-to ordrs --yes",
        1,
        "did you mean orders",
    );
    home.fail(
        &format!("{resend} --yes --topic-id {}", "7".repeat(32)),
        12,
        "dead has been recreated",
    );
    assert_records_eq!(read_with_kcat(&node, "orders", "%o"), [""; 0]);

    assert_eq!(home.data(&format!("{resend} --yes"))["records"], 3);
    assert_records_eq!(
        read_with_kcat(&node, "orders", "%K %S %s|%h"),
        [
            "2 13 { \"a\" : 1.0 }|error=timeout,empty=NULL,error=timeout,chronik.resent-from=dead/0@0",
            "4 -1 |error=timeout,chronik.resent-from=dead/0@2",
            "-1 0 |error=timeout,chronik.resent-from=dead/0@3",
        ]
    );
    home.succeed("consume orders --key 0xff00");
    for time in read_with_kcat(&node, "orders", "%T") {
        assert!(time.parse::<i64>().unwrap() > written_ms);
    }

    home.fail(
        "consume dead --records 0:3-5 --resend-to orders --dry-run",
        0,
        "leave out 2 listed offsets",
    );

    // The ends are fixed first, so the copies are not copied again.
    assert_eq!(
        home.data("consume dead --resend-to dead --yes")["records"],
        4
    );
    assert_records_eq!(
        home.succeed("consume dead --records 0:6-99,0:1 --format %o,"),
        "1,6,7,"
    );

    home.succeed("topic create latest -p 1 -r 1 --config cleanup.policy=compact --yes");
    home.fail("consume dead --resend-to latest --yes", 11, "KEY_MISSING");

    // The record itself would fit, but not with the header that names its origin.
    home.succeed("topic create small -p 1 -r 1 --config max.message.bytes=2000 --yes");
    fs::write(home.path("large"), [b'x'; 1920]).unwrap();
    home.succeed("produce small --file large");
    home.fail(
        "consume small --resend-to small --yes",
        11,
        "RECORD_TOO_LARGE",
    );
    node.stop().unwrap();
}

#[test]
fn a_resend_that_stops_halfway_says_how_to_continue() {
    let home = Home::new();
    let mut node = tolerant_options(&home.dir).start().unwrap();
    use_node(&home, &node);
    home.succeed("topic create dead -p 2 -r 1 --yes");
    home.succeed("topic create latest -p 1 -r 1 --config cleanup.policy=compact --yes");
    home.succeed("produce dead --partition 0 -k key --file input");
    home.succeed("produce dead --partition 1 --file input");

    let resend = "consume dead --resend-to latest --yes";
    home.fail(
        &format!("{resend} --keep-partition"),
        2,
        "latest has no partition 1",
    );
    home.fail(&format!("{resend} --checks warn"), 1, "--records 1:0\n");
    node.stop().unwrap();
}

#[test]
fn a_batch_whose_response_is_lost_is_written_once() {
    let home = Home::new();
    let produce_requests = Arc::new(AtomicUsize::new(0));
    let counter = produce_requests.clone();
    let mut cluster = start_behind_proxy(&home, move || {
        counter.fetch_add(1, Ordering::SeqCst) % 2 == 1
    });
    home.succeed("topic create numbers -p 1 -r 1 --yes");
    home.succeed("topic create copies -p 1 -r 1 --config max.message.bytes=100000 --yes");

    let numbers: Vec<String> = (0..2500).map(|number| number.to_string()).collect();
    fs::write(home.path("numbers"), numbers.join("\n")).unwrap();
    home.succeed("produce numbers -z lz4 --file numbers");
    home.succeed("consume numbers --resend-to copies --yes");

    assert!(produce_requests.load(Ordering::SeqCst) >= 10);
    assert_records_eq!(read_with_kcat(cluster.node(1), "numbers", "%s"), numbers);
    assert_records_eq!(read_with_kcat(cluster.node(1), "copies", "%s"), numbers);
    cluster.stop().unwrap();
}

#[test]
fn an_interrupted_resend_continues_without_a_duplicate() {
    let home = Home::new();
    let (mut cluster, resent) = disturb_resend(&home, 130, |child| {
        kill_process(Pid::from_child(child), Signal::INT).unwrap();
        let mut notes = BufReader::new(child.stderr.as_mut().unwrap()).lines();
        assert!(notes.any(|note| note.unwrap().contains("stopping after")));
    });
    assert_eq!(resent["remaining"], "1:0", "{resent}");
    assert_eq!(resent["may_repeat"], false, "{resent}");

    home.succeed("consume dead --records 1:0 --resend-to orders --yes");
    assert_records_eq!(
        read_with_kcat(cluster.node(1), "orders", "%h"),
        [
            "chronik.resent-from=dead/0@0",
            "chronik.resent-from=dead/1@0"
        ]
    );
    cluster.stop().unwrap();
}

#[test]
fn a_resend_stops_if_either_topic_is_recreated() {
    for topic in ["dead", "orders"] {
        let home = Home::new();
        let (mut cluster, resent) = disturb_resend(&home, 1, |_| {
            home.succeed(&format!("topic delete {topic} --checks warn --yes"));
            home.succeed(&format!("topic create {topic} -p 2 -r 1 --yes"));
            home.succeed(&format!("produce {topic} --partition 1 --file input"));
        });
        assert!(
            resent["error"].to_string().contains("has been recreated"),
            "{resent}"
        );
        assert_eq!(resent["remaining"], Value::Null, "{resent}");
        cluster.stop().unwrap();
    }
}

/// Resends two partitions with a record each, and calls `disturb` while the response for the first is held back.
fn disturb_resend(
    home: &Home,
    exit_code: i32,
    disturb: impl FnOnce(&mut Child),
) -> (Cluster, Value) {
    let (hold, held) = mpsc::sync_channel(1);
    let produce_requests = AtomicUsize::new(0);
    let cluster = start_behind_proxy(home, move || {
        if produce_requests.fetch_add(1, Ordering::SeqCst) == 2 {
            let (release, released) = mpsc::sync_channel::<()>(1);
            hold.send(release).unwrap();
            _ = released.recv();
        }
        true
    });
    home.succeed("topic create dead -p 2 -r 1 --yes");
    home.succeed("topic create orders -p 1 -r 1 --yes");
    home.succeed("produce dead --partition 0 --file input");
    home.succeed("produce dead --partition 1 --file input");

    let mut resend = home.command("consume dead --resend-to orders --yes -o json");
    let mut child = resend
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let release = held.recv_timeout(RUN_BOUND).unwrap();
    disturb(&mut child);
    drop(release);

    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    (cluster, json["data"].clone())
}

fn use_node(home: &Home, node: &Node) {
    home.succeed(&format!("context add test -b {}", node.bootstrap()));
    home.succeed("context use test");
}

fn read_with_kcat(node: &Node, topic: &str, format: &str) -> Vec<String> {
    let printed = kcat(
        node,
        &["-C", "-q", "-e", "-t", topic, "-f", &format!("{format}\n")],
    );
    printed.lines().map(str::to_owned).collect()
}

/// Starts a node behind a proxy, which asks `delivers` about each produce response that the node has sent. If that returns
/// false, the proxy closes the connection instead.
fn start_behind_proxy(home: &Home, delivers: impl Fn() -> bool + Send + Sync + 'static) -> Cluster {
    let listeners = Listeners::free().unwrap();
    let broker = listeners.kafka;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap();
    let delivers = Arc::new(delivers);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let delivers = delivers.clone();
            thread::spawn(move || relay(client, broker, &*delivers));
        }
    });

    let mut cluster = tolerant_options(&home.dir)
        .cluster_at(&[listeners])
        .unwrap();
    cluster
        .node_mut(1)
        .set("kafka.advertised", &proxy.to_string());
    cluster.start().unwrap();
    use_node(home, cluster.node(1));
    cluster
}

fn relay(mut client: TcpStream, broker: SocketAddr, delivers: &dyn Fn() -> bool) -> io::Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    loop {
        let request = read_frame(&mut client)?;
        broker.write_all(&request)?;
        let response = read_frame(&mut broker)?;

        let is_produce = request[4..6] == [0, 0];
        if is_produce && !delivers() {
            return Ok(());
        }
        client.write_all(&response)?;
    }
}

/// Returns the frame with its length prefix.
fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;

    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    stream.read_exact(&mut frame[4..])?;
    Ok(frame)
}
