//! Storage failures: a node that cannot write stops and logs why; a full disk rejects writes and nothing else.

use std::fs;
use std::process::Command;
use std::time::Duration;

use chronik_local::{ChronikOptions, wait};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::disks::small_disk;
use crate::support::kcat::load_into;
use crate::support::{Broker, drive, python, test_dir};

const TOPIC: &str = "kept";
const STOP_BOUND: Duration = Duration::from_secs(20);
/// Short timeout for a client that is expected to be rejected; others use kcat's default.
const REJECTION_MS: u32 = 5_000;
const DEFAULT_MS: u32 = 300_000;

/// The shards are waiting for the log then, and handle no events.
#[test]
fn a_failed_write_during_the_shutdown_is_reported() {
    let mut broker = Broker::start();
    load(&broker, 10).expect("a healthy node accepts records");
    let temporary = broker.data_dir().join("wal/checkpoint.tmp");
    let blocked = wait::until("no checkpoint to be in progress", STOP_BOUND, || {
        fs::create_dir(&temporary).ok()
    });
    blocked.expect("the name is free between checkpoints");
    broker.stop().expect_err("the last checkpoint has failed");

    let log = fs::read_to_string(broker.log()).expect("the node's log");
    assert!(log.contains("the log could not be written"), "{log}");
    fs::remove_dir(temporary).expect("an empty directory");
    broker.kill_and_restart();
    assert_records_eq!(count(&broker), 10);
    broker.stop().expect("a graceful shutdown");
}

#[test]
fn a_failed_write_stops_the_node_with_a_clear_last_line() {
    let mut broker = Broker::start();
    let before = load(&broker, 3_000).expect("a healthy node accepts records");

    // Beyond this size every write to the log fails; the node's own log file stays below.
    let limit = Rlimit {
        current: Some(1 << 20),
        maximum: None,
    };
    let pid = broker
        .pid()
        .and_then(|pid| Pid::from_raw(pid as i32))
        .expect("a running node");
    prlimit(Some(pid), Resource::Fsize, limit).expect("a limit for a child");
    load_within(&broker, TOPIC, 100, REJECTION_MS)
        .expect_err("nothing is acknowledged that could not be written");

    let stopped = wait::until("the node to stop", STOP_BOUND, || {
        (!broker.is_running()).then_some(())
    });
    stopped.expect("a node that cannot write stops");

    let log = fs::read_to_string(broker.log()).expect("the node's log");
    let last = log.lines().last().expect("a last line");
    assert!(last.contains("the log could not be written"), "{last}");
    assert!(
        last.contains("/wal/") && last.contains("errno 27"),
        "{last}"
    );

    broker.kill_and_restart();
    assert_records!(count(&broker) >= before, "acknowledged records are there");
    broker.stop().expect("a graceful shutdown");
}

#[test]
#[ignore = "full: slow"]
fn a_full_disk_rejects_writes_serves_reads_and_recovers() {
    let dir = test_dir();
    let small = small_disk(&dir.path().join("data"));
    let options = ChronikOptions::new(small, dir.path())
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1");
    let mut broker = Broker::of(options.start().expect("a node on a small disk"), dir);
    let before = load(&broker, 3_000).expect("the disk has space");
    load_within(&broker, "filler", 100_000, REJECTION_MS).expect_err("the disk is full");
    assert!(broker.is_running(), "a full disk does not stop the node");
    assert_records_eq!(count(&broker), before, "reads go on");

    let mut delete = python("delete_topic.py");
    drive(
        "delete the filler",
        delete.args([&broker.bootstrap(), "filler"]),
    );
    wait::until(
        "the node to accept records again",
        Duration::from_secs(60),
        || load_within(&broker, TOPIC, 10, REJECTION_MS).ok(),
    )
    .expect("space that is freed is used");
    broker.stop().expect("a graceful shutdown");
}

fn load(broker: &Broker, records: usize) -> Result<usize, String> {
    load_within(broker, TOPIC, records, DEFAULT_MS)
}

fn load_within(
    broker: &Broker,
    topic: &str,
    records: usize,
    timeout_ms: u32,
) -> Result<usize, String> {
    load_into(
        &broker.bootstrap(),
        broker.dir(),
        topic,
        records,
        timeout_ms,
    )
}

fn count(broker: &Broker) -> usize {
    let mut kcat = Command::new("kcat");
    let output = drive(
        "kcat",
        kcat.args([
            "-b",
            &broker.bootstrap(),
            "-C",
            "-t",
            TOPIC,
            "-e",
            "-q",
            "-f",
            "%o\n",
        ]),
    );
    output.lines().count()
}
