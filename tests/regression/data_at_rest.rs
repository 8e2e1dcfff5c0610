//! The data directory between two starts: flipped bits, changed settings, file modes and open files.

mod repair;

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{requests, topic_name};
use chronik_local::{ChronikOptions, Cluster, Node, wait};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestTopic};
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, GroupId};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::RecordBatchDecoder;

use crate::support::batches::batch;
use crate::support::ctl::{self, Ended};
use crate::support::records::await_expected_records;
use crate::support::wire::Wire;
use crate::support::{TestDir, chaos_server, counter, drive, server, test_dir, tolerant_options};

const TOPIC: &str = "stored";
const FILLER: &str = "filler";
const RECORDS: i64 = 10;
/// The offset of the record that tests damage.
const VICTIM: i64 = 4;
const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(60);
const NOT_LEADER: i16 = 6;
const STORAGE_ERROR: i16 = 56;
const DAMAGE_LOGGED: &str = "damaged data on disk is not served";

#[test]
fn a_flipped_bit_in_a_payload_is_not_served() {
    serves_all_but_the_victim(flip_payload);
}

#[test]
fn a_flipped_bit_in_a_batch_header_is_reported() {
    serves_all_but_the_victim(|node| {
        // From the magic byte on the batch is stored as it was sent.
        let stored = record_batch(VICTIM).split_off(16);
        // The last byte of the base offset, which Kafka's CRC does not cover.
        flip(&first_segment(node, "seg"), &stored, 7 - 16);
    });
}

#[test]
fn a_flipped_bit_in_an_index_row_skips_no_record() {
    let dir = test_dir();
    let mut node = small_segments(&dir).start().unwrap();
    write_records(&node, 1);
    seal_first_segment(&node, &[&node]);
    restart_with(&mut node, |node| {
        // A row begins with the base offset and the newest timestamp. The base offset becomes 0.
        let row = [VICTIM.to_le_bytes(), timestamp(VICTIM).to_le_bytes()].concat();
        flip(&first_segment(node, "idx"), &row, 0);
    });

    // The index file is rebuilt from its segment.
    assert_records_eq!(fetch(&node, 0), Ok((0..RECORDS).map(value).collect()));
    assert_eq!(offset_at(&node, timestamp(VICTIM)), Ok(VICTIM));
    node.stop().unwrap();
}

fn serves_all_but_the_victim(damage: impl Fn(&Node)) {
    let dir = test_dir();
    let mut node = small_segments(&dir).start().unwrap();
    write_records(&node, 1);
    seal_first_segment(&node, &[&node]);
    restart_with(&mut node, damage);
    assert_records_eq!(fetch(&node, 0), Ok((0..VICTIM).map(value).collect()));
    for _ in 0..3 {
        assert_eq!(fetch(&node, VICTIM), Err(STORAGE_ERROR));
    }
    assert_records_eq!(
        fetch(&node, VICTIM + 1),
        Ok((VICTIM + 1..RECORDS).map(value).collect())
    );
    assert_eq!(offset_at(&node, timestamp(VICTIM)), Err(STORAGE_ERROR));

    let stale = chronikctl(&node, &dir, &["consume", TOPIC, "--node", "1", "--stale"]);
    assert_eq!(
        (stale.code, stale.stdout.lines().count() as i64),
        (1, VICTIM),
        "{stale:?}"
    );
    assert!(
        stale.stderr.contains("cannot read stored/0 at offset 4"),
        "{stale:?}"
    );

    produce(&node, TOPIC, batch(b"the only replica keeps leading"));
    assert_damage_is_reported(&node, &dir, TOPIC);

    let deleted = chronikctl(
        &node,
        &dir,
        &["topic", "delete", TOPIC, "--checks=warn", "--yes"],
    );
    assert_eq!(deleted.code, 0, "{deleted:?}");
    let health = chronikctl(&node, &dir, &["wait", "healthy", "--within=1m"]);
    assert_eq!(health.code, 0, "{health:?}");
    node.stop().unwrap();
}

#[test]
fn a_flipped_bit_in_a_committed_offset_returns_no_wrong_offset() {
    const COMMITTED: i64 = 0x0123_4567_89ab;
    let dir = test_dir();
    let options = small_segments(&dir).with("group.offsets_partitions", "1");
    let mut node = options.start().unwrap();
    write_records(&node, 1);
    wait::until("a commit", BOUND, || {
        (commit(&node, COMMITTED) == 0).then_some(())
    })
    .unwrap();
    seal_first_segment(&node, &[&node]);
    restart_with(&mut node, |node| {
        flip(&first_segment(node, "seg"), &COMMITTED.to_be_bytes(), 7);
    });
    let assert_is_refused = || {
        let answer = committed_offset(&node);
        // COORDINATOR_LOAD_IN_PROGRESS or NOT_COORDINATOR, which clients retry.
        assert!(matches!(answer, Err(14 | 16)), "{answer:x?}");
    };
    wait::until("the damage to be found", BOUND, || {
        assert_is_refused();
        (!damage_lines(&node).is_empty()).then_some(())
    })
    .unwrap();
    assert_is_refused();
    assert_damage_is_reported(&node, &dir, "__consumer_offsets");

    repair::await_lost(&node);
    let skipped = repair::skip(&node, &dir, "__consumer_offsets");
    assert_eq!(skipped.code, 0, "{skipped:?}");
    let answer = wait::until("a coordinator", BOUND, || committed_offset(&node).ok());
    assert_eq!(answer.unwrap(), -1);
    node.stop().unwrap();
}

#[test]
#[ignore = "full: builds a second server"]
fn leadership_stays_away_from_a_replica_that_cannot_be_repaired() {
    let dir = test_dir();
    let without_repairs = ChronikOptions::new(chaos_server(), dir.path())
        .with("chaos.delay_repairs", "1")
        .with("peer.failure_timeout", "5s")
        .with("raft.election_ticks", "20")
        .with("wal.segment_size", "8MiB");
    let (mut cluster, preferred) = three_replicas(without_repairs);
    restart_with(cluster.node_mut(preferred), flip_payload);
    lead_on(&cluster, &dir, preferred);
    assert_eq!(fetch(cluster.node(preferred), VICTIM), Err(STORAGE_ERROR));

    let mut kcat = Command::new("kcat");
    kcat.args([
        "-b",
        &cluster.bootstrap(),
        "-C",
        "-t",
        TOPIC,
        "-p",
        "0",
        "-e",
        "-q",
    ])
    .args(["-X", &format!("client.rack=rack-{preferred}")]);
    let expected: Vec<String> = (0..RECORDS).map(value).collect();
    assert_records_eq!(
        drive("kcat", &mut kcat).lines().collect::<Vec<_>>(),
        expected
    );
    assert_damage_is_reported(cluster.node(preferred), &dir, TOPIC);

    let others: Vec<usize> = ALL.into_iter().filter(|id| *id != preferred).collect();
    let leader = cluster.await_leader(preferred, TOPIC, 0, &others).unwrap();
    let leader = cluster.node(leader);
    assert_eq!(fetch(cluster.node(preferred), 0), Err(NOT_LEADER));
    wait::until("the damaged replica to redirect its rack", BOUND, || {
        let answer = fetch_from_rack(cluster.node(preferred), 0, &format!("rack-{preferred}"));
        let to = usize::try_from(answer.preferred_read_replica.0).ok()?;
        others.contains(&to).then_some(())
    })
    .unwrap();
    wait::until("the leader to keep clients of that rack", BOUND, || {
        let answer = fetch_from_rack(leader, 0, &format!("rack-{preferred}"));
        (answer.error_code == 0 && answer.preferred_read_replica == BrokerId(-1)).then_some(())
    })
    .unwrap();
    let refused = transfer(leader, &dir, preferred);
    assert!(refused.stderr.contains("TARGET_DAMAGED"), "{refused:?}");
    wait::until("the reason why it is not repaired", BOUND, || {
        let doctor = chronikctl(leader, &dir, &["doctor"]).stdout;
        doctor
            .contains("a fail point delays all repairs")
            .then_some(())
    })
    .unwrap();

    // The leader balancing round that returns the witness topic's partitions to the restarted node would return the
    // damaged one, too.
    let term_before = leader_epoch(&cluster, preferred);
    cluster.await_preferred_leaders(&ALL, "witness").unwrap();
    assert_eq!(leader_epoch(&cluster, preferred), term_before);
    assert_records_eq!(
        fetch(leader, VICTIM),
        Ok((VICTIM..RECORDS).map(value).collect())
    );
    cluster.stop().unwrap();
}

#[test]
fn a_follower_catches_up_although_its_leader_is_damaged() {
    let dir = test_dir();
    let (mut cluster, damaged) = three_replicas(small_segments(&dir));
    restart_with(cluster.node_mut(damaged), flip_payload);
    lead_on(&cluster, &dir, damaged);

    let wiped = damaged % ALL.len() + 1;
    cluster.node_mut(wiped).kill().unwrap();
    cluster.node_mut(wiped).wipe().unwrap();
    cluster.node_mut(wiped).start().unwrap();

    let expected = Vec::from_iter((0..RECORDS).map(value));
    await_expected_records("all records on the new replica", BOUND, || {
        Some(fetch(cluster.node(wiped), 0).ok()? == expected)
    });
    assert_eq!(damage_lines(cluster.node(damaged)).len(), 1);
    assert_eq!(damage_lines(cluster.node(wiped)).len(), 0);
    cluster.stop().unwrap();
}

#[test]
fn storage_settings_can_change_between_starts() {
    let dir = test_dir();
    let starts = [
        ("16MiB", "4MiB", "2", "auto", "zstd"),
        ("8MiB", "2MiB", "1", "buffered", "gzip"),
        ("32MiB", "16MiB", "3", "auto", "none"),
    ];
    for (start, (segment_size, frame_max, pool, io, compression)) in starts.into_iter().enumerate()
    {
        let options = ChronikOptions::new(server(), dir.path())
            .with("wal.segment_size", segment_size)
            .with("wal.frame_max", frame_max)
            .with("wal.preallocated_segments", pool)
            .with("wal.io", io)
            .with("raft.snapshot_compression", compression)
            .with("cache.read_bytes", segment_size)
            .with("node.rack", io);
        let mut node = options.start().unwrap();
        if start == 0 {
            write_records(&node, 1);
            create_topic(&node, FILLER, 1, 1);
        }

        fill(&node, 20);
        assert_records_eq!(fetch(&node, 0), Ok((0..RECORDS).map(value).collect()));
        assert_records_eq!(count_filler(&node), 20 * (start + 1));
        node.stop().unwrap();
        assert_eq!(node.unexpected_errors(&[]).unwrap(), [""; 0]);
    }
}

#[test]
fn reading_many_segments_leaves_file_descriptors_for_the_writer() {
    // Reads of these segments would keep two or three files open for each.
    const MEGABYTES: usize = 256;

    let dir = test_dir();
    let options = ChronikOptions::new(server_after(&dir, "ulimit -n 64"), dir.path());
    let mut node = options
        .with("wal.segment_size", "8MiB")
        .with("cache.tail_bytes", "8MiB")
        .start()
        .unwrap();
    create_topic(&node, FILLER, 1, 1);
    fill(&node, MEGABYTES);
    assert_records_eq!(count_filler(&node), MEGABYTES);

    fill(&node, 20);
    node.stop().unwrap();
    assert_eq!(node.unexpected_errors(&[]).unwrap(), [""; 0]);
}

#[test]
fn only_the_owner_can_read_a_data_directory() {
    let dir = test_dir();
    let options = ChronikOptions::new(server_after(&dir, "umask 000"), dir.path());
    let mut node = options.with("wal.segment_size", "8MiB").start().unwrap();
    write_records(&node, 1);
    seal_first_segment(&node, &[&node]);
    let created = chronikctl(&node, &dir, &["snapshot", "create", "--yes"]);
    assert_eq!(created.code, 0, "{created:?}");
    node.stop().unwrap();
    let data = node.data_dir().to_owned();
    assert_is_private(&data);

    let snapshot = tree(&data)
        .into_iter()
        .find(|path| path.extension().is_some_and(|end| end == "snap"))
        .expect("a snapshot");
    let restored = dir.path().join("restored");
    let mut restore = Command::new(server_after(&dir, "umask 000"));
    restore
        .args(["restore", "--new-cluster"])
        .arg(snapshot)
        .env("CHRONIK_NODE_DATA_DIR", &restored);
    drive("restore", &mut restore);
    assert_is_private(&restored);

    for path in tree(&data) {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    node.start().unwrap();
    node.stop().unwrap();
    assert_is_private(&data);
}

fn assert_is_private(directory: &Path) {
    for path in tree(directory) {
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        let expected = if path.is_dir() { 0o700 } else { 0o600 };
        assert!(mode == expected, "{} has mode {mode:o}", path.display());
    }
}

fn tree(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten();
    let below = children.flat_map(|entry| tree(&entry.unwrap().path()));
    below.chain([path.to_owned()]).collect()
}

/// A script that runs the server after a shell command.
fn server_after(dir: &TestDir, command: &str) -> PathBuf {
    let program = dir.path().join("server.sh");
    let script = format!(
        "#!/bin/sh\n{command}\nexec '{}' \"$@\"\n",
        server().display()
    );
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    program
}

fn small_segments(dir: &TestDir) -> ChronikOptions {
    tolerant_options(dir).with("wal.segment_size", "8MiB")
}

/// Starts three nodes with the records in a sealed segment. Also returns the preferred leader of their partition.
fn three_replicas(options: ChronikOptions) -> (Cluster, usize) {
    let options = options.with_numbered("node.rack", "rack-");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    for (topic, partitions) in [(TOPIC, 1), (FILLER, 1), ("witness", 12)] {
        create_topic(cluster.node(1), topic, partitions, 3);
        cluster.await_preferred_leaders(&ALL, topic).unwrap();
    }

    let leader_of = |topic| cluster.await_leader(1, topic, 0, &ALL).unwrap();
    let preferred = leader_of(TOPIC);
    write_records(cluster.node(preferred), 3);
    seal_first_segment(
        cluster.node(leader_of(FILLER)),
        &ALL.map(|id| cluster.node(id)),
    );
    (cluster, preferred)
}

fn lead_on(cluster: &Cluster, dir: &TestDir, id: usize) {
    let node = cluster.node(id);
    let health = chronikctl(node, dir, &["wait", "healthy", "--within=1m"]);
    assert_eq!(health.code, 0, "{health:?}");
    // The transfer is rejected if the node has already become the leader.
    transfer(node, dir, id);
    cluster.await_leader(id, TOPIC, 0, &[id]).unwrap();
    wait::until("the new leader to serve", BOUND, || {
        offset_at(node, -1).ok()
    })
    .unwrap();
}

fn transfer(node: &Node, dir: &TestDir, to: usize) -> Ended {
    let group = format!("{TOPIC}/0");
    let to = to.to_string();
    chronikctl(
        node,
        dir,
        &["raft", "step-down", &group, "--to-node", &to, "--yes"],
    )
}

fn leader_epoch(cluster: &Cluster, asked: usize) -> i32 {
    let request = kafka_protocol::messages::MetadataRequest::default().with_topics(None);
    let topics = connect(cluster.node(asked)).call(9, &request).topics;
    let topic = topics
        .iter()
        .find(|topic| topic.name == Some(topic_name(TOPIC)));
    topic.expect("the topic").partitions[0].leader_epoch
}

fn assert_damage_is_reported(node: &Node, dir: &TestDir, topic: &str) {
    let health = chronikctl(node, dir, &["health", "-o", "json"]);
    assert!(
        health.code == 10 && health.stdout.contains("DAMAGED"),
        "{health:?}"
    );
    assert!(
        health
            .stdout
            .contains(&format!("explain partition {topic}/0")),
        "{health:?}"
    );

    let doctor = chronikctl(node, dir, &["doctor"]);
    for part in ["CRITICAL DAMAGED", "wal/0000000001.", "is damaged at byte"] {
        assert!(doctor.stdout.contains(part), "{doctor:?}");
    }

    assert_eq!(counter(node, "chronik_wal_damage_found_total"), 1);
    assert_eq!(counter(node, "chronik_wal_damaged_replicas"), 1);
    let lines = damage_lines(node);
    assert_eq!(lines.len(), 1, "{lines:?}");

    for part in [topic, "\"partition\":0", "wal/0000000001.", "\"position\":"] {
        assert!(lines[0].contains(part), "{lines:?}");
    }
}

fn damage_lines(node: &Node) -> Vec<String> {
    let log = fs::read_to_string(node.log()).unwrap();
    let lines = log.lines().filter(|line| line.contains(DAMAGE_LOGGED));
    lines.map(str::to_owned).collect()
}

fn chronikctl(node: &Node, dir: &TestDir, arguments: &[&str]) -> Ended {
    let admin = node.admin_address().unwrap().to_string();
    let mut command = ctl::command(dir);
    command.args(["--admin", &admin, "--server", &node.bootstrap()]);
    ctl::run(command.args(arguments), dir)
}

/// A restart also empties the tail cache, so that reads go to the disk.
fn restart_with(node: &mut Node, damage: impl Fn(&Node)) {
    node.stop().unwrap();
    damage(node);
    node.start().unwrap();
}

fn flip_payload(node: &Node) {
    flip(&first_segment(node, "seg"), value(VICTIM).as_bytes(), 50);
}

/// Flips one bit at a distance from the first occurrence of these bytes in the file.
fn flip(path: &Path, near: &[u8], distance: isize) {
    let bytes = fs::read(path).unwrap();
    let found = bytes.windows(near.len()).position(|window| window == near);
    let position = found
        .expect("the bytes are in the file")
        .strict_add_signed(distance);
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[bytes[position] ^ 4], position as u64)
        .unwrap();
}

fn first_segment(node: &Node, extension: &str) -> PathBuf {
    node.data_dir().join(format!("wal/0000000001.{extension}"))
}

fn seal_first_segment(filler_leader: &Node, nodes: &[&Node]) {
    create_topic(filler_leader, FILLER, 1, nodes.len() as i16);
    fill(filler_leader, 10);
    let is_sealed = |node: &&Node| first_segment(node, "idx").exists();
    wait::until("sealed segments", BOUND, || {
        nodes.iter().all(is_sealed).then_some(())
    })
    .unwrap();
}

fn fill(node: &Node, megabytes: usize) {
    let filler = batch(&vec![b'x'; 1_000_000]);
    for _ in 0..megabytes {
        produce(node, FILLER, filler.clone());
    }
}

fn count_filler(node: &Node) -> usize {
    let mut kcat = Command::new("timeout");
    kcat.args([
        "60",
        "kcat",
        "-b",
        &node.bootstrap(),
        "-C",
        "-t",
        FILLER,
        "-e",
        "-q",
    ])
    .args(["-X", "check.crcs=true", "-f", "."]);
    drive("kcat", &mut kcat).trim().len()
}

fn value(offset: i64) -> String {
    format!("record {offset} {}", ".".repeat(80))
}

fn timestamp(offset: i64) -> i64 {
    1_700_000_000_000 + offset
}

fn record_batch(offset: i64) -> Vec<u8> {
    let mut batch = batch(value(offset).as_bytes());
    batch[27..43].copy_from_slice(&timestamp(offset).to_be_bytes().repeat(2));
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

fn write_records(leader: &Node, replicas: i16) {
    create_topic(leader, TOPIC, 1, replicas);
    (0..RECORDS).for_each(|offset| produce(leader, TOPIC, record_batch(offset)));
}

fn connect(node: &Node) -> Wire {
    Wire::connect_to(node.kafka_address())
}

fn create_topic(node: &Node, topic: &'static str, partitions: i32, replicas: i16) {
    const ALREADY_EXISTS: i16 = 36;

    let topic = requests::new_topic(topic, partitions, replicas, &[("retention.ms", "-1")]);
    let request = requests::create_topics([topic], Duration::from_secs(30));
    let error = connect(node).call(5, &request).topics[0].error_code;
    assert!([0, ALREADY_EXISTS].contains(&error), "error {error}");
}

fn produce(node: &Node, topic: &'static str, batch: Vec<u8>) {
    assert_eq!(
        connect(node)
            .produce(topic, 0, Bytes::from(batch), -1)
            .error_code,
        0
    );
}

fn fetch_from_rack(node: &Node, offset: i64, rack: &str) -> PartitionData {
    let request = requests::fetch(TOPIC, [(0, offset)], 1 << 20)
        .with_max_bytes(1 << 20)
        .with_rack_id(StrBytes::from_string(rack.to_owned()));
    connect(node).fetch(11, &request)
}

/// The values from an offset on, or Kafka's error code.
fn fetch(node: &Node, offset: i64) -> Result<Vec<String>, i16> {
    let answer = fetch_from_rack(node, offset, "");
    if answer.error_code != 0 {
        return Err(answer.error_code);
    }

    let batches = RecordBatchDecoder::decode_all(&mut answer.records.unwrap_or_default());
    let records = batches
        .expect("intact batches")
        .into_iter()
        .flat_map(|batch| batch.records);
    let values = records.map(|record| String::from_utf8(record.value.unwrap().into()).unwrap());
    Ok(values.collect())
}

fn offset_at(node: &Node, timestamp: i64) -> Result<i64, i16> {
    let request = requests::list_offsets(TOPIC, [0], timestamp);
    let answer = &connect(node).call(6, &request).topics[0].partitions[0];
    match answer.error_code {
        0 => Ok(answer.offset),
        error => Err(error),
    }
}

fn group_id() -> GroupId {
    GroupId(StrBytes::from_static_str("readers"))
}

/// Returns Kafka's error code.
fn commit(node: &Node, offset: i64) -> i16 {
    let mut wire = connect(node);
    wire.call(3, &FindCoordinatorRequest::default().with_key(group_id().0));
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id())
        .with_topics(vec![topic]);
    wire.call(8, &request).topics[0].partitions[0].error_code
}

fn committed_offset(node: &Node) -> Result<i64, i16> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(group_id())
        .with_topics(Some(vec![topic]));
    let answer = connect(node).call(7, &request);
    match answer.error_code {
        0 => Ok(answer.topics[0].partitions[0].committed_offset),
        error => Err(error),
    }
}
