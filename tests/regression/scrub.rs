//! The scrubber finds damage that no consumer has read, and keeps its place across restarts.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use chronik_local::{ChronikOptions, Node, wait};
use serde_json::Value;

use crate::support::{TestDir, counter, ctl, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(60);
const VICTIM: &str = "record 4 ";

#[test]
fn a_requested_scrub_finds_unread_damage_and_it_is_repaired() {
    let dir = test_dir();
    let mut cluster = small_segments(&dir).cluster(3).unwrap();
    cluster.start().unwrap();
    write_records(cluster.node(1), &dir, 3);
    stop_and_damage(cluster.node_mut(2));
    cluster.node_mut(2).start().unwrap();
    let asked = cluster.node(1);
    let damaged = cluster.node(2);
    run(asked, &dir, "wait healthy --within 1m", 0);
    assert_eq!(counter(damaged, "chronik_wal_damage_found_total"), 0);

    let scrub = |arguments: &str| -> Vec<u64> {
        let line = format!("storage scrub --within 2m --yes {arguments}");
        let status = run(asked, &dir, &line, 0);
        let nodes = status["nodes"].as_array().unwrap().iter();
        let found = nodes.map(|node| node["scrub"]["requested"]["damaged_files"].as_u64());
        found.map(Option::unwrap).collect()
    };
    assert_eq!(scrub(""), [0, 1, 0]);
    assert!(counter(damaged, "chronik_repair_fetched_bytes_total") > 0);
    assert_eq!(scrub("--node 2 --topic stored"), [0]);
    let status = run(asked, &dir, "storage status --node 2", 0);
    assert!(
        status["nodes"][0]["cold_bytes"].as_u64() > Some(0),
        "{status}"
    );
    run(asked, &dir, "wait healthy --within 1m", 0);
    cluster.stop().unwrap();
}

#[test]
fn a_restart_keeps_the_position_and_the_known_damage() {
    let dir = test_dir();
    let mut node = small_segments(&dir).start().unwrap();
    write_records(&node, &dir, 1);
    stop_and_damage(&mut node);
    // A scheduled pass begins, reads the first segment, and pauses for a day or more.
    fs::remove_file(node.data_dir().join("scrub.json")).unwrap();
    let await_loss = |node: &Node| {
        let found = wait::until("lost records and a pass under way", BOUND, || {
            let mut status = run_unchecked(node, &dir, "storage status").1;
            let storage = status["nodes"][0].take();
            let has_advanced = storage["scrub"]["scheduled"]["done_bytes"].as_u64() > Some(0);
            (has_advanced && storage["damage"][0]["range"]["state"] == "lost").then_some(storage)
        });
        found.unwrap()
    };
    node.start().unwrap();
    let before = await_loss(&node);
    assert_eq!(before["damage"][0]["group"], "stored/0");
    assert_eq!(before["scrub"]["scheduled"]["state"], "running");

    node.stop().unwrap();
    node.start().unwrap();
    let after = await_loss(&node);
    for field in ["state", "started_at_ms", "done_bytes", "damaged_files"] {
        let [before, after] = [&before, &after].map(|node| &node["scrub"]["scheduled"][field]);
        assert_eq!(before, after, "{field}");
    }
    wait::until("the scrubber to verify the damaged file", BOUND, || {
        (counter(&node, "chronik_scrub_damaged_files_total") == 1).then_some(())
    })
    .unwrap();
    run(&node, &dir, "storage status", 10);
    let cancelled = run(&node, &dir, "storage scrub --cancel --yes", 0);
    assert_eq!(
        cancelled["nodes"][0]["scrub"]["scheduled"]["state"],
        "cancelled"
    );
    node.stop().unwrap();
}

fn small_segments(dir: &TestDir) -> ChronikOptions {
    tolerant_options(dir).with("wal.segment_size", "8MiB")
}

/// Fills more than two segments.
fn write_records(node: &Node, dir: &TestDir, replicas: u32) {
    let create = format!("topic create stored --partitions 1 --replicas {replicas} --yes");
    run(node, dir, &create, 0);
    let filler = "x".repeat(100_000);
    let lines: Vec<String> = (0..200).map(|n| format!("record {n} {filler}")).collect();
    let file = dir.path().join("records");
    fs::write(&file, lines.join("\n")).unwrap();

    run(
        node,
        dir,
        &format!("produce stored --file {}", file.display()),
        0,
    );
}

fn stop_and_damage(node: &mut Node) {
    let second_index = node.data_dir().join("wal/0000000002.idx");
    wait::until("two sealed segments", BOUND, || {
        second_index.exists().then_some(())
    })
    .unwrap();
    node.stop().unwrap();

    let path = node.data_dir().join("wal/0000000001.seg");
    let bytes = fs::read(&path).unwrap();
    let position = bytes
        .windows(VICTIM.len())
        .position(|window| window == VICTIM.as_bytes());
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"R", position.expect("the record") as u64)
        .unwrap();
}

/// Returns the `data` of a command, which must end with this exit code.
fn run(node: &Node, dir: &TestDir, line: &str, code: i32) -> Value {
    let (ended, data) = run_unchecked(node, dir, line);
    assert_eq!(ended.code, code, "{line}: {ended:?}");
    data
}

fn run_unchecked(node: &Node, dir: &TestDir, line: &str) -> (ctl::Ended, Value) {
    let admin = node.admin_address().unwrap().to_string();
    let mut command = ctl::command(dir);
    command.args([
        "--admin",
        &admin,
        "--server",
        &node.bootstrap(),
        "-o",
        "json",
    ]);

    let ended = ctl::run(command.args(line.split_whitespace()), dir);
    let output: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
    (ended, output["data"].clone())
}
