//! Backups to a local directory or an S3 server: a lost cluster is restored from one, and so is a drill beside the living cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_local::wait;
use serde_json::{Value, json};

use super::{ALL, CHANGE_BOUND, Three, run};
use crate::support::minio::Minio;
use crate::support::{drive, python, server, test_dir, tolerant_options};

#[test]
fn a_lost_cluster_is_restored_from_its_bucket() {
    lose_and_restore(start_with_records(), &[]);
}

#[test]
#[ignore = "full: needs MinIO"]
fn a_lost_cluster_is_restored_from_s3() {
    let minio = Minio::start();
    let settings = minio.settings();
    lose_and_restore(start_with_settings(&settings), &settings);
}

/// `bucket` has the settings that a restore needs beside the backup's address.
fn lose_and_restore(mut three: Three, bucket: &[(&str, String)]) {
    let password = three.dir.path().join("password");
    fs::write(&password, "correct horse battery").unwrap();
    let password = password.display().to_string();
    for line in [
        &["user", "create", "carol", "--password-file", &password][..],
        &[
            "acl",
            "create",
            "--allow",
            "carol",
            "--producer",
            "--topic",
            "plain",
        ],
    ] {
        three.data(&[line, &["--yes", "-o", "json"]].concat());
    }
    let security = |three: &Three| {
        let list = |noun: &str| three.run(&[noun, "list", "-o", "tsv"]).stdout;
        [list("user"), list("acl")]
    };
    let before = security(&three);
    assert!(
        before.iter().all(|list| list.contains("carol")),
        "{before:?}"
    );
    assert_eq!(three.run(&["backup", "status"]).code, 10, "there is none");
    assert!(missing_offsets(&three) > 0);
    let address = back_up(&three);
    assert_eq!(missing_offsets(&three), 0);

    let peers = three.peers();
    ALL.into_iter().for_each(|id| three.wipe(id));
    let data_dir = three.cluster.node(1).data_dir().to_owned();
    let own_peer = peers.split(',').find_map(|peer| peer.strip_prefix("1@"));
    let mut flags = vec![
        "--cluster-peers",
        &peers,
        "--peer-advertised",
        own_peer.unwrap(),
    ];
    let bucket = bucket.iter().filter(|(key, _)| *key != "object_store.url");
    let bucket: Vec<String> = bucket
        .map(|(key, value)| format!("--{}={value}", key.replace(['.', '_'], "-")))
        .collect();
    flags.extend(bucket.iter().map(String::as_str));
    let planned = restore(&three, &address, &data_dir, &flags, &["--dry-run"]);
    assert_eq!(planned["offsets"].as_array().map(Vec::len), Some(5));
    assert_eq!(end_of(&planned, "tiered/1"), 500);
    let restored = restore(&three, &address, &data_dir, &flags, &[]);
    assert_eq!(restored["offsets"], planned["offsets"]);

    three.cluster.spawn(&[1]).unwrap();
    three.cluster.await_listening(&[1]).unwrap();
    let is_registered = || {
        let status = three.run_on(&[1], &["status", "-o", "json"]);
        let status = (status.code == 0).then(|| status.data())?;
        (status["nodes"][0]["status"]["incarnation"] == 1).then_some(())
    };
    wait::until(
        "the first node is in its cluster",
        CHANGE_BOUND,
        is_registered,
    )
    .unwrap();
    three.cluster.spawn(&[2, 3]).unwrap();
    three.cluster.await_ready(&ALL).unwrap();
    three.await_caught_up();
    let bootstrap = three.cluster.bootstrap();
    client(&["verify", &bootstrap, "500", "499"]);
    compacted(&three, "verify", &bootstrap, &[]);
    assert_eq!(security(&three), before);

    // The restored cluster takes records, and has a backup of its own.
    client(&["write", &bootstrap, "500", "600"]);
    assert_ne!(back_up(&three), address);
    client(&["verify", &bootstrap, "600", "599"]);
    let hold = |three: &Three| backup_status(three)["deletion_hold"].clone();
    assert_eq!(hold(&three), "restored");
    three.data(&["backup", "allow-deletions", "--yes", "-o", "json"]);
    assert_eq!(hold(&three), Value::Null);
    three.finish();
}

#[test]
#[ignore = "full: two backups and two clusters"]
fn a_drill_falls_back_to_older_snapshots_and_leaves_the_living_cluster_alone() {
    let mut three = start_with_records();
    let address = back_up(&three);
    client(&["write", &three.cluster.bootstrap(), "500", "800"]);
    // The second backup begins while partitions have no leader.
    three.cluster.node_mut(3).kill().unwrap();
    let partial = three.run(&["backup", "now", "--yes", "-o", "json"]);
    let result = &partial.json()["data"];
    assert_eq!(partial.code, 10, "{partial:?}");
    assert_eq!(result["missing_records"], json!([]));
    assert!(result["snapshots"][2]["error"].is_string(), "{partial:?}");
    three.cluster.node_mut(3).start().unwrap();

    let prefix = PathBuf::from(address.strip_prefix("file://").unwrap());
    for node in ["1", "2"] {
        let newest = files_below(&prefix.join("snapshots").join(node)).pop_last();
        fs::write(newest.unwrap(), "damaged").unwrap();
    }
    // The living cluster may still add objects; a name with `#` is an unfinished one.
    let mut before = files_below(&prefix);
    before.retain(|file| !file.to_string_lossy().contains('#'));
    let dir = test_dir();
    let restored = restore(&three, &address, &dir.path().join("data"), &[], &[]);
    assert!(restored["changes"].to_string().contains("is damaged"));
    assert_eq!(end_of(&restored, "plain/0"), 800);
    let options = tolerant_options(&dir).with("object_store.url", &bucket_of(&three));
    let options = options.with("tier.check_interval", "100ms");
    let mut drill = options.with("tier.delete_after", "100ms").start().unwrap();
    // The records come from objects that no snapshot names, the offsets from the older snapshots.
    client(&["verify", &drill.bootstrap(), "800", "499"]);
    compacted(&three, "verify", &drill.bootstrap(), &[]);

    let admin = drill.admin_address().unwrap().to_string();
    for line in [
        &["topic", "trim", "tiered", "--before", "700"][..],
        &["topic", "delete", "plain"],
        &["backup", "now"],
        &["topic", "delete", "tiered"],
        &["backup", "now"],
    ] {
        let mut command = three.command();
        command.args(["--admin", &admin, "--server", &drill.bootstrap()]);
        let ended = run(command.args(line).arg("--yes"), &three.dir);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    drill.stop().unwrap();
    assert!(before.is_subset(&files_below(&prefix)));
    client(&["verify", &three.cluster.bootstrap(), "800", "799"]);
    three.finish();
}

#[test]
#[ignore = "full: two clusters"]
fn consumers_get_past_offsets_that_are_known_but_not_in_the_bucket() {
    let three = start_with_records();
    let address = back_up(&three);
    client(&["write", &three.cluster.bootstrap(), "500", "600"]);
    let created = three.snapshots(&["snapshot", "create", "--yes"]);
    let are_stored = || {
        let status = backup_status(&three);
        let mut nodes = status["nodes"].as_array()?.iter().zip(&created);
        let are_stored = nodes.all(|(node, (_, file))| node["snapshot_id"] == file["snapshot_id"]);
        are_stored.then_some(())
    };
    wait::until("the snapshots are stored", CHANGE_BOUND, are_stored).unwrap();

    let dir = test_dir();
    let restored = restore(&three, &address, &dir.path().join("data"), &[], &[]);
    let offsets = restored["offsets"].as_array().unwrap().iter();
    for partition in offsets.filter(|it| it["group"] != "compacted/0") {
        assert_eq!(
            [&partition["end_offset"], &partition["next_offset"]],
            [500, 600]
        );
    }
    let options = tolerant_options(&dir).with("object_store.url", &bucket_of(&three));
    let mut drill = options.start().unwrap();
    client(&["verify", &drill.bootstrap(), "500", "599"]);
    drill.stop().unwrap();
    three.finish();
}

#[test]
#[ignore = "full: two starts of a cluster"]
fn a_relocated_cluster_holds_deletions_until_an_operator_confirms() {
    let mut three = start_with_records();
    let hold = |three: &Three| backup_status(three)["deletion_hold"].clone();
    assert_eq!(hold(&three), Value::Null);
    three.cluster.stop().unwrap();

    let options = tolerant_options(&three.dir).with("object_store.url", &bucket_of(&three));
    let moved = options.cluster(ALL.len()).unwrap();
    let three = Three::of(moved, three.dir);
    let is_held = || (hold(&three) == "relocated").then_some(());
    wait::until("deletions are held", CHANGE_BOUND, is_held).unwrap();
    three.await_caught_up();
    three.data(&["backup", "allow-deletions", "--yes", "-o", "json"]);
    assert_eq!(hold(&three), Value::Null);
    three.finish();
}

/// Starts a cluster with 500 records in each partition of `plain` and `tiered`, and with the topic `compacted`.
fn start_with_records() -> Three {
    start_with_settings(&[])
}

fn start_with_settings(settings: &[(&str, String)]) -> Three {
    let dir = test_dir();
    let bucket = format!("file://{}/bucket", dir.path().display());
    let mut options = tolerant_options(&dir)
        .with("object_store.url", &bucket)
        .with("compaction.check_interval", "100ms");
    for (key, value) in settings {
        options = options.with(key, value);
    }

    let cluster = options.cluster(ALL.len());
    let three = Three::of(cluster.expect("three nodes"), dir);
    let bootstrap = three.cluster.bootstrap();
    let create = ["create", &bootstrap, "compacted"];
    drive("create", python("compacted_confluent.py").args(create));
    compacted(&three, "write", &bootstrap, &["1", "2000", "none"]);
    client(&["create", &bootstrap]);
    client(&["write", &bootstrap, "0", "500"]);
    three
}

fn bucket_of(three: &Three) -> String {
    format!("file://{}/bucket", three.dir.path().display())
}

fn client(arguments: &[&str]) {
    drive(arguments[0], python("backup_confluent.py").args(arguments));
}

fn compacted(three: &Three, verb: &str, bootstrap: &str, more: &[&str]) {
    let mut command = python("compacted_confluent.py");
    command.args([verb, bootstrap, "compacted"]);
    drive(verb, command.arg(three.dir.path().join("model")).args(more));
}

/// Returns the backup's address.
fn back_up(three: &Three) -> String {
    let result = three.data(&["backup", "now", "--yes", "-o", "json"]);
    result["address"].as_str().expect("an address").to_owned()
}

fn backup_status(three: &Three) -> Value {
    three.run(&["backup", "status", "-o", "json"]).json()["data"].clone()
}

fn missing_offsets(three: &Three) -> i64 {
    let status = backup_status(three);
    let partitions = status["partitions"].as_array().expect("partitions").iter();
    let offset = |partition: &Value, name: &str| partition[name].as_i64().expect("an offset");
    let missing = partitions.map(|it| offset(it, "end_offset") - offset(it, "uploaded_offset"));
    missing.sum()
}

/// Restores node 1 of a new cluster.
fn restore(three: &Three, address: &str, to: &Path, settings: &[&str], flags: &[&str]) -> Value {
    let mut command = Command::new(server());
    let (url, _cluster_id) = address.rsplit_once('/').expect("an address");
    command.args(["--object-store-url", url, "--node-id", "1"]);
    command.arg("--node-data-dir").arg(to).args(settings);
    command
        .args(["restore", "--new-cluster", address])
        .args(flags);

    let ended = run(&mut command, &three.dir);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains("plain/0"), "{ended:?}");
    ended.json()
}

fn end_of(restoration: &Value, partition: &str) -> Value {
    let mut offsets = restoration["offsets"].as_array().expect("offsets").iter();
    let found = offsets.find(|it| it["group"] == partition);
    found.expect("the partition")["end_offset"].clone()
}

fn files_below(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let files = paths.flat_map(|path| {
        if path.is_dir() {
            files_below(&path)
        } else {
            BTreeSet::from([path])
        }
    });
    files.collect()
}
