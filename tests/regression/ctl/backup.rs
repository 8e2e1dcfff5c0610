//! Restores from a local directory or an S3 server: of a lost cluster into a new one, and of topics beside living ones.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use chronik_local::{Node, wait};
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Ended, Three};
use crate::support::ctl::{run_ctl, run_json};
use crate::support::disks::SmallDisk;
use crate::support::kcat::{kcat, kcat_consume, kcat_produce, load_into};
use crate::support::minio::Minio;
use crate::support::random::Random;
use crate::support::tiered::{EARLIEST_LOCAL, TOPIC, directory_of, list_objects, try_list_offset};
use crate::support::transactional_producer::Producer;
use crate::support::{
    Broker, TestDir, chronikctl, counter, drive, python, test_dir, tolerant_options,
};

const EARLIEST: i64 = -2;
const RESTORED_BYTES: &str = "chronik_tier_restored_bytes_total";

#[test]
fn a_lost_cluster_is_restored_from_its_bucket() {
    let mut lost = start_with_records();
    create_user(&lost, "carol");
    lost.data(&words(
        "acl create --allow carol --producer --topic plain --yes -o json",
    ));
    let acls = lost.run(&words("acl list -o tsv")).stdout;
    assert!(acls.contains("carol"), "{acls}");
    let address = back_up(lost.cluster.node(1));
    lost.cluster.stop().unwrap();

    let mut three = start_three(test_dir(), &bucket_of(&lost.dir));
    create_user(&three, "root");
    let planned = three.run(&["backup", "restore", &address, "--dry-run"]);
    assert!(planned.stdout.contains("restore 3 topics"), "{planned:?}");

    // Node 3 creates its replicas only after the restore is over.
    three.cluster.node_mut(3).kill().unwrap();
    three.cluster.await_ready(&[1, 2]).unwrap();
    three.data(&["backup", "restore", &address, "--yes", "-o", "json"]);

    // The new cluster needs nothing below the old address any more.
    fs::remove_dir_all(directory_of(&address)).unwrap();
    three.cluster.node_mut(3).start().unwrap();
    three.await_caught_up();
    let bootstrap = three.cluster.bootstrap();
    client(&["verify", &bootstrap, "500", "499"]);
    compacted(&lost, "verify", &bootstrap, &[]);
    assert_eq!(three.run(&words("acl list -o tsv")).stdout, acls);
    let users = three.run(&words("user list")).stdout;
    assert!(users.contains("carol") && users.contains("root"), "{users}");

    // It takes records, and has backups of its own.
    client(&["write", &bootstrap, "500", "600"]);
    assert_ne!(back_up(three.cluster.node(1)), address);
    client(&["verify", &bootstrap, "600", "599"]);
    three.finish();
}

#[test]
fn a_deleted_topic_is_restored_beside_the_living_ones() {
    let bucket = test_dir();
    let mut broker = start_one(&bucket);
    let bootstrap = broker.bootstrap();
    run_ctl(&broker, &words("topic create orders -p 1 --yes"));
    kcat_produce(&bootstrap, TOPIC, "none", "a:1\nb:2\n");
    let consume_as_group = words("-G billing -X auto.offset.reset=earliest -e -q orders");
    assert_records_eq!(kcat(&broker, &consume_as_group), "1\n2\n");
    kcat_produce(&bootstrap, TOPIC, "none", "c:3\n");
    let address = back_up(&broker);
    kcat_produce(&bootstrap, TOPIC, "none", "d:4\n");

    // A restore replaces nothing.
    let whole = run_json(&broker, &["backup", "restore", &address, "--yes"]);
    assert!(whole.stdout.contains("CLUSTER_NOT_EMPTY"), "{whole:?}");
    let restore = ["backup", "restore", &address, "--topic", TOPIC, "--yes"];
    assert_eq!(run_json(&broker, &restore).error_code().1, "ALREADY_EXISTS");
    run_ctl(&broker, &[&restore[..], &["--as", "older"]].concat());
    assert_records_eq!(kcat_consume(&bootstrap, "older"), "a:1\nb:2\nc:3\n");

    // The group does not read the copy, and would seem to have stopped if it had offsets there.
    let group = run_json(&broker, &words("group describe billing")).data();
    assert_eq!(group["partitions"].as_array().unwrap().len(), 1, "{group}");

    run_ctl(&broker, &words("topic delete orders --checks=warn --yes"));
    // The newest backup lacks the topic.
    back_up(&broker);
    run_ctl(&broker, &restore);
    assert_eq!(try_list_offset(&broker, EARLIEST_LOCAL), Ok(0));
    kcat_produce(&bootstrap, TOPIC, "none", "e:5\n");
    assert_records_eq!(kcat(&broker, &consume_as_group), "3\n5\n");

    broker.kill_and_restart();
    assert_records_eq!(kcat_consume(&bootstrap, TOPIC), "a:1\nb:2\nc:3\ne:5\n");
    broker.finish();
}

#[test]
fn the_retention_of_a_restored_topic_waits_for_the_operator() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    run_ctl(&broker, &words("topic create orders -p 1 --yes"));
    kcat_produce(&broker.bootstrap(), TOPIC, "none", "a:1\n");
    let address = back_up(&broker);
    run_ctl(
        &broker,
        &[
            "backup", "restore", &address, "--topic", TOPIC, "--as", "older", "--yes",
        ],
    );

    // The original shows that retention has run.
    run_ctl(
        &broker,
        &words("config set --topic older retention.ms=1 --yes --accept-data-loss"),
    );
    run_ctl(
        &broker,
        &words("config set --topic orders retention.ms=1 --yes --accept-data-loss"),
    );
    let has_expired = || (try_list_offset(&broker, EARLIEST) == Ok(1)).then_some(());
    wait::until("the original expires", CHANGE_BOUND, has_expired).unwrap();
    assert_records_eq!(kcat_consume(&broker.bootstrap(), "older"), "a:1\n");
    assert!(
        run_json(&broker, &["health"])
            .stdout
            .contains("RETENTION_PAUSED")
    );

    let resume = "backup resume-retention --topic older --yes";
    let refused = run_json(&broker, &words(resume));
    assert!(
        refused.code == 11 && refused.stdout.contains("DATA_LOSS: topic older"),
        "{refused:?}"
    );
    run_ctl(&broker, &words(&format!("{resume} --accept-data-loss")));
    let is_empty = || {
        kcat_consume(&broker.bootstrap(), "older")
            .is_empty()
            .then_some(())
    };
    wait::until("the copy expires", CHANGE_BOUND, is_empty).unwrap();
    assert!(
        !run_json(&broker, &["health"])
            .stdout
            .contains("RETENTION_PAUSED")
    );
    broker.finish();
}

#[test]
fn a_damaged_object_holds_up_only_its_own_topic_until_it_is_given_up() {
    let bucket = test_dir();
    let lost = start_one(&bucket);
    run_ctl(&lost, &words("topic create orders -p 1 --yes"));
    run_ctl(&lost, &words("topic create intact -p 2 --yes"));
    kcat_produce(&lost.bootstrap(), "intact", "none", "z:9\n");
    let mut address = String::new();
    for record in ["a:1\n", "b:2\n", "c:3\n"] {
        kcat_produce(&lost.bootstrap(), TOPIC, "none", record);
        address = back_up(&lost);
    }
    lost.finish();

    let second = find_object(&address, 1);
    let mut bytes = fs::read(&second).unwrap();
    bytes[100] ^= 1;
    fs::write(&second, bytes).unwrap();

    let mut broker = start_one(&bucket);
    let bootstrap = broker.bootstrap();
    let stuck = run_json(&broker, &["backup", "restore", &address, "--yes"]);
    assert_eq!(stuck.code, 10, "{stuck:?}");
    assert!(stuck.stdout.contains("offsets 1 to 1"), "{stuck:?}");
    assert_records_eq!(kcat_consume(&bootstrap, "intact"), "z:9\n");
    assert!(try_list_offset(&broker, EARLIEST).is_err());
    assert!(load_into(&bootstrap, bucket.path(), TOPIC, 1, 1000).is_err());

    let partial = run_json(&broker, &words("backup create --yes"));
    assert!(partial.stdout.contains("lacks topic orders"), "{partial:?}");
    assert_eq!(partial.code, 13, "{partial:?}");
    let listed = run_json(&broker, &words("backup list"));
    assert!(listed.stdout.contains("orders/0"), "{listed:?}");

    // The objects that were copied before the restart are not copied again.
    broker.kill_and_restart();
    run_ctl(
        &broker,
        &["backup", "restore", &address, "--skip-damaged", "--yes"],
    );
    assert_eq!(counter(&broker, RESTORED_BYTES), 0);
    assert_records_eq!(kcat_consume(&bootstrap, TOPIC), "a:1\nc:3\n");
    broker.finish();
}

#[test]
fn consumers_reach_the_end_after_the_last_object_is_given_up() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    let bootstrap = broker.bootstrap();
    run_ctl(&broker, &words("topic create orders -p 1 --yes"));
    kcat_produce(&bootstrap, TOPIC, "none", "a:1\n");
    back_up(&broker);
    kcat_produce(&bootstrap, TOPIC, "none", "b:2\nc:3\n");
    let address = back_up(&broker);
    fs::remove_file(find_object(&address, 1)).unwrap();

    restore_copy(&broker, &address, &["--skip-damaged"]).data();
    assert_records_eq!(kcat_consume(&bootstrap, "copy"), "a:1\n");
    kcat_produce(&bootstrap, "copy", "none", "d:4\n");
    assert_records_eq!(kcat(&broker, &words("-C -e -q -t copy -f %o,")), "0,3,");
    broker.finish();
}

#[test]
fn a_lost_abort_marker_hides_no_committed_record() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    let node: &Node = &broker;
    run_ctl(node, &words("topic create orders -p 1 --yes"));
    let mut producer = Producer::start(&[node], "payments-1", TOPIC);
    let mut other = Producer::start(&[node], "payments-2", TOPIC);
    producer.send("aborted");

    // The other transaction ends the first object before the abort marker.
    other.send("lost");
    producer.abort();
    producer.await_markers();
    let address = back_up(node);

    // The rest is an object of that backup alone.
    fs::remove_file(find_object(&address, 1)).unwrap();
    other.commit();
    other.await_markers();
    back_up(node);
    producer.send("committed");
    producer.commit();
    back_up(node);
    fs::remove_file(find_object(&address, 1)).unwrap();

    restore_copy(node, &address, &["--skip-damaged"]).data();
    assert_records_eq!(kcat(node, &words("-C -e -q -t copy")), "committed\n");
    broker.finish();
}

#[test]
fn damaged_consumer_offsets_are_reported_before_a_topic_is_created() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    run_ctl(&broker, &words("topic create orders -p 1 --yes"));
    run_ctl(
        &broker,
        &words("group seek billing --topic orders --to end --yes"),
    );
    let backup = run_json(&broker, &words("backup create --yes")).data();
    let address = backup["address"].as_str().unwrap();

    // The parts with offsets have the highest numbers.
    let parts = directory_of(address).join(format!("backup-parts/{}", backup["backup_id"]));
    let parts = fs::read_dir(parts).unwrap();
    let offsets = parts.map(|part| part.unwrap().path()).max().unwrap();
    fs::write(offsets, "damaged").unwrap();

    run_ctl(&broker, &words("topic delete orders --checks=warn --yes"));
    let refused = restore_orders(&broker, address, &["--no-wait"]);
    assert!(refused.stdout.contains("BACKUP_DAMAGED"), "{refused:?}");
    restore_orders(&broker, address, &["--skip-damaged"]).data();
    broker.finish();
}

#[test]
fn neither_a_long_group_id_nor_a_full_share_holds_up_a_restore() {
    let bucket = test_dir();
    let lost = start_one(&bucket);
    run_ctl(&lost, &words("topic create orders -p 40 --yes"));
    client(&["hoard", &lost.bootstrap(), "30000", "1"]);
    client(&["hoard", &lost.bootstrap(), "1", "4000"]);
    let address = back_up(&lost);
    lost.finish();

    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("object_store.url", &bucket_of(&bucket))
        .with("group.max_offsets_bytes", "64KiB");
    let broker = Broker::of(options.start().unwrap(), dir);
    restore_orders(&broker, &address, &[]).data();
    broker.finish();
}

#[test]
fn a_restore_whose_backup_has_expired_says_so() {
    let bucket = test_dir();
    let source = start_one(&bucket);
    run_ctl(&source, &words("topic create orders -p 1 --yes"));
    kcat_produce(&source.bootstrap(), TOPIC, "none", "a:1\n");
    let backup = run_json(&source, &words("backup create --yes")).data();
    let address = backup["address"].as_str().unwrap();

    // The missing object keeps the restore from ending.
    fs::remove_file(find_object(address, 0)).unwrap();
    let broker = start_one(&bucket);
    restore_orders(&broker, address, &["--no-wait"]).data();
    let delete = format!("backup delete {} --yes", backup["backup_id"]);
    run_ctl(&source, &words(&delete));

    let stuck = wait::until("the restore is stuck", CHANGE_BOUND, || {
        let status = run_json(&broker, &["backup", "restore-status"]).data();
        (status["topics"][0]["phase"] == "stuck").then_some(status)
    });
    let status = stuck.unwrap().to_string();
    assert!(status.contains("has expired or was deleted"), "{status}");
    broker.finish();
    source.finish();
}

#[test]
fn the_empty_backup_of_a_new_cluster_is_not_taken_for_that_of_the_lost_one() {
    let bucket = test_dir();
    let lost = start_one(&bucket);
    run_ctl(&lost, &words("topic create orders -p 1 --yes"));
    let old_address = back_up(&lost);
    lost.finish();

    let broker = start_one(&bucket);
    let new_address = back_up(&broker);
    let list = run_json(&broker, &["backup", "list", &bucket_of(&bucket)]).data();
    let found = &list["found"];
    assert_eq!(found[0]["address"], old_address.as_str(), "{list}");
    assert_eq!(found[0]["own"], false);
    assert_eq!(found[0]["newest"]["topics"], 1);
    assert_eq!(found[1]["own"], true);

    let refused = run_json(&broker, &["backup", "restore", &new_address, "--yes"]);
    assert_eq!(refused.code, 11, "{refused:?}");
    assert!(refused.stdout.contains("has no topics"), "{refused:?}");
    broker.finish();
}

#[test]
fn a_topic_that_was_created_again_does_not_hide_the_backup_of_the_earlier_one() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    let bootstrap = broker.bootstrap();
    let delete = words("topic delete orders --checks=warn --yes");
    let mut backups = Vec::new();
    for records in ["a:1\nb:2\n", "stray:3\n"] {
        run_ctl(&broker, &words("topic create orders -p 1 --yes"));
        kcat_produce(&bootstrap, TOPIC, "none", records);
        backups.push(run_json(&broker, &words("backup create --yes")).data());
        run_ctl(&broker, &delete);
    }
    let address = backups[0]["address"].as_str().unwrap();
    let good = backups[0]["backup_id"].to_string();

    let refused = restore_orders(&broker, address, &[]);
    assert_eq!(refused.code, 11, "{refused:?}");
    assert!(refused.stdout.contains(&good), "{refused:?}");
    restore_orders(&broker, address, &["--backup", &good]).data();

    // The restored topic has another id too, but is the one that the operator has chosen.
    back_up(&broker);
    run_ctl(&broker, &delete);
    restore_orders(&broker, address, &[]).data();
    assert_records_eq!(kcat_consume(&bootstrap, TOPIC), "a:1\nb:2\n");
    broker.finish();
}

#[test]
fn a_backup_cannot_be_deleted_while_a_topic_is_restored_from_it() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    run_ctl(&broker, &words("topic create orders -p 1 --yes"));
    kcat_produce(&broker.bootstrap(), TOPIC, "none", "a:1\n");
    let backup = run_json(&broker, &words("backup create --yes")).data();
    let address = backup["address"].as_str().unwrap();

    // The missing object keeps the restore from ending.
    fs::remove_file(find_object(address, 0)).unwrap();
    restore_copy(&broker, address, &["--no-wait"]).data();
    let delete = format!("backup delete {} --yes", backup["backup_id"]);
    let refused = run_json(&broker, &words(&delete));
    assert!(refused.stdout.contains("BACKUP_IN_USE"), "{refused:?}");

    run_ctl(&broker, &words("topic delete copy --checks=warn --yes"));
    run_ctl(&broker, &words(&delete));
    broker.finish();
}

#[test]
fn an_oversized_root_hides_no_other_backup() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    let backup = run_json(&broker, &words("backup create --yes")).data();
    let root = directory_of(backup["address"].as_str().unwrap()).join("backups/1.backup");
    fs::File::create(root).unwrap().set_len(1 << 30).unwrap();

    let listed = run_json(&broker, &["backup", "list"]);
    assert!(
        listed.stdout.contains(&backup["backup_id"].to_string()),
        "{listed:?}"
    );
    broker.finish();
}

#[test]
fn a_repeated_restore_says_that_it_brings_nothing_back() {
    let bucket = test_dir();
    let broker = start_one(&bucket);
    run_ctl(&broker, &words("topic create orders -p 1 --yes"));
    let address = back_up(&broker);
    restore_copy(&broker, &address, &[]).data();

    let repeated = restore_copy(&broker, &address, &["--dry-run"]);
    assert!(repeated.stdout.contains("restored earlier"), "{repeated:?}");
    broker.finish();
}

#[test]
fn a_restore_neither_promotes_an_existing_user_nor_drops_a_denial() {
    let bucket = test_dir();
    let lost = start_one(&bucket);
    run_ctl(&lost, &words("role set carol admin --yes"));
    run_ctl(
        &lost,
        &words("acl create --deny shop --operation write --topic secret --yes"),
    );
    run_ctl(&lost, &words("topic create orders -p 1 --yes"));
    let address = back_up(&lost);
    lost.finish();

    let broker = start_one(&bucket);
    let password = bucket.path().join("password").display().to_string();
    fs::write(&password, "correct horse battery").unwrap();
    run_ctl(
        &broker,
        &[
            "user",
            "create",
            "carol",
            "--password-file",
            &password,
            "--yes",
        ],
    );
    run_ctl(&broker, &words("role set shop viewer --yes"));
    run_ctl(&broker, &["backup", "restore", &address, "--yes"]);

    let roles = run_json(&broker, &["role", "list"]).data().to_string();
    assert!(!roles.contains("carol"), "{roles}");
    let acls = run_json(&broker, &["acl", "list"]).stdout;
    assert!(acls.contains("User:shop"), "{acls}");
    broker.finish();
}

#[test]
fn a_restore_that_does_not_fit_on_a_disk_is_blocked() {
    let bucket = test_dir();
    let lost = start_one(&bucket);
    run_ctl(&lost, &words("topic create orders -p 1 --yes"));
    load_into(&lost.bootstrap(), bucket.path(), TOPIC, 56 << 10, 120_000).unwrap();
    let address = back_up(&lost);
    lost.finish();

    let dir = test_dir();
    let mut cluster = tolerant_options(&dir)
        .with("object_store.url", &bucket_of(&bucket))
        .with("wal.segment_size", "8MiB")
        .with("wal.preallocated_segments", "1")
        .cluster(1)
        .unwrap();
    let _disk = SmallDisk::mount(cluster.node(1).data_dir(), 60);
    cluster.start().unwrap();

    let blocked = restore_copy(cluster.node(1), &address, &["--no-wait"]);
    assert_eq!(blocked.code, 11, "{blocked:?}");
    assert!(blocked.stdout.contains("DISK_SPACE"), "{blocked:?}");
    restore_copy(cluster.node(1), &address, &words("--dry-run --checks warn")).data();
    cluster.stop().unwrap();
}

#[test]
fn an_exactly_once_pipeline_copies_each_input_once_across_a_restore() {
    let bucket = test_dir();
    let mut lost = start_one(&bucket);
    let admin = lost.admin_address().unwrap().to_string();
    let mut pipeline = python("restored_pipeline.py");
    pipeline.env("HOME", bucket.path());
    pipeline.args(["run", &lost.bootstrap()]).arg(chronikctl());
    drive(
        "run",
        pipeline.args(["--admin", &admin, "backup", "create", "--yes"]),
    );
    let backups = run_json(&lost, &["backup", "list"]).data();
    lost.kill().unwrap();

    let broker = start_one(&bucket);
    let address = backups["address"].as_str().unwrap();
    run_ctl(&broker, &["backup", "restore", address, "--yes"]);
    drive(
        "finish",
        python("restored_pipeline.py").args(["finish", &broker.bootstrap()]),
    );
    broker.finish();
}

#[test]
#[ignore = "full: needs MinIO"]
fn a_cluster_larger_than_any_disk_is_restored_through_an_outage_and_a_killed_node() {
    const DISK_MIB: u64 = 128;
    const TOPICS: u64 = 6;
    const TOPIC_MIB: u64 = 24;
    const { assert!(TOPICS * TOPIC_MIB > DISK_MIB) };

    let minio = Minio::start();
    let options_in = |dir: &TestDir| {
        let mut options = tolerant_options(dir)
            .with("wal.segment_size", "8MiB")
            .with("wal.preallocated_segments", "1")
            .with("tier.object_size", "2MiB")
            .with("tier.check_interval", "100ms");
        for (key, value) in minio.settings() {
            options = options.with(key, &value);
        }
        options
    };

    let dir = test_dir();
    let lost = Broker::of(options_in(&dir).start().unwrap(), dir);
    for number in 0..TOPICS {
        let topic = format!("large-{number}");
        run_ctl(&lost, &["topic", "create", &topic, "-p", "1", "--yes"]);
        kcat_produce(
            &lost.bootstrap(),
            &topic,
            "none",
            &random_records(number, TOPIC_MIB),
        );
    }
    let address = back_up(&lost);
    lost.finish();

    let dir = test_dir();
    let cluster = options_in(&dir).cluster(ALL.len()).unwrap();
    let _disks = ALL.map(|id| SmallDisk::mount(cluster.node(id).data_dir(), DISK_MIB));
    let mut three = Three::of(cluster, dir);

    // Slow requests leave time for the faults.
    let backup_bytes = std::mem::take(&mut minio.proxy.state().uploaded_bytes);
    minio.proxy.state().delay = Duration::from_millis(300);
    three.data(&[
        "backup",
        "restore",
        &address,
        "--no-wait",
        "--yes",
        "-o",
        "json",
    ]);
    let is_half_done = || (minio.proxy.state().uploaded_bytes > backup_bytes / 2).then_some(());
    wait::until("half of the objects are copied", CHANGE_BOUND, is_half_done).unwrap();

    minio.proxy.state().is_down = true;
    let is_reported = || {
        let status = three.data(&["backup", "restore-status", "-o", "json"]);
        let mut topics = status["topics"].as_array()?.iter();
        topics
            .any(|topic| topic["problems"][0].is_string())
            .then_some(())
    };
    wait::until("the outage is reported", CHANGE_BOUND * 2, is_reported).unwrap();
    three.cluster.node_mut(1).kill().unwrap();
    minio.proxy.state().is_down = false;
    minio.proxy.state().delay = Duration::ZERO;
    three.cluster.node_mut(1).start().unwrap();

    three.data(&["backup", "restore", &address, "--yes", "-o", "json"]);
    let copied_bytes = minio.proxy.state().uploaded_bytes;
    assert!(
        copied_bytes < backup_bytes * 5 / 4,
        "copied {copied_bytes} bytes for {backup_bytes}"
    );

    // The records are on the disks.
    minio.proxy.state().is_down = true;
    for number in 0..TOPICS {
        let consumed = kcat_consume(&three.cluster.bootstrap(), &format!("large-{number}"));
        assert_records!(
            consumed == random_records(number, TOPIC_MIB),
            "topic {number} differs"
        );
    }
    minio.proxy.state().is_down = false;
    three.finish();
}

#[test]
#[ignore = "full: two starts of a cluster"]
fn a_relocated_cluster_holds_deletions_until_an_operator_confirms() {
    let mut three = start_with_records();
    let hold = |three: &Three| backup_status(three)["deletion_hold"].clone();
    assert_eq!(hold(&three), Value::Null);
    three.cluster.stop().unwrap();

    let options = tolerant_options(&three.dir).with("object_store.url", &bucket_of(&three.dir));
    let options = options.with("tier.check_interval", "100ms");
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
    let dir = test_dir();
    let bucket = bucket_of(&dir);
    let three = start_three(dir, &bucket);
    let bootstrap = three.cluster.bootstrap();
    let create = ["create", &bootstrap, "compacted"];
    drive("create", python("compacted_confluent.py").args(create));
    compacted(&three, "write", &bootstrap, &["1", "2000", "none"]);
    client(&["create", &bootstrap]);
    client(&["write", &bootstrap, "0", "500"]);
    three
}

fn start_three(dir: TestDir, bucket: &str) -> Three {
    let options = tolerant_options(&dir)
        .with("object_store.url", bucket)
        .with("tier.check_interval", "100ms")
        .with("compaction.check_interval", "100ms");
    Three::of(options.cluster(ALL.len()).expect("three nodes"), dir)
}

fn start_one(bucket: &TestDir) -> Broker {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("object_store.url", &bucket_of(bucket))
        .with("group.initial_rebalance_delay", "0ms")
        .with("retention.check_interval", "100ms")
        .with("tier.check_interval", "100ms");
    Broker::of(options.start().unwrap(), dir)
}

fn bucket_of(dir: &TestDir) -> String {
    format!("file://{}/bucket", dir.path().display())
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn create_user(three: &Three, name: &str) {
    let password = three.dir.path().join("password");
    fs::write(&password, "correct horse battery").unwrap();
    let password = password.display().to_string();
    three.data(&[
        "user",
        "create",
        name,
        "--password-file",
        &password,
        "--yes",
        "-o",
        "json",
    ]);
}

/// Returns lines of about 1 KiB, each with a key.
fn random_records(seed: u64, mib: u64) -> String {
    let mut random = Random(seed);
    let mut lines = String::new();
    for number in 0..mib * 1024 {
        lines.push_str(&format!("{number}:"));
        for _ in 0..64 {
            lines.push_str(&format!("{:016x}", random.draw()));
        }
        lines.push('\n');
    }
    lines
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
fn back_up(node: &Node) -> String {
    let result = run_json(node, &["backup", "create", "--yes"]).data();
    result["address"].as_str().expect("an address").to_owned()
}

/// Restores `orders` as `copy`.
fn restore_copy(node: &Node, address: &str, flags: &[&str]) -> Ended {
    restore_orders(node, address, &[flags, &["--as", "copy"]].concat())
}

fn restore_orders(node: &Node, address: &str, flags: &[&str]) -> Ended {
    let mut arguments = words("backup restore --topic orders --yes");
    arguments.push(address);
    arguments.extend_from_slice(flags);
    run_json(node, &arguments)
}

fn find_object(address: &str, first_offset: i64) -> PathBuf {
    let name = format!("/0/{first_offset:020}-");
    list_objects(&directory_of(address))
        .into_iter()
        .find(|file| file.to_string_lossy().contains(&name))
        .expect("an object begins at this offset")
}

fn backup_status(three: &Three) -> Value {
    three.run(&["backup", "status", "-o", "json"]).json()["data"].clone()
}
