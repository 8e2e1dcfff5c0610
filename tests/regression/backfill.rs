//! A replica holds what `local.retention.*` says, and no record is given up that a replica or the bucket still has.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use chronik_local::{ChronikOptions, wait};

use crate::support::cluster::finish;
use crate::support::ctl::{ALL, Three, create_on};
use crate::support::kcat::{kcat, kcat_produce};
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::records::await_expected_records;
use crate::support::recovery::{await_output, produce};
use crate::support::tiered::{EARLIEST_LOCAL, LATEST_TIERED, TOPIC, list_objects, try_list_offset};
use crate::support::transactional_producer::Producer;
use crate::support::{TestDir, chaos_server, counter, server, test_dir};

const BOUND: Duration = Duration::from_secs(120);
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// Each record fills an object, so this many give the manifest a page.
const PAGED_RECORDS: usize = 40;
const SWITCH_OFF: &str = "remote.storage.enable=false remote.log.delete.on.disable=true";
const LOST_OBJECT: &str = "no reachable replica has its records";
const FROM_PEERS: &str = "chronik_tier_backfilled_from_peers_bytes_total";
const RECOVER: &str = "partition recover orders/0 --accept-data-loss --yes";

#[test]
fn a_replaced_disk_gets_its_older_records_and_keeps_them_without_the_bucket() {
    let mut three = start_tiered(&[1, 2, 3]);
    let records = write_and_upload(&three, PAGED_RECORDS);

    three.cluster.node_mut(1).kill().unwrap();
    three.cluster.node_mut(1).wipe().unwrap();
    three.cluster.node_mut(1).start().unwrap();
    await_local_start_on_node_1(&three, 0);
    assert!(counter(three.cluster.node(1), "chronik_tier_backfilled_bytes_total") > 0);
    assert_eq!(counter(three.cluster.node(1), FROM_PEERS), 0);

    three.cluster.node_mut(1).stop().unwrap();
    unmount_bucket(&three);
    three.cluster.node_mut(1).start().unwrap();
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
fn a_replaced_disk_gets_restored_records_from_its_peers() {
    let mut three = start_with_topic(server_options, &ALL);
    for batch in ["a:1\nb:2\n", "c:3\n"] {
        kcat_produce(&three.cluster.bootstrap(), TOPIC, "none", batch);
    }
    restore_and_unmount_bucket(&three);

    replace_disk(&mut three, 1);
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), ["1", "2", "3"]);
    assert!(counter(three.cluster.node(1), FROM_PEERS) > 0);
}

#[test]
#[ignore = "full: replaces three disks"]
fn a_restored_compacted_topic_outlasts_all_disks_without_the_bucket() {
    let mut three = start_with_topic(server_options, &ALL);
    set_config(&three, "cleanup.policy=compact max.compaction.lag.ms=100");
    for batch in ["a:old\n", "b:kept\n", "a:older\n", "a:new\n"] {
        kcat_produce(&three.cluster.bootstrap(), TOPIC, "none", batch);
    }
    await_expected_records("the compaction", BOUND, || {
        Some(read(&three) == ["kept", "new"])
    });
    restore_and_unmount_bucket(&three);

    for id in ALL {
        replace_disk(&mut three, id);
    }
    assert_records_eq!(read(&three), ["kept", "new"]);
}

#[test]
#[ignore = "full: copies 40 objects one by one"]
fn a_replaced_disk_gets_the_records_of_a_page_from_its_peers() {
    let mut three = start_tiered(&ALL);
    let records = write_and_upload(&three, PAGED_RECORDS);
    unmount_bucket(&three);

    replace_disk(&mut three, 1);
    three.cluster.node_mut(1).stop().unwrap();
    three.cluster.node_mut(1).start().unwrap();
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
#[ignore = "full: builds a second server"]
fn a_replica_without_its_restored_records_is_not_caught_up_and_does_not_lead() {
    let mut three = start_with_topic(options_without_peer_copies, &ALL);
    kcat_produce(&three.cluster.bootstrap(), TOPIC, "none", "a:1\nb:2\n");
    restore_and_unmount_bucket(&three);

    // The preferred leader would otherwise win the election below.
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
    let replaced = three.cluster.await_leader(1, TOPIC, 0, &ALL).unwrap();
    let node = three.cluster.node_mut(replaced);
    node.kill().unwrap();
    node.wipe().unwrap();
    node.spawn().unwrap();
    node.await_listening().unwrap();
    wait::until("the reason why the node is not ready", BOUND, || {
        let (is_ready, text) = three.cluster.node(replaced).readiness()?;
        assert!(!is_ready, "{text}");
        text.contains("lacks older records").then_some(())
    })
    .unwrap();

    let waited = three.run(&["wait", "caught-up", "orders/0", "--within", "1s"]);
    assert_ne!(waited.code, 0, "{waited:?}");
    assert!(waited.stdout.contains("REPLICAS_INCOMPLETE"), "{waited:?}");

    let mut others = ALL.to_vec();
    others.retain(|id| *id != replaced);
    let leader = three
        .cluster
        .await_leader(others[0], TOPIC, 0, &others)
        .unwrap();
    let check = ["node", "restart-check", &leader.to_string(), "-o", "json"];
    await_output(&three, &check, "still lacks older records");
    run_until_accepted(&three, &format!("node restart-check {replaced}"));

    let transfer = format!("raft step-down orders/0 --to-node {replaced} --dry-run");
    wait::until("a refused transfer", BOUND, || {
        let refused = three.run(&Vec::from_iter(transfer.split(' ')));
        refused.stderr.contains("TARGET_INCOMPLETE").then_some(())
    })
    .unwrap();

    three.cluster.node_mut(leader).kill().unwrap();
    others.retain(|id| *id != leader);
    three
        .cluster
        .await_leader(others[0], TOPIC, 0, &others)
        .unwrap();
    three.cluster.node_mut(leader).start().unwrap();
    assert_records_eq!(read(&three), ["1", "2"]);

    fs::rename(three.dir.path().join("unmounted"), bucket_of(&three)).unwrap();
    three.cluster.await_ready(&ALL).unwrap();
    run_until_accepted(&three, "wait caught-up");
    three.cluster.await_preferred_leaders(&ALL, TOPIC).unwrap();
}

#[test]
fn nodes_can_be_restarted_while_only_the_unmounted_bucket_has_the_records() {
    let mut three = start_tiered(&ALL);
    let end = write_and_upload(&three, 2).len() as i64;
    set_config(&three, "local.retention.ms=1");
    for id in ALL {
        let is_trimmed =
            || (list_offset_as_leader(&three, id, EARLIEST_LOCAL)? == end).then_some(());
        wait::until("the local trim", BOUND, is_trimmed).unwrap();
    }
    unmount_bucket(&three);
    set_config(&three, "local.retention.ms=-2");

    three.cluster.node_mut(3).stop().unwrap();
    three.cluster.node_mut(3).start().unwrap();
    run_until_accepted(&three, "node restart-check 1");
    let waited = three.run(&["wait", "caught-up", "orders/0", "--within", "1s"]);
    assert!(waited.stdout.contains("REPLICAS_INCOMPLETE"), "{waited:?}");
}

#[test]
fn a_longer_local_retention_brings_back_only_what_it_covers() {
    let mut three = start_tiered(&[1]);
    let records = write_and_upload(&three, 10);
    let end = records.len() as i64;
    set_config(&three, "local.retention.ms=1");
    await_offset(&three, EARLIEST_LOCAL, end);

    // A record has 40,000 bytes.
    set_config(&three, "local.retention.ms=-2 local.retention.bytes=180000");
    await_offset(&three, EARLIEST_LOCAL, end - 5);
    set_config(&three, "local.retention.bytes=60000");
    await_offset(&three, EARLIEST_LOCAL, end - 2);

    three.cluster.node_mut(1).kill().unwrap();
    three.cluster.node_mut(1).start().unwrap();
    await_offset(&three, EARLIEST_LOCAL, end - 2);
    assert_records_eq!(read(&three), records);
    three.finish();
}

#[test]
fn switching_tiering_off_keeps_the_records_that_only_a_follower_has() {
    let mut three = start_tiered(&[1, 2, 3]);
    let records = write_and_upload(&three, 5);
    leave_records_only_on_stopped_node_3(&mut three);

    set_config(&three, SWITCH_OFF);
    wait::until("the leader to wait for node 3", BOUND, || {
        assert_records_eq!(list_offset(&three, EARLIEST)?, 0, "records were deleted");
        let health = three.run(&["health"]);
        health.stdout.contains("waits for node 3").then_some(())
    })
    .unwrap();

    three.cluster.node_mut(3).start().unwrap();
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), records);
    three.finish();
}

#[test]
fn switching_tiering_off_deletes_what_no_replica_has_and_only_once() {
    let three = start_tiered(&[1]);
    let end = write_and_upload(&three, 6).len() as i64;
    set_config(&three, "local.retention.ms=1");
    await_offset(&three, EARLIEST_LOCAL, end);
    set_config(&three, "local.retention.ms=-2 local.retention.bytes=100000");
    await_offset(&three, EARLIEST_LOCAL, end - 3);
    set_config(&three, SWITCH_OFF);
    await_offset(&three, EARLIEST, end - 3);

    // Backfilled records are not replicated, so the new replica lacks them at first.
    reassign_of(&three.cluster, TOPIC, 1, &[0], &[2]);
    await_settled(&three.cluster, 1);
    await_offset(&three, EARLIEST_LOCAL, end - 3);
    await_offset(&three, EARLIEST, end - 3);
    three.finish();
}

#[test]
fn a_move_takes_the_records_from_the_leaving_replica_while_the_bucket_is_empty() {
    let three = start_tiered(&[1]);
    let records = write_and_upload(&three, 3);
    empty_bucket(&three);

    reassign_of(&three.cluster, TOPIC, 1, &[0], &[2]);
    await_settled(&three.cluster, 1);
    await_offset(&three, EARLIEST_LOCAL, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
#[ignore = "full: builds a second server"]
fn a_move_keeps_the_only_replica_until_the_new_one_has_its_records() {
    let three = start_tiered_without_peer_copies(&[1]);
    let records = write_and_upload(&three, 3);
    empty_bucket(&three);

    reassign_of(&three.cluster, TOPIC, 1, &[0], &[2]);
    await_held_move(&three);
    assert_records_eq!(read(&three), records);
    await_output(
        &three,
        &["rebalance", "status"],
        "node 1 has them from offset 0",
    );

    run_until_accepted(&three, "backup create --yes");
    await_settled(&three.cluster, 1);
    await_offset(&three, EARLIEST_LOCAL, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
fn a_move_does_not_wait_for_records_that_no_replica_has() {
    let three = start_tiered(&[1]);
    let end = write_and_upload(&three, 4).len() as i64;
    set_config(&three, "local.retention.ms=1");
    await_offset(&three, EARLIEST_LOCAL, end);
    set_config(&three, "local.retention.ms=-2 local.retention.bytes=60000");
    await_offset(&three, EARLIEST_LOCAL, end - 2);
    list_objects(&bucket_of(&three))
        .into_iter()
        .for_each(remove_unless_page);
    set_config(&three, "local.retention.bytes=-2");

    reassign_of(&three.cluster, TOPIC, 1, &[0], &[2]);
    await_settled(&three.cluster, 1);
    await_offset(&three, EARLIEST_LOCAL, end - 2);
    finish(three.cluster, &[LOST_OBJECT]);
}

#[test]
#[ignore = "full: builds a second server"]
fn a_lower_replication_factor_waits_for_the_replica_that_remains() {
    let three = start_tiered_without_peer_copies(&[1]);
    let records = write_and_upload(&three, 3);
    empty_bucket(&three);
    reassign_of(&three.cluster, TOPIC, 1, &[0], &[1, 2, 3]);
    await_settled(&three.cluster, 1);

    reassign_of(&three.cluster, TOPIC, 1, &[0], &[2]);
    await_held_move(&three);

    run_until_accepted(&three, "backup create --yes");
    await_settled(&three.cluster, 1);
    await_offset(&three, EARLIEST_LOCAL, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
#[ignore = "full: four nodes"]
fn a_move_does_not_wait_for_a_dead_replica() {
    let mut three = start_tiered_without_peer_copies(&[1, 2, 3]);
    three.cluster.spawn(&[4]).unwrap();
    three.cluster.await_ready(&[4]).unwrap();
    let records = write_and_upload(&three, 3);
    unmount_bucket(&three);
    reassign_of(&three.cluster, TOPIC, 1, &[0], &[1, 2, 4]);
    await_held_move(&three);

    three.cluster.node_mut(3).kill().unwrap();
    await_settled(&three.cluster, 1);
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
#[ignore = "full: builds a second server"]
fn missing_objects_are_uploaded_again_from_a_follower() {
    assert_objects_come_back(3, remove_unless_page);
}

#[test]
#[ignore = "full: repairs 40 objects one by one"]
fn missing_objects_in_a_page_are_uploaded_again_from_a_follower() {
    assert_objects_come_back(PAGED_RECORDS, remove_unless_page);
}

#[test]
#[ignore = "full: repairs 40 objects one by one"]
fn damaged_objects_and_pages_are_uploaded_again_from_a_follower() {
    assert_objects_come_back(PAGED_RECORDS, |path| {
        if let Ok(mut bytes) = fs::read(&path) {
            bytes[20] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    });
}

#[test]
fn backfilled_records_are_compacted() {
    let three = start_tiered(&[1]);
    kcat_produce(&three.cluster.bootstrap(), TOPIC, "none", "a:old\nb:kept\n");
    await_offset(&three, LATEST_TIERED, 1);
    set_config(&three, "local.retention.ms=1");
    await_offset(&three, EARLIEST_LOCAL, 2);
    set_config(&three, "local.retention.ms=3600000");
    await_offset(&three, EARLIEST_LOCAL, 0);

    set_config(&three, SWITCH_OFF);
    set_config(&three, "cleanup.policy=compact max.compaction.lag.ms=100");
    kcat_produce(&three.cluster.bootstrap(), TOPIC, "none", "a:new\n");
    await_expected_records("the compaction", BOUND, || {
        Some(read(&three) == ["kept", "new"])
    });
    three.finish();
}

#[test]
fn a_partition_without_any_replica_is_recovered_from_the_bucket() {
    let mut three = start_tiered(&[3]);
    let nodes = [1, 2, 3].map(|id| three.cluster.node(id));
    let mut producer = Producer::start(&nodes, "payments", TOPIC);
    producer.send("aborted");
    producer.abort();
    let last = producer.send("committed");
    producer.commit();
    await_offset(&three, LATEST_TIERED, last + 1);

    three.cluster.node_mut(3).kill().unwrap();
    run_until_accepted(&three, RECOVER);
    assert_records_eq!(read(&three), ["committed"]);
    assert_records!(produce(&three, TOPIC, 0, "next") as i64 > last + 1);
    await_offset(&three, EARLIEST_LOCAL, 0);
}

#[test]
#[ignore = "full: five nodes"]
fn a_stale_survivor_continues_after_the_records_in_the_bucket() {
    let mut three = start_tiered(&[1, 2, 3]);
    three.cluster.spawn(&[4, 5]).unwrap();
    three.cluster.await_ready(&[4, 5]).unwrap();
    reassign_of(&three.cluster, TOPIC, 1, &[0], &[1, 4, 5]);
    await_settled(&three.cluster, 1);
    write_and_upload(&three, 3);

    three.cluster.node_mut(1).stop().unwrap();
    let records = write_and_upload(&three, 3);
    for id in [4, 5] {
        three.cluster.node_mut(id).kill().unwrap();
    }
    three.cluster.node_mut(1).spawn().unwrap();
    three.cluster.node_mut(1).await_listening().unwrap();
    await_output(
        &three,
        &["partition", "recover", "orders/0", "--dry-run"],
        "continues from node 1",
    );
    run_until_accepted(&three, RECOVER);
    assert_records_eq!(read(&three), records);

    three.cluster.node_mut(1).kill().unwrap();
    three.cluster.node_mut(1).start().unwrap();
    await_offset(&three, EARLIEST_LOCAL, 0);
    assert_records_eq!(read(&three), records);
}

#[test]
#[ignore = "full: waits for a recovery to time out"]
fn a_recovery_waits_for_the_bucket_until_the_operator_gives_it_up() {
    let mut three = start_tiered(&[3]);
    write_and_upload(&three, 2);
    three.cluster.node_mut(3).kill().unwrap();
    unmount_bucket(&three);

    let recover: Vec<&str> = RECOVER.split(' ').chain(["--within=2s"]).collect();
    await_output(&three, &recover, "NOT VERIFIED");
    await_output(&three, &["health"], "remote.log.copy.disable=true");
    set_config(&three, "remote.log.copy.disable=true");
    await_offset(&three, LATEST, 0);
}

#[test]
#[ignore = "full: restarts a node twice"]
fn a_follower_has_missing_objects_uploaded_and_repairs_its_backfilled_files() {
    let mut three = start_tiered(&[2, 3, 1]);
    let records = write_and_upload(&three, 3);
    three.cluster.node_mut(1).kill().unwrap();
    three.cluster.node_mut(1).wipe().unwrap();
    list_objects(&bucket_of(&three))
        .into_iter()
        .for_each(remove_unless_page);
    three.cluster.node_mut(1).start().unwrap();
    wait::until("an upload", BOUND, || {
        let uploads = ALL.map(|id| counter(three.cluster.node(id), "chronik_tier_reuploads_total"));
        (uploads != [0; 3]).then_some(())
    })
    .unwrap();
    await_local_start_on_node_1(&three, 0);

    // A replica of a tiered topic would trim the damage instead.
    set_config(&three, SWITCH_OFF);
    three.cluster.node_mut(1).stop().unwrap();
    for file in list_objects(&three.cluster.node(1).data_dir().join("cold")) {
        let mut bytes = fs::read(&file).unwrap();
        bytes[1000] ^= 1;
        fs::write(file, bytes).unwrap();
    }

    three.cluster.node_mut(1).start().unwrap();
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), records);
    wait::until("a repair", BOUND, || {
        let log = fs::read_to_string(three.cluster.node(1).log()).unwrap();
        log.contains("repaired damaged data").then_some(())
    })
    .unwrap();
}

fn remove_unless_page(path: PathBuf) {
    if path.extension().is_none() {
        fs::remove_file(path).unwrap();
    }
}

fn assert_objects_come_back(count: usize, damage: impl Fn(PathBuf)) {
    let mut three = start_tiered_without_peer_copies(&[1, 2, 3]);
    let records = write_and_upload(&three, count);
    leave_records_only_on_stopped_node_3(&mut three);

    let objects = list_objects(&bucket_of(&three));
    let has_page = objects.iter().any(|path| path.extension().is_some());
    assert_eq!(has_page, count == PAGED_RECORDS);
    objects.into_iter().for_each(damage);
    set_config(&three, "local.retention.ms=-2");
    let finding = wait::until("REPLICAS_INCOMPLETE", BOUND, || {
        let is_reported = ["health", "doctor"].into_iter().all(|verb| {
            let ended = three.run_on(&[1, 2], &[verb, "-o", "json"]);
            ended.stdout.contains("REPLICAS_INCOMPLETE")
        });
        is_reported.then_some(())
    });

    three.cluster.node_mut(3).start().unwrap();
    await_local_start_on_node_1(&three, 0);
    assert_records_eq!(read(&three), records);
    finding.unwrap();
    finish(three.cluster, &[LOST_OBJECT]);
}

fn start_tiered(replicas: &[usize]) -> Three {
    enable_tiering(start_with_topic(server_options, replicas))
}

fn start_tiered_without_peer_copies(replicas: &[usize]) -> Three {
    enable_tiering(start_with_topic(options_without_peer_copies, replicas))
}

fn server_options(dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(server(), dir.path())
}

/// A fail point leaves the bucket as the only source of a backfill, so a replica stays incomplete without it.
fn options_without_peer_copies(dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(chaos_server(), dir.path()).with("chaos.delay_repairs", "1")
}

fn start_with_topic(options: fn(&TestDir) -> ChronikOptions, replicas: &[usize]) -> Three {
    let dir = test_dir();
    let url = format!("file://{}", dir.path().join("bucket").display());
    let cluster = options(&dir)
        .with("peer.failure_timeout", "5s")
        .with("raft.election_ticks", "20")
        .with("object_store.url", &url)
        .with("topic.raise_replication_factor", "false")
        .with("compaction.check_interval", "200ms")
        .with("tier.object_size", "64KiB")
        .with("tier.check_interval", "100ms")
        .with("tier.upload_after", "100ms")
        .cluster_with_joiners(3, 2);
    let three = Three::of(cluster.unwrap(), dir);
    create_on(&three, TOPIC, replicas);
    three
}

fn enable_tiering(three: Three) -> Three {
    // The timestamps of most test records are 0.
    set_config(&three, "remote.storage.enable=true retention.ms=-1");
    three
}

/// Deletes the topic, restores it from a backup, and takes the bucket away once every replica has its records.
fn restore_and_unmount_bucket(three: &Three) {
    let backup = three.data(&["backup", "create", "--yes", "-o", "json"]);
    let address = backup["address"].as_str().unwrap();
    three.data(&[
        "topic",
        "delete",
        TOPIC,
        "--checks=warn",
        "--yes",
        "-o",
        "json",
    ]);
    three.data(&[
        "backup", "restore", address, "--topic", TOPIC, "--yes", "-o", "json",
    ]);
    run_until_accepted(three, "wait caught-up");
    unmount_bucket(three);
}

fn replace_disk(three: &mut Three, id: usize) {
    let node = three.cluster.node_mut(id);
    node.kill().unwrap();
    node.wipe().unwrap();
    node.start().unwrap();
    run_until_accepted(three, "wait caught-up");
}

fn unmount_bucket(three: &Three) {
    fs::rename(bucket_of(three), three.dir.path().join("unmounted")).unwrap();
}

fn bucket_of(three: &Three) -> PathBuf {
    three.dir.path().join("bucket")
}

/// Also removes the marker, so that nothing is uploaded again until `backup create`.
fn empty_bucket(three: &Three) {
    fs::rename(bucket_of(three), three.dir.path().join("deleted")).unwrap();
    fs::create_dir_all(bucket_of(three)).unwrap();
}

/// Returns all records of the partition.
fn write_and_upload(three: &Three, count: usize) -> Vec<String> {
    for number in 0..count {
        produce(three, TOPIC, 0, &format!("{number:<40000}"));
    }

    let records = read(three);
    await_offset(three, LATEST_TIERED, records.len() as i64 - 1);
    records
}

fn leave_records_only_on_stopped_node_3(three: &mut Three) {
    // A leader has all records.
    let end = wait::until("node 3 to lead", BOUND, || {
        list_offset_as_leader(three, 3, LATEST)
    })
    .unwrap();
    three.cluster.node_mut(3).stop().unwrap();

    set_config(three, "local.retention.ms=1");
    for id in [2, 1] {
        let is_trimmed =
            || (list_offset_as_leader(three, id, EARLIEST_LOCAL)? == end).then_some(());
        wait::until("the local trim", BOUND, is_trimmed).unwrap();
    }
}

fn await_local_start_on_node_1(three: &Three, expected: i64) {
    wait::until("the older records on node 1", BOUND, || {
        (list_offset_as_leader(three, 1, EARLIEST_LOCAL)? == expected).then_some(())
    })
    .unwrap();
}

/// Only a leader responds, so this asks for the leadership if the node lacks it.
fn list_offset_as_leader(three: &Three, id: usize, timestamp: i64) -> Option<i64> {
    let offset = try_list_offset(three.cluster.node(id), timestamp).ok();
    if offset.is_none() {
        let transfer = format!("raft step-down orders/0 --to-node {id} --yes");
        three.run(&Vec::from_iter(transfer.split(' ')));
    }
    offset
}

/// Asks the leader, on whichever node.
fn list_offset(three: &Three, timestamp: i64) -> Option<i64> {
    let ids = three.cluster.ids();
    ids.into_iter()
        .map(|id| three.cluster.node(id))
        .filter(|node| node.pid().is_some())
        .find_map(|node| try_list_offset(node, timestamp).ok())
}

/// Waits until the move of the partition reports its wait. It must not end instead.
fn await_held_move(three: &Three) {
    wait::until("the move to wait for the backfill", BOUND, || {
        let status = three.run(&["rebalance", "status", "-o", "json"]);
        if status.code == 0 && !status.stdout.contains("orders/0") {
            let first_offset = list_offset(three, EARLIEST_LOCAL)?;
            assert_records_eq!(first_offset, 0, "the move has dropped the last copy");
        }
        status.stdout.contains("BACKFILLING").then_some(())
    })
    .unwrap();
}

/// Waits until the leader responds with this offset.
fn await_offset(three: &Three, timestamp: i64, expected: i64) {
    let mut last = None;
    let reached = wait::until("an offset", BOUND, || {
        last = list_offset(three, timestamp);
        (last == Some(expected)).then_some(())
    });
    assert!(
        reached.is_ok(),
        "ListOffsets({timestamp}) is {last:?}, not {expected}"
    );
}

/// Returns the committed values, without their padding.
fn read(three: &Three) -> Vec<String> {
    let consume = [
        "-C",
        "-e",
        "-q",
        "-t",
        TOPIC,
        "-X",
        "isolation.level=read_committed",
    ];
    let values = kcat(three.cluster.node(2), &consume);
    values
        .lines()
        .map(|value| value.trim().to_owned())
        .collect()
}

fn set_config(three: &Three, settings: &str) {
    run_until_accepted(
        three,
        &format!("config set --topic=orders {settings} --yes --accept-data-loss"),
    );
}

/// A command is refused until the cluster has noticed the nodes that the test has just stopped.
fn run_until_accepted(three: &Three, command: &str) {
    let arguments: Vec<&str> = command.split(' ').collect();
    let mut last = None;
    let accepted = wait::until("a command to succeed", BOUND, || {
        (last.insert(three.run(&arguments)).code == 0).then_some(())
    });
    assert!(accepted.is_ok(), "{last:?}");
}
