//! A cluster changes only its own prefix of the bucket, and deletes nothing there unless the bucket matches its state.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_local::{Node, wait};
use serde_json::Value;

use super::{Ended, RUN_BOUND, command, run};
use crate::support::kcat::{kcat_consume, kcat_produce};
use crate::support::tiered::{EARLIEST_LOCAL, LATEST_TIERED, TOPIC, try_list_offset};
use crate::support::{TestDir, counter, test_dir, tolerant_options};

const SAME_ID: Option<&str> = Some("production");
const LATEST: i64 = -1;

#[test]
fn a_cluster_that_starts_empty_with_the_same_id_keeps_the_snapshots_of_its_predecessor() {
    let bucket = test_dir();
    let mut site = Site::start(bucket.path(), SAME_ID);
    let of_predecessor = site.store_snapshot();

    site.node.stop().unwrap();
    site.node.wipe().unwrap();
    site.node.start().unwrap();
    let own = site.store_snapshot();
    site.store_snapshot();
    await_that("the pruning of snapshots", || !own.exists());

    assert!(of_predecessor.exists());
}

#[test]
fn a_cluster_restored_from_a_snapshot_cannot_delete_the_records_of_its_original() {
    let bucket = test_dir();
    let mut original = Site::with_records(bucket.path(), 2);
    let snapshot = original.store_snapshot();
    original.node.stop().unwrap();
    let before = read_files(bucket.path());

    let mut drill = Site::start(bucket.path(), None);
    drill.node.stop().unwrap();
    drill.node.wipe().unwrap();
    drill.change(&format!(
        "snapshot restore file://{} --new-cluster --node 1 --data-dir {}",
        snapshot.display(),
        drill.node.data_dir().display()
    ));
    drill.node.start().unwrap();
    drill.delete_everything(&before);

    assert_unchanged(&before);
    original.node.start().unwrap();
    assert_records_eq!(original.count_records(), 2);
}

#[test]
fn no_command_on_a_second_cluster_harms_the_records_or_backups_of_the_first() {
    let bucket = test_dir();
    let mut first = Site::with_records(bucket.path(), 2);
    let backup = first.change("backup create");
    let address = backup["address"].as_str().unwrap();
    let backup_id = &backup["backup_id"];
    let snapshot = first.store_snapshot();
    let snapshot_id = snapshot.file_stem().unwrap().to_str().unwrap();
    first.node.stop().unwrap();
    let before = read_files(bucket.path());
    let prefix = Path::new(address.strip_prefix("file://").unwrap());

    let second = Site::start(bucket.path(), SAME_ID);
    for is_restored in [false, true] {
        if is_restored {
            second.change(&format!("backup restore {address}"));
            second.change("backup resume-retention --all --accept-data-loss");
            assert_records_eq!(second.count_records(), 2);
        } else {
            second.create_topic();
        }

        for line in [
            format!("backup delete {backup_id} --yes"),
            format!("backup delete {address} --yes"),
            format!("snapshot delete 1/{snapshot_id} --yes"),
            format!("snapshot delete file://{} --yes", snapshot.display()),
        ] {
            let refused = second.run(&line);
            assert_ne!(refused.code, 0, "{refused:?}");
        }
        second
            .run(&format!("backup verify {address} -o json"))
            .data();
        second.run("storage check -o json").data();
        let own = second.change("backup create");
        second.change(&format!("backup delete {}", own["backup_id"]));
        second.delete_everything(&before);

        assert_unchanged(&before);
        assert_eq!(list_files(prefix).len(), before.len());
    }

    first.node.start().unwrap();
    assert_records_eq!(first.count_records(), 2);
    first.run("backup verify -o json").data();
}

#[test]
fn a_cold_copy_that_is_put_back_deletes_nothing_until_an_operator_allows_it() {
    let bucket = test_dir();
    let mut site = Site::with_records(bucket.path(), 1);
    let copy = site.dir.path().join("cold-copy");
    site.node.stop().unwrap();
    site.copy_data_to(&copy);

    site.node.start().unwrap();
    site.upload_record();
    let newer_snapshot = site.store_snapshot();
    site.node.stop().unwrap();
    let newer_objects = list_objects(bucket.path());
    let before = read_files(bucket.path());

    // The copy overtakes the newer state in its terms, its indexes and its number of starts.
    site.node.wipe().unwrap();
    fs::rename(&copy, site.node.data_dir()).unwrap();
    site.node.start().unwrap();
    for _ in 0..2 {
        site.upload_record();
        site.node.stop().unwrap();
        site.node.start().unwrap();
    }
    site.store_snapshot();
    site.await_sweeps();
    assert_unchanged(&before);
    assert_eq!(site.list_offset(EARLIEST_LOCAL), 1);

    let hint = site.await_finding("DELETIONS_ON_HOLD");
    let id = newer_snapshot.file_stem().unwrap().to_str().unwrap();
    let refused = site.run(&format!("snapshot delete 1/{id} --yes"));
    assert!(refused.stderr.contains("on hold"), "{refused:?}");

    site.change(&hint);
    await_that("the deletion of the newer state's object", || {
        newer_objects.iter().any(|object| !object.exists())
    });
    await_that("the local trim", || site.list_offset(EARLIEST_LOCAL) == 3);
    assert_records_eq!(site.count_records(), 3);
    assert!(!site.run("health").stdout.contains("DELETIONS_ON_HOLD"));
}

#[test]
fn a_copy_that_is_put_back_finds_its_records_in_the_objects_of_a_later_merge() {
    let bucket = test_dir();
    let mut site = Site::with_records(bucket.path(), 2);
    let sources = list_objects(bucket.path());
    site.roll_back_after(|site| {
        for _ in 0..6 {
            site.upload_record();
        }
        await_that("a merge", || sources.iter().all(|source| !source.exists()));
    });

    await_that("the repair", || {
        counter(&site.node, "chronik_tier_reuploads_total") >= 2
    });
    assert_records_eq!(site.count_records(), 2);
}

#[test]
fn deletions_cannot_be_allowed_while_a_copy_of_the_cluster_runs() {
    let bucket = test_dir();
    let mut original = Site::with_records(bucket.path(), 1);
    let mut copy = Site::start(bucket.path(), SAME_ID);
    copy.node.stop().unwrap();
    copy.node.wipe().unwrap();
    original.node.stop().unwrap();
    original.copy_data_to(copy.node.data_dir());

    // The original is idle from here on, and the copy leaves it much time to answer.
    original.node.set("tier.sweep_interval", "1d");
    original.node.start().unwrap();
    original.upload_record();
    copy.node.set("tier.check_interval", "1s");
    copy.node.start().unwrap();
    copy.await_finding("DELETIONS_ON_HOLD");
    let refused = copy.run("backup allow-deletions --yes");
    assert!(
        refused.stderr.contains("would lose its records"),
        "{refused:?}"
    );

    copy.node.stop().unwrap();
    await_that("the end of the hold", || {
        original.run("backup allow-deletions --yes").code == 0
    });
    assert_records_eq!(original.count_records(), 2);
}

#[test]
fn going_back_to_a_volume_snapshot_is_noticed_after_a_single_upload() {
    let bucket = test_dir();
    let mut site = Site::with_records(bucket.path(), 1);
    site.roll_back_after(|site| {
        site.upload_record();

        // The first of these generations may have begun before the snapshot.
        for _ in 0..2 {
            let before = find_newest_generation(bucket.path());
            await_that("a generation", || {
                find_newest_generation(bucket.path()) > before
            });
        }
    });

    site.await_finding("DELETIONS_ON_HOLD");
    assert_eq!(list_objects(bucket.path()).len(), 2);
}

#[test]
fn a_backup_from_before_a_rollback_does_not_cover_the_new_records_at_its_offsets() {
    let bucket = test_dir();
    let mut site = Site::with_records(bucket.path(), 1);
    site.roll_back_after(|site| {
        site.upload_record();
        site.change("backup create");
    });
    site.upload_record();
    site.change("backup allow-deletions");

    let status = site.run("backup status");
    assert!(status.stdout.contains("before a rollback"), "{status:?}");
    site.change("backup create");
    assert_eq!(site.run("backup status").code, 0);
}

/// While the disk has only control entries, which have no timestamp, retention plans to trim all of them.
#[test]
fn a_trim_that_was_planned_before_a_backfill_spares_the_downloaded_records() {
    let bucket = test_dir();
    let mut site = Site::with_records(bucket.path(), 1);
    site.node.stop().unwrap();
    site.node.set("retention.check_interval", "100ms");
    site.node.start().unwrap();

    for _ in 0..3 {
        site.change(&format!("config set --topic {TOPIC} local.retention.ms=-2"));
        site.await_sweeps();
        assert_records_eq!(site.count_records(), 1);

        site.change(&format!("config set --topic {TOPIC} local.retention.ms=1"));
        await_that("the local trim", || site.list_offset(EARLIEST_LOCAL) == 1);
    }
}

#[test]
fn local_retention_spares_the_records_of_an_emptied_bucket() {
    let dir = test_dir();
    let bucket = dir.path().join("bucket");
    let site = Site::with_records(&bucket, 1);
    site.change(&format!("config set --topic {TOPIC} local.retention.ms=-2"));
    await_that("the backfill", || site.list_offset(EARLIEST_LOCAL) == 0);

    fs::rename(&bucket, dir.path().join("emptied")).unwrap();
    await_that("a failed probe", || {
        counter(&site.node, "chronik_tier_bucket_unreadable") == 1
    });
    site.change(&format!("config set --topic {TOPIC} local.retention.ms=1"));

    // The check that starts a job also applies local retention.
    let count_failures = || counter(&site.node, "chronik_tier_failures_total");
    let before = count_failures();
    await_that("failed jobs", || count_failures() >= before + 2);
    assert_eq!(site.list_offset(EARLIEST_LOCAL), 0);

    site.change("backup create");
    await_that("the local trim", || site.list_offset(EARLIEST_LOCAL) == 1);
    assert_records_eq!(site.count_records(), 1);
}

#[test]
fn no_object_of_a_partition_is_deleted_while_an_expected_one_is_missing() {
    let bucket = test_dir();
    let site = Site::with_records(bucket.path(), 2);

    // An orphan that the cluster cannot read is all that is left of the first record.
    let expected = list_objects(bucket.path()).pop_first().unwrap();
    let orphan = expected.with_file_name(format!("{:020}-1-{:016x}", 0, 7));
    fs::write(&expected, "damaged").unwrap();
    fs::rename(&expected, &orphan).unwrap();
    site.await_sweeps();
    assert!(orphan.exists());

    let hint = site.await_finding("OBJECTS_KEPT");
    assert!(orphan.exists());
    site.change(&hint);
    await_that("the deletion of the orphan", || !orphan.exists());
    await_that("the end of the warning", || {
        !site.run("health").stdout.contains("OBJECTS_KEPT")
    });
    assert_records_eq!(site.count_records(), 1);
}

#[test]
fn a_cluster_that_cannot_read_its_bucket_is_unhealthy_although_no_upload_is_pending() {
    let dir = test_dir();
    let mounted = dir.path().join("bucket");
    let unmounted = dir.path().join("unmounted");
    let mut site = Site::with_records(&mounted, 1);
    site.node.stop().unwrap();
    site.node.set("tier.delete_after", "1h");
    site.node.set("tier.sweep_interval", "1d");
    site.node.start().unwrap();
    site.run("wait healthy --within 1m -o json").data();

    fs::rename(&mounted, &unmounted).unwrap();
    site.await_finding("BUCKET_UNREADABLE");
    assert_ne!(site.run("health").code, 0);
    assert_eq!(counter(&site.node, "chronik_tier_bucket_unreadable"), 1);

    fs::rename(&unmounted, &mounted).unwrap();
    site.run("wait healthy --within 1m -o json").data();
    assert_records_eq!(site.count_records(), 1);
}

/// A cluster of one node that uploads, sweeps and deletes at once.
struct Site {
    node: Node,
    bucket: PathBuf,
    dir: TestDir,
}

impl Site {
    fn start(bucket: &Path, cluster_id: Option<&str>) -> Site {
        let dir = test_dir();
        let mut options = tolerant_options(&dir)
            .with("object_store.url", &format!("file://{}", bucket.display()))
            .with("wal.segment_size", "8MiB")
            .with("raft.snapshot_keep", "1")
            .with("tier.check_interval", "100ms")
            .with("tier.upload_after", "100ms")
            .with("tier.delete_after", "200ms")
            .with("tier.sweep_interval", "1s");
        if let Some(id) = cluster_id {
            options = options.with("cluster.id", id);
        }

        Site {
            node: options.start().unwrap(),
            bucket: bucket.to_owned(),
            dir,
        }
    }

    /// Each record has an object of its own, and is only in the bucket.
    fn with_records(bucket: &Path, count: i64) -> Site {
        let site = Site::start(bucket, SAME_ID);
        site.create_topic();
        for _ in 0..count {
            site.upload_record();
        }
        await_that("the local trim", || {
            site.list_offset(EARLIEST_LOCAL) == count
        });
        site
    }

    fn run(&self, line: &str) -> Ended {
        let admin = self.node.admin_address().unwrap().to_string();
        let mut ctl = command(&self.dir);
        ctl.args(["--admin", &admin, "--server", &self.node.bootstrap()]);
        run(ctl.args(line.split(' ')), &self.dir)
    }

    fn change(&self, line: &str) -> Value {
        self.run(&format!("{line} --yes -o json")).data()
    }

    fn copy_data_to(&self, target: &Path) {
        let copied = Command::new("cp")
            .arg("-a")
            .arg(self.node.data_dir())
            .arg(target)
            .status();
        assert!(copied.unwrap().success());
    }

    /// Takes a volume snapshot of the running node, makes a change, and goes back to the snapshot.
    fn roll_back_after(&mut self, change: impl FnOnce(&Site)) {
        let copy = self.dir.path().join("volume-snapshot");
        self.node.pause().unwrap();
        self.copy_data_to(&copy);
        self.node.resume().unwrap();
        change(self);

        self.node.kill().unwrap();
        self.node.wipe().unwrap();
        fs::rename(&copy, self.node.data_dir()).unwrap();
        self.node.start().unwrap();
    }

    fn create_topic(&self) {
        self.change(&format!("topic create {TOPIC} -p 1"));
        self.change(&format!(
            "config set --topic {TOPIC} remote.storage.enable=true local.retention.ms=1"
        ));
    }

    fn upload_record(&self) {
        let offset = self.list_offset(LATEST);
        kcat_produce(&self.node.bootstrap(), TOPIC, "none", "key:value\n");
        await_that("the upload", || self.list_offset(LATEST_TIERED) >= offset);
    }

    fn list_offset(&self, timestamp: i64) -> i64 {
        let offset = wait::until("a leader", RUN_BOUND, || {
            try_list_offset(&self.node, timestamp).ok()
        });
        offset.unwrap()
    }

    fn count_records(&self) -> usize {
        kcat_consume(&self.node.bootstrap(), TOPIC)
            .matches("value")
            .count()
    }

    /// Returns the snapshot's file in the bucket.
    fn store_snapshot(&self) -> PathBuf {
        let created = self.change("snapshot create");
        let name = format!(
            "{}.snap",
            created["nodes"][0]["snapshots"][0]["snapshot_id"]
        );
        let stored = wait::until("the upload of a snapshot", RUN_BOUND, || {
            list_files(&self.bucket)
                .into_iter()
                .find(|file| file.ends_with(&name))
        });
        stored.unwrap()
    }

    /// Waits for as many sweeps as it takes to find an orphan and to delete it.
    fn await_sweeps(&self) {
        let count_sweeps = || counter(&self.node, "chronik_tier_sweeps_total");
        let before = count_sweeps();
        await_that("sweeps", || count_sweeps() >= before + 3);
    }

    /// Waits until `health` reports a finding, and returns the arguments of the command that it names.
    fn await_finding(&self, code: &'static str) -> String {
        let finding = wait::until(code, RUN_BOUND, || {
            let health = self.run("health -o json").json();
            let reasons = health["data"]["reasons"].as_array()?;
            let warnings = health["data"]["warnings"].as_array()?;
            reasons
                .iter()
                .chain(warnings)
                .find(|finding| finding["code"] == code)
                .cloned()
        });
        let finding = finding.unwrap();

        // `run` adds the flags that select the cluster again.
        let words: Vec<&str> = finding["hint"].as_str().unwrap().split(' ').collect();
        let mut arguments = &words[1..];
        while arguments[0].starts_with('-') {
            arguments = &arguments[2..];
        }
        arguments.join(" ")
    }

    /// Makes this cluster delete in every way: by sweeps, trimming, the deletion of a topic, and the pruning of snapshots.
    fn delete_everything(&self, foreign: &BTreeMap<PathBuf, Vec<u8>>) {
        let has_no_own_object = || {
            list_objects(&self.bucket)
                .iter()
                .all(|object| foreign.contains_key(object))
        };

        self.change("backup allow-deletions");
        self.upload_record();
        self.await_sweeps();
        self.change(&format!("topic trim {TOPIC} --before end"));
        await_that("the deletion of trimmed objects", has_no_own_object);

        self.upload_record();
        self.change(&format!("topic delete {TOPIC} --checks=warn"));
        await_that("the deletion of the topic's objects", has_no_own_object);

        let older = self.store_snapshot();
        self.store_snapshot();
        await_that("the pruning of snapshots", || !older.exists());
    }
}

#[track_caller]
fn await_that(condition: &'static str, is_met: impl Fn() -> bool) {
    wait::until(condition, RUN_BOUND, || is_met().then_some(())).unwrap();
}

fn list_files(directory: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(list_files(&path));
        } else {
            files.insert(path);
        }
    }
    files
}

/// The objects of the topic's only partition, in all prefixes.
fn list_objects(bucket: &Path) -> BTreeSet<PathBuf> {
    let mut files = list_files(bucket);
    files.retain(|file| file.parent().unwrap().ends_with("0"));
    files
}

fn find_newest_generation(bucket: &Path) -> Option<PathBuf> {
    let mut files = list_files(bucket);

    // A file that is still being written has a suffix.
    files.retain(|file| {
        file.parent().unwrap().ends_with("generations") && !file.to_string_lossy().contains('#')
    });
    files.pop_last()
}

fn read_files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = list_files(directory).into_iter();
    files
        .map(|file| (file.clone(), fs::read(file).unwrap()))
        .collect()
}

#[track_caller]
fn assert_unchanged(files: &BTreeMap<PathBuf, Vec<u8>>) {
    for (file, bytes) in files {
        let is_unchanged = fs::read(file).is_ok_and(|found| found == *bytes);
        assert_records!(is_unchanged, "{file:?} was deleted or changed");
    }
}
