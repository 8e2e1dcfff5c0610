//! A backup is one cut: under bank transfers and a chain of two exactly-once copiers, it holds whole transactions.
//!
//! A transfer takes an amount from `checking`, adds it to `savings`, and writes its teller's number of transfers to the
//! compacted topic `counts`. One copier copies `checking/0` to `first-copy`, and another copies that to `second-copy`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use chronik_client::{Connection, Fetched, fetch_committed, requests};
use chronik_local::foreign;
use chronik_local::{ChronikOptions, Node, wait};
use kafka_protocol::messages::OffsetFetchResponse;

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::ctl::{run_ctl, run_json};
use crate::support::kcat::kcat;
use crate::support::transactional_producer::{GROUP_KEY, Producer, await_stable_end};
use crate::support::{Broker, JAVA_CLIENTS, TestDir, counter, java, test_dir, tolerant_options};

/// With their numbers of partitions.
const TOPICS: [(&str, i32); 5] = [
    ("checking", 2),
    ("savings", 2),
    ("counts", 1),
    ("first-copy", 1),
    ("second-copy", 1),
];
/// The source and the target of each copier. The target also names its group and its transactional id.
const COPIERS: [(&str, &str); 2] = [("checking", "first-copy"), ("first-copy", "second-copy")];
const TELLERS: [&str; 2] = ["ann", "bob"];
const ABORT_EVERY: usize = 4;
/// Between two backups.
const TRANSFERS_PER_ROUND: usize = 8;
const FETCH_WAIT: Duration = Duration::from_millis(20);

struct Record {
    topic: String,
    key: String,
    value: i64,
}

struct TakenBackup {
    address: String,
    id: u64,
    /// The transfers that were acknowledged before it began.
    promised: usize,
}

/// Tells the load to stop, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

/// Copies partition 0 of a topic.
struct Copier {
    nodes: Vec<SocketAddr>,
    producer: Producer,
    source: &'static str,
    target: &'static str,
    position: u64,
    transactions: usize,
}

#[test]
fn a_backup_under_load_holds_whole_transfers_and_lets_copiers_go_on_exactly_once() {
    let bucket = test_dir();
    let broker = start(&bucket);
    let backups = back_up_under_load(&[&*broker], 2, |_| {});
    broker.finish();

    for backup in &backups {
        let restored = restore(&bucket, backup);
        check_records(&read_with_librdkafka(&restored), backup);
        restored.finish();
    }
}

#[test]
#[ignore = "full: twenty restores, each read with Java"]
fn each_of_twenty_backups_across_leader_changes_is_one_cut_for_java_and_librdkafka() {
    const MOVING: [&str; 4] = ["checking/0", "savings/1", "counts/0", "first-copy/0"];

    let bucket = test_dir();
    let dir = test_dir();
    let three = Three::of(options(&dir, &bucket).cluster(ALL.len()).unwrap(), dir);
    let nodes = ALL.map(|id| three.cluster.node(id));
    let backups = back_up_under_load(&nodes, 20, |round| {
        let group = MOVING[round % MOVING.len()];
        let arguments = ["raft", "step-down", group, "--settle", "0ms", "--yes"];
        run_ctl(nodes[0], &arguments);
    });
    wait::until("a compaction pass", CHANGE_BOUND, || {
        (counter(nodes[0], "chronik_compaction_passes_total") > 0).then_some(())
    })
    .unwrap();
    three.finish();

    for (number, backup) in backups.iter().enumerate() {
        let restored = restore(&bucket, backup);
        check_records(&read_with_librdkafka(&restored), backup);
        let version = JAVA_CLIENTS[number % JAVA_CLIENTS.len()];
        check_records(&read_with_java(&restored, version), backup);
        restored.finish();
    }
}

/// `disturb` runs at the same time as each backup, and gets its number.
fn back_up_under_load(
    nodes: &[&Node],
    count: usize,
    disturb: impl Fn(usize) + Sync,
) -> Vec<TakenBackup> {
    let node = nodes[0];
    create_topics(node, nodes.len());

    let should_stop = &AtomicBool::new(false);
    let committed = &AtomicUsize::new(0);
    let disturb = &disturb;
    thread::scope(|scope| {
        let _stop = StopOnDrop(should_stop);
        for teller in TELLERS {
            let producer = Producer::start(nodes, teller, "checking");
            scope.spawn(move || transfer_until(producer, teller, committed, should_stop));
        }
        for (source, target) in COPIERS {
            let mut copier = Copier::start(nodes, source, target);
            scope.spawn(move || {
                while !should_stop.load(Ordering::SeqCst) {
                    copier.copy_next();
                }
            });
        }

        let mut backups = Vec::new();
        for round in 0..count {
            let promised = committed.load(Ordering::SeqCst) + TRANSFERS_PER_ROUND;
            wait::until("further transfers", CHANGE_BOUND, || {
                (committed.load(Ordering::SeqCst) >= promised).then_some(())
            })
            .unwrap();

            let disturbance = scope.spawn(move || disturb(round));
            let created = run_json(node, &["backup", "create", "--yes"]).data();
            disturbance.join().unwrap();
            backups.push(TakenBackup {
                address: created["address"].as_str().unwrap().to_owned(),
                id: created["backup_id"].as_u64().unwrap(),
                promised,
            });
        }
        backups
    })
}

fn create_topics(node: &Node, replicas: usize) {
    for (topic, partitions) in TOPICS {
        let mut line = format!("topic create {topic} -p {partitions} -r {replicas} --yes");
        if topic == "counts" {
            line.push_str(" --config cleanup.policy=compact --config max.compaction.lag.ms=100");
        }
        let arguments: Vec<&str> = line.split(' ').collect();
        run_ctl(node, &arguments);
    }
}

/// An aborted transfer lacks its second half, and has a count that no committed one has.
fn transfer_until(
    mut producer: Producer,
    teller: &str,
    committed: &AtomicUsize,
    should_stop: &AtomicBool,
) {
    let mut number: usize = 0;
    let mut count = 0;
    while !should_stop.load(Ordering::SeqCst) {
        number += 1;
        let key = format!("{teller}-{number}");
        let debit = (key.clone(), format!("-{number}"));
        producer.send_batch("checking", (number % 2) as i32, &[debit]);

        if number.is_multiple_of(ABORT_EVERY) {
            producer.send_batch("counts", 0, &[(teller.to_owned(), "-1".to_owned())]);
            producer.abort();
            continue;
        }

        count += 1;
        producer.send_batch("savings", count % 2, &[(key, number.to_string())]);
        producer.send_batch("counts", 0, &[(teller.to_owned(), count.to_string())]);
        producer.commit();
        committed.fetch_add(1, Ordering::SeqCst);
    }
}

/// Restores a backup into a new cluster, and lets the copiers finish there.
fn restore(bucket: &TestDir, backup: &TakenBackup) -> Broker {
    let broker = start(bucket);
    let id = backup.id.to_string();
    run_ctl(
        &broker,
        &[
            "backup",
            "restore",
            &backup.address,
            "--backup",
            &id,
            "--yes",
        ],
    );

    for (source, target) in COPIERS {
        let end = await_stable_end(&broker, source, 0).unsigned_abs();
        let mut copier = Copier::start(&[&*broker], source, target);
        wait::until("the copier to finish", CHANGE_BOUND, || {
            copier.copy_next();
            (copier.position >= end).then_some(())
        })
        .unwrap();
    }

    for (topic, partitions) in TOPICS {
        for partition in 0..partitions {
            await_stable_end(&broker, topic, partition);
        }
    }
    broker
}

/// `records` has those of each partition in their order.
fn check_records(records: &[Record], backup: &TakenBackup) {
    let id = backup.id;
    let debits = list_amounts(records, "checking");
    let credits = list_amounts(records, "savings");
    let total: i64 = debits
        .iter()
        .chain(&credits)
        .map(|(_, amount)| amount)
        .sum();
    assert_records!(total == 0, "backup {id} adds up to {total}");
    assert_records!(
        credits.len() >= backup.promised,
        "backup {id} lacks acknowledged transfers"
    );

    let mut expected_counts: BTreeMap<&str, i64> = BTreeMap::new();
    for (key, _) in &credits {
        let (teller, _) = key.split_once('-').unwrap();
        *expected_counts.entry(teller).or_default() += 1;
    }
    let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
    for record in records.iter().filter(|record| record.topic == "counts") {
        counts.insert(&record.key, record.value);
    }
    assert_records_eq!(counts, expected_counts);

    // The transfers with an even number are in partition 0.
    let mut inputs = debits;
    inputs.retain(|(_, amount)| amount % 2 == 0);
    for (_, target) in COPIERS {
        assert_records_eq!(list_amounts(records, target), inputs);
    }
}

/// Returns the keys and values of a topic, sorted.
fn list_amounts<'a>(records: &'a [Record], topic: &str) -> Vec<(&'a str, i64)> {
    let mut amounts: Vec<(&str, i64)> = records
        .iter()
        .filter(|record| record.topic == topic)
        .map(|record| (record.key.as_str(), record.value))
        .collect();
    amounts.sort_unstable();
    amounts
}

fn read_with_librdkafka(node: &Node) -> Vec<Record> {
    let mut records = Vec::new();
    for (topic, _) in TOPICS {
        let isolation = "-Xisolation.level=read_committed";
        let wait = "-Xfetch.wait.max.ms=10";
        let arguments = [
            "-C",
            "-eq",
            isolation,
            wait,
            "-t",
            topic,
            "-f",
            "%t %k %s\n",
        ];
        records.extend(parse_records(&kcat(node, &arguments)));
    }
    records
}

fn read_with_java(node: &Node, version: &str) -> Vec<Record> {
    let mut reader = java(version, "ReadCommitted");
    reader.arg(node.bootstrap());
    reader.args(TOPICS.map(|(topic, _)| topic));
    let output = foreign::run_within("the Java consumer", &mut reader, CHANGE_BOUND);
    parse_records(&output.unwrap())
}

fn parse_records(output: &str) -> Vec<Record> {
    let mut records = Vec::new();
    for line in output.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        if let [topic, key, value] = fields[..] {
            records.push(Record {
                topic: topic.to_owned(),
                key: key.to_owned(),
                value: value.parse().unwrap(),
            });
        }
    }
    records
}

fn options(dir: &TestDir, bucket: &TestDir) -> ChronikOptions {
    let url = format!("file://{}/bucket", bucket.path().display());
    tolerant_options(dir)
        .with("object_store.url", &url)
        .with("backup.keep", "100")
        .with("compaction.check_interval", "100ms")
        .with("tier.check_interval", "100ms")
}

fn start(bucket: &TestDir) -> Broker {
    let dir = test_dir();
    Broker::of(options(&dir, bucket).start().unwrap(), dir)
}

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Copier {
    /// Continues at the committed offset of its group.
    fn start(nodes: &[&Node], source: &'static str, target: &'static str) -> Copier {
        let producer = Producer::start(nodes, target, target);
        producer.find_coordinator(GROUP_KEY, target);

        let request = requests::offset_fetch(target, source, &[0]);
        let response = producer.call(7, &request, |it: &OffsetFetchResponse| it.error_code);
        let committed = response.unwrap().topics[0].partitions[0].committed_offset;
        Copier {
            nodes: nodes.iter().map(|node| node.kafka_address()).collect(),
            producer,
            source,
            target,
            position: u64::try_from(committed).unwrap_or(0),
            transactions: 0,
        }
    }

    /// Copies what one fetch returns. Now and then it aborts, and copies the same records with the next call.
    fn copy_next(&mut self) {
        let Some(fetched) = self.nodes.iter().find_map(|node| self.fetch_from(*node)) else {
            return;
        };
        let Some((next, _)) = fetched.batches().last() else {
            return;
        };

        let mut outputs = Vec::new();
        for record in fetched.records().unwrap() {
            if !record.is_control {
                let key = String::from_utf8_lossy(record.key).into_owned();
                let value = String::from_utf8_lossy(record.value).into_owned();
                outputs.push((key, value));
            }
        }
        if outputs.is_empty() {
            self.position = next;
            return;
        }

        self.producer.send_batch(self.target, 0, &outputs);
        let offset = next.cast_signed();
        let error = self
            .producer
            .commit_offset(self.target, self.source, 5, -1, offset);
        assert_eq!(error, 0);

        self.transactions += 1;
        if self.transactions.is_multiple_of(ABORT_EVERY) {
            self.producer.abort();
        } else {
            self.producer.commit();
            self.position = next;
        }
    }

    fn fetch_from(&self, node: SocketAddr) -> Option<Fetched> {
        let mut connection = Connection::open(node, "copier", CHANGE_BOUND).ok()?;
        let fetched = fetch_committed(
            &mut connection,
            (self.source, 0),
            self.position,
            1 << 20,
            FETCH_WAIT,
            CHANGE_BOUND,
        );
        fetched.ok().filter(|fetched| fetched.error == 0)
    }
}
