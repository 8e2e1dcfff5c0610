//! Nodes that are late or forgetful: a deposed leader, an emptied log, and volume snapshots that are put back.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use chronik_local::wait;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId, TopicName};

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::ctl::create_on;
use crate::support::links::Links;
use crate::support::partitions;
use crate::support::peer::get;
use crate::support::recovery::{assert_continues, await_output, produce, read, try_produce};
use crate::support::wire::Wire;
use crate::support::{drive, test_dir, tolerant_options};

const TOPIC: &str = "orders";
const OLDER_COPY: &str = "the data directory is an older copy";
const LOG_MISSING: &str = "the log in `wal/` is gone";

#[test]
fn a_deposed_leader_does_not_complete_a_cancelled_reassignment() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("peer.failure_timeout", "2s");
    let (mut cluster, links) = Links::cluster(&options, 5);
    // Like a paused machine, node 1 does not notice that its peers have gone on without it.
    cluster.node_mut(1).set("peer.failure_timeout", "60s");
    cluster.node_mut(1).set("raft.election_ticks", "600");
    cluster.start().unwrap();
    let five = Three { cluster, dir };
    create_on(&five, TOPIC, &ALL);
    let held = write_records(&five, TOPIC, "before");
    wait::until("the metadata leader on node 5", CHANGE_BOUND, || {
        five.run(&["raft", "step-down", "meta", "--to-node", "5", "--yes"]);
        let status = five.data(&["raft", "status", "meta", "-o", "json"]);
        (status["groups"][0]["leader"] == 5).then_some(())
    })
    .unwrap();

    // Node 5 replaces node 1, and there the reassignment is stuck, because no voter reaches node 4.
    for node in [2, 3, 4] {
        links.stall(1, node);
    }
    for node in [2, 3] {
        links.cut(4, node);
    }
    five.cluster.await_leader(2, TOPIC, 0, &[2, 3]).unwrap();
    reassign(&five, Some(&[2, 5, 4]));
    await_voters(&five, &[2, 3, 5]);
    reassign(&five, None);

    // Node 1 sees its old members again. It announces the new partition after anything that it reports about them.
    create_on(&five, "later", &[1]);
    five.cluster.await_leader(5, "later", 0, &[1]).unwrap();
    create_on(&five, "latest", &[1]);
    let metadata = five.cluster.metadata(5, Some(&[TOPIC])).unwrap();
    let replicas = &metadata.partitions(TOPIC)[0].replicas;
    assert_records!(replicas.contains(&5), "a voter was destroyed: {replicas:?}");

    links.heal();
    await_voters(&five, &[1, 2, 3]);
    assert_continues(&five, TOPIC, 0, &held);
}

#[test]
fn a_node_that_has_lost_its_log_does_not_elect_a_follower_that_is_behind() {
    let mut three = Three::with_topic(TOPIC);
    let held = write_without_node_3(&mut three);
    fs::remove_dir_all(three.cluster.node(2).data_dir().join("wal")).unwrap();

    three.cluster.spawn(&[2, 3]).unwrap();
    await_diagnosis(&three, 3, LOG_MISSING);
    await_diagnosis(&three, 2, "chronik-server recover plan");

    three.cluster.spawn(&[1]).unwrap();
    await_rejoin(&three, 2);
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_node_that_has_lost_only_its_segments_does_not_vote_either() {
    let mut three = Three::with_topic(TOPIC);
    let held = write_without_node_3(&mut three);
    for entry in fs::read_dir(three.cluster.node(2).data_dir().join("wal")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            fs::remove_file(path).unwrap();
        }
    }

    three.cluster.spawn(&[2, 3]).unwrap();
    await_diagnosis(&three, 3, LOG_MISSING);
    three.cluster.spawn(&[1]).unwrap();
    await_rejoin(&three, 2);
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_follower_that_is_behind_still_knows_that_its_peer_runs_from_an_older_copy() {
    let mut three = Three::with_topic(TOPIC);
    take_snapshot(&mut three, 2);
    write_records(&three, TOPIC, "after the snapshot");
    // A start tells the peers the position at once.
    three.cluster.node_mut(2).stop().unwrap();
    three.cluster.node_mut(2).start().unwrap();
    let held = write_without_node_3(&mut three);
    put_back_snapshot(&three, 2);

    three.cluster.spawn(&[2, 3]).unwrap();
    await_diagnosis(&three, 3, OLDER_COPY);
    three.cluster.spawn(&[1]).unwrap();
    await_rejoin(&three, 2);
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
fn a_snapshot_from_before_the_growth_to_three_nodes_acknowledges_nothing() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster_with_joiners(1, 2).unwrap();
    cluster.node_mut(1).start().unwrap();
    let mut three = Three { cluster, dir };
    create_on(&three, TOPIC, &[1]);
    take_snapshot(&mut three, 1);

    three.cluster.spawn(&[2, 3]).unwrap();
    three.cluster.await_ready(&ALL).unwrap();
    three.data(&["wait", "healthy", "-o", "json"]);
    replicate_to_all(&three);
    let held = write_records(&three, TOPIC, "grown");

    three.cluster.node_mut(1).kill().unwrap();
    put_back_snapshot(&three, 1);
    three.cluster.spawn(&[1]).unwrap();
    assert_rejoins_without_losing_a_write(&three, held);
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_snapshot_from_before_a_topic_got_three_replicas_is_recognized_after_a_power_cut() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &[1]);
    take_snapshot(&mut three, 1);
    replicate_to_all(&three);
    let held = write_records(&three, TOPIC, "replicated");

    // The peers have stored only the first position that they heard from node 1.
    for id in ALL {
        three.cluster.node_mut(id).kill().unwrap();
    }
    put_back_snapshot(&three, 1);
    three.cluster.spawn(&ALL).unwrap();
    assert_rejoins_without_losing_a_write(&three, held);
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_cold_copy_of_all_nodes_starts_as_it_is() {
    let mut three = Three::with_topic(TOPIC);
    create_on(&three, "single", &[3]);
    let held = write_records(&three, TOPIC, "copied");
    three.cluster.stop().unwrap();
    for id in ALL {
        copy_directory(&three, id);
    }

    three.cluster.start().unwrap();
    write_records(&three, TOPIC, "given up");
    three.cluster.stop().unwrap();
    for id in ALL {
        put_back_snapshot(&three, id);
    }

    // Node 3 serves its one-replica partition while node 1 is still down.
    three.cluster.spawn(&[2, 3]).unwrap();
    produce(&three, "single", 0, "next");
    three.cluster.node_mut(1).start().unwrap();
    assert_continues(&three, TOPIC, 0, &held);
    for id in ALL {
        let status = get(three.cluster.node(id), "/v1/node/status").unwrap();
        assert_eq!(status["incarnation"], 1);
    }
    three.finish();
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_new_topic_does_not_adopt_a_replica_that_only_the_latest_volume_snapshot_has() {
    let mut three = Three::with_topic(TOPIC);
    for id in [1, 2] {
        three.cluster.node(id).pause().unwrap();
        copy_directory(&three, id);
        three.cluster.node(id).resume().unwrap();
    }
    create_on(&three, "forgotten", &ALL);
    write_records(&three, "forgotten", "secret");
    three.await_caught_up();
    for id in [3, 2, 1] {
        three.cluster.node_mut(id).kill().unwrap();
    }
    assert_node_3_rejoins_the_older_majority(&mut three);
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_node_rejoins_a_majority_that_went_back_and_has_used_the_same_terms_again() {
    let mut three = Three::with_topic(TOPIC);
    three.cluster.stop().unwrap();
    for id in [1, 2] {
        copy_directory(&three, id);
    }
    three.cluster.start().unwrap();
    create_on(&three, "forgotten", &ALL);
    write_records(&three, "forgotten", "secret");
    // A start tells the peers the position at once.
    three.cluster.stop().unwrap();
    three.cluster.start().unwrap();
    three.cluster.stop().unwrap();
    assert_node_3_rejoins_the_older_majority(&mut three);
}

#[test]
#[ignore = "full: a variant of the test above"]
fn a_node_that_has_crashed_still_knows_that_its_peers_had_started_again() {
    let mut three = Three::with_topic(TOPIC);
    three.cluster.stop().unwrap();
    for id in [1, 2] {
        copy_directory(&three, id);
    }
    three.cluster.start().unwrap();
    create_on(&three, "forgotten", &ALL);
    write_records(&three, "forgotten", "secret");
    three.await_caught_up();
    for id in [3, 2, 1] {
        three.cluster.node_mut(id).kill().unwrap();
    }
    assert_node_3_rejoins_the_older_majority(&mut three);
}

/// Nodes 1 and 2 go back to their snapshots, and create a topic before node 3 starts.
fn assert_node_3_rejoins_the_older_majority(three: &mut Three) {
    for id in [1, 2] {
        put_back_snapshot(three, id);
    }
    three.cluster.spawn(&[1, 2]).unwrap();
    three.cluster.await_ready(&[1, 2]).unwrap();
    create_on(three, "fresh", &ALL);
    let held = write_records(three, "fresh", "new");

    three.cluster.spawn(&[3]).unwrap();
    await_rejoin(three, 3);
    assert_continues(three, "fresh", 0, &held);
}

#[test]
fn a_node_that_wakes_up_acknowledges_no_record_of_a_deleted_topic() {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("peer.failure_timeout", "2s")
        .with("node.watchdog", "false");
    let three = Three::of(options.cluster(ALL.len()).unwrap(), dir);
    create_on(&three, TOPIC, &[3]);
    produce(&three, TOPIC, 0, "before");
    let mut producer = Wire::connect_to(three.cluster.node(3).kafka_address());

    three.cluster.node(3).pause().unwrap();
    await_output(&three, &["health"], "NODE_UNREACHABLE");
    wait::until("the deletion", CHANGE_BOUND, || {
        three.run(&["topic", "delete", TOPIC, "--yes", "--checks", "warn"]);
        let metadata = three.cluster.metadata(1, None)?;
        metadata.partitions(TOPIC).is_empty().then_some(())
    })
    .unwrap();

    let write = thread::spawn(move || partitions::try_produce(&mut producer, TOPIC, 0, "late"));
    three.cluster.node(3).resume().unwrap();
    assert_records!(write.join().unwrap() != 0, "a deleted topic took a record");
}

/// Writes to node 1 from its start on. Whatever is acknowledged before it has rejoined must be in the partition.
fn assert_rejoins_without_losing_a_write(three: &Three, mut held: Vec<String>) {
    let node = three.cluster.node(1);
    let rejoined = wait::until("a new incarnation of node 1", CHANGE_BOUND, || {
        let value = format!("record {}", held.len());
        if try_produce(&[node.kafka_address()], TOPIC, 0, &value).is_some() {
            held.push(value);
        }
        let status = get(node, "/v1/node/status")?;
        (status["incarnation"] == 2 && status["ready"] == true).then_some(())
    });
    rejoined.unwrap();

    let found = read(three, TOPIC, 0);
    held.retain(|value| !found.contains(value));
    assert_records!(held.is_empty(), "{held:?} are lost");
}

/// Stops node 3, writes records that only the others have, and kills those. Returns the records.
fn write_without_node_3(three: &mut Three) -> Vec<String> {
    three.cluster.node_mut(3).stop().unwrap();
    let held = write_records(three, TOPIC, "on two nodes");
    for id in [1, 2] {
        three.cluster.node_mut(id).kill().unwrap();
    }
    held
}

/// Writes a few records, and returns all that the partition holds.
fn write_records(three: &Three, topic: &str, value: &str) -> Vec<String> {
    for _ in 0..3 {
        produce(three, topic, 0, value);
    }
    read(three, topic, 0)
}

fn replicate_to_all(three: &Three) {
    let verb = ["topic", "set-replication-factor", TOPIC];
    let ended = three.run(&[&verb[..], &["--replicas", "3", "--yes"]].concat());
    assert_eq!(ended.code, 0, "{ended:?}");
}

/// Starts a reassignment as Kafka's tools do, without any check, or cancels it.
fn reassign(five: &Three, nodes: Option<&[i32]>) {
    let replicas = nodes.map(|nodes| nodes.iter().copied().map(BrokerId).collect());
    let topic = ReassignableTopic::default()
        .with_name(TopicName(TOPIC.into()))
        .with_partitions(vec![
            ReassignablePartition::default().with_replicas(replicas),
        ]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![topic]);
    let response = Wire::connect_to(five.cluster.node(5).kafka_address()).call(0, &request);
    assert_eq!(
        response.responses[0].partitions[0].error_code, 0,
        "{response:?}"
    );
}

/// Waits until node 2 knows these voters of the partition.
fn await_voters(five: &Three, voters: &[u64]) {
    let mut last = None;
    let found = wait::until("the voters", CHANGE_BOUND, || {
        let status = five.run_on(&[5], &["raft", "status", "orders/0", "-o", "json"]);
        let status = last.insert(status).json();
        let views = status["data"]["groups"][0]["views"].as_array()?;
        let view = views.iter().find(|view| view["node_id"] == 2)?;
        let mut known: Vec<u64> = serde_json::from_value(view["voters"].clone()).ok()?;
        known.sort_unstable();
        (known == voters).then_some(())
    });
    assert!(found.is_ok(), "{last:?}");
}

fn await_diagnosis(three: &Three, queried: usize, text: &str) {
    let mut last = None;
    let found = wait::until("the diagnosis", CHANGE_BOUND, || {
        // Without an admin listener `doctor` would use the Kafka protocol, on which a starting node lets it wait.
        TcpStream::connect(three.admin(queried)).ok()?;
        let doctor = last.insert(three.run_on(&[queried], &["doctor"]));
        let is_named = doctor.stdout.contains(text) || doctor.stderr.contains(text);
        (doctor.code != 0 && is_named).then_some(())
    });
    assert!(found.is_ok(), "{last:?} lacks {text:?}");
}

/// Waits until a node is ready as a new incarnation, and checks that it has kept its old directory.
fn await_rejoin(three: &Three, id: usize) {
    let node = three.cluster.node(id);
    wait::until("a new incarnation", CHANGE_BOUND, || {
        let status = get(node, "/v1/node/status")?;
        (status["incarnation"] == 2 && status["ready"] == true).then_some(())
    })
    .unwrap();

    let mut entries = fs::read_dir(node.data_dir()).unwrap().flatten();
    assert!(entries.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with("rolled-back-")
    }));
}

fn snapshot_path(three: &Three, id: usize) -> PathBuf {
    three.dir.path().join(format!("snapshot-{id}"))
}

fn take_snapshot(three: &mut Three, id: usize) {
    three.cluster.node_mut(id).stop().unwrap();
    copy_directory(three, id);
    three.cluster.node_mut(id).start().unwrap();
}

fn copy_directory(three: &Three, id: usize) {
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(three.cluster.node(id).data_dir());
    drive("cp", copy.arg(snapshot_path(three, id)));
}

fn put_back_snapshot(three: &Three, id: usize) {
    let data_dir = three.cluster.node(id).data_dir();
    fs::remove_dir_all(data_dir).unwrap();
    fs::rename(snapshot_path(three, id), data_dir).unwrap();
}
