//! Records that only the bucket holds are read, searched and deleted, and a new replica does not copy them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use chronik_local::{ChronikOptions, Node, wait};

use crate::support::batches::now_ms;
use crate::support::cluster::finish;
use crate::support::cold_files::{
    RECORDS, assert_has_numbers, create_unreplicated_topic, small_window, write_numbered,
};
use crate::support::ctl::run_ctl;
use crate::support::fetch_session::{Session, with_records};
use crate::support::kcat::kcat;
use crate::support::partitions::delete_records;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::tiered::{EARLIEST_LOCAL, LATEST_TIERED, TOPIC, list_objects, try_list_offset};
use crate::support::topics::delete_topic;
use crate::support::wire::Wire;
use crate::support::{Broker, TestDir, counter, test_dir};

const BOUND: Duration = Duration::from_secs(120);
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const LAST_OFFSET: i64 = RECORDS as i64 - 1;

#[test]
fn records_in_the_bucket_are_read_searched_and_deleted() {
    let dir = test_dir();
    // Too small for merging, so the manifest gets pages if there are many uploads.
    let options = tiering(&dir).with("tier.object_size", "64KiB");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    let bucket = broker.data_dir().join("bucket");
    create_unreplicated_topic(&broker, TOPIC, 1);
    let first_ms = fill_bucket(&broker);

    // An object that is lost while its records are still local is uploaded again.
    let newest = list_objects(&bucket).into_iter().max_by_key(|path| {
        let name = path.file_name()?.to_str()?;
        name.split('-').next()?.parse::<u64>().ok()
    });
    fs::remove_file(newest.unwrap()).unwrap();
    wait::until("a new upload", BOUND, || {
        (counter(&broker, "chronik_tier_reuploads_total") > 0).then_some(())
    })
    .unwrap();
    trim_locally(&broker);
    broker.kill_and_restart();
    // A partition of a session stays ready while its records are being downloaded.
    let mut session = Session::open(Wire::connect(&broker), TOPIC, 1);
    wait::until("records from the bucket", BOUND, || {
        (with_records(&session.fetch(&[])) == [0]).then_some(())
    })
    .unwrap();
    assert_has_numbers(&broker, TOPIC, 0..RECORDS);
    assert_eq!(list_offset(&broker, EARLIEST), 0);
    assert_eq!(list_offset(&broker, MAX_TIMESTAMP), LAST_OFFSET);
    let query = format!("{TOPIC}:0:{}", first_ms + 17);
    let found = kcat(&broker, &["-Q", "-t", &query]);
    assert_eq!(found.trim(), "orders [0] offset 17");
    delete_records(&broker, TOPIC, 21);
    assert_has_numbers(&broker, TOPIC, 21..RECORDS);

    run_ctl(&broker, &set_config("retention.ms=1"));
    wait::until("retention to empty the bucket", BOUND, || {
        list_objects(&bucket).is_empty().then_some(())
    })
    .unwrap();
    assert_has_numbers(&broker, TOPIC, 0..0);
    broker.finish();
}

#[test]
fn a_new_replica_copies_only_the_tail_and_a_deleted_topic_leaves_no_object() {
    let dir = test_dir();
    let bucket = dir.path().join("bucket");
    let url = format!("file://{}", bucket.display());
    let options = tiering(&dir).with("object_store.url", &url);
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();
    create_unreplicated_topic(cluster.node(1), TOPIC, 1);
    let old = cluster.await_leader(1, TOPIC, 0, &[1, 2, 3]).unwrap();
    cluster.await_leader(old, TOPIC, 0, &[old]).unwrap();
    fill_bucket(cluster.node(old));
    trim_locally(cluster.node(old));

    let new = old % 3 + 1;
    reassign_of(&cluster, TOPIC, old, &[0], &[new]);
    await_settled(&cluster, old);
    cluster.await_leader(new, TOPIC, 0, &[new]).unwrap();
    assert_has_numbers(cluster.node(new), TOPIC, 0..RECORDS);
    // The records have 20 MiB.
    assert!(counter(cluster.node(new), "chronik_wal_bytes_total") < 4 << 20);

    delete_topic(cluster.node(new), TOPIC);
    wait::until("the topic's prefix to be emptied", BOUND, || {
        list_objects(&bucket).is_empty().then_some(())
    })
    .unwrap();
    finish(cluster, &[]);
}

#[test]
fn a_sweep_reports_a_damaged_page() {
    let dir = test_dir();
    let options = tiering(&dir).with("tier.object_size", "64KiB");
    let broker = Broker::of(options.start().unwrap(), dir);
    create_unreplicated_topic(&broker, TOPIC, 1);
    fill_bucket(&broker);
    trim_locally(&broker);

    // The damage keeps the size, so that the listing of the bucket does not show it.
    let objects = list_objects(&broker.data_dir().join("bucket"));
    let is_page = |path: &&PathBuf| path.to_str().unwrap().ends_with(".page");
    let pages: Vec<&PathBuf> = objects.iter().filter(is_page).collect();
    assert!(!pages.is_empty());
    for page in pages {
        // A page that was replaced may have been deleted since the listing.
        if let Ok(bytes) = fs::read(page) {
            fs::write(page, vec![0; bytes.len()]).unwrap();
        }
    }

    wait::until("the report of the page", BOUND, || {
        (counter(&broker, "chronik_tier_lost_objects") > 0).then_some(())
    })
    .unwrap();
}

fn tiering(dir: &TestDir) -> ChronikOptions {
    small_window(dir)
        .with("retention.check_interval", "200ms")
        .with("tier.check_interval", "100ms")
        .with("tier.upload_after", "100ms")
        .with("tier.delete_after", "200ms")
        .with("tier.sweep_interval", "1s")
}

/// Writes the records, waits for their upload, and returns the timestamp of the first.
fn fill_bucket(node: &Node) -> u64 {
    run_ctl(node, &set_config("remote.storage.enable=true"));
    let first_ms = now_ms() - 60_000;
    write_numbered(node, &[TOPIC], first_ms);
    wait::until("the upload", BOUND, || {
        (list_offset(node, LATEST_TIERED) == LAST_OFFSET).then_some(())
    })
    .unwrap();
    assert_eq!(list_offset(node, EARLIEST_LOCAL), 0);
    first_ms
}

fn trim_locally(node: &Node) {
    run_ctl(node, &set_config("local.retention.ms=1"));
    wait::until("the local trim", BOUND, || {
        (list_offset(node, EARLIEST_LOCAL) > LAST_OFFSET / 2).then_some(())
    })
    .unwrap();
}

fn set_config(setting: &str) -> [&str; 6] {
    [
        "config",
        "set",
        "--topic=orders",
        setting,
        "--yes",
        "--accept-data-loss",
    ]
}

fn list_offset(node: &Node, timestamp: i64) -> i64 {
    try_list_offset(node, timestamp).unwrap()
}
