//! Rolling upgrades: from the released server to the current one, and from that to a newer one, which is a `chaos` build
//! that also supports feature level 3.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use chronik_local::probe::{self, Metadata};
use chronik_local::{ChronikOptions, Cluster, Node, wait};
use serde_json::{Value, json};

use crate::support::cold_files::with_window;
use crate::support::ctl::{run_ctl, run_json, run_upgrade, upgrade_status};
use crate::support::kcat::kcat;
use crate::support::kills::assert_nothing_is_lost_with;
use crate::support::transactional_producer::{GROUP_KEY, Producer};
use crate::support::{
    Broker, TestDir, chaos_server, counter, drive, modification_times, python, released, server,
    test_dir,
};

const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(120);
const TOPIC_ALREADY_EXISTS: i16 = 36;
const NOT_FINALIZED: &str = "UPGRADE_NOT_FINALIZED";
const REFUSAL: &str =
    "the cluster is at feature level 3, and this program supports only levels 1 to 2";

#[derive(Clone, Copy, Debug)]
enum Program {
    Released,
    Current,
    Newer,
    /// The newer one with one feature gate removed.
    Ungated,
}

/// How a node ends before its program is replaced.
#[derive(Clone, Copy, Debug)]
enum Shutdown {
    /// The next program reads a checkpoint.
    Graceful,
    /// The next program replays the log.
    Kill,
    /// The next program receives snapshots.
    Wipe,
}

/// The records, transactions, groups, configs and users that `upgrade_state.py` has written.
#[derive(Default)]
struct ClientState {
    rounds: u32,
}

impl ClientState {
    fn write_round(&mut self, cluster: &Cluster) {
        run_driver(cluster, &["write", &self.rounds.to_string()]);
        self.rounds += 1;
    }

    /// Writes until the running processes have stored records in cold files and in the bucket.
    fn write_beyond_the_wal(&mut self, cluster: &Cluster) {
        wait::until("cold files and objects", 3 * BOUND, || {
            self.write_round(cluster);
            let moved = ALL.map(|id| counter(cluster.node(id), "chronik_cold_moved_bytes_total"));
            let uploads = ALL.map(|id| counter(cluster.node(id), "chronik_tier_uploads_total"));
            (!moved.contains(&0) && uploads != [0; 3]).then_some(())
        })
        .unwrap();
    }

    fn verify(&self, cluster: &Cluster) {
        run_driver(cluster, &["verify", &self.rounds.to_string()]);
        wait::until("the transaction that was left open", BOUND, || {
            let described = run_json(cluster.node(1), &["txn", "describe", "upgrade"]);
            described.stdout.contains("Ongoing").then_some(())
        })
        .unwrap();
    }
}

fn run_driver(cluster: &Cluster, arguments: &[&str]) {
    let mut driver = python("upgrade_state.py");
    drive(
        &arguments.join(" "),
        driver.arg(cluster.bootstrap()).args(arguments),
    );
}

#[test]
#[ignore = "full: builds the released server"]
fn upgrading_the_released_version_and_rolling_back_under_load_lose_nothing() {
    use Shutdown::{Graceful, Kill, Wipe};

    let dir = test_dir();
    let bucket = format!("file://{}", dir.path().join("bucket").display());
    let options = with_window(options_of(released::server(), &dir), 8 << 20)
        .with("wal.index_bytes", "0B")
        .with("group.initial_rebalance_delay", "0ms")
        .with("object_store.url", &bucket)
        .with("retention.check_interval", "500ms")
        .with("tier.check_interval", "500ms")
        .with("tier.upload_after", "500ms");

    assert_nothing_is_lost_with(&options, |cluster| {
        let mut state = ClientState::default();
        let mut restarts = 0;
        for program in [Program::Current, Program::Released] {
            state.write_beyond_the_wal(cluster);

            // At level 1, a backup waits for open transactions. The round after it opens one again.
            run_driver(cluster, &["fence"]);
            let backup = run_json(cluster.node(1), &["backup", "create", "--yes"]).data();
            let rounds_in_backup = state.rounds.to_string();
            state.write_round(cluster);

            // The wiped node is first, so that all its data comes from the other version.
            for (id, shutdown) in ALL.into_iter().zip([Wipe, Graceful, Kill]) {
                replace_and_lead(cluster, id, program, shutdown);
                restarts += 1;
                state.verify(cluster);
                state.write_round(cluster);
            }

            // Each version restores the backup that the other has made.
            let address = backup["address"].as_str().unwrap();
            let copy = format!("restored-by-{program:?}");
            run_ctl(
                cluster.node(1),
                &[
                    "backup", "restore", address, "--topic", "plain", "--as", &copy, "--yes",
                ],
            );
            run_driver(cluster, &["verify-topic", &rounds_in_backup, &copy]);
        }

        // Only the second upgrade is finalized.
        for id in ALL {
            replace_and_lead(cluster, id, Program::Current, Graceful);
            restarts += 1;
        }
        assert_is_healthy_before_finalizing(cluster);
        finalize(cluster, 2);
        state.write_round(cluster);

        state.verify(cluster);
        assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
        restarts
    });
}

#[test]
#[ignore = "full: builds the released server"]
fn a_cluster_that_a_released_node_helps_to_bootstrap_begins_at_level_1() {
    let dir = test_dir();
    let options = options_of(server(), &dir).with("cluster.bootstrap", "all");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.node_mut(3).set_program(released::server(), &[]);
    cluster.start().unwrap();
    assert_eq!(upgrade_status(cluster.node(1))["level"], 1);

    replace_and_lead(&mut cluster, 3, Program::Current, Shutdown::Graceful);
    assert_is_healthy_before_finalizing(&cluster);
    finalize(&cluster, 2);
    let doctor = run_json(cluster.node(1), &["doctor"]);
    assert!(!doctor.stdout.contains(NOT_FINALIZED), "{doctor:?}");
    assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
}

#[test]
#[ignore = "full: builds the released server"]
fn a_new_cluster_restores_a_backup_of_the_released_version() {
    let bucket = test_dir();
    let url = format!("file://{}/bucket", bucket.path().display());
    let start = |program: PathBuf| {
        let dir = test_dir();
        let options = options_of(program, &dir)
            .with("object_store.url", &url)
            .with("group.initial_rebalance_delay", "0ms");
        Broker::of(options.start().unwrap(), dir)
    };

    let old = start(released::server());
    run_ctl(&old, &["topic", "create", "orders", "-p", "1", "--yes"]);
    let mut producer = Producer::start(&[&*old], "payments-1", "orders");
    producer.find_coordinator(GROUP_KEY, "billing");
    producer.send("consumed");
    assert_eq!(producer.commit_offset("billing", "orders", 5, -1, 1), 0);
    producer.commit();
    producer.send("aborted");
    producer.abort();
    producer.send("waiting");
    producer.commit();
    let backup = run_json(&old, &["backup", "create", "--yes"]).data();
    old.finish();

    let new = start(server());
    assert_eq!(upgrade_status(&new)["level"], 2);
    let address = backup["address"].as_str().unwrap();
    run_ctl(&new, &["backup", "restore", address, "--yes"]);
    assert_records_eq!(
        kcat(&new, &["-C", "-e", "-q", "-t", "orders"]),
        "consumed\nwaiting\n"
    );
    assert_records_eq!(
        kcat(&new, &["-G", "billing", "-e", "-q", "orders"]),
        "waiting\n"
    );

    run_ctl(&new, &["backup", "create", "--yes"]);
    run_ctl(&new, &["backup", "verify"]);
    new.finish();
}

/// Blessing cannot change a sample, but a golden file could be edited, or deleted and recorded again.
#[test]
#[ignore = "full: needs the history of the repository"]
fn the_golden_bytes_of_the_released_version_are_unchanged() {
    let lost = released::list_lost_lines("*/tests/golden/*.hex");
    assert!(
        lost.is_empty(),
        "restore these samples, and see \"Changing a format\" in CONTRIBUTING.md: {lost:#?}"
    );
}

#[test]
#[ignore = "full: builds a second server"]
fn upgrade_roll_back_upgrade_and_finalize_under_load_lose_nothing() {
    use Shutdown::{Graceful, Kill, Wipe};

    let dir = test_dir();
    assert_nothing_is_lost_with(&current_options(&dir), |cluster| {
        let mut topics = Vec::new();
        // Node 1 is first, so that after a wipe its snapshots come from the other version.
        for (program, shutdowns) in [
            (Program::Newer, [Wipe, Graceful, Kill]),
            (Program::Current, [Wipe, Kill, Graceful]),
            (Program::Newer, [Graceful, Kill, Graceful]),
        ] {
            for (id, shutdown) in ALL.into_iter().zip(shutdowns) {
                replace_and_lead(cluster, id, program, shutdown);
                topics.push(format!("step-{}", topics.len()));
                create_topic(cluster.node(id), topics.last().unwrap());
                if id == 2 {
                    assert_finalize_is_blocked(cluster, "supports only feature level");
                }
                assert_eq!(upgrade_status(cluster.node(id))["level"], 2);
                assert_eq!(cluster.unexpected_errors(&[]).unwrap(), [""; 0]);
            }
        }

        cluster.node_mut(3).stop().unwrap();
        assert_finalize_is_blocked(cluster, "node 3 has not reported");
        cluster.node_mut(3).start().unwrap();
        finalize(cluster, 3);
        assert_test_command_is_committed(cluster);
        assert_older_program_is_refused(cluster);

        for id in ALL {
            let has_all = |found: &Metadata| {
                let mut topics = topics.iter();
                found.all_have_leaders() && topics.all(|topic| found.partitions(topic).len() == 1)
            };
            cluster.await_metadata(id, "all topics", has_all).unwrap();
        }

        assert_eq!(cluster.unexpected_errors(&[REFUSAL]).unwrap(), [""; 0]);
        topics.len() as u32
    });
}

#[test]
#[ignore = "full: builds a second server"]
fn a_single_node_keeps_its_level_until_finalizing_and_never_lowers_it() {
    let dir = test_dir();
    let mut node = current_options(&dir).start().unwrap();
    assert_eq!(
        probe::create_topic(node.kafka_address(), "orders", 1, 1).unwrap(),
        0
    );
    let identity_file = node.data_dir().join("meta.toml");
    let read_identity = || fs::read_to_string(&identity_file).unwrap();
    let original = read_identity();

    replace(&mut node, Program::Newer, Shutdown::Kill);
    node.await_ready().unwrap();
    let status = upgrade_status(&node);
    assert_eq!([&status["level"], &status["target_level"]], [2, 3]);
    let unsupported = run_upgrade(&node, &["finalize", "999", "--yes"]);
    assert_eq!(unsupported.code, 11, "{unsupported:?}");
    assert_eq!(read_identity(), original);

    let finalized = run_upgrade(&node, &["finalize", "--yes"]);
    assert_eq!(finalized.code, 0, "{finalized:?}");
    wait::until("the level in meta.toml", BOUND, || {
        read_identity().contains("feature_level = 3").then_some(())
    })
    .unwrap();

    replace(&mut node, Program::Newer, Shutdown::Kill);
    node.await_ready().unwrap();
    assert_eq!(upgrade_status(&node)["level"], 3);
    let lowered = run_upgrade(&node, &["finalize", "2", "--yes"]);
    assert_eq!(lowered.code, 11, "{lowered:?}");
    let metadata = probe::metadata(node.kafka_address(), None).unwrap();
    assert_eq!(metadata.partitions("orders").len(), 1);
    node.stop().unwrap();
}

/// The first step of an upgrade with a faulty program: the logs have errors, and the older nodes are not ready.
#[test]
#[ignore = "full: builds a second server"]
fn a_removed_gate_is_caught_and_the_unknown_command_aborts_no_node() {
    let dir = test_dir();
    let mut cluster = current_options(&dir).cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    replace(cluster.node_mut(1), Program::Ungated, Shutdown::Graceful);

    let reason = "this version does not know feature level 3";
    wait::until("the older nodes to report the command", BOUND, || {
        request_metadata_leadership(&cluster, 1);
        let has_reported = |id: usize| {
            let node = cluster.node(id);
            let errors = node.unexpected_errors(&[]).unwrap();
            errors.iter().any(|line| line.contains(reason))
                && node
                    .readiness()
                    .is_some_and(|(ready, text)| !ready && text.contains(reason))
        };
        (has_reported(2) || has_reported(3)).then_some(())
    })
    .unwrap();
    assert!(ALL.into_iter().all(|id| cluster.node_mut(id).is_running()));
    assert_eq!(cluster.unexpected_errors(&[reason]).unwrap(), [""; 0]);
}

fn current_options(dir: &TestDir) -> ChronikOptions {
    // Compiles the newer program before any node runs.
    chaos_server();
    options_of(server(), dir)
}

fn options_of(program: PathBuf, dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(program, dir.path())
        .with("peer.failure_timeout", "5s")
        .with("raft.election_ticks", "20")
}

/// Replaces a node's program and gives it the metadata leadership, so that each version leads while the other follows.
fn replace_and_lead(cluster: &mut Cluster, id: usize, program: Program, shutdown: Shutdown) {
    replace(cluster.node_mut(id), program, shutdown);
    cluster.node_mut(id).await_ready().unwrap();
    wait::until("the metadata leadership", BOUND, || {
        request_metadata_leadership(cluster, id).then_some(())
    })
    .unwrap();
}

/// Ends a node and starts it with another program, without waiting for it.
fn replace(node: &mut Node, program: Program, shutdown: Shutdown) {
    println!("{}: {shutdown:?}, then {program:?}", node.log().display());
    match shutdown {
        Shutdown::Graceful => _ = node.stop().unwrap(),
        Shutdown::Kill => node.kill().unwrap(),
        Shutdown::Wipe => node.kill().and_then(|()| node.wipe()).unwrap(),
    }

    let (path, skips_gate) = match program {
        Program::Released => (released::server(), ""),
        Program::Current => (server(), ""),
        Program::Newer => (chaos_server(), ""),
        Program::Ungated => (chaos_server(), "1"),
    };

    // Ordinary builds ignore both.
    let variables = [
        ("CHRONIK_CHAOS_MAX_FEATURE_LEVEL", "3"),
        ("CHRONIK_CHAOS_SKIP_VERSION_GATE", skips_gate),
    ];
    node.set_program(path, &variables);
    node.spawn().unwrap();
}

/// Returns whether the node leads the metadata group, and requests a transfer if not.
fn request_metadata_leadership(cluster: &Cluster, id: usize) -> bool {
    let admin = cluster.node(id).admin_address().unwrap();
    let view = probe::http_ok(admin, "/v1/cluster/view").unwrap_or_default();
    let view: Value = serde_json::from_str(&view).unwrap_or_default();
    let is_leader = view["metadata_leader"]["node_id"] == id;
    if !is_leader {
        let transfer = json!({ "group": "meta", "to": id }).to_string();
        _ = probe::http_post(admin, "/v1/raft/transfer", &transfer);
    }
    is_leader
}

/// A request may time out during a leader change, and take effect nevertheless.
fn create_topic(node: &Node, name: &str) {
    wait::until("a new topic", BOUND, || {
        let created = probe::create_topic(node.kafka_address(), name, 1, 3);
        matches!(created, Ok(0 | TOPIC_ALREADY_EXISTS)).then_some(())
    })
    .unwrap();
}

/// On a busy machine the first reason may be that another node was too slow to report.
fn assert_finalize_is_blocked(cluster: &Cluster, reason: &str) {
    wait::until("the reason why finalizing is blocked", BOUND, || {
        let arguments = ["finalize", "3", "--yes"];
        let blocked = run_upgrade(cluster.node(1), &arguments);
        assert!(matches!(blocked.code, 3 | 11), "{blocked:?}");
        blocked.stdout.contains(reason).then_some(())
    })
    .unwrap();
}

/// `health` passes with a warning, and `doctor` names the same step.
fn assert_is_healthy_before_finalizing(cluster: &Cluster) {
    wait::until("a healthy cluster with a reminder", BOUND, || {
        let health = run_json(cluster.node(1), &["health"]);
        let doctor = run_json(cluster.node(1), &["doctor"]);
        let is_reported =
            health.stdout.contains(NOT_FINALIZED) && doctor.stdout.contains(NOT_FINALIZED);
        (health.code == 0 && is_reported).then_some(())
    })
    .unwrap();
}

fn finalize(cluster: &Cluster, level: u16) {
    wait::until("the finalized upgrade", BOUND, || {
        let finalized = run_upgrade(cluster.node(1), &["finalize", "--yes"]);
        (finalized.code == 0).then_some(())
    })
    .unwrap();

    let line = format!("feature_level = {level}\n");
    wait::until("the level in every data directory", BOUND, || {
        let has_level = |id: usize| {
            let identity = fs::read_to_string(cluster.node(id).data_dir().join("meta.toml"));
            identity.unwrap().contains(&line)
        };
        ALL.into_iter().all(has_level).then_some(())
    })
    .unwrap();
}

/// Every node uses what the new level adds, so the metadata log holds entries that the older program cannot read.
fn assert_test_command_is_committed(cluster: &Cluster) {
    wait::until("the command of level 3 from every node", BOUND, || {
        let has_committed = |id: usize| {
            let log = fs::read_to_string(cluster.node(id).log()).unwrap();
            log.contains("committed the command of the test level")
        };
        ALL.into_iter().all(has_committed).then_some(())
    })
    .unwrap();
}

/// The older program neither starts on the data of node 3 nor joins in its place; the newer one then does.
fn assert_older_program_is_refused(cluster: &mut Cluster) {
    cluster.node_mut(3).stop().unwrap();
    let absent = &upgrade_status(cluster.node(1))["nodes"][2];
    assert_eq!(absent["reachable"], false, "{absent}");
    assert_eq!(absent["levels"]["max"], 3, "{absent}");

    let node = cluster.node_mut(3);
    let assert_refused = |node: &mut Node, shutdown: Shutdown, action: &str| {
        replace(node, Program::Current, shutdown);
        wait::until("the exit", BOUND, || (!node.is_running()).then_some(())).unwrap();
        let errors = node.unexpected_errors(&[]).unwrap();
        let is_refusal = |line: &String| line.contains(action) && line.contains(REFUSAL);
        assert!(errors.iter().any(is_refusal), "{errors:?}");
    };
    let before = modification_times(node.data_dir());
    assert_refused(node, Shutdown::Kill, "cannot use the data directory");
    assert_eq!(modification_times(node.data_dir()), before);
    assert_refused(node, Shutdown::Wipe, "cannot join the cluster");
    replace(node, Program::Newer, Shutdown::Kill);
    node.await_ready().unwrap();
}
