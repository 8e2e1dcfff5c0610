//! Backups as restore points: a successful one is in the bucket, and nothing but its deletion takes it away.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_local::{ChronikOptions, Node, wait};
use serde_json::Value;

use super::{ALL, CHANGE_BOUND, Ended, Three};
use crate::support::ctl::{create_on, run_json, run_on_node};
use crate::support::kcat::{kcat, kcat_consume, kcat_produce};
use crate::support::minio::Minio;
use crate::support::tiered::{directory_of, list_objects};
use crate::support::transactional_producer::{Producer, await_stable_end};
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
fn an_object_that_is_uploaded_again_marks_every_backup_that_names_it() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders -p 1 --yes");
    back_up(&broker);
    produce(&broker, "orders", "a:1\n");
    let damaged = [back_up(&broker), back_up(&broker)];

    let directory = directory_of(&address_of(&broker));
    let object = record_objects(&directory).pop_first().unwrap();
    let saved = bucket.path().join("saved");
    fs::rename(&object, &saved).unwrap();
    await_that("a sweep has the object uploaded again", || {
        counter(&broker, "chronik_tier_reuploads_total") > 0
    });
    assert_eq!(list_damaged_ids(&broker), damaged);
    assert_eq!(try_ctl(&broker, "backup status").code, 10);

    back_up(&broker);
    ctl(&broker, "backup status");
    await_that("health reports the older backups", || {
        try_ctl(&broker, "health")
            .stdout
            .contains("BACKUP_UNREADABLE")
    });

    fs::rename(&saved, &object).unwrap();
    ctl(&broker, &format!("backup verify --backup {}", damaged[1]));
    broker.finish();
}

#[test]
fn what_only_a_backup_needs_is_looked_for_too() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(
        &broker,
        "topic create trimmed deleted described intact -p 1 --yes",
    );
    let directory = directory_of(&address_of(&broker));
    let [trimmed, deleted, described, _] =
        ["trimmed", "deleted", "described", "intact"].map(|topic| {
            produce(&broker, topic, "a:1\n");
            back_up_with(&broker, &format!("--topics {topic}"))
        });

    ctl(&broker, "topic trim trimmed --before end --yes");
    ctl(&broker, "topic delete deleted --checks=warn --yes");
    for id in [trimmed, deleted] {
        let content = ctl(&broker, &format!("backup show --backup {id}"));
        let topic_id = content["topics"][0]["topic_id"].as_str().unwrap();
        fs::remove_dir_all(directory.join(topic_id)).unwrap();
    }
    fs::remove_dir_all(directory.join(format!("backup-parts/{described}"))).unwrap();

    await_that("three backups are marked", || {
        list_damaged_ids(&broker).len() >= 3
    });
    assert_eq!(list_damaged_ids(&broker), [trimmed, deleted, described]);
    broker.finish();
}

#[test]
#[ignore = "full: waits for a leader, and restores three topics"]
fn a_topic_on_a_stopped_node_makes_a_backup_partial_and_keeps_its_last_copy() {
    let dir = test_dir();
    let settings = options(&dir, &dir)
        .with("backup.keep", "1")
        .with("topic.raise_replication_factor", "false");
    let mut three = Three::of(settings.cluster(ALL.len()).unwrap(), dir);
    three.create_topic("orders");
    create_on(&three, "scratch", &[3]);
    produce(three.cluster.node(1), "scratch", "s:1\n");
    let complete = back_up(three.cluster.node(1));
    produce(three.cluster.node(1), "orders", "a:1\n");
    three.cluster.node_mut(3).stop().unwrap();

    let node = three.cluster.node(1);
    let created = try_ctl(node, "backup create --within 10s --yes");
    assert_eq!(created.code, 13, "{created:?}");
    let partial = created.json()["data"]["backup_id"].as_u64().unwrap();
    for (verb, code) in [("status", 13), ("verify", 13), ("list", 0), ("show", 0)] {
        let ended = try_ctl(node, &format!("backup {verb}"));
        assert_eq!(ended.code, code, "{ended:?}");
        assert!(ended.stdout.contains("missing_names"), "{ended:?}");
    }

    // The leader reports this after it has looked for expired backups.
    await_that("health reports the partial backup", || {
        try_ctl(node, "health").stdout.contains("BACKUP_PARTIAL")
    });
    assert_eq!(list_ids(node), [complete, partial]);

    let restore = format!("backup restore {} --yes --topic", address_of(node));
    ctl(
        node,
        &format!("{restore} scratch --as older --backup {complete}"),
    );
    assert_records_eq!(kcat_consume(&node.bootstrap(), "older"), "s:1\n");
    let refused = try_ctl(node, &format!("{restore} scratch --as empty"));
    assert!(refused.stdout.contains("BACKUP_PARTIAL"), "{refused:?}");
    ctl(
        node,
        &format!("{restore} scratch --as empty --skip-damaged"),
    );
    produce(node, "empty", "e:1\n");
    assert_records_eq!(kcat_consume(&node.bootstrap(), "empty"), "e:1\n");

    three.cluster.node_mut(3).start().unwrap();
    three.await_caught_up();
    let node = three.cluster.node(1);
    ctl(node, &format!("{restore} orders --as copy"));
    assert_records_eq!(kcat_consume(&node.bootstrap(), "copy"), "a:1\n");

    let newest = back_up(node);
    await_that("the older backups have expired", || {
        list_ids(node) == [newest]
    });
    three.finish();
}

#[test]
#[ignore = "full: waits for an upload"]
fn a_partition_that_cannot_upload_makes_a_backup_partial() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders blocked -p 1 --yes");
    back_up(&broker);
    block_uploads(&broker, "blocked");
    produce(&broker, "orders", "a:1\n");
    produce(&broker, "blocked", "b:2\n");

    let created = try_ctl(&broker, "backup create --within 20s --yes");
    assert_eq!(created.code, 13, "{created:?}");
    assert!(created.stdout.contains("blocked/0"), "{created:?}");
    assert!(!created.stdout.contains("orders/0"), "{created:?}");
    broker.finish();
}

#[test]
fn backups_of_some_topics_do_not_expire_the_last_copy_of_another() {
    let bucket = test_dir();
    let schedule = [
        ("backup.every", "1s"),
        ("backup.keep", "1"),
        ("backup.exclude", "scratch*"),
    ];
    let broker = start(&bucket, &schedule);
    ctl(&broker, "topic create orders scratch-1 -p 1 --yes");
    produce(&broker, "scratch-1", "s:1\n");
    let misspelled = try_ctl(&broker, "backup create --topics odrers --yes");
    assert_eq!(misspelled.error_code().1, "NOT_FOUND");

    let whole = back_up(&broker);
    let replaced = back_up_with(&broker, "--topics ord*");
    let newest = back_up_with(&broker, "--exclude scratch-1");
    await_that("a scheduled backup without the excluded topic", || {
        let list = ctl(&broker, "backup list");
        let last = list["backups"].as_array().unwrap().last().unwrap();
        last["backup_id"].as_u64() > Some(newest) && last["topics"] == 1
    });
    await_that("the replaced backup has expired", || {
        !list_ids(&broker).contains(&replaced)
    });
    assert!(list_ids(&broker).contains(&whole));

    ctl(&broker, "topic delete scratch-1 --checks=warn --yes");
    await_that("the copy of a deleted topic expires", || {
        !list_ids(&broker).contains(&whole)
    });
    broker.finish();
}

#[test]
fn a_backup_of_some_topics_does_not_hide_that_the_backup_of_the_others_is_damaged() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders audit -p 1 --yes");
    produce(&broker, "orders", "a:1\n");
    let whole = back_up(&broker);
    back_up_with(&broker, "--topics audit");
    ctl(&broker, "backup status");

    for object in record_objects(&directory_of(&address_of(&broker))) {
        fs::remove_file(object).unwrap();
    }
    await_that("a sweep marks the backup", || {
        list_damaged_ids(&broker) == [whole]
    });
    let status = try_ctl(&broker, "backup status");
    assert_eq!(status.code, 10, "{status:?}");
    assert!(status.stdout.contains(&format!("{whole} is damaged")));

    back_up(&broker);
    back_up_with(&broker, "--topics audit");
    ctl(&broker, "backup status");
    broker.finish();
}

#[test]
fn the_list_of_addresses_says_what_is_wrong_with_their_newest_backups() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders -p 1 --yes");
    produce(&broker, "orders", "a:1\n");
    back_up_with(&broker, "--topics orders");
    for object in record_objects(&directory_of(&address_of(&broker))) {
        flip_a_bit(&object);
    }
    assert_eq!(try_ctl(&broker, "backup verify").code, 10);

    let url = format!("file://{}/bucket", bucket.path().display());
    let listed = run_on_node(&broker, &["backup", "list", &url]);
    for note in ["is damaged", "selects only the topics orders"] {
        assert!(listed.stdout.contains(note), "{listed:?}");
    }
    broker.finish();
}

#[test]
fn the_last_copy_of_a_topic_outlasts_its_deletion_like_any_other_backup() {
    let bucket = test_dir();
    let broker = start(&bucket, &[("backup.keep", "2")]);
    ctl(&broker, "topic create orders audit -p 1 --yes");
    produce(&broker, "orders", "a:1\n");
    let last_copy = back_up(&broker);
    let replaced = back_up_with(&broker, "--topics audit");
    back_up_with(&broker, "--topics audit");

    ctl(&broker, "topic delete orders --checks=warn --yes");
    back_up(&broker);
    await_that("the replaced backup has expired", || {
        !list_ids(&broker).contains(&replaced)
    });
    let address = address_of(&broker);
    ctl(
        &broker,
        &format!("backup restore {address} --topic orders --yes"),
    );
    assert_records_eq!(kcat_consume(&broker.bootstrap(), "orders"), "a:1\n");

    back_up(&broker);
    await_that("the last copy expires", || {
        !list_ids(&broker).contains(&last_copy)
    });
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
fn an_open_transaction_does_not_delay_a_backup_and_is_aborted_by_its_restore() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    let node: &Node = &broker;
    back_up(node);
    ctl(node, "topic create orders -p 1 --yes");
    let mut open = Producer::start(&[node], "payments-1", "orders");
    let mut committed = Producer::start(&[node], "payments-2", "orders");
    open.send("open");
    produce(node, "orders", "a:1\nb:2\n");

    let status = ctl(node, "backup status");
    assert_eq!(status["partitions"][0]["missing_offsets"], 3);
    assert_eq!(status["partitions"][0]["backed_up_offset"], Value::Null);

    committed.send("committed");
    committed.commit();
    back_up(node);
    open.commit();
    ctl(node, "backup verify");

    let address = address_of(node);
    let other = start(&bucket, &[]);
    for target in [node, &*other] {
        ctl(
            target,
            &format!("backup restore {address} --topic orders --as copy --yes"),
        );
        produce(target, "copy", "c:3\n");
        await_stable_end(target, "copy", 0);
        assert_records_eq!(
            kcat_consume(&target.bootstrap(), "copy"),
            "a:1\nb:2\nkey:committed\nc:3\n"
        );
    }
    other.finish();
    broker.finish();
}

/// The commit that arrives while the backup waits belongs to records that the backup may lack.
#[test]
fn offsets_are_captured_before_the_records() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    ctl(&broker, "topic create orders slow -p 1 --yes");
    back_up(&broker);
    let obstacle = block_uploads(&broker, "slow");
    produce(&broker, "orders", "a:1\nb:2\n");
    ctl(
        &broker,
        "group seek billing --topic orders --to start --yes",
    );
    produce(&broker, "slow", "key:uploaded\n");

    let node: &Node = &broker;
    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        await_that("the backup waits for the other topic", || {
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
        fs::remove_file(&obstacle).unwrap();
    });

    let restored = start(&bucket, &[]);
    ctl(
        &restored,
        &format!("backup restore {} --yes", address_of(&broker)),
    );
    assert_records_eq!(consume_as_billing(&restored), "1\n2\n");
    assert_records!(kcat_consume(&restored.bootstrap(), "slow").contains("uploaded"));
    restored.finish();
    broker.finish();
}

/// The open transactions keep every record out of the manifests, so the backup gets stuck only after its cut.
#[test]
fn commits_compaction_and_deletions_after_the_cut_change_nothing_in_the_backup() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    let node: &Node = &broker;
    ctl(node, "topic create keys orders -p 1 --yes");
    ctl(
        node,
        "config set --topic keys cleanup.policy=compact max.compaction.lag.ms=100 --yes",
    );
    back_up(node);

    let mut obstacles = Vec::new();
    let mut producers = Vec::new();
    for topic in ["keys", "orders"] {
        obstacles.push(block_uploads(node, topic));
        let mut late = Producer::start(&[node], &format!("late-{topic}"), topic);
        let mut early = Producer::start(&[node], &format!("early-{topic}"), topic);
        late.send("open at the cut");
        early.send("old");
        early.commit();
        producers.push(late);
    }

    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        await_that("both tails fail to upload", || {
            list_problems(node).len() == 2
        });

        for late in &mut producers {
            late.send("new");
            late.commit();
            late.await_markers();
        }
        ctl(node, "topic trim orders --before end --yes");
        await_that("compaction", || {
            kcat_consume(&node.bootstrap(), "keys") == "key:new\n"
        });

        for obstacle in &obstacles {
            fs::remove_file(obstacle).unwrap();
        }
    });

    let restored = start(&bucket, &[]);
    ctl(
        &restored,
        &format!("backup restore {} --yes", address_of(node)),
    );
    for topic in ["keys", "orders"] {
        await_stable_end(&restored, topic, 0);
        assert_records_eq!(kcat_consume(&restored.bootstrap(), topic), "key:old\n");
    }
    restored.finish();
    broker.finish();
}

/// The test acts as an at-least-once copier, which deletes the input that it has committed.
#[test]
fn input_that_is_purged_during_a_backup_is_not_skipped_by_its_restore() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    let node: &Node = &broker;
    ctl(node, "topic create orders output -p 1 --yes");
    back_up(node);
    let obstacle = block_uploads(node, "orders");
    produce(node, "orders", "a:1\nb:2\n");
    ctl(node, "group seek billing --topic orders --to start --yes");

    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        await_that("the backup has the output, and waits for the input", || {
            let status = try_ctl(node, "backup status").json();
            status["data"]["latest_run"]["captured_partitions"] == 1
        });
        produce(node, "output", "a:1\n");
        ctl(
            node,
            "group seek billing --topic orders --partition 0 --to 1 --yes",
        );
        ctl(node, "topic trim orders --before 1 --yes");
        fs::remove_file(&obstacle).unwrap();
    });
    assert_eq!(counter(node, "chronik_backup_missed_cuts_total"), 1);

    let restored = start(&bucket, &[]);
    ctl(
        &restored,
        &format!("backup restore {} --yes", address_of(node)),
    );
    assert_records_eq!(kcat_consume(&restored.bootstrap(), "output"), "a:1\n");
    assert_records_eq!(consume_as_billing(&restored), "2\n");
    restored.finish();
    broker.finish();
}

/// The open transaction keeps every record out of the manifest.
#[test]
fn the_tails_of_a_partition_without_a_manifest_are_checked_and_deleted() {
    let bucket = test_dir();
    let broker = start(&bucket, &[]);
    let node: &Node = &broker;
    ctl(node, "topic create orders -p 1 --yes");
    let mut producer = Producer::start(&[node], "payments-1", "orders");
    producer.send("open");

    let damaged = back_up(node);
    let directory = directory_of(&address_of(node));
    fs::remove_file(record_objects(&directory).pop_first().unwrap()).unwrap();
    await_that("a sweep marks the backup", || {
        list_damaged_ids(node) == [damaged]
    });

    let deleted = back_up(node);
    let tail = record_objects(&directory).pop_first().unwrap();
    ctl(node, &format!("backup delete {deleted} --yes"));
    await_that("the tail is deleted", || !tail.exists());
    broker.finish();
}

#[test]
fn the_lost_objects_of_a_partition_with_transactions_are_uploaded_for_another_cut() {
    let bucket = test_dir();
    let broker = start(
        &bucket,
        &[("tier.sweep_interval", "1h"), ("tier.delete_after", "1h")],
    );
    ctl(&broker, "topic create orders -p 1 --yes");
    let mut producer = Producer::start(&[&*broker], "payments-1", "orders");
    producer.send("committed");
    producer.commit();
    producer.await_markers();
    back_up(&broker);

    for object in record_objects(&directory_of(&address_of(&broker))) {
        fs::remove_file(object).unwrap();
    }
    back_up(&broker);
    assert_eq!(ctl(&broker, "backup verify")["checked_objects"], 1);
    assert_eq!(counter(&broker, "chronik_backup_missed_cuts_total"), 1);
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
    block_uploads(&broker, "orders");
    produce(&broker, "orders", "a:1\n");
    await_that("the backup is overdue", || {
        counter(&broker, "chronik_backup_overdue") == 1
            && try_ctl(&broker, "health").stdout.contains("BACKUP_OVERDUE")
            && list_problems(&broker).concat().contains("orders/0")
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
    let node = three.cluster.node(1);
    produce(node, "orders", "a:1\n");

    // Slow requests leave time for the faults.
    minio.proxy.state().delay = Duration::from_secs(1);
    let await_running_backup = |after: u64| {
        let found = wait::until("a backup runs", CHANGE_BOUND, || {
            let status = try_ctl(node, "backup status").json();
            let run = &status["data"]["latest_run"];
            run["backup_id"].as_u64().filter(|id| *id > after)
        });
        found.unwrap()
    };
    std::thread::scope(|scope| {
        scope.spawn(|| back_up(node));
        let first = await_running_backup(0);
        ctl(node, "raft step-down meta --settle 0ms --yes");
        await_running_backup(first);

        // Until its intent is stored, a backup reports an outage at once.
        await_that("the backup has reached the partitions", || {
            let status = try_ctl(node, "backup status").json();
            status["data"]["latest_run"]["partitions"] == 1
        });
        minio.proxy.state().is_down = true;
        minio.proxy.state().delay = Duration::ZERO;
        await_that("a step fails", || !list_problems(node).is_empty());
        minio.proxy.state().is_down = false;
    });

    assert_eq!(list_ids(node).len(), 1);
    assert_eq!(ctl(node, "backup verify")["checked_objects"], 1);
    three.finish();
}

/// Applies retention, compaction and a merge, changes offsets, configs and ACLs, and in round 2 deletes a topic.
fn change_everything(node: &Node, round: u64) {
    let bootstrap = node.bootstrap();
    ctl(
        node,
        "config set --topic orders retention.ms=1 --yes --accept-data-loss",
    );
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

fn back_up_with(node: &Node, flags: &str) -> u64 {
    let created = ctl(node, &format!("backup create {flags} --yes"));
    created["backup_id"].as_u64().unwrap()
}

fn list_damaged_ids(node: &Node) -> Vec<u64> {
    let list = ctl(node, "backup list");
    let backups = list["backups"].as_array().unwrap().iter();
    backups
        .filter(|backup| backup["error"].is_string())
        .map(|backup| backup["backup_id"].as_u64().unwrap())
        .collect()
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

/// Returns what holds up the running backup.
fn list_problems(node: &Node) -> Vec<String> {
    let status = try_ctl(node, "backup status").json();
    let problems = status["data"]["latest_run"]["problems"].clone();
    serde_json::from_value(problems).unwrap_or_default()
}

/// Puts a file where the directory of a topic's objects belongs, once a backup has the topic. Returns that file.
fn block_uploads(node: &Node, topic: &str) -> PathBuf {
    let topic_id = wait::until("a backup has the topic", CHANGE_BOUND, || {
        let shown = try_ctl(node, "backup show").json();
        let topics = shown["data"]["topics"].as_array()?;
        let found = topics.iter().find(|found| found["name"] == topic)?;
        found["topic_id"].as_str().map(str::to_owned)
    });

    let obstacle = directory_of(&address_of(node)).join(topic_id.unwrap());
    fs::write(&obstacle, "").unwrap();
    obstacle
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
