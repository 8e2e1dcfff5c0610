//! Backups as restore points: a successful one is in the bucket, and nothing but its deletion takes it away.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use chronik_local::{ChronikOptions, Node, wait};
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Ended, Three};
use crate::support::ctl::run_json;
use crate::support::kcat::{kcat, kcat_consume, kcat_produce};
use crate::support::minio::Minio;
use crate::support::tiered::{directory_of, list_objects};
use crate::support::transactional_producer::Producer;
use crate::support::{Broker, TestDir, counter, test_dir, tolerant_options};

#[test]
fn an_emptied_bucket_is_rebuilt_with_a_node_down() {
    let dir = test_dir();
    let cluster = options(&dir, &dir).cluster(ALL.len()).unwrap();
    let mut three = Three::of(cluster, dir);
    three.create_topic("orders");
    produce(three.cluster.node(1), "orders", "a:1\nb:2\n");
    ctl(
        three.cluster.node(1),
        "group seek billing --topic orders --to end --yes",
    );
    back_up(three.cluster.node(1));

    let address = address_of(three.cluster.node(1));
    let emptied = three.dir.path().join("emptied");
    fs::rename(directory_of(&address), emptied).unwrap();
    assert_eq!(try_ctl(three.cluster.node(1), "backup status").code, 10);

    produce(three.cluster.node(1), "orders", "c:3\n");
    three.cluster.node_mut(1).kill().unwrap();
    back_up(three.cluster.node(2));
    ctl(three.cluster.node(3), "backup verify");

    let restored = start(&three.dir, &[]);
    ctl(&restored, &format!("backup restore {address} --yes"));
    assert_records_eq!(
        kcat_consume(&restored.bootstrap(), "orders"),
        "a:1\nb:2\nc:3\n"
    );
    assert_records_eq!(consume_as_billing(&restored), "3\n");
    restored.finish();
}

#[test]
fn a_flipped_bit_is_found_and_stays_out_of_the_next_backup() {
    let bucket = test_dir();
    let mut broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders -p 1 --yes");
    produce(&broker, "orders", "a:1\nb:2\n");
    let id = back_up(&broker);
    assert_eq!(ctl(&broker, "backup verify")["checked_objects"], 1);

    let directory = directory_of(&address_of(&broker));
    let root = directory.join(format!("backups/{id}.backup"));
    let part = list_objects(&directory.join("backup-parts")).remove(0);
    for file in [root, part] {
        flip_a_bit(&file);
        assert_eq!(try_ctl(&broker, "backup verify").code, 10, "{file:?}");
        flip_a_bit(&file);
    }

    flip_a_bit(record_objects(&directory).first().unwrap());
    let verified = try_ctl(&broker, "backup verify");
    assert_eq!(verified.code, 10, "{verified:?}");
    assert_eq!(
        verified.json()["data"]["damage"][0]["partition"],
        "orders/0"
    );

    broker.kill_and_restart();
    back_up(&broker);
    ctl(&broker, "backup verify");
    broker.finish();
}

#[test]
fn damaged_backups_are_reported_and_do_not_replace_an_intact_one() {
    let bucket = test_dir();
    let broker = start(&bucket, &[("backup.keep", "3")]);
    ctl(&broker, "topic create orders -p 1 --yes");
    let intact = back_up(&broker);
    produce(&broker, "orders", "a:1\n");
    back_up(&broker);
    let newest = back_up(&broker);

    let directory = directory_of(&address_of(&broker));
    let shared = record_objects(&directory).pop_first().unwrap();
    flip_a_bit(&shared);
    assert_eq!(try_ctl(&broker, "backup verify").code, 10);
    assert_eq!(try_ctl(&broker, "backup status").code, 10);

    back_up(&broker);
    await_that("both damaged backups are counted", || {
        counter(&broker, "chronik_backups_unreadable") == 2
            && counter(&broker, "chronik_backups") == 4
    });
    assert!(
        try_ctl(&broker, "health")
            .stdout
            .contains("BACKUP_UNREADABLE")
    );
    assert_eq!(list_ids(&broker)[0], intact);

    flip_a_bit(&shared);
    ctl(&broker, &format!("backup verify --backup {newest}"));
    let list = ctl(&broker, "backup list");
    assert!(list["backups"][1]["error"].is_string());
    assert!(list["backups"][2]["error"].is_null());
    broker.finish();
}

#[test]
fn the_highest_keep_of_all_nodes_applies() {
    let dir = test_dir();
    let settings = options(&dir, &dir).with("backup.keep", "1");
    let mut three = Three::of(settings.cluster(ALL.len()).unwrap(), dir);
    let follower = three.cluster.node_mut(3);
    follower.stop().unwrap();
    follower.set("backup.keep", "2");
    follower.start().unwrap();
    three.await_caught_up();

    let node = three.cluster.node(1);
    let oldest = back_up(node);
    let kept = [back_up(node), back_up(node)];
    await_that("two backups are kept", || {
        let has_two = ALL
            .iter()
            .any(|id| counter(three.cluster.node(*id), "chronik_backups") == 2);
        has_two && !list_ids(node).contains(&oldest)
    });
    assert_eq!(list_ids(node), kept);
    three.finish();
}

#[test]
#[ignore = "full: waits until the leader asks its peers again"]
fn a_leader_without_a_schedule_follows_that_of_another_node() {
    let dir = test_dir();
    let mut three = Three::of(options(&dir, &dir).cluster(ALL.len()).unwrap(), dir);
    let follower = three.cluster.node_mut(3);
    follower.stop().unwrap();
    follower.set("backup.every", "1h");
    follower.start().unwrap();

    await_that("a scheduled backup exists", || {
        !list_ids(three.cluster.node(1)).is_empty()
    });
    three.finish();
}

#[test]
fn an_open_transaction_is_counted_and_fails_a_backup_by_name() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    let first = back_up(&broker);
    ctl(&broker, "topic create orders -p 1 --yes");
    let mut producer = Producer::start(&[&*broker], "payments-1", "orders");
    producer.send("aborted");
    produce(&broker, "orders", "a:1\nb:2\n");

    let status = ctl(&broker, "backup status");
    assert_eq!(status["partitions"][0]["missing_offsets"], 3);
    assert_eq!(status["partitions"][0]["backed_up_offset"], Value::Null);

    let failed = try_ctl(&broker, "backup create --within 1s --yes");
    assert_eq!(failed.code, 10, "{failed:?}");
    assert!(failed.stdout.contains("payments-1"), "{failed:?}");
    assert_eq!(list_ids(&broker), [first]);

    producer.abort();
    back_up(&broker);
    let address = address_of(&broker);
    ctl(
        &broker,
        &format!("backup restore {address} --topic orders --as copy --yes"),
    );
    assert_records_eq!(kcat_consume(&broker.bootstrap(), "copy"), "a:1\nb:2\n");
    broker.finish();
}

/// The commit that arrives while the backup waits belongs to records that the backup may lack.
#[test]
fn offsets_are_captured_before_the_records() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders slow -p 1 --yes");
    produce(&broker, "orders", "a:1\nb:2\n");
    ctl(
        &broker,
        "group seek billing --topic orders --to start --yes",
    );
    let mut producer = Producer::start(&[&*broker], "payments-1", "slow");
    producer.send("committed");

    let node: &Node = &broker;
    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        await_that("the backup waits for the transaction", || {
            let status = try_ctl(node, "backup status").json();
            status["data"]["latest_run"]["captured_partitions"] == 1
        });
        produce(node, "orders", "c:3\n");
        ctl(node, "group seek billing --topic orders --to end --yes");

        // The unfinished backup already protects the objects that it has captured.
        let sweeps = counter(node, "chronik_tier_sweeps_total");
        ctl(node, "topic trim orders --before end --yes");
        await_that("the deletion is due", || {
            counter(node, "chronik_tier_sweeps_total") >= sweeps + 3
        });
        producer.commit();
    });

    let restored = start(&bucket, &[]);
    ctl(
        &restored,
        &format!("backup restore {} --yes", address_of(&broker)),
    );
    assert_records_eq!(consume_as_billing(&restored), "1\n2\n");
    assert_records!(kcat_consume(&restored.bootstrap(), "slow").contains("committed"));
    restored.finish();
    broker.finish();
}

/// A later transaction holds the last stable offset, and so the backup's end, before the markers of two earlier ones.
#[test]
fn transactions_keep_their_outcome_if_their_markers_are_beyond_the_end() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    let node: &Node = &broker;
    ctl(node, "topic create orders -p 1 --yes");
    let mut aborted = Producer::start(&[node], "payments-1", "orders");
    let mut committed = Producer::start(&[node], "payments-2", "orders");
    let mut later = Producer::start(&[node], "payments-3", "orders");
    aborted.send("aborted");
    committed.send("committed");

    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        await_that("the backup waits", || {
            try_ctl(node, "backup status").stdout.contains("payments-1")
        });
        later.send("later");
        aborted.abort();
        committed.commit();
    });
    assert_eq!(ctl(node, "backup show")["topics"][0]["end_offsets"][0], 2);

    let address = address_of(node);
    let other = start(&bucket, &[]);
    for target in [node, &*other] {
        ctl(
            target,
            &format!("backup restore {address} --topic orders --as copy --yes"),
        );
        produce(target, "copy", "key:new\n");
        let consume = || kcat(target, &["-C", "-e", "-q", "-t", "copy"]);
        await_that("no transaction is open", || consume().contains("new"));
        assert_records_eq!(consume(), "committed\nnew\n");
    }
    other.finish();
    broker.finish();
}

#[test]
fn backups_are_scheduled_expire_and_are_missed() {
    let bucket = test_dir();
    let broker = start(&bucket, &[("backup.every", "1s"), ("backup.keep", "2")]);
    let by_command = back_up(&broker);
    let mut seen = BTreeSet::new();
    await_that("a scheduled backup has expired", || {
        let ids = list_ids(&broker);
        assert!(ids.contains(&by_command));
        seen.extend(ids.iter().copied());
        ids.len() == 3 && seen.len() > 3
    });

    ctl(&broker, "topic create orders -p 1 --yes");
    let mut producer = Producer::start(&[&*broker], "payments-1", "orders");
    producer.send("open");
    await_that("the backup is overdue", || {
        counter(&broker, "chronik_backup_overdue") == 1
            && try_ctl(&broker, "health").stdout.contains("BACKUP_OVERDUE")
            && try_ctl(&broker, "backup status")
                .stdout
                .contains("payments-1")
    });
    broker.finish();
}

#[test]
fn a_backup_keeps_its_objects_until_it_is_deleted() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders doomed -p 1 --yes");
    produce(&broker, "orders", "a:1\n");
    produce(&broker, "doomed", "b:2\n");
    let kept = back_up(&broker);
    let directory = directory_of(&address_of(&broker));
    let pinned = record_objects(&directory);

    // The objects of the second backup show when the deletions have run.
    produce(&broker, "orders", "c:3\n");
    produce(&broker, "doomed", "d:4\n");
    let second = back_up(&broker);
    ctl(&broker, &format!("backup delete {second} --yes"));
    ctl(&broker, "topic trim orders --before end --yes");
    ctl(&broker, "topic delete doomed --checks=warn --yes");
    await_that("the other objects are deleted", || {
        record_objects(&directory).is_subset(&pinned)
    });
    assert_eq!(ctl(&broker, "backup verify")["checked_objects"], 2);

    ctl(&broker, &format!("backup delete {kept} --yes"));
    await_that("all objects are deleted", || {
        record_objects(&directory).is_empty()
    });
    assert!(list_objects(&directory.join("backup-parts")).is_empty());
    broker.finish();
}

#[test]
#[ignore = "full: three restores"]
fn each_of_three_kept_backups_restores_its_own_state() {
    let bucket = test_dir();
    let broker = start(&bucket, &[("backup.keep", "3")]);
    ctl(&broker, "topic create orders keys merged doomed -p 1 --yes");
    ctl(
        &broker,
        "config set --topic merged remote.storage.enable=true --yes",
    );
    ctl(
        &broker,
        "config set --topic keys cleanup.policy=compact max.compaction.lag.ms=100 --yes",
    );
    produce(&broker, "doomed", "gone:1\n");
    produce(&broker, "keys", "constant:0\n");

    let mut states = Vec::new();
    for round in 1..=3 {
        change_everything(&broker, round);
        states.push((describe_state(&broker), back_up(&broker)));
    }
    change_everything(&broker, 4);
    await_that("obsolete objects are deleted", || {
        counter(&broker, "chronik_tier_deleted_objects_total") > 0
            && counter(&broker, "chronik_tier_obsolete_objects") == 0
    });

    let address = address_of(&broker);
    for (state, id) in &states {
        ctl(&broker, &format!("backup verify --backup {id}"));
        let restored = start(&bucket, &[]);
        ctl(
            &restored,
            &format!("backup restore {address} --backup {id} --yes"),
        );
        assert_records_eq!(describe_state(&restored), *state);
        restored.finish();
    }

    // Three newer backups expire them. Those name exactly what the manifests do, because nothing changes any more.
    let newer: Vec<u64> = (0..3).map(|_| back_up(&broker)).collect();
    await_that("the older backups have expired", || {
        list_ids(&broker) == newer
    });
    await_that("only the objects of the manifests are left", || {
        record_objects(&directory_of(&address)).len() as u64
            == counter(&broker, "chronik_tier_objects")
    });
    ctl(&broker, "backup verify");
    broker.finish();
}

#[test]
#[ignore = "full: needs MinIO"]
fn a_backup_outlasts_an_outage_and_the_loss_of_the_metadata_leader() {
    let minio = Minio::start();
    let dir = test_dir();
    let mut settings = options(&dir, &dir);
    for (key, value) in minio.settings() {
        settings = settings.with(key, &value);
    }
    let three = Three::of(settings.cluster(ALL.len()).unwrap(), dir);
    three.create_topic("orders");
    let nodes = ALL.map(|id| three.cluster.node(id));
    let node = nodes[0];
    let mut producer = Producer::start(&nodes, "payments-1", "orders");
    producer.send("committed");

    let await_waiting_backup = |after: u64| {
        let found = wait::until("a backup waits", CHANGE_BOUND, || {
            let status = try_ctl(node, "backup status").json();
            let run = &status["data"]["latest_run"];
            run["problems"][0].as_str()?.find("payments-1")?;
            run["backup_id"].as_u64().filter(|id| *id > after)
        });
        found.unwrap()
    };
    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        let first = await_waiting_backup(0);
        ctl(node, "raft step-down --group meta --settle 0ms --yes");
        await_waiting_backup(first);

        minio.proxy.state().is_down = true;
        producer.commit();
        await_that("an upload fails", || {
            nodes
                .iter()
                .any(|node| counter(node, "chronik_tier_failures_total") > 0)
        });
        minio.proxy.state().is_down = false;
    });

    assert_eq!(list_ids(node).len(), 1);
    assert_eq!(ctl(node, "backup verify")["checked_objects"], 1);
    three.finish();
}

/// Applies retention, compaction and a merge, changes offsets, configs and ACLs, and in round 2 deletes a topic.
fn change_everything(node: &Node, round: u64) {
    let bootstrap = node.bootstrap();
    ctl(node, "config set --topic orders retention.ms=1 --yes");
    await_that("retention", || {
        kcat_consume(&bootstrap, "orders").is_empty()
    });
    ctl(
        node,
        &format!("config set --topic orders retention.ms={round}00000000 --yes"),
    );
    produce(node, "orders", &format!("consumed:{round}\n"));
    ctl(node, "group seek billing --topic orders --to end --yes");
    produce(node, "orders", &format!("waiting:{round}\n"));

    // After the first backup, the objects of `keys` are written again without the superseded record.
    let reuploads = counter(node, "chronik_tier_reuploads_total");
    produce(node, "keys", &format!("key:{round}\n"));
    await_that("compaction", || {
        kcat_consume(&bootstrap, "keys") == format!("constant:0\nkey:{round}\n")
            && (round == 1 || counter(node, "chronik_tier_reuploads_total") > reuploads)
    });

    let merges = counter(node, "chronik_tier_merges_total");
    await_that("a merge", || {
        produce(node, "merged", &format!("round:{round}\n"));
        counter(node, "chronik_tier_merges_total") > merges
    });

    ctl(
        node,
        &format!("acl create --allow user-{round} --producer --topic orders --yes"),
    );
    if round == 2 {
        ctl(node, "topic delete doomed --checks=warn --yes");
    }
}

/// Returns the ACLs, the offset of the group, and the configs and records of all topics.
fn describe_state(node: &Node) -> Vec<String> {
    let group = ctl(node, "group describe billing");
    let committed = group["partitions"][0]["committed"].as_i64().unwrap();
    let acls = ctl(node, "acl list");
    assert!(acls["acls"].is_array());
    let mut state = vec![committed.to_string(), acls["acls"].to_string()];

    let listed = ctl(node, "topic list");
    for topic in listed["topics"].as_array().unwrap() {
        let name = topic["name"].as_str().unwrap();
        let configs = ctl(node, &format!("config get --topic {name} --changed"));
        assert!(configs["settings"].is_array());
        state.push(format!("{name}: {}", configs["settings"]));
        state.push(kcat(
            node,
            &["-C", "-e", "-q", "-t", name, "-f", "%o %T %k %s\n"],
        ));
    }
    state
}

fn options(dir: &TestDir, bucket: &TestDir) -> ChronikOptions {
    let url = format!("file://{}/bucket", bucket.path().display());
    tolerant_options(dir)
        .with("object_store.url", &url)
        .with("group.initial_rebalance_delay", "0ms")
        .with("retention.check_interval", "100ms")
        .with("compaction.check_interval", "100ms")
        .with("tier.check_interval", "100ms")
        .with("tier.upload_after", "100ms")
        .with("tier.delete_after", "100ms")
        .with("tier.sweep_interval", "1s")
}

fn start(bucket: &TestDir, settings: &[(&str, &str)]) -> Broker {
    let dir = test_dir();
    let mut all = options(&dir, bucket);
    for (key, value) in settings {
        all = all.with(key, value);
    }
    Broker::of(all.start().unwrap(), dir)
}

fn try_ctl(node: &Node, line: &str) -> Ended {
    let arguments: Vec<&str> = line.split(' ').collect();
    run_json(node, &arguments)
}

fn ctl(node: &Node, line: &str) -> Value {
    try_ctl(node, line).data()
}

fn back_up(node: &Node) -> u64 {
    ctl(node, "backup create --yes")["backup_id"]
        .as_u64()
        .unwrap()
}

fn list_ids(node: &Node) -> Vec<u64> {
    let list = ctl(node, "backup list");
    let backups = list["backups"].as_array().unwrap().iter();
    backups
        .map(|backup| backup["backup_id"].as_u64().unwrap())
        .collect()
}

fn address_of(node: &Node) -> String {
    ctl(node, "backup list")["address"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// The name of an object with records has an offset, a term and a random number.
fn record_objects(directory: &Path) -> BTreeSet<PathBuf> {
    let mut files = list_objects(directory);
    files.retain(|file| {
        let name = file.file_name().unwrap().to_string_lossy();
        name.matches('-').count() == 2
    });
    files.into_iter().collect()
}

fn flip_a_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

fn produce(node: &Node, topic: &str, lines: &str) {
    kcat_produce(&node.bootstrap(), topic, "none", lines);
}

fn consume_as_billing(node: &Node) -> String {
    kcat(node, &["-G", "billing", "-e", "-q", "orders"])
}

fn await_that(condition: &'static str, mut holds: impl FnMut() -> bool) {
    wait::until(condition, CHANGE_BOUND, || holds().then_some(())).unwrap();
}
