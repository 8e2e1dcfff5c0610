//! Executes every runbook: `chronik-chaos drill` creates its situation, and its commands must print what it shows.
//!
//! A runbook names its drill and shows commands with their output. `..` matches anything, and `# exit 10` gives an exit
//! code other than success. The commands after the heading `Afterwards` are run once the fault is healed.
//! A line `# in the drill, type: wipe 3` is typed into the drill, and stands for an action on a node's host.
//!
//! The prompt `$` is the operator's machine, and `node2$` a shell on the host of node 2, which is named `chronik-2`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use xtask::workspace_dir;

use crate::support::drill::{DRILL_COMMAND, Drill, Step};
use crate::support::machine::can_inject_disk_faults;
use crate::support::{chaos_server, server, test_dir};

const AFTERWARDS: &str = "## Afterwards";

#[test]
#[ignore = "full: runbook drill"]
fn a_full_disk() {
    if can_inject_disk_faults() {
        follow("disk-full");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_lagging_replica() {
    if can_inject_disk_faults() {
        follow("lagging-replica");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_node_replacement() {
    follow("replace-node");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_stuck_rebalance() {
    follow("stuck-rebalance");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_open_transaction() {
    follow("open-transaction");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_stuck_rolling_upgrade() {
    follow_with("rolling-upgrade", &chaos_server());
}

#[test]
#[ignore = "full: runbook drill"]
fn a_cluster_outage() {
    follow("cluster-down");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_open_breaker() {
    follow("open-breaker");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_election_storm() {
    follow("election-storm");
}

#[test]
#[ignore = "full: runbook drill"]
fn high_latency() {
    if can_inject_disk_faults() {
        follow("high-latency");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_node_out_of_memory() {
    if can_inject_disk_faults() {
        follow("out-of-memory");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_lost_majority() {
    follow("lost-majority");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_damaged_log() {
    follow("damaged-log");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_skewed_clock() {
    follow_with("clock-skew", &chaos_server());
}

#[test]
#[ignore = "full: runbook drill"]
fn a_cold_start_that_does_not_finish() {
    follow("cold-start");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_expiring_and_a_refused_certificate() {
    follow("certificates");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_bucket_outage() {
    follow("bucket-outage");
}

/// No runbook is missing from these tests or from the runbook index.
#[test]
fn every_runbook_is_listed_and_followed() {
    let index = read("README");
    let this = fs::read_to_string(workspace_dir().join("tests/regression/runbooks.rs")).unwrap();
    let names: BTreeSet<String> = fs::read_dir(folder())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name != "README.md")
        .collect();
    assert!(names.len() >= 6, "{names:?}");

    for name in names {
        assert!(index.contains(&format!("({name})")), "{name} is not listed");
        let stem = name.trim_end_matches(".md");
        let is_called = |function| this.contains(&format!("{function}(\"{stem}\""));
        assert!(is_called("follow") || is_called("follow_with"), "{name}");
    }
}

fn follow(name: &str) {
    follow_with(name, &server());
}

fn follow_with(name: &str, server: &Path) {
    let text = read(name);
    let (during, afterwards) = text.split_once(AFTERWARDS).expect("what to do afterwards");
    let dir = test_dir();
    let mut drill = Drill::start(&text, server, &dir);
    drill.take(&steps(during), &dir);
    drill.heal();
    drill.take(&steps(afterwards), &dir);
    drill.end();
}

fn folder() -> PathBuf {
    workspace_dir().join("docs/runbooks")
}

fn read(name: &str) -> String {
    fs::read_to_string(folder().join(format!("{name}.md"))).expect("a runbook")
}

/// Returns the commands of all console code blocks.
fn steps(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = text.split("```console\n").skip(1);
    for line in blocks.flat_map(|block| block.split("```").next().unwrap_or_default().lines()) {
        // A block may be indented inside a list.
        let line = line.trim();
        let drill_command = line.starts_with(DRILL_COMMAND).then_some((None, line));
        match split_prompt(line).or(drill_command) {
            Some((node, typed)) => {
                let (typed, exit) = typed.split_once("# exit ").unwrap_or((typed, "0"));
                steps.push(Step {
                    node,
                    line: typed.trim().to_owned(),
                    exit: exit.trim().parse().expect("an exit code"),
                    shown: Vec::new(),
                });
            }
            None if line.is_empty() => {}
            None => steps
                .last_mut()
                .expect("a command comes first")
                .shown
                .push(line.to_owned()),
        }
    }

    assert!(!steps.is_empty(), "a runbook without a command");
    steps
}

/// Returns the node of a prompt and the command after it; `None` for a line of output.
fn split_prompt(line: &str) -> Option<(Option<usize>, &str)> {
    match line.split_once("$ ")? {
        ("", typed) => Some((None, typed)),
        (host, typed) => Some((Some(host.strip_prefix("node")?.parse().ok()?), typed)),
    }
}
