//! Data directories from another bootstrap or another time: clusters with one id, and volumes that are missing or
//! put back.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use chronik_local::{Listeners, Node, wait};

use super::{ALL, CHANGE_BOUND, Three, run};
use crate::support::ctl::create_on;
use crate::support::peer::get;
use crate::support::recovery::{assert_continues, await_output, produce, read};
use crate::support::{drive, server, test_dir, tolerant_options};

const TOPIC: &str = "orders";

#[test]
fn old_volumes_that_return_after_an_accidental_bootstrap_do_not_mix_with_it() {
    // The first bootstrap lacks `cluster.id` only because it is quicker without.
    let mut three = Three::with_topic(TOPIC);
    let held = write_records(&three, TOPIC, "old");
    let old = three.data(&["status", "-o", "json"]);
    for id in ALL {
        three.cluster.node_mut(id).kill().unwrap();
        unmount(&three, id);
        let node = three.cluster.node_mut(id);
        node.set("cluster.id", old["cluster_id"].as_str().unwrap());
    }
    three.cluster.start().unwrap();
    let new = three.data(&["status", "-o", "json"]);
    assert_eq!(new["cluster_id"], old["cluster_id"]);

    three.cluster.node_mut(3).kill().unwrap();
    mount(&three, 3);
    three.cluster.spawn(&[3]).unwrap();
    await_output(&three, &["doctor"], "OTHER_CLUSTER: node 3 has the data");
    assert_ne!(new["history_id"], old["history_id"]);
    await_output(&three, &["doctor"], old["history_id"].as_str().unwrap());
    await_output(
        &three,
        &["status", "-o", "wide"],
        new["history_id"].as_str().unwrap(),
    );

    // Node 1 is now the last of its bootstrap, but that does not make its data the one to keep.
    three.cluster.node_mut(2).kill().unwrap();
    mount(&three, 2);
    three.cluster.node_mut(2).start().unwrap();
    let doctor = wait::until("the report of both bootstraps", CHANGE_BOUND, || {
        let doctor = three.run_on(&[1], &["doctor"]).stdout;
        doctor
            .contains("come from two bootstraps")
            .then_some(doctor)
    });
    assert!(!doctor.unwrap().contains("ONLY_COPY"));

    three.cluster.node_mut(1).kill().unwrap();
    mount(&three, 1);
    three.cluster.node_mut(1).start().unwrap();
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
#[ignore = "full: replaces two disks first"]
fn nodes_whose_earlier_volumes_return_together_say_which_directory_is_needed() {
    let mut three = Three::with_topic(TOPIC);
    for id in [3, 2] {
        three.cluster.node_mut(id).kill().unwrap();
        unmount(&three, id);
        three.cluster.node_mut(id).start().unwrap();
        await_healthy(&three);
    }

    for id in [3, 2] {
        three.cluster.node_mut(id).kill().unwrap();
        mount(&three, id);
    }
    three.cluster.spawn(&[2, 3]).unwrap();
    await_output(&three, &["doctor"], "the directory that it had last");
}

#[test]
#[ignore = "full: replaces two disks first"]
fn an_earlier_volume_is_not_given_up_on_the_strength_of_another_earlier_volume() {
    let mut five = Three::with_later(2);
    five.cluster.spawn(&[4, 5]).unwrap();
    five.cluster.await_ready(&[4, 5]).unwrap();
    create_on(&five, TOPIC, &[4, 5, 1]);
    write_records(&five, TOPIC, "before");
    for id in [4, 5] {
        five.cluster.node_mut(id).kill().unwrap();
        unmount(&five, id);
        five.cluster.node_mut(id).start().unwrap();
        await_healthy(&five);
    }

    for id in [4, 5] {
        five.cluster.node_mut(id).kill().unwrap();
        mount(&five, id);
    }
    five.cluster.spawn(&[4, 5]).unwrap();
    wait::until("a verdict that keeps a volume", CHANGE_BOUND, || {
        let logs = ALL.map(|id| fs::read_to_string(five.cluster.node(id).log()).unwrap());
        logs.concat().find("has no majority without the node")
    })
    .unwrap();
}

#[test]
fn a_node_that_was_once_started_without_its_volume_continues_with_it() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &ALL);
    create_on(&three, "single", &[3]);
    create_on(&three, "pair", &[3, 2]);
    let topics = [TOPIC, "single", "pair"];
    let held = topics.map(|topic| write_records(&three, topic, "before"));

    three.cluster.node_mut(3).kill().unwrap();
    unmount(&three, 3);
    three.cluster.node_mut(3).start().unwrap();
    let admitted = get(three.cluster.node(3), "/v1/node/status").unwrap();
    assert_eq!(admitted["incarnation"], 2);
    let cluster = three.data(&["status", "-o", "json"]);
    assert_eq!(admitted["history_id"], cluster["history_id"]);

    // A replica that went to the empty directory now would be lost when the volume comes back.
    await_output(&three, &["doctor"], "MAJORITY_LOST");
    create_on(&three, "elsewhere", &[2]);
    let moved = three.run(&[
        "partition",
        "reassign",
        "elsewhere/0",
        "--to-node=3",
        "--yes",
    ]);
    assert_ne!(moved.code, 0, "{moved:?}");
    assert!(format!("{moved:?}").contains("with its volume"));
    // The cluster becomes healthy below only if this topic avoids the node too.
    three.data(&[
        "topic",
        "create",
        "new",
        "--partitions=6",
        "--replicas=1",
        "--yes",
        "-o",
        "json",
    ]);

    three.cluster.node_mut(3).kill().unwrap();
    mount(&three, 3);
    three.cluster.node_mut(3).start().unwrap();
    await_healthy(&three);

    // The node is half of a majority again.
    three.cluster.node_mut(1).stop().unwrap();
    for (topic, held) in topics.into_iter().zip(&held) {
        assert_continues(&three, topic, 0, held);
    }
    three.finish();
}

#[test]
#[ignore = "full: restarts a node three times"]
fn an_earlier_volume_is_refused_after_a_recovery_on_the_later_one() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &[3]);
    write_records(&three, TOPIC, "given up");
    restart_without_volume(&mut three);
    let recover = ["partition", "recover", "--all", "--accept-data-loss", "-y"];
    await_output(&three, &recover, "recovered 1 partition");
    assert_earlier_volume_is_refused(three);
}

#[test]
#[ignore = "full: restarts a node three times"]
fn an_earlier_volume_is_refused_after_a_recovery_on_the_other_replica() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &[3, 2]);
    write_records(&three, TOPIC, "before");
    restart_without_volume(&mut three);
    let recover = ["partition", "recover", "--all", "--accept-data-loss", "-y"];
    await_output(&three, &recover, "recovered 1 partition");
    await_healthy(&three);
    assert_earlier_volume_is_refused(three);
}

#[test]
fn an_earlier_volume_is_refused_while_a_topic_is_only_on_the_later_one() {
    let mut three = Three::start();
    restart_without_volume(&mut three);
    create_on(&three, TOPIC, &[3]);
    assert_earlier_volume_is_refused(three);
}

#[test]
#[ignore = "full: restarts a node three times"]
fn an_earlier_volume_is_refused_after_a_reassignment_to_the_later_one() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &[2]);
    restart_without_volume(&mut three);
    await_healthy(&three);
    let moved = three.run(&["partition", "reassign", "orders/0", "--to-node=3", "--yes"]);
    assert_eq!(moved.code, 0, "{moved:?}");
    assert_earlier_volume_is_refused(three);
}

fn restart_without_volume(three: &mut Three) {
    three.cluster.node_mut(3).kill().unwrap();
    unmount(three, 3);
    three.cluster.node_mut(3).start().unwrap();
}

/// Gives node 3 its earlier volume back, and then the later one, on which the topic must continue.
fn assert_earlier_volume_is_refused(mut three: Three) {
    let held = write_records(&three, TOPIC, "after");

    three.cluster.node_mut(3).kill().unwrap();
    let data_dir = three.cluster.node(3).data_dir().to_owned();
    let later = three.dir.path().join("later-volume");
    fs::rename(&data_dir, &later).unwrap();
    fs::rename(volume(&three, 3), &data_dir).unwrap();
    three.cluster.spawn(&[3]).unwrap();
    await_output(&three, &["doctor"], "orders/0 needs another data directory");

    three.cluster.node_mut(3).kill().unwrap();
    unmount(&three, 3);
    fs::rename(&later, &data_dir).unwrap();
    three.cluster.node_mut(3).start().unwrap();
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
fn five_nodes_complete_a_bootstrap_that_two_began_with_different_majorities() {
    let dir = test_dir();
    let at = Vec::from_iter((0..5).map(|_| Listeners::free().unwrap()));
    let dead = Vec::from_iter((0..5).map(|_| Listeners::free().unwrap()));
    let peers_with_links_to = |reachable: &[usize]| {
        let entries = (1..=5).map(|id| {
            let listeners = if reachable.contains(&id) { &at } else { &dead };
            format!("{id}@{}", listeners[id - 1].peer)
        });
        Vec::from_iter(entries).join(",")
    };
    let links: [&[usize]; 5] = [&[1, 2, 3], &[2, 4, 5], &[3], &[4], &[5]];
    let settings_of = |id: usize| vec![("cluster.peers", peers_with_links_to(links[id - 1]))];
    let mut cluster = tolerant_options(&dir)
        .cluster_with_settings(&at, settings_of)
        .unwrap();

    cluster.spawn(&[1, 2, 3]).unwrap();
    await_bootstrap_voter(cluster.node(1));
    cluster.spawn(&[4, 5]).unwrap();
    await_bootstrap_voter(cluster.node(2));

    // The links heal, and the other three find both lists.
    let all = cluster.ids();
    for id in &all {
        cluster.node_mut(*id).kill().unwrap();
        cluster
            .node_mut(*id)
            .set("cluster.peers", &peers_with_links_to(&all));
    }
    cluster.spawn(&[1, 2]).unwrap();
    cluster.await_listening(&[1, 2]).unwrap();
    cluster.spawn(&[3, 4, 5]).unwrap();
    cluster.await_ready(&all).unwrap();
}

#[test]
#[ignore = "full: replaces two nodes first"]
fn a_node_that_was_away_while_all_its_peers_were_replaced_follows_the_new_ones() {
    let mut five = Three::with_later(2);
    five.cluster.node_mut(3).stop().unwrap();
    for (old, new) in [(1, 4), (2, 5)] {
        five.cluster.node_mut(new).start().unwrap();
        let old_id = old.to_string();
        let decommission = ["node", "decommission", &old_id, "--yes", "--checks", "warn"];
        let left = five.run_on(&[new], &decommission);
        assert_eq!(left.code, 0, "{left:?}");

        wait::until("the removal of the voter", CHANGE_BOUND, || {
            let status = get(five.cluster.node(new), "/v1/raft/status?all=true")?;
            let views = status["groups"][0]["views"].as_array()?;
            let leader = views.iter().find(|view| view["role"] == "leader")?;
            let voters = leader["voters"].as_array()?;
            let is_joint = !leader["outgoing"].as_array()?.is_empty();
            (!is_joint && voters.contains(&new.into()) && !voters.contains(&old.into()))
                .then_some(())
        })
        .unwrap();
        five.cluster.node_mut(old).kill().unwrap();
    }

    five.cluster.node_mut(3).start().unwrap();
}

#[test]
fn a_node_from_a_later_volume_snapshot_than_the_majority_rejoins_and_keeps_its_data() {
    let mut three = Three::with_topic(TOPIC);
    put_back_snapshots_of_different_moments(&mut three);
    let held = write_records(&three, TOPIC, "new");

    three.cluster.spawn(&[3]).unwrap();
    wait::until("a new incarnation of node 3", CHANGE_BOUND, || {
        let status = get(three.cluster.node(3), "/v1/node/status")?;
        (status["incarnation"] == 2 && status["ready"] == true).then_some(())
    })
    .unwrap();
    let mut entries = fs::read_dir(three.cluster.node(3).data_dir())
        .unwrap()
        .flatten();
    assert!(entries.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with("rolled-back-")
    }));

    three.cluster.node_mut(1).kill().unwrap();
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
fn a_node_from_a_later_volume_snapshot_says_why_it_cannot_rejoin() {
    let mut three = Three::with_topic(TOPIC);
    create_on(&three, "single", &[3]);
    put_back_snapshots_of_different_moments(&mut three);
    write_records(&three, TOPIC, "new");

    three.cluster.spawn(&[3]).unwrap();
    for reason in ["volume snapshots of different moments", "single/0 has no"] {
        await_output(&three, &["doctor"], reason);
    }
}

#[test]
#[ignore = "full: waits until a node counts as down"]
fn a_recovery_sets_aside_the_records_of_a_replica_that_was_only_out_of_reach() {
    let mut three = Three::start();
    create_on(&three, TOPIC, &[3]);
    let acknowledged = write_records(&three, TOPIC, "acknowledged");
    three.cluster.node_mut(3).kill().unwrap();
    let recover = [
        "partition",
        "recover",
        "--all",
        "--accept-data-loss",
        "--yes",
    ];
    wait::until("the recovery", CHANGE_BOUND, || {
        three
            .run(&recover)
            .stdout
            .contains("recovered 1 partition")
            .then_some(())
    })
    .unwrap();

    three.cluster.node_mut(3).start().unwrap();
    await_output(&three, &["doctor"], "REPLICAS_DISCARDED");
    let status = get(three.cluster.node(3), "/v1/node/status").unwrap();
    let file = status["discarded_files"][0].as_str().unwrap();
    let dumped = run(
        Command::new(server()).args(["wal", "dump", file]),
        &three.dir,
    );
    let values = dumped.stdout.lines().map(|line| {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(record["topic"], TOPIC);
        record["value"].as_str().unwrap().to_owned()
    });
    assert_records_eq!(Vec::from_iter(values), acknowledged, "{dumped:?}");

    fs::remove_file(file).unwrap();
    assert!(!three.run(&["doctor"]).stdout.contains("REPLICAS_DISCARDED"));
}

/// Takes snapshots of nodes 1 and 2, and of node 3 some records later. Then puts all back, and starts the first two.
fn put_back_snapshots_of_different_moments(three: &mut Three) {
    let take_snapshot = |id: usize| {
        let node = three.cluster.node(id);
        node.pause().unwrap();
        let mut copy = Command::new("cp");
        drive(
            "cp",
            copy.arg("-a").arg(node.data_dir()).arg(volume(three, id)),
        );
        node.resume().unwrap();
    };
    write_records(three, TOPIC, "in all snapshots");
    await_healthy(three);
    take_snapshot(1);
    take_snapshot(2);
    for _ in 0..5 {
        write_records(three, TOPIC, "only in the last");
    }

    // A graceful stop writes the commit index.
    await_healthy(three);
    three.cluster.node_mut(3).stop().unwrap();
    for id in [1, 2] {
        three.cluster.node_mut(id).kill().unwrap();
        mount(three, id);
    }
    three.cluster.spawn(&[1, 2]).unwrap();
    three.cluster.await_ready(&[1, 2]).unwrap();
}

/// Writes a few records, and returns all that the partition holds.
fn write_records(three: &Three, topic: &str, value: &str) -> Vec<String> {
    for _ in 0..3 {
        produce(three, topic, 0, value);
    }
    read(three, topic, 0)
}

/// Where the volume of a node is while the node runs without it.
fn volume(three: &Three, id: usize) -> PathBuf {
    three.dir.path().join(format!("volume-{id}"))
}

fn unmount(three: &Three, id: usize) {
    fs::rename(three.cluster.node(id).data_dir(), volume(three, id)).unwrap();
}

fn mount(three: &Three, id: usize) {
    let data_dir = three.cluster.node(id).data_dir();
    fs::remove_dir_all(data_dir).unwrap();
    fs::rename(volume(three, id), data_dir).unwrap();
}

#[test]
fn two_empty_nodes_form_no_cluster_beside_a_running_peer_that_refuses_them() {
    let dir = test_dir();
    let at = Vec::from_iter((0..3).map(|_| Listeners::free().unwrap()));
    // Node 3 has formed a cluster by itself, and the others expect a node 4 at its address.
    let settings_of = |id: usize| {
        let peers = if id == 3 {
            format!("3@{}", at[2].peer)
        } else {
            format!("1@{},2@{},4@{}", at[0].peer, at[1].peer, at[2].peer)
        };
        vec![("cluster.peers", peers)]
    };
    let mut cluster = tolerant_options(&dir)
        .cluster_with_settings(&at, settings_of)
        .unwrap();
    cluster.node_mut(3).start().unwrap();
    cluster.spawn(&[1, 2]).unwrap();

    // A waiting node repeats its reason only long after the grace period of a bootstrap has ended.
    let node = cluster.node(1);
    let log = wait::until("a repeated reason or a bootstrap", CHANGE_BOUND, || {
        let log = fs::read_to_string(node.log()).ok()?;
        let has_waited = log.matches("waits for its cluster").count() >= 2;
        if has_waited || log.contains("bootstrapping a new cluster") {
            Some(log)
        } else {
            None
        }
    })
    .unwrap();
    assert!(!log.contains("bootstrapping a new cluster"), "{log}");
    assert!(log.contains("has a wrong `cluster.peers`"), "{log}");
}

#[test]
fn a_voter_of_an_interrupted_bootstrap_is_not_taken_for_its_former_self() {
    let dir = test_dir();
    let at = [(); 3].map(|()| Listeners::free().unwrap());
    let mut three = Three::of(tolerant_options(&dir).cluster_at(&at).unwrap(), dir);
    create_on(&three, TOPIC, &ALL);
    let held = write_records(&three, TOPIC, "old");
    for id in ALL {
        three.cluster.node_mut(id).kill().unwrap();
    }

    // Node 1 finds node 2 empty and begins a bootstrap, which cannot complete because node 2 reaches no peer.
    unmount(&three, 1);
    unmount(&three, 2);
    let absent = [(); 2].map(|()| Listeners::free().unwrap().peer);
    let dead_peers = format!("1@{},2@{},3@{}", absent[0], at[1].peer, absent[1]);
    let peers = format!("1@{},2@{},3@{}", at[0].peer, at[1].peer, at[2].peer);
    three.cluster.node_mut(2).set("cluster.peers", &dead_peers);
    three.cluster.spawn(&[1, 2]).unwrap();
    await_bootstrap_voter(three.cluster.node(1));

    three.cluster.node_mut(2).kill().unwrap();
    three.cluster.node_mut(2).set("cluster.peers", &peers);
    mount(&three, 2);
    three.cluster.spawn(&[2, 3]).unwrap();
    three.cluster.await_ready(&ALL).unwrap();

    let identity = fs::read_to_string(three.cluster.node(1).data_dir().join("meta.toml")).unwrap();
    assert!(!identity.contains("incarnation = 1\n"), "{identity}");
    assert_continues(&three, TOPIC, 0, &held);
}

#[test]
fn a_node_from_a_volume_older_than_a_topic_does_not_lead_its_first_term_again() {
    let mut three = Three::start();
    three.cluster.node_mut(1).stop().unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(three.cluster.node(1).data_dir());
    drive("cp", copy.arg(volume(&three, 1)));
    three.cluster.node_mut(1).start().unwrap();

    create_on(&three, TOPIC, &ALL);
    let held = write_records(&three, TOPIC, "old");
    three.data(&["wait", "caught-up", "-o", "json"]);
    for id in ALL {
        three.cluster.node(id).pause().unwrap();
    }
    for id in ALL {
        three.cluster.node_mut(id).kill().unwrap();
    }

    // Its peers would otherwise recognize the older volume.
    for id in [2, 3] {
        let positions = three.cluster.node(id).data_dir().join("peer-positions");
        _ = fs::remove_file(positions);
    }

    // Alone, node 2 cannot be elected before node 1 has created its replica again.
    mount(&three, 1);
    three.cluster.spawn(&[1, 2]).unwrap();
    three.cluster.await_ready(&[1, 2]).unwrap();
    three.cluster.node_mut(3).start().unwrap();
    assert_continues(&three, TOPIC, 0, &held);
}

fn await_bootstrap_voter(node: &Node) {
    wait::until("the list of voters on disk", CHANGE_BOUND, || {
        let identity = fs::read_to_string(node.data_dir().join("meta.toml")).ok()?;
        identity.contains("incarnation = 1").then_some(())
    })
    .unwrap();
}

fn await_healthy(three: &Three) {
    let health = three.run(&["wait", "healthy", "--within=100s"]);
    assert_eq!(health.code, 0, "{health:?}");
}
