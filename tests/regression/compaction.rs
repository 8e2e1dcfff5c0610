//! Compacted topics: the newest value of each key survives passes, crashes, another leader and a wiped node, for any
//! number of keys, within the topic's lags, and in constant space.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use chronik_client::requests;
use chronik_local::{ChronikOptions, Cluster, Node, probe, wait};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, TopicName};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use crate::support::cluster::finish;
use crate::support::partitions::try_append;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::wire::Wire;
use crate::support::{
    Broker, counter, drive, is_kafka_the_target, python, server, test_dir, tolerant_options,
};

const TOPIC: &str = "compacted";
const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(120);
/// Records of 500 bytes on average: more than two segments in total.
const RECORDS: u64 = 40_000;
/// The number of keys that `compacted_confluent.py` writes.
const KEYS: u64 = 400;
const PASSES: &str = "chronik_compaction_passes_total";
/// Only the maximum lag makes such a topic due.
const PROMPT: &str =
    r#""cleanup.policy":"compact","max.compaction.lag.ms":"100","min.cleanable.dirty.ratio":"1""#;

#[test]
fn more_keys_than_a_pass_holds_are_compacted_within_the_maximum_lag() {
    // Each of two threads has room for 16,384 keys, which is less than one batch.
    let mut broker = start(&[("compaction.dedupe_buffer_bytes", "1MiB")], PROMPT);
    let mut wire = Wire::connect(&broker);
    for value in ["old", "new"] {
        write(&mut wire, 0..20_000, Some(value), now_ms());
        write(&mut wire, 20_000..40_000, Some(value), now_ms());
    }
    await_runs(&broker, 0, &[(0..40_000, "new")]);
    assert!(counter(&broker, PASSES) >= 4);

    // A few bytes in the active segment of an idle node.
    write(&mut wire, 0..1, Some("newest"), now_ms());
    let expected = [(1..40_000, "new"), (0..1, "newest")];
    await_runs(&broker, 0, &expected);
    broker.kill_and_restart();
    await_runs(&broker, 0, &expected);
    broker.finish();
}

#[test]
fn records_within_the_minimum_lag_are_not_compacted() {
    let configs = r#""cleanup.policy":"compact","min.compaction.lag.ms":"3600000","max.compaction.lag.ms":"3600000""#;
    let mut broker = start(&[], configs);
    let mut wire = Wire::connect(&broker);
    for (value, timestamp) in [("a", 1), ("b", 2), ("c", now_ms()), ("d", now_ms())] {
        write(&mut wire, 0..10, Some(value), timestamp);
    }
    // The node forgets that the records have just arrived, and goes by their timestamps.
    broker.kill_and_restart();
    await_runs(&broker, 0, &[(0..10, "b"), (0..10, "c"), (0..10, "d")]);
    broker.finish();
}

#[test]
#[ignore = "full: five million records"]
fn five_million_distinct_keys_are_compacted() {
    const DISTINCT: u32 = 5_000_000;
    const BATCH: u32 = 50_000;

    // The default buffer has room for 2.1 million keys.
    let settings = [
        ("compaction.threads", "1"),
        ("compaction.check_interval", "5s"),
    ];
    let broker = start(&settings, PROMPT);
    let mut wire = Wire::connect(&broker);
    for first in (0..DISTINCT).step_by(BATCH as usize) {
        write(&mut wire, first..first + BATCH, Some("old"), now_ms());
    }

    write(&mut wire, DISTINCT - BATCH..DISTINCT, Some("new"), now_ms());
    write(&mut wire, 0..BATCH, Some("new"), now_ms());

    // The first batch is superseded by the last one, so it goes with the last pass.
    wait::until("the last pass", 5 * BOUND, || {
        (fetch(&mut wire, 0)?.0.first()?.offset > 0).then_some(())
    })
    .unwrap();

    let expected = [
        (BATCH..DISTINCT - BATCH, "old"),
        (DISTINCT - BATCH..DISTINCT, "new"),
        (0..BATCH, "new"),
    ];
    await_runs(&broker, 0, &expected);
    broker.finish();
}

#[test]
#[ignore = "full: slow"]
fn a_constant_live_size_stays_constant_in_memory_and_on_disk() {
    const LIVE: u32 = 1_000;

    let configs = format!(r#"{PROMPT},"delete.retention.ms":"0""#);
    let mut broker = start(&[("compaction.check_interval", "1s")], &configs);
    let value = "x".repeat(4_000);

    // The directory of the first partition; the metadata log has cold files too.
    let cold = broker.data_dir().join("cold/0000000000000400");
    let mut samples = Vec::new();
    for rounds in [0..4, 4..24] {
        // Each round deletes the keys of the round before it, and adds as many in small batches.
        let mut wire = Wire::connect(&broker);
        let live = rounds.end * LIVE..(rounds.end + 1) * LIVE;
        let last_pass = format!(r#""clean_offset":{},"#, rounds.end * 2 * LIVE);
        for first in rounds.map(|round| round * LIVE) {
            write(&mut wire, first..first + LIVE, None, now_ms());
            for key in (first + LIVE..first + 2 * LIVE).step_by(2) {
                write(&mut wire, key..key + 2, Some(&value), now_ms());
            }
        }

        await_runs(&broker, 0, &[(live, &value)]);
        wait::until("the pass over the last records", BOUND, || {
            std::fs::read_to_string(broker.log()).ok()?.find(&last_pass)
        })
        .unwrap();

        let bytes = wait::until("one cold file", BOUND, || {
            let sizes = file_sizes(&cold);
            (sizes.len() == 1).then(|| sizes[0])
        });
        broker.stop().unwrap();
        broker.start().unwrap();

        let total: u64 = file_sizes(broker.data_dir()).iter().sum();
        samples.push((
            bytes.unwrap(),
            total,
            broker.sample().unwrap().resident_bytes,
        ));
    }

    println!("cold bytes, all bytes and resident bytes: {samples:?}");
    let early = samples[0];
    let late = samples[1];
    // In between, 80 MB were written as 10,000 entries.
    assert!(late.0 <= early.0 + (16 << 10));
    assert!(late.1 <= early.1 + (17 << 20), "at most two more segments");
    assert!(late.2 <= early.2 + (8 << 20));
    broker.finish();
}

#[test]
#[ignore = "full: slow"]
fn replicas_follow_a_log_start_that_lies_in_a_gap() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("compaction.check_interval", "200ms");
    let mut cluster = options.with("wal.segment_size", "8MiB").cluster(3).unwrap();
    cluster.start().unwrap();
    create(
        cluster.node(1),
        &PROMPT.replace(r#""compact""#, r#""compact,delete""#),
    );
    let leader = cluster.await_leader(1, TOPIC, 0, &ALL).unwrap();
    let lagging = leader % 3 + 1;
    let wiped = (leader + 1) % 3 + 1;
    let mut wire = Wire::connect_to(cluster.node(leader).kafka_address());
    write(&mut wire, 100..110, Some("deleted"), now_ms());
    cluster.node_mut(lagging).stop().unwrap();
    for _ in 0..50 {
        write(&mut wire, 0..10, Some("old"), now_ms());
    }
    write(&mut wire, 0..10, Some("new"), now_ms());
    await_runs(
        cluster.node(leader),
        0,
        &[(100..110, "deleted"), (0..10, "new")],
    );

    let partition = DeleteRecordsPartition::default().with_offset(255);
    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName(TOPIC.into()))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let deleted = &wire.call(1, &request).topics[0].partitions[0];
    assert_eq!((deleted.error_code, deleted.low_watermark), (0, 255));
    write(&mut wire, 0..5, Some("newest"), now_ms());

    cluster.node_mut(lagging).start().unwrap();
    await_in_sync(&cluster);
    cluster.node_mut(wiped).kill().unwrap();
    cluster.node_mut(wiped).wipe().unwrap();
    cluster.node_mut(wiped).start().unwrap();
    await_in_sync(&cluster);
    for order in [[lagging, wiped, leader], [wiped, leader, lagging]] {
        reassign_of(&cluster, TOPIC, 1, &[0], &order);
        await_settled(&cluster, 1);
        cluster.await_leader(1, TOPIC, 0, &order[..1]).unwrap();
        await_runs(
            cluster.node(order[0]),
            255,
            &[(5..10, "new"), (0..5, "newest")],
        );
    }
    finish(cluster, &[]);
}

#[test]
#[ignore = "full: slow"]
fn the_newest_value_of_each_key_survives() {
    if is_kafka_the_target() {
        // Kafka does not apply the maximum lag to an idle partition.
        return;
    }
    let dir = test_dir();
    let cluster = ChronikOptions::new(server(), dir.path())
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1")
        .with("compaction.check_interval", "200ms")
        .cluster(ALL.len())
        .unwrap();
    let mut run = Run {
        cluster,
        model: dir.path().join("model.json"),
        written: 0,
    };
    run.cluster.start().unwrap();
    run.client("create", &[]);
    run.write("lz4");
    run.await_compacted();

    for id in ALL {
        run.cluster.node_mut(id).kill().unwrap();
    }
    run.cluster.spawn(&ALL).unwrap();
    run.cluster.await_ready(&ALL).unwrap();
    run.verify();
    run.write("gzip");
    run.await_compacted();

    run.cluster.node_mut(2).kill().unwrap();
    run.cluster.node_mut(2).wipe().unwrap();
    run.cluster.node_mut(2).start().unwrap();
    run.write("snappy");
    await_in_sync(&run.cluster);
    // Make the wiped node the leader, serving the data that was replicated to it.
    reassign_of(&run.cluster, TOPIC, 1, &[0], &[2, 1, 3]);
    await_settled(&run.cluster, 1);
    run.cluster.await_leader(1, TOPIC, 0, &[2]).unwrap();
    run.verify();
    run.write("none");
    run.await_compacted();
    let has_no_tombstones = || Some(run.verify()).filter(|(seen, live)| seen == live);
    wait::until("the tombstones to go", BOUND, has_no_tombstones).unwrap();
    finish(run.cluster, &[]);
}

struct Run {
    cluster: Cluster,
    /// Where the client keeps the newest value of each key.
    model: PathBuf,
    written: u64,
}

impl Run {
    fn write(&mut self, codec: &str) {
        self.written += 1;
        let seed = self.written.to_string();
        let records = RECORDS.to_string();
        self.client("write", &[&self.model(), &seed, &records, codec]);
    }

    /// Compares what a consumer sees with the model, and returns the numbers of records read and of live keys.
    fn verify(&self) -> (u64, u64) {
        let output = self.client("verify", &[&self.model()]);
        let line = output.lines().last().expect("a last line");
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_records_eq!(words[3], (self.written * RECORDS).to_string(), "{line}");
        (words[1].parse().unwrap(), words[5].parse().unwrap())
    }

    fn await_compacted(&self) {
        let is_compacted = || (self.verify().0 <= KEYS).then_some(());
        wait::until("a compacted topic", BOUND, is_compacted).unwrap();
    }

    fn model(&self) -> String {
        self.model.display().to_string()
    }

    fn client(&self, verb: &str, arguments: &[&str]) -> String {
        let mut command = python("compacted_confluent.py");
        command.args([verb, &self.cluster.bootstrap(), TOPIC]);
        drive(verb, command.args(arguments))
    }
}

fn await_in_sync(cluster: &Cluster) {
    cluster
        .await_metadata(1, "all replicas in sync", |metadata| {
            let mut partitions = metadata.partitions(TOPIC).iter();
            partitions.all(|known| known.in_sync.len() == ALL.len())
        })
        .unwrap();
}

/// Starts one node with these settings, and creates the topic with these JSON members as its configs.
fn start(settings: &[(&str, &str)], configs: &str) -> Broker {
    let defaults = [
        ("wal.segment_size", "8MiB"),
        ("wal.preallocated_segments", "1"),
        ("compaction.check_interval", "200ms"),
    ];
    let broker = Broker::start_with(&[&defaults, settings].concat());
    create(&broker, configs);
    broker
}

fn create(node: &Node, configs: &str) {
    let topic = format!(r#"{{"name":"{TOPIC}","partitions":1,"configs":{{{configs}}}}}"#);
    let created = probe::http_post(node.admin_address().unwrap(), "/v1/topics/create", &topic);
    let (status, body) = created.unwrap();
    assert_eq!(status, 200, "{body}");
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// Writes one batch that gives each key the same value.
fn write(wire: &mut Wire, keys: Range<u32>, value: Option<&str>, timestamp: i64) {
    let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
    let record = |(delta, key): (i32, u32)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: delta.into(),
        sequence: delta - 1,
        timestamp,
        key: Some(Bytes::copy_from_slice(&key.to_be_bytes())),
        value: value.clone(),
        headers: Default::default(),
    };
    let records: Vec<Record> = (0..).zip(keys).map(record).collect();
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &records, &options).unwrap();
    assert_eq!(try_append(wire, TOPIC, 0, batch.freeze()), 0);
}

/// Returns the records from an offset on and the high watermark; nothing while the node does not lead.
fn fetch(wire: &mut Wire, offset: i64) -> Option<(Vec<Record>, i64)> {
    let request = requests::fetch(TOPIC, [(0, offset)], 1 << 20).with_max_bytes(1 << 20);
    let fetched = wire.fetch(11, &request);
    let batches = RecordBatchDecoder::decode_all(&mut fetched.records.unwrap_or_default());
    let records = batches.unwrap().into_iter().flat_map(|batch| batch.records);
    let records = records.filter(|record| record.offset >= offset);
    (fetched.error_code == 0).then(|| (records.collect(), fetched.high_watermark))
}

/// Reads the log as runs of consecutive keys with the same value. A tombstone has the empty value.
fn read_runs(wire: &mut Wire, mut offset: i64) -> Option<Vec<(Range<u32>, Bytes)>> {
    let mut runs: Vec<(Range<u32>, Bytes)> = Vec::new();
    loop {
        let (records, high_watermark) = fetch(wire, offset)?;
        offset = records.last()?.offset + 1;
        for record in records {
            let key = u32::from_be_bytes(record.key.unwrap()[..].try_into().unwrap());
            let value = record.value.unwrap_or_default();
            match runs.last_mut() {
                Some((keys, same)) if keys.end == key && *same == value => keys.end += 1,
                _ => runs.push((key..key + 1, value)),
            }
        }
        if offset == high_watermark {
            return Some(runs);
        }
    }
}

/// Waits until the log from `offset` on consists of exactly these runs.
fn await_runs(node: &Node, offset: i64, expected: &[(Range<u32>, &str)]) {
    let mut wire = Wire::connect_to(node.kafka_address());
    let expected: Vec<_> = expected
        .iter()
        .map(|(keys, value)| (keys.clone(), Bytes::from((*value).to_owned())))
        .collect();
    let mut found = None;
    let waited = wait::until("a compacted log", BOUND, || {
        found = read_runs(&mut wire, offset);
        found.as_ref().filter(|runs| **runs == expected).map(|_| ())
    });
    assert_records!(waited.is_ok(), "the log is {found:?}");
}

fn file_sizes(dir: &Path) -> Vec<u64> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.flat_map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => file_sizes(&entry.path()),
        // A file may be deleted while it is listed.
        metadata => metadata.iter().map(|metadata| metadata.len()).collect(),
    });
    sizes.collect()
}
