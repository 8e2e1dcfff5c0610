//! The bytes of deleted records leave the data directory, as `grep` sees it, and the live records stay.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use chronik_local::{ChronikOptions, Node, probe, wait};
use chronik_records::BatchBuilder;
use serde_json::{Value, json};

use crate::support::batches::now_ms;
use crate::support::cluster::finish;
use crate::support::cold_files::{SEGMENT_BYTES, await_leaders, with_window};
use crate::support::ctl::run_json;
use crate::support::kcat::{kcat_consume, kcat_produce};
use crate::support::partitions::{delete_records, fetch_records};
use crate::support::topics::{create_topic, delete_topic};
use crate::support::wire::Wire;
use crate::support::{Broker, chaos_server, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(90);
const WINDOW_BYTES: u64 = 128 * SEGMENT_BYTES;
const SHORTEST_DEADLINE: &str = "5s";
/// Only the records that a test deletes have this text.
const MARKER: &str = "MUST-BE-ERASED";
const LIVE: &str = "must-stay";

#[test]
fn a_deleted_topic_and_trimmed_records_leave_the_files_of_an_idle_node() {
    let mut broker = start_broker();
    let mut wire = Wire::connect(&broker);
    for topic in ["kept", "trimmed", "doomed"] {
        create_topic(&mut wire, topic, &[]);
    }

    // The doomed topic has segments of its own, which become spares, and shares the last one.
    produce(&broker, "doomed", &lines(MARKER, 0..20_000));
    produce(&broker, "kept", &lines(LIVE, 0..200));
    produce(
        &broker,
        "trimmed",
        &(lines(MARKER, 0..77) + &lines(LIVE, 77..200)),
    );
    delete_topic(&broker, "doomed");
    delete_records(&broker, "trimmed", 77);
    wait::until("the age of the deletion", BOUND, || {
        has_pending_deletion(&broker).then_some(())
    })
    .unwrap();
    assert!(has_marker(broker.data_dir()));

    // The next process has to know of the deletions.
    restart_with(&mut broker, &[("wal.erase_within", SHORTEST_DEADLINE)]);
    await_erasure(&broker);
    broker.kill_and_restart();
    assert!(!has_marker(broker.data_dir()));
    assert_has_lines(&broker, "kept", &lines(LIVE, 0..200));
    assert_has_lines(&broker, "trimmed", &lines(LIVE, 77..200));

    let set_aside = broker.data_dir().join("rolled-back-1");
    fs::create_dir(&set_aside).unwrap();
    let status = storage_status(&broker);
    assert_eq!(status[0]["set_aside_directories"], json!([set_aside]));
    broker.finish();
}

#[test]
#[ignore = "full: three nodes under load"]
fn a_deleted_topic_and_trimmed_records_leave_the_files_of_busy_replicas() {
    const ALL: [usize; 3] = [1, 2, 3];
    let dir = test_dir();
    let options = with_window(tolerant_options(&dir), WINDOW_BYTES)
        .with("wal.erase_within", SHORTEST_DEADLINE);
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    for topic in ["kept", "trimmed", "doomed"] {
        let created = probe::create_topic(cluster.node(1).kafka_address(), topic, 1, 3);
        assert_eq!(created.unwrap(), 0);
        cluster.await_preferred_leaders(&ALL, topic).unwrap();
    }
    let leader = cluster.node(cluster.await_leader(1, "trimmed", 0, &ALL).unwrap());

    produce(leader, "doomed", &lines(MARKER, 0..20_000));
    produce(
        leader,
        "trimmed",
        &(lines(MARKER, 0..77) + &lines(LIVE, 77..200)),
    );
    let written = while_producing(&cluster.bootstrap(), "kept", || {
        delete_topic(leader, "doomed");
        delete_records(leader, "trimmed", 77);
        for id in ALL {
            await_erasure(cluster.node(id));
        }
    });

    assert_has_lines(leader, "kept", &lines(LIVE, 0..written));
    assert_has_lines(leader, "trimmed", &lines(LIVE, 77..200));
    finish(cluster, &[]);
    assert!(!has_marker(dir.path()));
}

#[test]
fn expired_and_compacted_records_are_erased_only_on_request() {
    let mut broker = start_broker();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "expiring", &[("retention.ms", "1")]);
    let compacted = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "100"),
    ];
    create_topic(&mut wire, "compacted", &compacted);

    produce(&broker, "expiring", &lines(MARKER, 0..200));
    produce(&broker, "compacted", &lines(MARKER, 0..200));
    produce(&broker, "compacted", &lines(LIVE, 0..200));
    wait::until("retention and compaction", BOUND, || {
        let has_expired = fetch_records(&mut wire, "expiring", 0, 0).is_none();
        let is_compacted = kcat_consume(&broker.bootstrap(), "compacted") == lines(LIVE, 0..200);
        (has_expired && is_compacted).then_some(())
    })
    .unwrap();
    assert!(!has_pending_deletion(&broker));

    let settings = [
        ("wal.erase_within", SHORTEST_DEADLINE),
        ("wal.erase_expired", "true"),
    ];
    restart_with(&mut broker, &settings);
    await_erasure(&broker);
    assert_has_lines(&broker, "compacted", &lines(LIVE, 0..200));
    broker.finish();
}

#[test]
fn a_trim_of_records_that_have_expired_starts_their_deadline() {
    let mut broker = start_broker();
    let mut wire = Wire::connect(&broker);
    create_topic(&mut wire, "expiring", &[("retention.ms", "1")]);
    produce(&broker, "expiring", &lines(MARKER, 0..1));
    wait::until("retention", BOUND, || {
        let has_expired = fetch_records(&mut wire, "expiring", 0, 0).is_none();
        has_expired.then_some(())
    })
    .unwrap();
    assert!(!has_pending_deletion(&broker));

    delete_records(&broker, "expiring", 1);
    wait::until("the age of the deletion", BOUND, || {
        has_pending_deletion(&broker).then_some(())
    })
    .unwrap();

    restart_with(&mut broker, &[("wal.erase_within", SHORTEST_DEADLINE)]);
    await_erasure(&broker);
    broker.finish();
}

#[test]
#[ignore = "full: needs the server with fail points"]
fn a_kill_at_each_stage_of_an_erasure_loses_neither_a_live_record_nor_the_deadline() {
    const STAGES: [&str; 7] = [
        "written",
        "synced",
        "accepted",
        "checkpointed",
        "recycled",
        "replacement-written",
        "replacement-synced",
    ];

    for stage in STAGES {
        let dir = test_dir();
        let stage_file = dir.path().join("stage");
        let options = with_window(
            ChronikOptions::new(chaos_server(), dir.path()),
            WINDOW_BYTES,
        );
        let mut broker = Broker::of(options.start().unwrap(), dir);
        create_topic(&mut Wire::connect(&broker), "trimmed", &[]);

        // One batch has a deleted and a live record, so that its cold file has to be replaced.
        let timestamp_ms = now_ms().cast_signed();
        let mut batch = BatchBuilder::default();
        for (key, value) in [("0", MARKER), ("1", LIVE)] {
            batch.push(
                timestamp_ms,
                Some(key.as_bytes()),
                Some(value.as_bytes()),
                &[],
            );
        }
        let placed = Wire::connect(&broker).produce("trimmed", 0, batch.build().into(), -1);
        assert_eq!(placed.error_code, 0);
        delete_records(&broker, "trimmed", 1);
        broker.stop().unwrap();

        fs::write(&stage_file, stage).unwrap();
        let fail_point = [("CHRONIK_CHAOS_STAGE_FILE", stage_file.to_str().unwrap())];
        broker.set_program(chaos_server(), &fail_point);
        broker.set("wal.erase_within", SHORTEST_DEADLINE);
        broker.spawn().unwrap();
        let reached = stage_file.with_extension("reached");
        wait::until("the stage", BOUND, || reached.exists().then_some(())).unwrap();

        broker.kill_and_restart();
        await_erasure(&broker);
        assert_has_lines(&broker, "trimmed", &format!("1:{LIVE}\n"));
        broker.finish();
    }
}

fn start_broker() -> Broker {
    let dir = test_dir();
    let options = with_window(tolerant_options(&dir), WINDOW_BYTES)
        .with("retention.check_interval", "200ms")
        .with("compaction.check_interval", "200ms");
    Broker::of(options.start().unwrap(), dir)
}

fn restart_with(broker: &mut Broker, settings: &[(&str, &str)]) {
    broker.stop().unwrap();
    for (key, value) in settings {
        broker.set(key, value);
    }
    broker.start().unwrap();
}

/// Records of about 1 KiB in the format of kcat, with their numbers as keys.
fn lines(text: &str, numbers: Range<usize>) -> String {
    let value = text.repeat(1000 / text.len());
    numbers
        .map(|number| format!("{number}:{value}\n"))
        .collect()
}

fn produce(node: &Node, topic: &str, lines: &str) {
    kcat_produce(&node.bootstrap(), topic, "none", lines);
}

/// Produces live records for as long as `work` runs, and returns how many.
fn while_producing(bootstrap: &str, topic: &str, work: impl FnOnce()) -> usize {
    const RECORDS: usize = 200;

    /// Also stops the producer if `work` panics.
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let producer = scope.spawn(|| {
            let mut written = 0;
            while !should_stop.load(Ordering::Relaxed) {
                kcat_produce(
                    bootstrap,
                    topic,
                    "none",
                    &lines(LIVE, written..written + RECORDS),
                );
                written += RECORDS;
            }
            written
        });

        let stop = StopOnDrop(&should_stop);
        work();
        drop(stop);
        producer.join().unwrap()
    })
}

fn assert_has_lines(node: &Node, topic: &str, expected: &str) {
    await_leaders(node);
    let found = kcat_consume(&node.bootstrap(), topic);
    assert_records!(
        found == expected,
        "{topic} has {} records, which are not the {} expected",
        found.lines().count(),
        expected.lines().count()
    );
}

fn storage_status(node: &Node) -> Vec<Value> {
    let status = run_json(node, &["storage", "status"]).data();
    status["nodes"].as_array().unwrap().clone()
}

/// Whether any node of the cluster reports a deletion that is not erased.
fn has_pending_deletion(node: &Node) -> bool {
    let nodes = storage_status(node);
    nodes
        .iter()
        .any(|node| node["oldest_deletion_age_ms"].is_u64())
}

/// A node reports no deletion both before it has learned of one and after it has erased it. The files tell which.
fn await_erasure(node: &Node) {
    wait::until("the erasure", BOUND, || {
        (!has_pending_deletion(node) && !has_marker(node.data_dir())).then_some(())
    })
    .unwrap();
}

fn has_marker(directory: &Path) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--files-with-matches", "--no-messages"]);
    grep.args(["--fixed-strings", MARKER]).arg(directory);
    !grep.env("LC_ALL", "C").output().unwrap().stdout.is_empty()
}
