//! Recovery from a lost majority: offline for the metadata log, and online for single partitions.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use chronik_check::history::Value;
use chronik_check::{RecordVerifier, VerificationReport};
use chronik_client::{Connection, requests};
use chronik_local::wait::{self, TimedOut};
use chronik_local::{ChronikOptions, probe};

use super::{ALL, CHANGE_BOUND, Ended, Three, run};
use crate::support::ctl::create_on;
use crate::support::recovery::{
    CALL_TIMEOUT, addresses, apply, assert_continues, await_output, await_refusals, create,
    produce, read, recover, recover_in, try_produce,
};
use crate::support::{counter, server, test_dir, tolerant_options};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const BLOCKED: i32 = 11;

/// The acknowledged values, by partition and offset.
type Acknowledged = BTreeMap<(usize, usize), String>;

#[test]
fn the_survivor_of_three_serves_its_records_refuses_an_old_disk_and_is_replicated_again() {
    let mut three = start(ALL.len());
    create(&three, TOPIC, 3, 3);
    let plan = three.dir.path().join("plan");
    // Creates the offsets topic while all nodes run.
    commit_beyond_the_end(&three).unwrap();
    let acknowledged = kill_under_load(&mut three, 3, &[1, 2], commit_beyond_the_end);
    three.cluster.node_mut(2).wipe().unwrap();
    fs::rename(three.cluster.node(1).data_dir(), old_disk(&three)).unwrap();
    for diagnosis in [&["doctor"][..], &["explain", "partition", "orders/0"]] {
        await_output(&three, diagnosis, "chronik-server recover plan");
    }
    assert_refused(&recover(&three, 3, "plan", &plan), "in use by another");
    three.cluster.node_mut(3).kill().unwrap();

    let dumped = [0, 1, 2].map(|partition| dump(&three, 3, partition));
    let planned = recover(&three, 3, "plan", &plan);
    assert!(planned.stdout.contains("--lost-nodes 1,2\n"), "{planned:?}");
    assert_eq!(recover(&three, 3, "plan", &plan).stdout, planned.stdout);
    let data_dir = three.cluster.node(3).data_dir().to_owned();
    let unconfirmed = recover_in(&three, &data_dir, &["apply", plan.to_str().unwrap()]);
    assert_refused(&unconfirmed, "--accept-data-loss");
    assert_refused(&apply(&three, 3, &plan, "2"), "is this the final file");
    three.cluster.spawn(&[2]).unwrap();
    three.cluster.await_listening(&[2]).unwrap();
    assert_refused(&apply(&three, 3, &plan, "1,2"), "is still running");
    three.cluster.node_mut(2).kill().unwrap();
    for outcome in ["is applied", "was already applied"] {
        let applied = apply(&three, 3, &plan, "2,1");
        assert!(applied.stdout.contains(outcome), "{applied:?}");
    }
    three.cluster.node_mut(3).start().unwrap();
    let held = assert_recovered(&three, &planned.stdout, 3, &acknowledged);
    assert_records_eq!(held, dumped);
    assert_records_eq!(read_with_kcat(&three, 0), held[0]);
    await_output(&three, &["doctor"], "beyond the end of 1 partition");
    let seek = format!("--partition 0 --to {}", held[0].len());
    await_output(&three, &["explain", "group", GROUP], &seek);
    // Probably before a checkpoint, so that the next start replays the recovery.
    three.cluster.node_mut(3).kill().unwrap();
    three.cluster.node_mut(3).start().unwrap();

    fs::rename(old_disk(&three), three.cluster.node(1).data_dir()).unwrap();
    three.cluster.spawn(&[1]).unwrap();
    await_refusals(&mut three, &[1], 1);
    replace_nodes(&mut three, &[1, 2]);
    await_recoveries(&three, 1, 1);
    // The new nodes have every record, and are a majority of the partitions and of the metadata log.
    three.cluster.node_mut(3).kill().unwrap();
    for (partition, held) in held.iter().enumerate() {
        assert_continues(&three, TOPIC, partition, held);
    }
    create(&three, "later", 1, 1);
}

#[test]
#[ignore = "full: a second cluster from the old disks"]
fn old_disks_that_return_as_a_majority_are_refused_once_they_reach_the_survivor() {
    let mut three = start(ALL.len());
    create(&three, TOPIC, 1, 3);
    let plan = three.dir.path().join("plan");
    let acknowledged = kill_under_load(&mut three, 1, &[1, 2], |_| Ok(()));
    three.cluster.node_mut(3).stop().unwrap();
    let planned = recover(&three, 3, "plan", &plan);
    let applied = apply(&three, 3, &plan, "1,2");
    assert_eq!(applied.code, 0, "{applied:?}");

    // Out of the survivor's reach they cannot know better.
    three.cluster.spawn(&[1, 2]).unwrap();
    three.cluster.await_ready(&[1, 2]).unwrap();
    produce(&three, TOPIC, 0, "diverged");
    three.cluster.node_mut(3).start().unwrap();
    await_refusals(&mut three, &[1, 2], 1);
    let held = assert_recovered(&three, &planned.stdout, 1, &acknowledged);
    three.cluster.node_mut(3).stop().unwrap();
    three.cluster.spawn(&[1, 2]).unwrap();
    await_refusals(&mut three, &[1, 2], 2);

    three.cluster.node_mut(3).start().unwrap();
    replace_nodes(&mut three, &[1]);
    create(&three, "later", 1, 2);
    replace_nodes(&mut three, &[2]);
    assert_continues(&three, TOPIC, 0, &held[0]);
    assert_continues(&three, "later", 0, &[]);
}

#[test]
#[ignore = "full: grows a cluster first"]
fn a_lagging_survivor_loses_only_what_it_lacks_and_refuses_a_node_that_it_never_knew() {
    let dir = test_dir();
    let cluster = tolerant_options(&dir).cluster_with_joiners(3, 1).unwrap();
    let mut four = Three { cluster, dir };
    four.cluster.spawn(&ALL).unwrap();
    four.cluster.await_ready(&ALL).unwrap();
    create(&four, TOPIC, 1, 3);
    // Node 3 holds these, because it is part of the only majority.
    let mut acknowledged = kill_under_load(&mut four, 1, &[2, 3], |_| Ok(()));
    let early = acknowledged.clone();
    four.cluster.node_mut(2).start().unwrap();
    four.cluster.node_mut(4).start().unwrap();
    let late = "999999999".to_owned();
    acknowledged.insert((0, produce(&four, TOPIC, 0, &late)), late);
    for id in [1, 2] {
        four.cluster.node_mut(id).kill().unwrap();
    }

    let dumped = dump(&four, 3, 0);
    let plan = four.dir.path().join("plan");
    let planned = recover(&four, 3, "plan", &plan);
    let applied = apply(&four, 3, &plan, "1,2");
    assert_eq!(applied.code, 0, "{applied:?}");
    four.cluster.node_mut(3).start().unwrap();
    await_refusals(&mut four, &[4], 1);
    let held = assert_recovered(&four, &planned.stdout, 1, &early).remove(0);
    assert_records_eq!(held, dumped);
    assert_records_eq!(verify(0, &acknowledged, &held).lost.count, 1);
    replace_nodes(&mut four, &[1, 2, 4]);
    assert_continues(&four, TOPIC, 0, &held);
}

#[test]
#[ignore = "full: five nodes"]
fn two_survivors_of_five_recover_with_one_plan_and_refuse_a_stale_or_foreign_one() {
    let mut five = start(5);
    let [plan, stale] = ["plan", "stale"].map(|name| five.dir.path().join(name));
    five.cluster.node_mut(1).stop().unwrap();
    assert_eq!(recover(&five, 1, "plan", &stale).code, 0);
    five.cluster.node_mut(1).start().unwrap();
    create(&five, TOPIC, 2, 5);
    create_on(&five, "majority", &[1, 2, 3]);
    create_on(&five, "gone", &[5]);
    for topic in ["majority", "gone"] {
        produce(&five, topic, 0, "before");
    }
    let before = read(&five, "majority", 0);
    let acknowledged = kill_under_load(&mut five, 2, &[3, 4, 5], |_| Ok(()));
    five.cluster.stop().unwrap();
    assert_refused(&apply(&five, 1, &stale, "2,3,4,5"), "the plan is stale");
    assert_refused(&apply(&five, 2, &stale, "2,3,4,5"), "not in the plan");

    let dumped = [0, 1].map(|partition| [1, 2].map(|id| dump(&five, id, partition)));
    assert_eq!(recover(&five, 1, "plan", &plan).code, 0);
    assert_refused(&apply(&five, 1, &plan, "3,4,5"), "is this the final file");
    let planned = recover(&five, 2, "plan", &plan);
    assert!(
        planned.stdout.contains("gone/0: NO SURVIVING"),
        "{planned:?}"
    );
    assert!(!planned.stdout.contains("majority/0"), "{planned:?}");
    assert_refused(&recover(&five, 3, "plan", &plan), "are a majority");
    let other = test_dir();
    let mut foreign = ChronikOptions::new(server(), other.path()).start().unwrap();
    foreign.stop().unwrap();
    for verb in [&["plan"][..], &["apply", "--accept-data-loss"]] {
        let arguments = [verb, &[plan.to_str().unwrap()]].concat();
        let refused = recover_in(&five, foreign.data_dir(), &arguments);
        assert_refused(&refused, "but the plan is for cluster");
    }

    for id in [1, 2] {
        let applied = apply(&five, id, &plan, "3,4,5");
        assert_eq!(applied.code, 0, "{applied:?}");
    }
    five.cluster.spawn(&[1, 2]).unwrap();
    five.cluster.await_ready(&[1, 2]).unwrap();
    let held = assert_recovered(&five, &planned.stdout, 2, &acknowledged);
    for (held, dumped) in held.iter().zip(&dumped) {
        assert_records!(dumped.contains(held), "{held:?} is none of {dumped:?}");
    }
    replace_nodes(&mut five, &[3, 4, 5]);
    assert_continues(&five, "majority", 0, &before);
    assert_continues(&five, "gone", 0, &[]);
    for id in [1, 2] {
        five.cluster.node_mut(id).kill().unwrap();
    }
    for (partition, held) in held.iter().enumerate() {
        assert_continues(&five, TOPIC, partition, held);
    }
}

#[test]
fn partitions_that_lost_their_majority_to_a_wiped_node_are_recovered_online() {
    let mut three = start(ALL.len());
    create_on(&three, TOPIC, &[3, 2]);
    create_on(&three, "single", &[3]);
    create_on(&three, "safe", &ALL);
    produce(&three, "single", 0, "lost");
    let acknowledged = kill_under_load(&mut three, 1, &[3], |_| Ok(()));
    three.cluster.node_mut(3).wipe().unwrap();
    three.cluster.node_mut(3).start().unwrap();
    await_output(&three, &["doctor"], "MAJORITY_LOST: 2 partitions");
    let command = "partition recover --dry-run single/0";
    await_output(&three, &["explain", "partition", "single/0"], command);

    let unconfirmed = recover_online(&three, &["--all"]);
    assert_eq!(unconfirmed.code, BLOCKED, "{unconfirmed:?}");
    assert!(unconfirmed.stderr.contains("single/0: NO REACHABLE"));
    let needless = recover_online(&three, &["safe/0", "--accept-data-loss"]);
    assert!(needless.stderr.contains("HAS_MAJORITY"), "{needless:?}");
    let recovered = recover_online(&three, &["--all", "--accept-data-loss"]);
    assert_eq!(recovered.code, 0, "{recovered:?}");
    let held = assert_recovered(&three, &recovered.stdout, 1, &acknowledged);
    assert_continues(&three, "single", 0, &[]);

    // Node 3 has copied the partition, and gives it back to node 2 after a second recovery discards that replica.
    await_healthy(&three);
    produce(&three, TOPIC, 0, "on both");
    let both = read(&three, TOPIC, 0);
    assert_records!(both.starts_with(&held[0]), "{both:?}");
    three.cluster.node_mut(2).kill().unwrap();
    await_output(&three, &["doctor"], "MAJORITY_LOST: 1 partition");
    let again = recover_online(&three, &["orders/0", "--accept-data-loss"]);
    assert_eq!(again.code, 0, "{again:?}");
    three.cluster.node_mut(3).kill().unwrap();
    three.cluster.spawn(&[2, 3]).unwrap();
    three.cluster.await_ready(&[2, 3]).unwrap();
    await_healthy(&three);
    await_recoveries(&three, 2, 2);
    assert_continues(&three, TOPIC, 0, &both);
    three.finish();
}

#[test]
#[ignore = "full: grows a cluster first"]
fn a_cluster_that_has_grown_is_diagnosed_and_recovered_offline() {
    let dir = test_dir();
    let cluster = tolerant_options(&dir).cluster_with_joiners(1, 2).unwrap();
    let mut three = Three { cluster, dir };
    three.cluster.node_mut(1).start().unwrap();
    replace_nodes(&mut three, &[2, 3]);
    create_on(&three, "wide", &ALL);
    create_on(&three, "single", &[3]);

    three.cluster.node_mut(3).kill().unwrap();
    await_output(&three, &["doctor"], "partition recover --dry-run single/0");
    produce(&three, "wide", 0, "held");
    let held = read(&three, "wide", 0);
    three.cluster.node_mut(2).kill().unwrap();
    await_output(&three, &["doctor"], "chronik-server recover plan");
    three.cluster.node_mut(1).kill().unwrap();

    let plan = three.dir.path().join("plan");
    for ended in [
        recover(&three, 1, "plan", &plan),
        apply(&three, 1, &plan, "2,3"),
    ] {
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    three.cluster.node_mut(1).start().unwrap();
    replace_nodes(&mut three, &[2, 3]);
    assert_continues(&three, "wide", 0, &held);
    assert_continues(&three, "single", 0, &[]);
}

fn start(nodes: usize) -> Three {
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("group.offsets_partitions", "1")
        .with("topic.raise_replication_factor", "false");
    let mut cluster = options.cluster(nodes).unwrap();
    cluster.start().unwrap();
    Three { cluster, dir }
}

/// Kills nodes one by one while a producer writes to each partition of the topic. Before the last one, every partition
/// commits records with a bare majority, so that each survivor holds all acknowledged records; `meanwhile` runs then.
fn kill_under_load(
    three: &mut Three,
    partitions: usize,
    victims: &[usize],
    meanwhile: fn(&Three) -> Result<(), TimedOut>,
) -> Acknowledged {
    const RECORDS_PER_KILL: usize = 20;

    let acknowledged = Mutex::new(Acknowledged::new());
    let is_done = AtomicBool::new(false);
    let nodes = addresses(three);
    let write = |partition: usize| {
        let mut number = 0;
        let written = wait::until("the last kill", 5 * CHANGE_BOUND, || {
            number += 1;
            let value = format!("{number:09}");
            if let Some(offset) = try_produce(&nodes, TOPIC, partition, &value) {
                let earlier = acknowledged
                    .lock()
                    .unwrap()
                    .insert((partition, offset), value);
                assert_records_eq!(earlier, None);
            }
            is_done.load(Ordering::Relaxed).then_some(())
        });
        written.unwrap();
    };

    let await_records = || {
        let count = |partition: usize| {
            let acknowledged = acknowledged.lock().unwrap();
            acknowledged
                .range((partition, 0)..(partition + 1, 0))
                .count()
        };
        let before: Vec<usize> = (0..partitions).map(count).collect();
        let has_grown = |partition| count(partition) >= before[partition] + RECORDS_PER_KILL;
        wait::until("acknowledged records", CHANGE_BOUND, || {
            (0..partitions).all(has_grown).then_some(())
        })
    };

    thread::scope(|scope| {
        for partition in 0..partitions {
            scope.spawn(move || write(partition));
        }
        let kill = |id: &usize| -> Result<(), Box<dyn Error>> {
            await_records()?;
            if Some(id) == victims.last() {
                meanwhile(three)?;
            }
            Ok(three.cluster.node_mut(*id).kill()?)
        };
        let killed = victims.iter().try_for_each(kill);
        is_done.store(true, Ordering::Relaxed);
        killed.unwrap();
    });
    acknowledged.into_inner().unwrap()
}

/// Commits what a consumer would have that had read records which only the lost nodes held.
fn commit_beyond_the_end(three: &Three) -> Result<(), TimedOut> {
    let commit = requests::offset_commit(GROUP, TOPIC, [(0, 1_000_000)]);
    let find = requests::find_group_coordinator(GROUP);
    let try_commit = |node: SocketAddr| {
        let mut connection = Connection::open(node, "recovery", CALL_TIMEOUT).ok()?;
        connection.call(3, &find, CALL_TIMEOUT).ok()?;
        let response = connection.call(7, &commit, CALL_TIMEOUT).ok()?;
        (response.topics[0].partitions[0].error_code == 0).then_some(())
    };
    wait::until("a committed offset", CHANGE_BOUND, || {
        addresses(three).into_iter().find_map(try_commit)
    })
}

/// Asserts that each partition ends where the plan said, has every acknowledged record once and in order, and has a
/// leader epoch that no client has seen. Returns their records.
fn assert_recovered(
    three: &Three,
    plan: &str,
    partitions: usize,
    acknowledged: &Acknowledged,
) -> Vec<Vec<String>> {
    let check = |partition: usize| {
        let name = format!("{TOPIC}/{partition}");
        let line = plan
            .lines()
            .find(|line| line.contains(&format!("{name}: ")));
        let line = line.expect(plan);
        let (_, rest) = line.split_once("from offset ").expect(line);
        let end: usize = rest.split(' ').next().unwrap().parse().unwrap();
        let held = read(three, TOPIC, partition);
        assert_records_eq!(held.len(), end, "{line}: {held:?}");

        let report = verify(partition, acknowledged, &held);
        assert_records!(report.is_clean(), "{name}: {report:?}");
        for ((_, offset), value) in acknowledged.range((partition, 0)..(partition + 1, 0)) {
            assert_records_eq!(held.get(*offset), Some(value), "{name} at {offset}");
        }

        let has_jumped = |node: SocketAddr| {
            let metadata = probe::metadata(node, Some(&[TOPIC])).ok()?;
            (metadata.partition(TOPIC, partition as i32)?.leader_epoch > 1000).then_some(())
        };
        let jumped = || addresses(three).into_iter().find_map(has_jumped);
        wait::until("a new leader epoch", CHANGE_BOUND, jumped).unwrap();
        held
    };
    (0..partitions).map(check).collect()
}

/// Gives the checker a partition's acknowledged and read records, whose values are their sequence numbers.
fn verify(partition: usize, acknowledged: &Acknowledged, held: &[String]) -> VerificationReport {
    let value = |text: &String| Value {
        producer: 1,
        incarnation: 0,
        seq: text.parse().unwrap(),
    };
    let mut verifier = RecordVerifier::default();
    for (_, text) in acknowledged.range((partition, 0)..(partition + 1, 0)) {
        verifier.acknowledged(value(text));
    }
    for (offset, text) in (0..).zip(held) {
        verifier.read(partition as u32, offset, value(text));
    }

    verifier.report()
}

/// The values that a stopped node holds, according to `wal dump`.
fn dump(three: &Three, id: usize, partition: usize) -> Vec<String> {
    let mut command = Command::new(server());
    command.args(["wal", "dump", &format!("--partition={TOPIC}/{partition}")]);
    let ended = run(command.arg(three.cluster.node(id).data_dir()), &three.dir);
    assert_eq!(ended.code, 0, "{ended:?}");
    let value = |line| {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        record["value"].as_str().unwrap().to_owned()
    };
    ended.stdout.lines().map(value).collect()
}

/// Starts these nodes with empty directories: one by one, or they could form a cluster of their own. Once no node is
/// down, waits until every replica is back.
fn replace_nodes(three: &mut Three, nodes: &[usize]) {
    for id in nodes {
        three.cluster.node_mut(*id).wipe().unwrap();
        three.cluster.node_mut(*id).start().unwrap();
    }
    if addresses(three).len() == three.cluster.ids().len() {
        await_healthy(three);
    }
}

fn await_recoveries(three: &Three, id: usize, expected: u64) {
    let counted = wait::until("the metric", CHANGE_BOUND, || {
        (counter(three.cluster.node(id), "chronik_recoveries") == expected).then_some(())
    });
    counted.unwrap();
}

fn await_healthy(three: &Three) {
    let health = three.run(&["wait", "healthy", "--within=100s"]);
    assert_eq!(health.code, 0, "{health:?}");
}

fn assert_refused(ended: &Ended, reason: &str) {
    assert!(
        ended.code == 1 && ended.stderr.contains(reason),
        "{ended:?}"
    );
}

/// Repeats the command while it is refused because a node is slow to report, or has only just failed.
fn recover_online(three: &Three, arguments: &[&str]) -> Ended {
    let arguments = [&["partition", "recover", "--yes"], arguments].concat();
    let ended = wait::until("the reports of all live nodes", CHANGE_BOUND, || {
        Some(three.run(&arguments)).filter(|ended| !ended.stderr.contains("not known to be down"))
    });
    ended.unwrap()
}

fn old_disk(three: &Three) -> PathBuf {
    three.dir.path().join("old-disk")
}

fn read_with_kcat(three: &Three, partition: usize) -> Vec<String> {
    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &addresses(three)[0].to_string(), "-C", "-e", "-q"]);
    kcat.args(["-t", TOPIC, "-p", &partition.to_string()]);
    let ended = run(&mut kcat, &three.dir);
    ended.stdout.lines().map(str::to_owned).collect()
}
