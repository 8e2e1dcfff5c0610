//! A tiered topic on a real S3 server, written and read with kcat: through faults, and with every byte counted.

mod counts;
mod faults;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::requests;
use chronik_local::foreign::run_within;
use chronik_local::{Cluster, Node, wait};

use crate::support::ctl::{self, Ended};
use crate::support::minio::Minio;
use crate::support::random::Random;
use crate::support::tiered::{EARLIEST_LOCAL, TOPIC, try_list_offset};
use crate::support::wire::Wire;
use crate::support::{TestDir, counter, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(120);
/// Sixteen records make a batch of 16 KiB.
const RECORD_BYTES: usize = 1000;

/// A cluster with the topic, whose replicas keep no record that the bucket holds.
struct Tiered {
    cluster: Cluster,
    minio: Minio,
    dir: TestDir,
    /// The values in the order of their offsets, each followed by a newline.
    written: Vec<u8>,
    records: i64,
}

impl Tiered {
    fn start(program: &Path, nodes: usize, replicas: i16, settings: &[(&str, &str)]) -> Tiered {
        let minio = Minio::start();
        let dir = test_dir();
        let mut cluster = tolerant_options(&dir).cluster(nodes).unwrap();
        let bucket = minio.settings();
        let bucket = bucket.iter().map(|(key, value)| (*key, value.as_str()));
        let intervals = [
            ("tier.check_interval", "100ms"),
            ("tier.upload_after", "500ms"),
            ("tier.delete_after", "1s"),
            ("tier.sweep_interval", "2s"),
        ];
        let settings = bucket.chain(intervals).chain(settings.iter().copied());

        for id in cluster.ids() {
            let node = cluster.node_mut(id);
            node.set_program(program.to_owned(), &[]);
            for (key, value) in settings.clone() {
                node.set(key, value);
            }
        }

        cluster.start().unwrap();
        let configs = [
            ("remote.storage.enable", "true".to_owned()),
            ("local.retention.ms", "1".to_owned()),
        ];
        let mut connection = cluster.node(1).kafka_endpoint().connect(BOUND).unwrap();
        let created =
            chronik_client::create_topic(&mut connection, TOPIC, 1, replicas, &configs, BOUND);
        assert_eq!(created.unwrap(), 0);

        cluster
            .await_preferred_leaders(&cluster.ids(), TOPIC)
            .unwrap();
        Tiered {
            cluster,
            minio,
            dir,
            written: Vec::new(),
            records: 0,
        }
    }

    /// Produces records that zstd cannot shrink.
    fn produce(&mut self, count: usize) {
        let mut random = Random(self.records as u64);
        let mut lines = Vec::new();
        for _ in 0..count {
            lines.extend((0..RECORD_BYTES).map(|_| (random.draw() as u8).max(b'\n' + 1)));
            lines.push(b'\n');
        }
        self.produce_lines(&lines);
    }

    fn produce_lines(&mut self, lines: &[u8]) {
        let file = self.dir.path().join("records");
        fs::write(&file, lines).unwrap();
        let mut kcat = self.kcat("-P -Xenable.idempotence=true -Xbatch.size=16384 -Xlinger.ms=50");
        run_within("kcat", kcat.arg("-l").arg(file), BOUND).unwrap();
        self.written.extend_from_slice(lines);
        self.records += lines.iter().filter(|byte| **byte == b'\n').count() as i64;
    }

    /// Returns a consumer that expects exactly the records from this offset on, and never resets its offset.
    fn consumer(&self, offset: usize) -> impl FnOnce() + Send + use<> {
        let mut kcat = self.kcat("-C -e -q -Xcheck.crcs=true -Xauto.offset.reset=error");
        kcat.args(["-o", &offset.to_string(), "-f", "%o %s\\n"]);
        let written = String::from_utf8_lossy(&self.written);
        let lines = written.split_terminator('\n').enumerate().skip(offset);
        let expected: Vec<String> = lines.map(|(at, line)| format!("{at} {line}")).collect();

        move || {
            let read = run_within("kcat", &mut kcat, BOUND).unwrap_or_else(|failed| {
                let text = failed.to_string();
                let last_lines: Vec<&str> = text.rsplit('\n').take(4).collect();
                panic!("the consumer failed: {last_lines:?}")
            });
            let read: Vec<&str> = read.split_terminator('\n').collect();
            let wrong = read.iter().zip(&expected).position(|(a, b)| a != b);
            assert_records_eq!((wrong, read.len()), (None, expected.len()));
        }
    }

    fn kcat(&self, arguments: &str) -> Command {
        let mut kcat = Command::new("kcat");
        kcat.args(["-E", "-b", &self.cluster.bootstrap(), "-p0", "-t", TOPIC]);
        kcat.args(arguments.split(' '));
        kcat
    }

    fn leader(&self) -> usize {
        let ids = self.cluster.ids();
        self.cluster.await_leader(1, TOPIC, 0, &ids).unwrap()
    }

    fn list_offset(&self, timestamp: i64) -> i64 {
        let ask = || try_list_offset(self.cluster.node(self.leader()), timestamp).ok();
        wait::until("a leader that serves", BOUND, ask).unwrap()
    }

    /// Waits until only the bucket has the records.
    fn await_trimmed(&self) {
        await_that("the upload and the local trim", || {
            self.list_offset(EARLIEST_LOCAL) == self.records
        });
    }

    /// Waits until the bucket has as many objects as the manifest. If all records are read afterwards, they are the same.
    fn await_no_garbage(&self) {
        await_that("a bucket without garbage", || {
            let listed = self.minio.list();
            let objects = listed.iter().filter(|(key, _)| !key.ends_with(".page"));
            objects.count() as u64 == self.sum("chronik_tier_objects")
                && self.sum("chronik_tier_obsolete_objects") == 0
        });
        let listed = self.minio.list().len();
        let named = self.sum("chronik_tier_objects");
        println!("the manifest names {named} objects; with its pages the bucket has {listed}");
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.cluster
            .ids()
            .into_iter()
            .map(|id| self.cluster.node(id))
    }

    fn sum(&self, series: &str) -> u64 {
        self.nodes().map(|node| counter(node, series)).sum()
    }

    fn run_ctl(&self, arguments: &str) -> Ended {
        let admin = self.cluster.node(1).admin_address().unwrap().to_string();
        let mut command = ctl::command(&self.dir);
        command.args(["--admin", &admin, "--server", &self.cluster.bootstrap()]);
        ctl::run(command.args(arguments.split(' ')), &self.dir)
    }

    fn finish(self, expected_errors: &[&str]) {
        crate::support::cluster::finish(self.cluster, expected_errors);
    }
}

#[track_caller]
fn await_that(condition: &'static str, mut is_met: impl FnMut() -> bool) {
    wait::until(condition, BOUND, || is_met().then_some(())).unwrap();
}

/// Fetches with the defaults of Kafka's clients. Returns the error code and the batches.
fn fetch(wire: &mut Wire, offset: i64) -> (i16, Bytes) {
    let request = requests::fetch(TOPIC, [(0, offset)], 1 << 20)
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_bytes(50 << 20);
    let found = wire.fetch(12, &request);
    (found.error_code, found.records.clone().unwrap_or_default())
}
