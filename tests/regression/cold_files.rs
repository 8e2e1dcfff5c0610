//! Records that outlive the WAL's window move to cold files, where clients, followers and retention still reach them.

mod scale;

use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use chronik_client::topic_name;
use chronik_local::foreign::run;
use chronik_local::{ChronikOptions, Node, probe, wait};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteTopicsRequest};

use crate::cluster::try_append;
use crate::ctl;
use crate::pipelining::{batch, seal};
use crate::reassignment::{await_settled, finish, reassign_of};
use crate::support::{Broker, TestDir, counter, test_dir, tolerant_options};
use crate::wire::Wire;

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;
const SEGMENT_BYTES: u64 = 8 * MIB;
const WINDOW_BYTES: u64 = 2 * SEGMENT_BYTES;
const RECORD_BYTES: u64 = 128 << 10;
/// Of each topic: 20 MiB, so that some are in cold files and some in the WAL.
pub(crate) const RECORDS: u64 = 160;

#[test]
fn records_in_cold_files_are_read_searched_and_deleted() {
    let dir = test_dir();
    let options = small_window(&dir).with("retention.check_interval", "200ms");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    let topics = ["orders", "expiring", "doomed"];
    let first_ms = now_ms();
    for topic in topics {
        create_topic(&broker, topic, 1);
    }
    write_numbered(&broker, &topics, first_ms);
    await_window(&broker, 3 * RECORDS * RECORD_BYTES);
    broker.kill_and_restart();
    for topic in topics {
        assert_has_numbers(&broker, topic, 0..RECORDS);
    }
    assert!(counter(&broker, "chronik_wal_served_bytes_total") > RECORDS * RECORD_BYTES);
    let found = kcat(
        &broker,
        &["-Q", "-t", &format!("orders:0:{}", first_ms + 17)],
    );
    assert_eq!(found.trim(), "orders [0] offset 17");
    delete_records(&broker, "orders", 21);
    assert_has_numbers(&broker, "orders", 21..RECORDS);

    // From here on the node is idle.
    let cold = broker.data_dir().join("cold");
    let await_topics = |count: u64| {
        let most = count * RECORDS * RECORD_BYTES + MIB;
        wait::until("cold files to be deleted", BOUND, || {
            (allocated_bytes(&cold) < most).then_some(())
        })
        .unwrap();
    };
    assert!(allocated_bytes(&cold) > RECORDS * RECORD_BYTES + MIB);
    let retention = [
        "config",
        "set",
        "--topic=expiring",
        "retention.ms=1",
        "--yes",
    ];
    run_ctl(&broker, &retention);
    delete_topic(&broker, "doomed");
    await_topics(1);
    broker.kill_and_restart();
    assert_has_numbers(&broker, "orders", 21..RECORDS);
    assert_has_numbers(&broker, "expiring", 0..0);
    delete_topic(&broker, "orders");
    await_topics(0);
    broker.finish();
}

#[test]
fn a_new_replica_catches_up_from_cold_files() {
    let dir = test_dir();
    let options = small_window(&dir).with("wal.keep_bytes", "8MiB");
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();
    create_topic(cluster.node(1), "orders", 1);
    let old = cluster.await_leader(1, "orders", 0, &[1, 2, 3]).unwrap();
    cluster.await_leader(old, "orders", 0, &[old]).unwrap();
    write_numbered(cluster.node(old), &["orders"], now_ms());
    wait::until("cold files", BOUND, || {
        (counter(cluster.node(old), "chronik_cold_size_bytes") > MIB).then_some(())
    })
    .unwrap();
    // The restart empties the caches.
    cluster.node_mut(old).stop().unwrap();
    cluster.node_mut(old).start().unwrap();

    let new = old % 3 + 1;
    reassign_of(&cluster, "orders", old, &[0], &[new]);
    await_settled(&cluster, old);
    cluster.await_leader(new, "orders", 0, &[new]).unwrap();
    assert_has_numbers(cluster.node(new), "orders", 0..RECORDS);
    let cold = cluster.node(old).data_dir().join("cold");
    wait::until("the old replica's files to be deleted", BOUND, || {
        (allocated_bytes(&cold) < MIB).then_some(())
    })
    .unwrap();
    finish(cluster, &[]);
}

pub(crate) fn small_window(dir: &TestDir) -> ChronikOptions {
    with_window(tolerant_options(dir), WINDOW_BYTES)
}

fn with_window(options: ChronikOptions, bytes: u64) -> ChronikOptions {
    options
        .with("wal.segment_size", &format!("{SEGMENT_BYTES}B"))
        .with("wal.keep_bytes", &format!("{bytes}B"))
        .with("wal.preallocated_segments", "1")
}

/// Creates a topic with one replica, and waits for its leaders.
pub(crate) fn create_topic(node: &Node, topic: &str, partitions: i32) {
    let created = probe::create_topic(node.kafka_address(), topic, partitions, 1);
    assert_eq!(created.unwrap(), 0);
    await_leaders(node);
}

fn await_leaders(node: &Node) {
    wait::until("leaders", BOUND, || {
        let metadata = probe::metadata(node.kafka_address(), None).ok()?;
        metadata.all_have_leaders().then_some(())
    })
    .unwrap();
}

pub(crate) fn delete_topic(node: &Node, topic: &str) {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(topic)])
        .with_timeout_ms(30_000);
    let response = Wire::connect_to(node.kafka_address()).call(4, &request);
    assert_eq!(response.responses[0].error_code, 0);
}

pub(crate) fn delete_records(node: &Node, topic: &str, offset: i64) {
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let response = Wire::connect_to(node.kafka_address()).call(1, &request);
    let result = &response.topics[0].partitions[0];
    assert_eq!((result.error_code, result.low_watermark), (0, offset));
}

/// Writes to the topics in turn. A record's value is its offset, and its timestamp that much after `first_ms`.
pub(crate) fn write_numbered(node: &Node, topics: &[&str], first_ms: u64) {
    const NOT_LEADER: i16 = 6;

    let mut wire = Wire::connect_to(node.kafka_address());
    for number in 0..RECORDS {
        let mut value = number.to_string().into_bytes();
        value.resize(RECORD_BYTES as usize, b' ');
        let batch = batch_at(&value, first_ms + number);
        for topic in topics {
            let error = wait::until("a leader that serves", BOUND, || {
                Some(try_append(&mut wire, topic, 0, batch.clone())).filter(|it| *it != NOT_LEADER)
            });
            assert_eq!(error.unwrap(), 0);
        }
    }
}

fn batch_at(value: &[u8], timestamp_ms: u64) -> Bytes {
    let mut batch = batch(value);
    batch[27..43].copy_from_slice(&timestamp_ms.to_be_bytes().repeat(2));
    seal(&mut batch);
    batch.into()
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// Waits until this process has written that many bytes, and the WAL is back within its window.
fn await_window(node: &Node, written_bytes: u64) {
    wait::until("a WAL within its window", BOUND, || {
        let is_current = counter(node, "chronik_wal_bytes_total") >= written_bytes
            && counter(node, "chronik_wal_window_bytes") > 0;
        (is_current && counter(node, "chronik_wal_backlog_bytes") == 0).then_some(())
    })
    .unwrap();
}

pub(crate) fn assert_has_numbers(node: &Node, topic: &str, numbers: Range<u64>) {
    assert_eq!(
        read_numbers(node, topic),
        Vec::from_iter(numbers),
        "{topic}"
    );
}

fn read_numbers(node: &Node, topic: &str) -> Vec<u64> {
    let consume = ["-C", "-e", "-q", "-t", topic, "-X", "check.crcs=true"];
    let values = kcat(
        node,
        &[&consume[..], &["-X", "fetch.wait.max.ms=10"]].concat(),
    );
    let numbers = values.lines().map(|value| value.trim().parse().unwrap());
    numbers.collect()
}

pub(crate) fn kcat(node: &Node, arguments: &[&str]) -> String {
    let mut kcat = Command::new("kcat");
    run("kcat", kcat.args(["-b", &node.bootstrap()]).args(arguments)).unwrap()
}

pub(crate) fn run_ctl(node: &Node, arguments: &[&str]) {
    let home = test_dir();
    let admin = node.admin_address().unwrap().to_string();
    let mut command = ctl::command(&home);
    command.args(["--admin", &admin, "--server", &node.bootstrap()]);
    let ended = ctl::run(command.args(arguments), &home);
    assert_eq!(ended.code, 0, "{ended:?}");
}

/// The disk space of everything below a directory, whose files may be deleted meanwhile.
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => found.blocks() * 512 + allocated_bytes(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}
