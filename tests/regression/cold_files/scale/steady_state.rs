//! Counts the I/O, the space and the memory of a node whose retention is much longer than its window.

use std::path::Path;

use chronik_local::{ChronikOptions, Node};

use super::{
    Figures, MIB, Topic, await_idle_mover, count_full_disk, count_read_bytes, count_space,
    count_written_bytes, server_program,
};
use crate::support::cold_files::{await_leaders, with_window};
use crate::support::ctl::run_ctl;
use crate::support::kcat::kcat;
use crate::support::topics::delete_topic;
use crate::support::wire::Wire;
use crate::support::{Broker, counter, test_dir};

const WINDOW_BYTES: u64 = 32 * MIB;
const BATCH_BYTES: usize = 15 << 10;
const MOVED: &str = "chronik_cold_moved_bytes_total";

#[test]
#[ignore = "full: writes 2 GiB"]
fn a_record_is_written_once_however_long_it_is_kept() {
    let program = server_program();
    let mut figures = Figures::default();
    count_one_retention(&program, &mut figures);
    count_three_retentions(&program, &mut figures);
    count_replays(&program, &mut figures);
    count_index(&program, &mut figures);
    assert!(figures.exceeded.is_empty(), "{:?}", figures.exceeded);
}

#[test]
#[ignore = "full: fills two disks of 256 MiB"]
fn a_disk_that_is_full_of_shared_segments_returns_to_the_bound_on_waste() {
    let program = server_program();
    let mut figures = Figures::default();
    println!("a deletion on a full disk:");
    count_full_disk(&program, 256 * MIB, 20, &mut figures, |node| {
        delete_topic(node, "doomed");
    });
    println!("local retention of a tiered topic on a full disk:");
    count_full_disk(&program, 256 * MIB, 20, &mut figures, |node| {
        let tiered = ["remote.storage.enable=true", "local.retention.bytes=1"];
        configure(node, "doomed", &tiered);
    });
    assert!(figures.exceeded.is_empty(), "{:?}", figures.exceeded);
}

/// Its frames are below 256 KiB, so a segment that is not reused is written with zeros first.
fn count_one_retention(program: &Path, figures: &mut Figures) {
    let broker = start_broker(program, "512MiB");
    let mut topics = [create_retained(&broker, "orders", 12, 4 * WINDOW_BYTES)];
    write_bytes(&broker, &mut topics, 8 * WINDOW_BYTES);

    let written_before = count_written_bytes(&broker);
    let mut stored = 0;
    let read = count_read_bytes(&broker, || {
        stored = write_bytes(&broker, &mut topics, 16 * WINDOW_BYTES);
        await_idle_mover(&broker);
    });
    let written = count_written_bytes(&broker) - written_before;

    figures.check_ratio("bytes written per byte stored", written, stored, 1.2);
    figures.check_ratio("bytes read per byte stored", read, stored, 0.1);
    count_space(
        &broker,
        4 * WINDOW_BYTES,
        WINDOW_BYTES,
        "with one retention",
        figures,
    );
    broker.finish();
}

/// Retentions of 1, 3 and 7 units of time, for 40, 40 and 20 % of the bytes.
fn count_three_retentions(program: &Path, figures: &mut Figures) {
    const UNIT_BYTES: u64 = 80 * MIB;
    const FIFTH: u64 = UNIT_BYTES / 5;
    let broker = start_broker(program, "512MiB");
    let mut topics = [
        create_retained(&broker, "short", 8, 2 * FIFTH),
        create_retained(&broker, "medium", 8, 6 * FIFTH),
        create_retained(&broker, "long", 4, 7 * FIFTH),
    ];
    write_bytes(&broker, &mut topics, 8 * UNIT_BYTES);
    await_idle_mover(&broker);

    let moved_before = counter(&broker, MOVED);
    let stored = write_bytes(&broker, &mut topics, 5 * UNIT_BYTES);
    count_space(
        &broker,
        15 * FIFTH,
        WINDOW_BYTES,
        "with three retentions",
        figures,
    );
    let moved = counter(&broker, MOVED) - moved_before;
    figures.check_ratio("bytes moved per byte stored", moved, stored, 0.7);

    delete_topic(&broker, "medium");
    count_space(
        &broker,
        9 * FIFTH,
        WINDOW_BYTES,
        "after deleting 40 %",
        figures,
    );
    broker.finish();
}

/// With three replicas, a node serves a third of what it holds. No record is read twice, so no cache helps.
fn count_replays(program: &Path, figures: &mut Figures) {
    let mut broker = start_broker(program, "512MiB");
    let mut topics = [("single", 2), ("third", 8), ("most", 14)]
        .map(|(name, partitions)| Topic::create(&broker, name, partitions, BATCH_BYTES));
    write_bytes(&broker, &mut topics, 4 * WINDOW_BYTES);
    broker.stop().unwrap();
    broker.start().unwrap();
    await_leaders(&broker);
    await_idle_mover(&broker);
    assert!(counter(&broker, "chronik_cold_size_bytes") < MIB);

    let mut served = 0;
    let read = count_read_bytes(&broker, || {
        served = topics[0].replay(&mut Wire::connect(&broker), 1);
    });
    figures.check_ratio(
        "bytes read per byte served of one partition",
        read,
        served,
        1.5,
    );

    for topic in &topics[1..] {
        let read = count_read_bytes(&broker, || {
            let dots = kcat(&broker, &["-C", "-e", "-q", "-t", topic.name, "-f", "."]);
            assert_records_eq!(dots.trim().len() as u64, topic.batches.iter().sum::<u64>());
        });
        let name = format!("bytes read per byte served of the topic `{}`", topic.name);
        figures.check_ratio(&name, read, topic.stored_bytes(), 1.5);
    }
    broker.finish();
}

/// Without moves, the index would reach twice its budget.
fn count_index(program: &Path, figures: &mut Figures) {
    let broker = start_broker(program, "128KiB");
    let mut topics = [Topic::create(&broker, "wide", 50, BATCH_BYTES)];
    let mut peak = 0;
    for _ in 0..18 {
        write_bytes(&broker, &mut topics, 16 * MIB);
        await_idle_mover(&broker);
        peak = peak.max(counter(&broker, "chronik_wal_index_bytes"));
    }

    figures.check_ratio("memory of the index, in budgets", peak, 128 << 10, 1.0);
    assert!(counter(&broker, "chronik_wal_moved_bytes_total{rule=\"memory\"}") > 0);
    topics[0].replay(&mut Wire::connect(&broker), 0);
    broker.finish();
}

fn start_broker(program: &Path, index_bytes: &str) -> Broker {
    let dir = test_dir();
    let options = with_window(ChronikOptions::new(program, dir.path()), WINDOW_BYTES)
        .with("wal.preallocated_segments", "2")
        .with("wal.index_bytes", index_bytes)
        .with("retention.check_interval", "200ms");
    Broker::of(options.start().unwrap(), dir)
}

/// Retention is by size, so that the result does not depend on the speed of the machine.
fn create_retained(node: &Node, name: &'static str, partitions: usize, bytes: u64) -> Topic {
    let topic = Topic::create(node, name, partitions, BATCH_BYTES);
    let retention = format!("retention.bytes={}", bytes / partitions as u64);
    configure(node, name, &[&retention]);
    topic
}

fn configure(node: &Node, topic: &str, settings: &[&str]) {
    let command = [
        "config",
        "set",
        "--topic",
        topic,
        "--yes",
        "--accept-data-loss",
    ];
    run_ctl(node, &[&command[..], settings].concat());
}

/// Writes at least `bytes` to all partitions in turn, and returns how much it was.
fn write_bytes(node: &Node, topics: &mut [Topic], bytes: u64) -> u64 {
    let mut written = 0;
    while written < bytes {
        for topic in &mut *topics {
            assert!(topic.write_round(node));
            written += (topic.batches.len() * topic.batch.len()) as u64;
        }
    }
    written
}
