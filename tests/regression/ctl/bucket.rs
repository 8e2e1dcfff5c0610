//! A real cluster with a local directory as its bucket: `storage check`, and snapshots that are stored there and
//! restored from there.

use std::fs;
use std::path::{Path, PathBuf};

use chronik_local::wait;
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Three, run};
use crate::support::{counter, test_dir, tolerant_options};

const KEY: &str = "object_store.url";

fn url_of(dir: &Path) -> String {
    format!("file://{}", dir.display())
}

fn start() -> Three {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with(KEY, &url_of(&dir.path().join("bucket")))
        .with("raft.snapshot_keep", "2");
    Three::of(options.cluster(ALL.len()).unwrap(), dir)
}

fn restart_with(three: &mut Three, id: usize, bucket: &Path) {
    let node = three.cluster.node_mut(id);
    node.stop().unwrap();
    node.set(KEY, &url_of(bucket));
    node.start().unwrap();
    let healthy = three.run(&["wait", "healthy", "--within=1m"]);
    assert_eq!(healthy.code, 0, "{healthy:?}");
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// The directory `CLUSTERID/HISTORYID` in the bucket.
fn prefix_of(three: &Three) -> PathBuf {
    let status = three.run(&["backup", "status", "-o", "json"]).json();
    let address = status["data"]["address"].as_str().unwrap();
    PathBuf::from(address.strip_prefix("file://").unwrap())
}

/// Returns the failed steps of each node.
fn check(three: &Three, code: i32) -> Vec<String> {
    let checked = three.run(&["storage", "check", "-o", "json"]);
    assert_eq!(checked.code, code, "{checked:?}");
    let failed_steps = |node: &Value| {
        let steps = node["steps"].as_array().unwrap().iter();
        let failed = steps.filter(|step| step["passed"] == false);
        let names: Vec<&str> = failed.map(|step| step["name"].as_str().unwrap()).collect();
        names.join(" ")
    };
    let output = checked.json();
    let nodes = output["data"]["nodes"].as_array().unwrap();
    nodes.iter().map(failed_steps).collect()
}

#[test]
fn a_check_finds_a_bucket_that_is_not_shared_or_not_usable() {
    let mut three = start();
    let root = three.dir.path().to_owned();
    assert_eq!(check(&three, 0), ["", "", ""]);
    assert!(names_in(&prefix_of(&three).join("checks")).is_empty());

    restart_with(&mut three, 3, &root.join("elsewhere"));
    assert_eq!(check(&three, 10), ["shared", "shared", "shared"]);
    let doctor = three.run(&["doctor"]);
    assert!(doctor.stdout.contains("BUCKET_NOT_SHARED"), "{doctor:?}");

    // No directory can be created below a file.
    let obstacle = root.join("obstacle");
    fs::write(&obstacle, "").unwrap();
    restart_with(&mut three, 3, &obstacle.join("bucket"));
    assert_eq!(check(&three, 10), ["", "", "put"]);
    let created = three.snapshots(&["snapshot", "create", "--node", "3", "--yes"]);
    assert_eq!(created[0].1["state"], "complete");
    let await_warning = |is_expected: bool| {
        let changed = wait::until("the warning to come or go", CHANGE_BOUND, || {
            let health = three.run(&["health"]).stdout;
            (health.contains("SNAPSHOT_UPLOAD_FAILED") == is_expected).then_some(())
        });
        changed.unwrap();
    };
    await_warning(true);
    fs::remove_file(&obstacle).unwrap();
    await_warning(false);
    let stored = "chronik_snapshot_stored_timestamp_seconds";
    assert!(counter(three.cluster.node(3), stored) > 0);
    three.finish();
}

#[test]
fn snapshots_are_stored_and_pruned_and_a_node_starts_from_one() {
    let mut three = start();
    three.create_topic("orders");
    let health = three.data(&["wait", "healthy", "--within=1m", "-o", "json"]);
    assert!(health["bucket_snapshot_age_ms"].is_null(), "{health}");
    let snapshots = prefix_of(&three).join("snapshots");
    let mut expected = Vec::new();
    for _ in 0..3 {
        let created = three.snapshots(&["snapshot", "create", "--node", "2", "--yes"]);
        expected.push(format!("{}.snap", created[0].1["snapshot_id"]));
        let kept = &expected[expected.len().saturating_sub(2)..];
        let stored = wait::until("the newest two in the bucket", CHANGE_BOUND, || {
            (names_in(&snapshots.join("2")) == kept).then_some(())
        });
        stored.unwrap();
    }
    let health = three.data(&["health", "-o", "json"]);
    assert!(health["bucket_snapshot_age_ms"].is_u64(), "{health}");

    let verify = |path: &Path| {
        let line = ["snapshot", "verify", &url_of(path)];
        run(three.command().args(line), &three.dir)
    };
    let [pruned, older, newest] = [0, 1, 2].map(|n| snapshots.join("2").join(&expected[n]));
    let missing = verify(&pruned);
    assert!(
        missing.stderr.contains("there is no snapshot"),
        "{missing:?}"
    );
    assert_eq!(verify(&older).code, 0);
    let mut bytes = fs::read(&older).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&older, bytes).unwrap();
    assert_eq!(verify(&older).code, 10);

    let peers = three.peers();
    three.wipe(3);
    let restored = three.restore(3, &url_of(&snapshots), &peers, &["--yes", "-o", "json"]);
    assert_eq!(restored.data()["files"][0]["path"], url_of(&newest));
    three.cluster.node_mut(3).start().unwrap();
    three.data(&["wait", "healthy", "--within=1m", "-o", "json"]);
    let log = fs::read_to_string(three.cluster.node(3).log()).unwrap();
    assert!(log.contains("restoring this node from a snapshot"));
    three.finish();
}

#[test]
fn snapshots_in_the_bucket_are_listed_downloaded_and_deleted_without_their_node() {
    let mut three = start();
    let snapshots = prefix_of(&three).join("snapshots");
    let [of_live_node, of_dead_node] = ["2", "3"].map(|node| {
        let created = three.snapshots(&["snapshot", "create", "--node", node, "--yes"]);
        format!("{node}/{}", created[0].1["snapshot_id"])
    });
    let stored = wait::until("both uploads", CHANGE_BOUND, || {
        let series = "chronik_snapshot_stored_timestamp_seconds";
        let are_stored = [2, 3]
            .iter()
            .all(|id| counter(three.cluster.node(*id), series) > 0);
        are_stored.then_some(())
    });
    stored.unwrap();
    three.cluster.node_mut(3).stop().unwrap();

    let object = snapshots.join(format!("{of_dead_node}.snap"));
    let listed = three.data(&["snapshot", "list", "--node", "3", "-o", "json"]);
    assert_eq!(listed["in_bucket"][0]["address"], url_of(&object));

    let file = three.dir.path().join("copy.snap");
    let download = [
        "snapshot",
        "download",
        &of_dead_node,
        "--save",
        file.to_str().unwrap(),
    ];
    let downloaded = three.run(&download);
    assert_eq!(downloaded.code, 0, "{downloaded:?}");
    let mut bytes = fs::read(&object).unwrap();
    assert_eq!(fs::read(&file).unwrap(), bytes);

    fs::remove_file(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&object, bytes).unwrap();
    let refused = three.run(&download);
    assert!(
        refused.stderr.contains("DAMAGED") && !file.exists(),
        "{refused:?}"
    );

    for name in [of_live_node.as_str(), of_dead_node.as_str()] {
        three.data(&["snapshot", "delete", name, "--yes", "-o", "json"]);
        assert!(!snapshots.join(format!("{name}.snap")).exists());
        assert!(!three.run(&["snapshot", "list"]).stdout.contains(name));
    }
    three.finish();
}
