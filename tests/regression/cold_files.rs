//! Clients, followers and retention still reach the records that have moved to cold files.

mod scale;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use chronik_local::{Node, wait};

use crate::support::batches::now_ms;
use crate::support::cluster::finish;
use crate::support::cold_files::{
    RECORD_BYTES, RECORDS, assert_has_numbers, create_unreplicated_topic, small_window,
    write_numbered,
};
use crate::support::ctl::run_ctl;
use crate::support::kcat::kcat;
use crate::support::partitions::delete_records;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::topics::delete_topic;
use crate::support::{Broker, counter, test_dir};

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

#[test]
fn records_in_cold_files_are_read_searched_and_deleted() {
    let dir = test_dir();
    let options = small_window(&dir).with("retention.check_interval", "200ms");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    let topics = ["orders", "expiring", "doomed"];
    let first_ms = now_ms();
    for topic in topics {
        create_unreplicated_topic(&broker, topic, 1);
    }
    write_numbered(&broker, &topics, first_ms);
    await_window(&broker, 3 * RECORDS * RECORD_BYTES);
    broker.kill_and_restart();
    for topic in topics {
        assert_has_numbers(&broker, topic, 0..RECORDS);
    }
    assert!(counter(&broker, "chronik_wal_served_bytes_total") > RECORDS * RECORD_BYTES);
    let found = kcat(
        &broker,
        &["-Q", "-t", &format!("orders:0:{}", first_ms + 17)],
    );
    assert_eq!(found.trim(), "orders [0] offset 17");
    delete_records(&broker, "orders", 21);
    assert_has_numbers(&broker, "orders", 21..RECORDS);

    // From here on the node is idle.
    let cold = broker.data_dir().join("cold");
    let await_topics = |count: u64| {
        let most = count * RECORDS * RECORD_BYTES + MIB;
        wait::until("cold files to be deleted", BOUND, || {
            (allocated_bytes(&cold) < most).then_some(())
        })
        .unwrap();
    };
    assert!(allocated_bytes(&cold) > RECORDS * RECORD_BYTES + MIB);
    let retention = [
        "config",
        "set",
        "--topic=expiring",
        "retention.ms=1",
        "--yes",
        "--accept-data-loss",
    ];
    run_ctl(&broker, &retention);
    delete_topic(&broker, "doomed");
    await_topics(1);
    broker.kill_and_restart();
    assert_has_numbers(&broker, "orders", 21..RECORDS);
    assert_has_numbers(&broker, "expiring", 0..0);
    delete_topic(&broker, "orders");
    await_topics(0);
    broker.finish();
}

#[test]
fn a_new_replica_catches_up_from_cold_files() {
    let dir = test_dir();
    let options = small_window(&dir);
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();
    create_unreplicated_topic(cluster.node(1), "orders", 1);
    let old = cluster.await_leader(1, "orders", 0, &[1, 2, 3]).unwrap();
    cluster.await_leader(old, "orders", 0, &[old]).unwrap();
    write_numbered(cluster.node(old), &["orders"], now_ms());
    wait::until("cold files", BOUND, || {
        (counter(cluster.node(old), "chronik_cold_size_bytes") > MIB).then_some(())
    })
    .unwrap();
    // The restart empties the caches.
    cluster.node_mut(old).stop().unwrap();
    cluster.node_mut(old).start().unwrap();

    let new = old % 3 + 1;
    reassign_of(&cluster, "orders", old, &[0], &[new]);
    await_settled(&cluster, old);
    cluster.await_leader(new, "orders", 0, &[new]).unwrap();
    assert_has_numbers(cluster.node(new), "orders", 0..RECORDS);
    let cold = cluster.node(old).data_dir().join("cold");
    wait::until("the old replica's files to be deleted", BOUND, || {
        (allocated_bytes(&cold) < MIB).then_some(())
    })
    .unwrap();
    finish(cluster, &[]);
}

/// Waits until this process has written that many bytes, and the WAL is back within its window.
fn await_window(node: &Node, written_bytes: u64) {
    wait::until("a WAL within its window", BOUND, || {
        let is_current = counter(node, "chronik_wal_bytes_total") >= written_bytes;
        let is_small =
            counter(node, "chronik_wal_size_bytes") <= counter(node, "chronik_wal_window_bytes");
        (is_current && is_small).then_some(())
    })
    .unwrap();
}

/// The disk space of everything below a directory, whose files may be deleted meanwhile.
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => found.blocks() * 512 + allocated_bytes(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}
