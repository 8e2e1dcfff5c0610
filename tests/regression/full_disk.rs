//! Disks that fill under replication: deleting a topic, shortening its retention or uploading it frees them again.

use std::fs;
use std::process::Command;
use std::time::Duration;

use chronik_local::{Cluster, probe, wait};

use crate::support::ctl::{command, run};
use crate::support::disks::{DISK_MIB, SmallDisk};
use crate::support::kcat::load_into;
use crate::support::machine::can_create_namespaces;
use crate::support::{TestDir, counter, drive, test_dir, tolerant_options};

const ALL: [usize; 3] = [1, 2, 3];
const FULL: &str = "chronik_wal_disk_full";
const BOUND: Duration = Duration::from_secs(120);
/// How long a producer retries while its requests are rejected.
const REJECTION_MS: u32 = 3_000;
/// Number of 1 KiB records per MiB.
const MIB: usize = 1024;

#[test]
fn a_full_follower_applies_a_topic_deletion_after_a_restart() {
    if !can_create_namespaces() {
        return;
    }

    let mut nodes = Nodes::with_small_disks(&[3]);
    nodes.fill(1, &[("filler", 4 * MIB)]);
    // More than the reserve holds.
    nodes.produce("filler", 12 * MIB);
    nodes.produce("kept", 10);
    nodes.restart(&[3]);
    nodes.ctl(&["topic", "delete", "filler", "--checks=warn", "--yes"]);
    nodes.await_recovery();
    assert_records_eq!(nodes.count("kept"), 10);
    nodes.finish();
}

/// The follower is sent more than its disk holds before its log has written any of it.
#[test]
#[ignore = "full: slow"]
fn a_follower_that_catches_up_in_one_burst_keeps_its_reserve() {
    let mut nodes = Nodes::with_small_disks(&[3]);
    nodes.cluster.node_mut(3).kill().unwrap();
    nodes.produce("filler", 60 * MIB);
    nodes.cluster.spawn(&[3]).unwrap();
    nodes.cluster.await_listening(&[3]).unwrap();
    nodes.fill(1, &[]);
    nodes.ctl(&["topic", "delete", "filler", "--checks=warn", "--yes"]);
    nodes.await_recovery();
    nodes.finish();
}

/// The leader's trim entry comes after records that the follower has no space for, and the follower lags too little to
/// get a snapshot.
#[test]
#[ignore = "full: slow"]
fn a_full_follower_applies_shorter_retention() {
    let nodes = Nodes::with_small_disks(&[3]);
    nodes.fill(1, &[("filler", 2 * MIB)]);
    nodes.produce("filler", 2 * MIB);
    nodes.retain_bytes("filler", 6 << 20);
    nodes.await_recovery();
    nodes.finish();
}

/// Every segment holds records of both topics, so none is freed unless its live records move to cold files first.
#[test]
#[ignore = "full: slow"]
fn deleting_a_topic_frees_full_disks_whose_segments_it_shares() {
    let nodes = Nodes::with_small_disks(&ALL);
    let acknowledged = nodes.fill(2, &[("kept", MIB), ("filler", MIB * 3 / 4)]);
    nodes.ctl(&["topic", "delete", "filler", "--checks=warn", "--yes"]);
    nodes.await_recovery();
    assert_records!(nodes.count("kept") >= acknowledged[0]);
    nodes.finish();
}

#[test]
#[ignore = "full: slow"]
fn shorter_retention_frees_full_disks_after_a_restart() {
    let mut nodes = Nodes::with_small_disks(&ALL);
    nodes.produce("kept", 10);
    nodes.fill(2, &[("filler", 4 * MIB)]);
    nodes.restart(&ALL);
    nodes.retain_bytes("filler", 1 << 20);
    nodes.await_recovery();
    assert_records_eq!(nodes.count("kept"), 10);
    nodes.finish();
}

/// The entry of the first upload comes after records that only the leader has space for, so it cannot commit.
#[test]
fn uploads_free_a_full_majority_when_the_bucket_is_back() {
    let nodes = Nodes::with_small_disks(&[2, 3]);
    let acknowledged = nodes.fill_during_bucket_outage(16 * MIB);
    nodes.await_recovery();
    nodes.produce("filler", 10);
    assert_records!(nodes.count("filler") >= acknowledged + 10);
    nodes.finish();
}

/// The uploads commit without the follower, which lags too little for the leader to trim what it lacks.
#[test]
#[ignore = "full: slow"]
fn uploads_free_a_full_follower_when_the_bucket_is_back() {
    let nodes = Nodes::with_small_disks(&[3]);
    let acknowledged = nodes.fill_during_bucket_outage(MIB);
    nodes.await_recovery();
    assert_records!(nodes.count("filler") >= acknowledged);
    nodes.finish();
}

/// Three nodes with the topics `kept`, `filler` and `probe`, each with one partition and three replicas.
struct Nodes {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
    dir: TestDir,
}

impl Nodes {
    fn with_small_disks(small: &[usize]) -> Nodes {
        let dir = test_dir();
        let bucket = format!("file://{}/bucket", dir.path().display());
        let options = tolerant_options(&dir)
            .with("object_store.url", &bucket)
            .with("tier.check_interval", "200ms")
            .with("tier.upload_after", "200ms")
            .with("wal.segment_size", "8MiB")
            .with("wal.preallocated_segments", "1")
            .with("replica.lag_max_time", "2s");
        let mut cluster = options.cluster(ALL.len()).unwrap();
        let disks = small
            .iter()
            .map(|id| SmallDisk::mount(cluster.node(*id).data_dir(), DISK_MIB))
            .collect();
        cluster.start().unwrap();

        let nodes = Nodes {
            cluster,
            disks,
            dir,
        };
        for topic in ["kept", "filler", "probe"] {
            nodes.ctl(&["topic", "create", topic, "-p", "1", "-r", "3", "--yes"]);
        }

        nodes
    }

    /// Produces to these topics in turn until `count` disks are full. Returns the acknowledged records of each topic.
    fn fill(&self, count: usize, portions: &[(&str, usize)]) -> Vec<usize> {
        let mut acknowledged = vec![0; portions.len()];
        let filled = wait::until("full disks", BOUND, || {
            for ((topic, records), sum) in portions.iter().zip(&mut acknowledged) {
                *sum += self.try_produce(topic, *records, REJECTION_MS).unwrap_or(0);
            }
            (self.full_nodes() >= count).then_some(())
        });
        filled.unwrap();
        acknowledged
    }

    /// Fills all small disks with a tiered topic, and then ends the outage. Returns the acknowledged records.
    fn fill_during_bucket_outage(&self, portion: usize) -> usize {
        // No object can be created below a file.
        let obstacle = self.dir.path().join("bucket");
        fs::write(&obstacle, "").unwrap();
        let local = "local.retention.bytes=6000000";
        self.ctl(&[
            "config",
            "set",
            "--topic=filler",
            "remote.storage.enable=true",
            local,
            "--yes",
        ]);

        let acknowledged = self.fill(self.disks.len(), &[("filler", portion)]);
        let last = self.try_produce("filler", MIB, REJECTION_MS).unwrap_or(0);
        fs::remove_file(&obstacle).unwrap();
        acknowledged[0] + last
    }

    fn full_nodes(&self) -> usize {
        ALL.iter()
            .filter(|id| counter(self.cluster.node(**id), FULL) == 1)
            .count()
    }

    /// Kills the nodes and starts them again on disks without a free byte.
    fn restart(&mut self, ids: &[usize]) {
        for id in ids {
            self.cluster.node_mut(*id).kill().unwrap();
        }
        self.disks.iter().for_each(SmallDisk::use_up);
        self.cluster.spawn(ids).unwrap();
        self.cluster.await_listening(ids).unwrap();
    }

    /// Waits until no disk is full, every replica has caught up, and a write is acknowledged.
    fn await_recovery(&self) {
        let admin = self.cluster.node(1).admin_address().unwrap();
        let mut health = String::new();
        let recovered = wait::until("a healthy cluster", BOUND, || {
            let path = "/v1/cluster/health?max_lag_entries=0";
            health = probe::http_ok(admin, path)?;
            let health: serde_json::Value = serde_json::from_str(&health).unwrap();
            // How much of the disk is used does not matter here, as long as the node accepts records.
            let mut reasons = health["reasons"].as_array().unwrap().iter();
            let is_in_sync = reasons.all(|reason| reason["code"] == "DISK_FULL");
            (is_in_sync && self.full_nodes() == 0).then_some(())
        });
        let full = self.full_nodes();
        recovered.unwrap_or_else(|late| panic!("{late}: {full} disks are full: {health}"));
        self.produce("probe", 10);
    }

    fn retain_bytes(&self, topic: &str, bytes: u64) {
        let setting = format!("retention.bytes={bytes}");
        self.ctl(&[
            "config",
            "set",
            "--topic",
            topic,
            &setting,
            "--yes",
            "--accept-data-loss",
        ]);
    }

    /// Runs `chronikctl` once the metadata group has a leader.
    fn ctl(&self, arguments: &[&str]) {
        let admin = self.cluster.node(1).admin_address().unwrap().to_string();
        for arguments in [&["wait", "leader", "meta"], arguments] {
            let mut ctl = command(&self.dir);
            ctl.args(["--admin", &admin, "--server", &self.cluster.bootstrap()]);
            let ended = run(ctl.args(arguments), &self.dir);
            assert_eq!(ended.code, 0, "{ended:?}");
        }
    }

    fn produce(&self, topic: &str, records: usize) {
        let bound_ms = u32::try_from(BOUND.as_millis()).unwrap();
        self.try_produce(topic, records, bound_ms).unwrap();
    }

    fn try_produce(&self, topic: &str, records: usize, timeout_ms: u32) -> Result<usize, String> {
        let bootstrap = self.cluster.bootstrap();
        load_into(&bootstrap, self.dir.path(), topic, records, timeout_ms)
    }

    fn count(&self, topic: &str) -> usize {
        let mut kcat = Command::new("kcat");
        kcat.args(["-b", &self.cluster.bootstrap(), "-C", "-t", topic]);
        drive("kcat", kcat.args(["-e", "-q", "-f", "."]))
            .matches('.')
            .count()
    }

    fn finish(mut self) {
        self.cluster.stop().unwrap();
        let errors = self.cluster.unexpected_errors(&[]).unwrap();
        assert!(errors.is_empty(), "{}", errors.join("\n"));
    }
}
