//! A node starts with a bad sector in any file, and never cuts away what it may have promised.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_client::requests;
use chronik_local::{ChronikOptions, Cluster, Node, wait};
use kafka_protocol::records::RecordBatchDecoder;

use crate::support::ctl::{self, Ended};
use crate::support::records::await_expected_records;
use crate::support::wire::Wire;
use crate::support::{TestDir, chaos_server, counter, drive, server, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(60);
const BLOCK: usize = 4096;
const CHECKPOINTS: [&str; 2] = ["wal/checkpoint", "wal/checkpoint-copy.part"];

#[test]
fn a_single_node_heals_its_files_and_keeps_a_log_that_it_cannot_replay() {
    let dir = test_dir();
    let mut node = options(&dir).start().unwrap();
    create_topic(&dir, &node, "orders", "1");
    produce(&node, 0..3);
    create_topic(&dir, &node, "filler", "1");
    let fill = "for line in $(seq 10); do printf '%0900000d\n' 0; done | kcat -b $0 -P -t filler";
    drive(
        "kcat",
        Command::new("sh").args(["-ec", fill, &node.bootstrap()]),
    );
    let data = node.data_dir().to_owned();
    let is_sealed = || data.join("wal/0000000001.idx").exists().then_some(());
    wait::until("a sealed segment", BOUND, is_sealed).unwrap();
    produce(&node, 3..6);
    node.stop().unwrap();
    for files in [
        ["meta.toml", CHECKPOINTS[0], "wal/0000000001.seg"],
        [CHECKPOINTS[1], "wal/0000000001.idx", "wal/0000000002.seg"],
    ] {
        files
            .iter()
            .for_each(|file| zero_block(&data.join(file), 0));
        assert_eq!(wal(&dir, "verify", &data).code, 1);
        node.start().unwrap();
        await_records(&node, 6);
        assert!(counter(&node, "chronik_wal_files_healed_total") >= 2);
        node.stop().unwrap();
        let verified = wal(&dir, "verify", &data);
        assert_eq!(verified.code, 0, "{verified:?}");
    }
    assert_eq!(node.unexpected_errors(&[]).unwrap(), [""; 0]);

    let checkpoint = read_checkpoint(&node);
    node.start().unwrap();
    produce(&node, 6..9);
    node.stop().unwrap();
    damage_after_checkpoint(&node, checkpoint, 6);
    assert_refuses(&mut node, "it knows no other member");
    let moved = wal(&dir, "set-aside", &data);
    assert_eq!(moved.code, 0, "{moved:?}");
    assert!(kept_directories(&data)[0].join("wal").is_dir());
    node.start().unwrap();
    node.stop().unwrap();
}

#[test]
fn a_member_repairs_a_covered_frame_and_rejoins_after_damage_to_a_newer_one() {
    let dir = test_dir();
    let mut cluster = start_cluster(&dir);
    cluster.node_mut(3).stop().unwrap();
    let data = cluster.node(3).data_dir().to_owned();
    // Its checkpoint at shutdown covers the frame.
    zero_record(&data, 1);
    cluster.node_mut(3).start().unwrap();
    await_records(cluster.node(3), 3);
    assert!(kept_directories(&data).is_empty());

    damage_node_3(&mut cluster);
    cluster.node_mut(3).spawn().unwrap();
    let has_moved = || kept_directories(&data).pop();
    let kept = wait::until("the data to be set aside", BOUND, has_moved).unwrap();
    assert!(kept.join("wal").is_dir());
    cluster.node_mut(3).await_ready().unwrap();
    await_records(cluster.node(3), 6);
    let identity = fs::read_to_string(data.join("meta.toml")).unwrap();
    assert!(identity.contains("incarnation = 2"), "{identity}");
    cluster.stop().unwrap();
}

#[test]
#[ignore = "full: the node asks its peers for 30 seconds"]
fn a_member_keeps_its_damaged_log_while_a_partition_depends_on_it() {
    let dir = test_dir();
    let mut cluster = start_cluster(&dir);
    create_topic(&dir, cluster.node(1), "single", "1");
    damage_node_3(&mut cluster);
    assert_refuses(cluster.node_mut(3), "partition single/");
}

/// The mutant starts where the tests above expect a refusal, and has lost acknowledged records.
#[test]
#[ignore = "full: needs the server with fault injection"]
fn the_mutant_that_truncates_a_damaged_tail_is_caught() {
    let dir = test_dir();
    let options = ChronikOptions::new(chaos_server(), dir.path()).with("wal.segment_size", "8MiB");
    let mut node = options.start().unwrap();
    create_topic(&dir, &node, "orders", "1");
    produce(&node, 0..3);

    let checkpoint = read_checkpoint(&node);
    produce(&node, 3..6);
    node.stop().unwrap();
    damage_after_checkpoint(&node, checkpoint, 3);
    assert_refuses(&mut node, "it knows no other member");
    node.set("chaos.mutant", "damaged-tail-truncated");
    node.start().unwrap();
    await_records(&node, 3);
    node.stop().unwrap();
}

fn options(dir: &TestDir) -> ChronikOptions {
    tolerant_options(dir).with("wal.segment_size", "8MiB")
}

/// Three nodes that all have the records 0 to 2.
fn start_cluster(dir: &TestDir) -> Cluster {
    let mut cluster = options(dir).cluster(3).unwrap();
    cluster.start().unwrap();
    create_topic(dir, cluster.node(1), "orders", "3");
    cluster
        .await_preferred_leaders(&[1, 2, 3], "orders")
        .unwrap();
    produce(cluster.node(1), 0..3);
    await_records(cluster.node(3), 3);
    cluster
}

/// Adds the records 3 to 5, and leaves node 3 stopped with a damaged frame after its checkpoint.
fn damage_node_3(cluster: &mut Cluster) {
    let checkpoint = read_checkpoint(cluster.node(3));
    produce(cluster.node(1), 3..6);
    await_records(cluster.node(3), 6);
    cluster.node_mut(3).stop().unwrap();
    damage_after_checkpoint(cluster.node(3), checkpoint, 3);
}

fn assert_refuses(node: &mut Node, reason: &str) {
    node.spawn().unwrap();
    let has_exited = || (!node.is_running()).then_some(());
    wait::until("the node to exit", BOUND, has_exited).unwrap();
    node.kill().unwrap();
    let log = fs::read_to_string(node.log()).unwrap();
    let command = format!("chronik-server wal set-aside {}", node.data_dir().display());
    for part in [".seg is damaged at byte", reason, &command] {
        assert!(log.lines().last().unwrap().contains(part), "{log}");
    }
    assert!(kept_directories(node.data_dir()).is_empty());
}

fn read_checkpoint(node: &Node) -> Option<Vec<u8>> {
    fs::read(node.data_dir().join(CHECKPOINTS[0])).ok()
}

/// Puts an older checkpoint back, as if the node had crashed before the next.
fn damage_after_checkpoint(node: &Node, checkpoint: Option<Vec<u8>>, record: usize) {
    for path in CHECKPOINTS.map(|name| node.data_dir().join(name)) {
        match &checkpoint {
            Some(bytes) => fs::write(path, bytes).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
    }
    zero_record(node.data_dir(), record);
}

/// Zeroes the block of the active segment that holds a record.
fn zero_record(data: &Path, record: usize) {
    let paths = fs::read_dir(data.join("wal"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|end| end == "seg"));
    let path = segments.max().unwrap();
    let text = value(record);
    let bytes = fs::read(&path).unwrap();
    let found = bytes
        .windows(text.len())
        .position(|window| window == text.as_bytes());
    zero_block(
        &path,
        found.expect("the record is in the active segment") / BLOCK,
    );
}

fn zero_block(path: &Path, block: usize) {
    let file = fs::File::options().write(true).open(path).unwrap();
    let len = BLOCK.min(usize::try_from(file.metadata().unwrap().len()).unwrap());
    file.write_all_at(&vec![0; len], (block * BLOCK) as u64)
        .unwrap();
}

fn kept_directories(data: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data).unwrap().flatten();
    let kept = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("damaged-"));
    kept.map(|entry| entry.path()).collect()
}

fn wal(dir: &TestDir, verb: &str, data: &Path) -> Ended {
    ctl::run(Command::new(server()).args(["wal", verb]).arg(data), dir)
}

fn create_topic(dir: &TestDir, node: &Node, topic: &str, replicas: &str) {
    let admin = node.admin_address().unwrap().to_string();
    let mut command = ctl::command(dir);
    command.args(["--admin", &admin, "--server", &node.bootstrap()]);
    command.args(["topic", "create", topic, "-p", "3", "-r", replicas, "--yes"]);
    let created = ctl::run(&mut command, dir);
    assert_eq!(created.code, 0, "{created:?}");
}

fn value(record: usize) -> String {
    format!("record {record} of orders")
}

/// Each record is acknowledged before the next is sent.
fn produce(node: &Node, records: std::ops::Range<usize>) {
    let script = "echo $1 | kcat -b $0 -P -t orders -p 0 -X enable.idempotence=true";
    for record in records {
        drive(
            "kcat",
            Command::new("sh").args(["-ec", script, &node.bootstrap(), &value(record)]),
        );
    }
}

/// Waits until this node's own replica serves all records.
fn await_records(node: &Node, count: usize) {
    let request = requests::fetch("orders", [(0, 0)], 1 << 20).with_max_bytes(1 << 20);
    let expected: Vec<String> = (0..count).map(value).collect();

    await_expected_records("all records", BOUND, || {
        let response = Wire::connect_to(node.kafka_address()).call(11, &request);
        let found = &response.responses[0].partitions[0];
        if found.error_code != 0 {
            return None;
        }

        let mut bytes = found.records.clone()?;
        let batches = RecordBatchDecoder::decode_all(&mut bytes).expect("intact batches");
        let records = batches.into_iter().flat_map(|batch| batch.records);
        let values = records.map(|record| String::from_utf8(record.value.unwrap().into()).unwrap());
        Some(Vec::from_iter(values) == expected)
    });
}
