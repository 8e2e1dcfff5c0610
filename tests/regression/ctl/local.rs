//! Clusters that the tool starts itself.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chronik_local::{process_exists, terminate};
use serde_json::Value;

use super::{Ended, command, run};
use crate::support::{server, test_dir};

/// A local cluster's default ports are machine-wide, so only one test at a time may use them.
static PORTS: Mutex<()> = Mutex::new(());

#[test]
fn a_local_cluster_shows_its_logs_and_is_reset() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = test_dir();
    let ctl = |line: &[&str]| run(command(&dir).args(line), &dir);
    let up = ctl(&["cluster", "up", "--nodes", "1"]);
    let id = ctl(&["status", "-o", "json"]).json()["cluster_id"].clone();
    let log = ctl(&["cluster", "logs", "1", "-n", "1000", "-o", "jsonl"]);
    let unknown_node = ctl(&["cluster", "logs", "9", "-o", "jsonl"]);
    let dry_run = ctl(&["cluster", "reset", "--dry-run", "-o", "json"]);
    let unconfirmed = ctl(&["cluster", "reset", "-o", "json"]);
    let still = ctl(&["status", "-o", "json"]).json()["cluster_id"].clone();
    let reset = ctl(&["cluster", "reset", "--yes", "-o", "json"]);
    let again = ctl(&["cluster", "up", "--nodes", "1"]);
    let fresh = ctl(&["status", "-o", "json"]).json()["cluster_id"].clone();
    let down = ctl(&["cluster", "down"]);
    // Assert only after cleanup, so that a failure leaves nothing behind.
    for ended in [&up, &log, &dry_run, &reset, &again, &down] {
        assert_eq!(ended.code, 0, "{ended:?}");
    }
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
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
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
    let (first, code) = (pids(&up.json()["data"]), up.code);
    let again = ctl(&["cluster", "up", "-o", "json"]);
    let status = ctl(&["status", "-o", "json"]);
    let other = ctl(&["cluster", "up", "--nodes", "2"]);
    let down = ctl(&["cluster", "down", "-o", "json"]);
    for output in [&up, &down] {
        assert_matches_schema(output, &ctl);
    }
    // Assert only after cleanup, so that a failure leaves nothing behind.
    assert_eq!((code, down.code), (0, 0), "{up:?} {down:?}");
    assert_eq!((first.len(), pids(&again.data())), (3, first));
    assert!(pids(&down.data()).is_empty());
    assert_eq!(status.data()["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!(other.code, 1, "{other:?}");
    let log = dir
        .path()
        .join(".local/share/chronik/clusters/local/node-1/chronik-server.log");
    assert!(fs::read_to_string(log).unwrap().contains("listening"));
}

#[test]
fn the_down_command_printed_by_up_works_with_any_directory_and_binary_name() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = test_dir();
    symlink(server(), dir.path().join("candidate")).unwrap();
    let typed = |line: &str| {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(dir.path()).env_clear();
        shell.env("HOME", dir.path());
        run(shell.env("PATH", server().parent().unwrap()), &dir)
    };
    let up = typed(r#"chronikctl cluster up --nodes 1 --dir "Ann's nodes" --program ./candidate"#);
    assert_eq!(up.code, 0, "{up:?}");
    let noted = fs::read(dir.path().join("Ann's nodes/cluster.json")).unwrap();
    let noted: Value = serde_json::from_slice(&noted).unwrap();
    let pid = u32::try_from(noted["nodes"][0]["pid"].as_u64().unwrap()).unwrap();
    let down = typed(up.stdout.lines().last().unwrap());
    if process_exists(pid) {
        terminate(pid, Duration::from_secs(60)).unwrap();
        panic!("the node still runs: {up:?} {down:?}");
    }
    assert_eq!(down.code, 0, "{down:?}");
}

fn assert_matches_schema(ended: &Ended, ctl: &impl Fn(&[&str]) -> Ended) {
    let output = ended.json();
    let kind = output["kind"].as_str().expect("a kind");
    let schema = ctl(&["schema", kind]).json();
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    let errors = validator.iter_errors(&output);
    let errors: Vec<String> = errors.map(|error| error.to_string()).collect();
    assert!(errors.is_empty(), "{kind}: {errors:?}");
}
