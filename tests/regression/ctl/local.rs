//! Clusters that the tool starts itself.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use chronik_local::{Cluster, Listeners, probe, process_exists, terminate, wait};
use serde_json::Value;

use super::{CHANGE_BOUND, Ended, command, run};
use crate::support::ctl::lock_local_ports;
use crate::support::{TestDir, bench, chaos, chronikctl, server, test_dir, tolerant_options};

/// A home directory whose local cluster is stopped even if the test fails.
struct LocalHome {
    dir: TestDir,
}

impl LocalHome {
    fn run(&self, line: &str) -> Ended {
        run(command(&self.dir).args(line.split(' ')), &self.dir)
    }

    fn assert_all_tools_suggest_cluster_up(&self) {
        for (program, line) in [
            (chronikctl(), "-c local status"),
            (chronikctl(), "-c local whoami"),
            (chronikctl(), "-c local topic create stray --yes"),
            (bench(), "run -c local --messages 1"),
            (bench(), "canary -c local --for 1s"),
            (chaos(), "proxy -c local --scenario lost-acks --yes -- true"),
        ] {
            let mut tool = Command::new(program);
            tool.env_clear()
                .envs(crate::support::coverage_environment());
            tool.env("HOME", self.dir.path())
                .current_dir(self.dir.path());

            let ended = run(tool.args(line.split(' ')), &self.dir);
            assert!(
                ended.code != 0 && ended.stderr.contains("next: chronikctl cluster up"),
                "{line}: {ended:?}"
            );
        }
    }
}

impl Drop for LocalHome {
    fn drop(&mut self) {
        self.run("cluster down");
    }
}

#[test]
fn a_local_context_never_reaches_the_cluster_that_takes_its_ports() {
    let _ports = lock_local_ports();
    let home = LocalHome { dir: test_dir() };
    home.assert_all_tools_suggest_cluster_up();

    // No command uses the context before the cluster stops.
    let first = home.run("-c local cluster up --nodes 1 -o json").data();
    home.run("cluster down -o json").data();
    home.assert_all_tools_suggest_cluster_up();

    let other_dir = test_dir();
    let taken = first_listeners(&first);
    let _other = start_other_cluster(&other_dir, taken);
    home.assert_all_tools_suggest_cluster_up();

    home.run("cluster reset --yes -o json").data();
    home.assert_all_tools_suggest_cluster_up();
    let current = home.run("topic create stray --yes -o json");
    assert_eq!(current.error_code(), (11, "WRONG_CLUSTER".to_owned()));
    assert!(
        probe::metadata(taken.kafka, None)
            .unwrap()
            .topics
            .is_empty()
    );
    let left = fs::read_dir(first["directory"].as_str().unwrap()).unwrap();
    assert_eq!(left.count(), 0);

    // A suggestion for the other cluster must not lead to the current context.
    let missing = home.run(&format!("topic describe stray -b {}", taken.kafka));
    let hint = format!("next: chronikctl -b {} topic list", taken.kafka);
    assert!(missing.stderr.contains(&hint), "{missing:?}");
}

#[test]
fn a_local_cluster_moves_from_taken_ports_and_keeps_its_data() {
    let _ports = lock_local_ports();
    let home = LocalHome { dir: test_dir() };
    let first = home.run("cluster up -o json").data();
    home.run("wait healthy --within 1m -o json").data();
    home.run("topic create kept --yes -o json").data();
    home.run("cluster down -o json").data();

    let other_dir = test_dir();
    let _other = start_other_cluster(&other_dir, first_listeners(&first));
    let moved = home.run("cluster up -o json").data();

    assert_ne!(moved["nodes"][0]["kafka"], first["nodes"][0]["kafka"]);
    assert_ne!(moved["nodes"][2]["peer"], first["nodes"][2]["peer"]);
    let topics = home.run("topic list");
    assert!(topics.stdout.contains("kept"), "{topics:?}");
}

#[test]
fn a_failed_start_shows_only_its_own_errors_and_leaves_no_node_running() {
    let _ports = lock_local_ports();
    let home = LocalHome { dir: test_dir() };
    let node = home
        .dir
        .path()
        .join(".local/share/chronik/clusters/local/node-2");
    fs::create_dir_all(&node).unwrap();
    fs::write(node.join("chronik-server.log"), "an earlier error\n").unwrap();
    fs::write(node.join("data"), "not a directory").unwrap();

    let up = home.run("cluster up --nodes 2");

    for part in ["node 2 exited", "node-2/data", "chronikctl cluster logs 2"] {
        assert!(up.stderr.contains(part), "{up:?}");
    }
    for part in ["an earlier error", "timestamp"] {
        assert!(!up.stderr.contains(part), "{up:?}");
    }

    let other_data = node.with_file_name("node-1").display().to_string();
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let line = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(!line.contains(&other_data), "{line}");
    }
}

#[test]
fn cluster_up_refuses_the_name_of_a_context_for_another_cluster() {
    let home = LocalHome { dir: test_dir() };
    home.run("context add local -b 127.0.0.1:1 -o json").data();

    let up = home.run("cluster up --program none -o json");
    assert_eq!(up.error_code(), (1, "ALREADY_EXISTS".to_owned()));
}

#[test]
fn cluster_up_takes_over_no_file_of_the_user() {
    let _ports = lock_local_ports();
    for name in [
        "data/thesis.txt",
        "cluster.json",
        "demo.log",
        "certs/ca.key",
    ] {
        let home = LocalHome { dir: test_dir() };
        let file = home
            .dir
            .path()
            .join(".local/share/chronik/clusters/local")
            .join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "mine").unwrap();

        let up = home.run("cluster up --nodes 1 --secure -o json");
        home.run("cluster reset --yes");

        assert_eq!(up.error_code(), (1, "ALREADY_EXISTS".to_owned()), "{name}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine", "{name}");
    }
}

#[test]
fn a_reset_spares_the_original_of_a_copy_and_a_cluster_that_is_in_use() {
    let _ports = lock_local_ports();
    let home = LocalHome { dir: test_dir() };
    let up = home.run("cluster up --nodes 1 -o json").data();
    let original = home.dir.path().join(".local/share/chronik/clusters/local");
    let description = original.join("cluster.json");

    let copy = original.with_file_name("copy");
    fs::create_dir_all(copy.join("data")).unwrap();
    fs::copy(&description, copy.join("cluster.json")).unwrap();
    home.run("cluster reset --name copy --yes -o json").data();
    assert!(!copy.join("data").exists());

    // Another command is at work.
    let lock = fs::File::open(&original).unwrap();
    lock.lock().unwrap();
    let codes =
        ["cluster up", "cluster down", "cluster reset --yes"].map(|line| home.run(line).code);
    lock.unlock().unwrap();
    assert_eq!(codes, [11, 11, 11]);

    // The description does not know the running node, as if that had been started by hand.
    let mut without_pid = up.clone();
    without_pid["nodes"][0]["pid"] = Value::Null;
    fs::write(&description, without_pid.to_string()).unwrap();
    let reset = home.run("cluster reset --yes");
    fs::write(&description, up.to_string()).unwrap();

    assert!(reset.stderr.contains("still uses"), "{reset:?}");
    assert!(original.join("data/meta.toml").exists());
}

#[test]
fn a_local_cluster_shows_its_logs_and_is_reset() {
    let _ports = lock_local_ports();
    let dir = test_dir();
    let ctl = |line: &[&str]| run(command(&dir).args(line), &dir);
    let up = ctl(&["cluster", "up", "--nodes", "1"]);
    let demo = ctl(&["cluster", "up", "--nodes", "1", "--demo", "-o", "json"]);
    let id = ctl(&["status", "-o", "json"]).json()["cluster_id"].clone();
    let log = ctl(&["cluster", "logs", "1", "-n", "1000", "-o", "jsonl"]);
    let unknown_node = ctl(&["cluster", "logs", "9", "-o", "jsonl"]);
    let dry_run = ctl(&["cluster", "reset", "--dry-run", "-o", "json"]);
    let unconfirmed = ctl(&["cluster", "reset", "-o", "json"]);
    let still = ctl(&["status", "-o", "json"]).json()["cluster_id"].clone();
    let reset = ctl(&["cluster", "reset", "--yes", "-o", "json"]);
    let has_survived = process_exists(demo_pid(&demo));
    let again = ctl(&["cluster", "up", "--nodes", "1"]);
    let fresh = ctl(&["status", "-o", "json"]).json()["cluster_id"].clone();
    let down = ctl(&["cluster", "down"]);

    // Assert only after cleanup, so that a failure leaves nothing behind.
    for ended in [&up, &log, &dry_run, &reset, &again, &down] {
        assert_eq!(ended.code, 0, "{ended:?}");
    }

    assert!(!has_survived);
    assert!(
        dry_run.stdout.contains("stop the sample traffic"),
        "{dry_run:?}"
    );
    for line in log.stdout.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(
            line["node"] == 1 && line["line"]["level"].is_string(),
            "{line}"
        );
    }

    assert!(log.stdout.contains("listening"));
    assert_eq!(unknown_node.error_code(), (1, "NOT_FOUND".to_owned()));
    assert_eq!(dry_run.json()["kind"], "Plan");
    assert_eq!(unconfirmed.code, 4, "{unconfirmed:?}");
    assert!(id.is_string() && still == id && fresh.is_string() && fresh != id);
    assert!(up.stdout.contains("chronikctl -c local status"), "{up:?}");
    assert!(down.stdout.contains("data is kept in"), "{down:?}");

    for name in ["down", "reset", "logs"] {
        let missing = ctl(&["cluster", name, "--name", "nothing", "-o", "jsonl"]);
        assert_eq!(missing.error_code(), (1, "NOT_FOUND".to_owned()));
    }

    for output in [&reset, &dry_run] {
        assert_matches_schema(output, &ctl);
    }
}

#[test]
fn cluster_up_starts_three_nodes_and_is_idempotent() {
    let _ports = lock_local_ports();
    let dir = test_dir();
    let ctl = |line: &[&str]| run(command(&dir).args(line), &dir);
    let up = ctl(&["cluster", "up", "-o", "json"]);
    let pids = |cluster: &Value| -> Vec<u64> {
        let nodes = cluster["nodes"].as_array().expect("nodes");
        nodes
            .iter()
            .filter_map(|node| node["pid"].as_u64())
            .collect()
    };
    let first = pids(&up.json()["data"]);
    let code = up.code;
    let again = ctl(&["cluster", "up", "-o", "json"]);
    let status = ctl(&["status", "-o", "json"]);
    let other = ctl(&["cluster", "up", "--nodes", "2"]);
    let secured = ctl(&["cluster", "up", "--secure"]);
    let down = ctl(&["cluster", "down", "-o", "json"]);
    for output in [&up, &down] {
        assert_matches_schema(output, &ctl);
    }

    // Assert only after cleanup, so that a failure leaves nothing behind.
    assert_eq!((code, down.code), (0, 0), "{up:?} {down:?}");
    assert_eq!((first.len(), pids(&again.data())), (3, first));
    assert!(pids(&down.data()).is_empty());
    assert_eq!(status.data()["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!((other.code, secured.code), (1, 1), "{other:?} {secured:?}");

    let log = dir
        .path()
        .join(".local/share/chronik/clusters/local/node-1/chronik-server.log");
    assert!(fs::read_to_string(log).unwrap().contains("listening"));
}

#[test]
fn the_down_command_printed_by_up_works_with_any_directory_and_binary_name() {
    let _ports = lock_local_ports();
    let dir = test_dir();
    symlink(server(), dir.path().join("candidate")).unwrap();
    let typed = |line: &str| {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(dir.path()).env_clear();
        shell.envs(crate::support::coverage_environment());
        shell.env("HOME", dir.path());
        run(shell.env("PATH", server().parent().unwrap()), &dir)
    };
    let up =
        typed(r#"chronikctl cluster up --nodes 1 --data-dir "Ann's nodes" --program ./candidate"#);
    assert_eq!(up.code, 0, "{up:?}");

    let noted = fs::read(dir.path().join("Ann's nodes/cluster.json")).unwrap();
    let noted: Value = serde_json::from_slice(&noted).unwrap();
    let pid = u32::try_from(noted["nodes"][0]["pid"].as_u64().unwrap()).unwrap();
    let renamed = typed(r#"chronikctl cluster up --data-dir "Ann's nodes" --name other"#);
    let down = typed(up.stdout.lines().last().unwrap());
    if process_exists(pid) {
        terminate(pid, Duration::from_secs(60)).unwrap();
        panic!("the node still runs: {up:?} {down:?}");
    }

    assert_eq!(down.code, 0, "{down:?}");
    assert!(renamed.stderr.contains("is named local"), "{renamed:?}");
}

#[test]
fn demo_traffic_is_refused_in_a_restricted_context() {
    let dir = test_dir();
    let ctl = |line: &str| run(command(&dir).args(line.split(' ')), &dir);
    for flag in ["protect", "read-only"] {
        let added = ctl(&format!("context add {flag} --admin 127.0.0.1:1 --{flag}"));
        assert_eq!(added.code, 0, "{added:?}");
        // There is no such program, so no node is left behind if the check fails.
        let up = ctl(&format!("cluster up --demo --name {flag} --program none"));
        assert_eq!(up.code, 11, "{up:?}");
    }
}

#[test]
#[ignore = "full: waits for two consumer groups to form and for a failover"]
fn demo_traffic_survives_a_killed_node_and_ends_with_the_cluster() {
    let _ports = lock_local_ports();
    let dir = test_dir();
    let ctl = |line: &[&str]| run(command(&dir).args(line), &dir);
    let start = || ctl(&["cluster", "up", "--demo", "-o", "json"]);
    let kill = |node: &Value| {
        let line = format!("kill -9 {}", node["pid"]);
        Command::new("/bin/sh").args(["-c", &line]).status().ok()
    };

    // The committed offsets of both groups, once they have all members and partitions.
    let committed = || {
        let mut offsets = Vec::new();
        for (group, members) in [("shop-fulfillment", 2), ("shop-analytics", 1)] {
            let group = &ctl(&["group", "describe", group, "-o", "json"]).json()["data"];
            (group["members"].as_array()?.len() == members).then_some(())?;
            let partitions = group["partitions"].as_array()?.iter();
            offsets.extend(partitions.filter_map(|it| it["committed"].as_i64()));
        }
        (offsets.len() == 12).then_some(offsets)
    };

    let await_progress = || {
        let before = wait::until("both groups", CHANGE_BOUND, committed)?;
        wait::until("progress in every partition", CHANGE_BOUND, || {
            let now = committed()?;
            // More than can have been in flight.
            let mut pairs = now.iter().zip(&before);
            pairs.all(|(now, before)| *now > before + 30).then_some(())
        })
    };

    let up = start();
    let again = start();
    let healthy = await_progress();
    let topics = ctl(&["topic", "list", "--sort", "size", "-o", "json"]);
    let record = ctl(&["consume", "shop.orders", "-n", "1", "-o", "jsonl"]);
    let group = ctl(&["group", "describe", "shop-fulfillment", "-o", "json"]);
    kill(&up.json()["data"]["nodes"][0]);

    let degraded = await_progress();
    let down = ctl(&["cluster", "down"]);
    let has_survived = process_exists(demo_pid(&up));
    let restarted = start();
    for node in restarted.data()["nodes"].as_array().unwrap() {
        kill(node);
    }

    let orphan = demo_pid(&restarted);
    let exited = wait::until("the traffic to end without nodes", CHANGE_BOUND, || {
        (!process_exists(orphan)).then_some(())
    });
    ctl(&["cluster", "down"]);

    // Assert only after cleanup, so that a failure leaves nothing behind.
    for outcome in [healthy, degraded, exited] {
        outcome.unwrap();
    }

    assert_eq!(demo_pid(&up), demo_pid(&again));
    assert!(down.code == 0 && !has_survived, "{down:?}");
    let largest = &topics.data()["topics"][0];
    assert_eq!(largest["name"], "shop.page-views", "{topics:?}");
    assert!(largest["records_in_per_second"].is_u64(), "{topics:?}");

    assert!(group.stdout.contains("\"shop-fulfillment-2\""), "{group:?}");
    for part in ["customer-", "total_cents", "trace-id"] {
        assert!(record.stdout.contains(part), "{record:?}");
    }
}

fn first_listeners(cluster: &Value) -> Listeners {
    let node = &cluster["nodes"][0];
    let [kafka, peer, admin]: [SocketAddr; 3] =
        ["kafka", "peer", "admin"].map(|port| node[port].as_str().unwrap().parse().unwrap());
    Listeners { kafka, peer, admin }
}

fn start_other_cluster(dir: &TestDir, listeners: Listeners) -> Cluster {
    let mut cluster = tolerant_options(dir).cluster_at(&[listeners]).unwrap();
    cluster.start().unwrap();
    cluster
}

fn demo_pid(up: &Ended) -> u32 {
    let pid = up.data()["demo_pid"].as_u64().expect("sample traffic");
    u32::try_from(pid).expect("a pid")
}

fn assert_matches_schema(ended: &Ended, ctl: &impl Fn(&[&str]) -> Ended) {
    let output = ended.json();
    let kind = output["kind"].as_str().expect("a kind");
    let schema = ctl(&["output-schema", kind]).json();
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    let errors = validator.iter_errors(&output);
    let errors: Vec<String> = errors.map(|error| error.to_string()).collect();
    assert!(errors.is_empty(), "{kind}: {errors:?}");
}
