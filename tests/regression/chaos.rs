//! The chaos tool against this checkout's server: its scenarios pass, and it leaves nothing behind when it is killed.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{fs, io};

use chronik_local::{ChronikOptions, Security, SecurityLevel, wait};
use serde_json::Value;

use crate::support::machine::{
    can_create_namespaces, can_inject_disk_faults, can_inject_network_faults,
};
use crate::support::records::assert_no_violation;
use crate::support::{chaos, chaos_server, chronikctl, seed, server, test_dir};

const NETWORK: &str = r#"
name = "network"
duration = "9s"
cluster = { nodes = 1, partitions = 3, rf = 1, min_isr = 1 }
workload = { rate = 300 }
step = [
  { id = "cut", at = "1s", fault = "partition", target = "clients(n1)", for = "3s" },
  { after = "cut.healed + 1s", fault = "loss", target = "clients(n1)", for = "2s", with = { percent = 10.0 } },
]
expect = { acked_max_during = { cut = 3 } }
"#;

/// The only node restarts with an empty disk and reports itself healthy.
const WIPED_ALONE: &str = r#"
name = "wiped-alone"
duration = "2m"
cluster = { nodes = 1, partitions = 1, rf = 1, min_isr = 1 }
workload = { rate = 100, assign = 0 }
step = [ { at = "2s", fault = "wipe", target = "n1" } ]
expect = { recover_max = "1s", final_max = "1s" }
"#;

/// The timeouts are long, so that only a wait without an end fails.
const COLD_START: &str = r#"
name = "short-cold-start"
duration = "5s"
workload = { rate = 200 }
step = [
  { at = "500ms", fault = "probe", target = "n1", with = { request = "list_offsets", timeout = "2m" } },
  { at = "500ms", fault = "probe", target = "n2", with = { request = "create_topic", timeout = "2m" } },
  { at = "2s", fault = "cold_start", target = "all", with = { delay = "200ms", timeout = "1m" } },
]
expect = { acked_min = 1 }
"#;

/// The faults imply `--secure`.
const SECURED: &str = r#"
name = "secured"
duration = "6s"
cluster = { partitions = 2 }
workload = { rate = 100, group = 1 }
step = [
  { id = "expired", at = "500ms", fault = "expired_cert", target = "n1", for = "100ms" },
  { after = "expired.healed", fault = "rotate_certs", target = "all", with = { ca = true } },
  { at = "2s", fault = "revoke_user", target = "n2" },
  { at = "4s", fault = "kill", target = "n3", for = "100ms" },
]
expect = { acked_min = 1 }
"#;

/// A single node grows by a spare that finds it through DNS. Two nodes are too few for a fault.
const OPERATED: &str = r#"
name = "operated"
duration = "1s"
cluster = { nodes = 1, spares = 1, formation = "dns", partitions = 2, rf = 1, min_isr = 0 }
workload = { rate = 50 }
step = [
  { at = "200ms", fault = "command", target = "n1", with = { command = "add" } },
  { at = "300ms", fault = "command", target = "n1", with = { command = "set_retention" } },
  { at = "400ms", fault = "kill", target = "n2", for = "100ms" },
  { at = "600ms", fault = "command", target = "n1", with = { command = "doctor" } },
]
expect = { acked_min = 1 }
"#;

/// One restore begins just before the bucket fails, and one while a node is down.
const BACKED_UP: &str = r#"
name = "backed-up"
duration = "6s"
cluster = { nodes = 3, partitions = 2, min_isr = 0 }
workload = { rate = 50 }
step = [
  { at = "2s", fault = "command", target = "n1", with = { command = "create_backup" } },
  { at = "2100ms", fault = "command", target = "n1", with = { command = "restore_topic", seed = 1 } },
  { at = "2200ms", fault = "bucket_errors", target = "all", for = "1s" },
  { at = "2300ms", fault = "command", target = "n1", with = { command = "verify_backup" } },
  { at = "4s", fault = "kill", target = "n3", for = "1s" },
  { at = "4100ms", fault = "command", target = "n1", with = { command = "restore_deleted_topic", seed = 2 } },
  { at = "5500ms", fault = "command", target = "n1", with = { command = "delete_backup" } },
]
expect = { acked_min = 1 }
"#;

const ATTACHED: &str = r#"
name = "attached"
duration = "1s"
cluster = { nodes = 1, partitions = 1, rf = 1, min_isr = 1 }
workload = { rate = 100 }
expect = { acked_min = 1 }
"#;

const BOUND: Duration = Duration::from_secs(60);
/// Exit code: no violation was found, but the run proves nothing.
const INCONCLUSIVE: i32 = 4;
/// Exit code: a safety guarantee was violated.
const SAFETY: i32 = 5;

#[test]
fn kills_lose_no_acknowledged_record() {
    if !can_create_namespaces() {
        return;
    }

    passes(&["run", "kill-random", "--duration", "14s"]);
}

#[test]
#[ignore = "full: the checks around two faults take a minute"]
fn an_operator_restores_backups_through_faults() {
    let dir = test_dir();
    let scenario = dir.path().join("backed-up.toml");
    fs::write(&scenario, BACKED_UP).unwrap();

    let mut tool = Command::new(chaos());
    tool.arg("run").arg(&scenario).args(["--seed", "1"]);
    tool.arg("--chronikctl").arg(chronikctl());
    assert_success(&mut tool, dir.path());

    let schedule = fs::read_to_string(dir.path().join("runs/backed-up-1/schedule.jsonl")).unwrap();
    assert!(
        schedule.contains("--as restored-1`: accepted"),
        "{schedule}"
    );
}

#[test]
fn an_operator_adds_a_node_and_injects_no_fault_that_the_cluster_cannot_tolerate() {
    if !can_inject_network_faults() {
        return;
    }

    let dir = test_dir();
    let scenario = dir.path().join("operated.toml");
    fs::write(&scenario, OPERATED).unwrap();

    let mut tool = Command::new(chaos());
    tool.arg("run").arg(&scenario).args(["--seed", "1"]);
    tool.arg("--chronikctl").arg(chronikctl());
    assert_success(&mut tool, dir.path());

    let run = dir.path().join("runs/operated-1");
    let schedule = fs::read_to_string(run.join("schedule.jsonl")).unwrap();
    for expected in [
        "`node add 2 ",
        "`topic alter ",
        "skipped",
        "`doctor` printed",
    ] {
        assert!(schedule.contains(expected), "{expected}: {schedule}");
    }
    let result = fs::read_to_string(run.join("result.json")).unwrap();
    assert!(result.contains("lost-before-retention"), "{result}");
}

#[test]
fn cold_files_survive_a_kill_and_are_repaired() {
    passes(&["run", "cold-files"]);
}

#[test]
#[ignore = "full: chaos scenario"]
fn a_kill_at_each_stage_of_a_move_loses_no_acknowledged_record() {
    let dir = test_dir();
    let runs = dir.path().join("runs");
    let mut tool = Command::new(chaos());
    tool.args(["run", "cold-kill-one", "--server"]);
    tool.arg(chaos_server()).arg("--out").arg(&runs);
    assert_passed(&tool.output().unwrap(), &runs);
}

#[test]
#[ignore = "full: chaos scenario"]
fn power_cuts_lose_no_acknowledged_record() {
    if can_inject_disk_faults() {
        passes(&["run", "power-loss-all", "--duration", "18s"]);
    }
}

#[test]
#[ignore = "full: chaos scenario"]
fn power_cuts_during_an_erasure_lose_no_acknowledged_record() {
    if !can_inject_disk_faults() {
        return;
    }

    let dir = test_dir();
    let runs = dir.path().join("runs");
    let mut tool = Command::new(chaos());
    tool.args(["run", "erasure-power-loss", "--server"]);
    tool.arg(chaos_server()).arg("--out").arg(&runs);
    assert_passed(&tool.output().unwrap(), &runs);
}

#[test]
#[ignore = "full: chaos scenario"]
fn wiping_each_node_at_readiness_loses_no_acknowledged_record() {
    passes(&["run", "wipe-at-readiness", "--duration", "8s"]);
}

#[test]
fn a_healthy_cluster_that_cannot_return_an_acknowledged_record_is_reported() {
    if !can_create_namespaces() {
        return;
    }

    let dir = test_dir();
    let file = dir.path().join("wiped-alone.toml");
    fs::write(&file, WIPED_ALONE).unwrap();
    let mut tool = Command::new(chaos());
    tool.arg("run").arg(&file).arg("--server").arg(server());
    tool.args(["--seed", &seed().to_string()]);

    let output = tool.arg("--out").arg(dir.path()).output().unwrap();
    let printed = printed(&output);
    assert_eq!(output.status.code(), Some(SAFETY), "{printed}");
    assert!(printed.contains("healthy-but-unreadable"), "{printed}");
    assert!(
        printed.contains("violated invariant-log (expected: "),
        "{printed}"
    );

    let mut lines = printed.lines();
    let report = lines.find(|line| line.ends_with("report.html")).unwrap();
    let page = fs::read_to_string(report.trim()).unwrap();
    for part in [
        "time since the start of the run (s)",
        "class=legend",
        ">violated<td>healthy-but-unreadable<",
        ">not checked<td>torn-txn<",
    ] {
        assert!(page.contains(part), "{part} in {report}");
    }
}

#[test]
fn nodes_listen_before_a_quorum_exists_and_serve_after_a_cold_start() {
    let dir = test_dir();
    let file = dir.path().join("short-cold-start.toml");
    fs::write(&file, COLD_START).unwrap();
    passes(&["run", &file.display().to_string()]);
}

#[test]
fn a_secured_run_passes_and_leaves_no_password_or_key() {
    let dir = test_dir();
    let file = dir.path().join("secured.toml");
    let runs = dir.path().join("runs");
    fs::write(&file, SECURED).unwrap();

    let mut tool = Command::new(chaos());
    tool.arg("run").arg(&file).args(["--seed", "7"]);
    tool.arg("--server").arg(server()).arg("--out").arg(&runs);
    let mut tool = tool
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let run = runs.join("secured-7");

    // The schedule appears with the first fault, when all processes run.
    let seen = wait::until("the first fault", BOUND * 3, || {
        let has_ended = tool.try_wait().unwrap().is_some();
        (has_ended || run.join("schedule.jsonl").exists()).then(|| {
            let read = |name: &str| fs::read_to_string(run.join("secrets").join(name));
            (
                read("admin.password"),
                read("workload.properties"),
                command_lines(),
            )
        })
    });

    let output = tool.wait_with_output().unwrap();
    assert_passed(&output, &runs);
    let (admin, workload, command_lines) = seen.unwrap();
    let admin = admin.unwrap();
    let workload = workload.unwrap();
    let (_, workload) = workload.split_once("sasl.password=").unwrap();
    for password in [admin.trim(), workload.trim()] {
        assert!(!printed(&output).contains(password) && !command_lines.contains(password));
        assert_in_no_file(&runs, password);
    }

    assert_in_no_file(&runs, "PRIVATE KEY");
    let report = fs::read_to_string(run.join("report.html")).unwrap();
    assert!(report.contains(">held<td>valid-user-refused<"), "{report}");

    // A replay reads its plan.
    let plan: Value = serde_json::from_slice(&fs::read(run.join("plan.json")).unwrap()).unwrap();
    assert_eq!(plan["scenario"]["cluster"]["secure"], true);
}

#[test]
fn a_secured_cluster_is_attached_with_a_properties_file() {
    let dir = test_dir();
    let security = Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
    let options = ChronikOptions::new(server(), dir.path()).secured(&security);
    let mut cluster = options.cluster(1).unwrap();
    cluster.start().unwrap();

    let [scenario, config, runs] =
        ["attached.toml", "client.properties", "runs"].map(|name| dir.path().join(name));
    fs::write(&scenario, ATTACHED).unwrap();
    let run_with = |password: &str| {
        let ca = security.ca();
        let properties = format!(
            "security.protocol=sasl_ssl\nssl.ca.location={}\nsasl.mechanism=SCRAM-SHA-256\nsasl.username=admin\nsasl.password={password}\n",
            ca.display()
        );
        fs::write(&config, properties).unwrap();
        let mut tool = Command::new(chaos());
        tool.arg("run").arg(&scenario).arg("--out").arg(&runs);
        tool.args(["--yes", "--target", &cluster.bootstrap()]);
        let output = tool.arg("--client-config").arg(&config).output().unwrap();
        assert!(!printed(&output).contains(password));
        assert_in_no_file(&runs, password);
        output
    };
    assert_passed(&run_with(security.password().expose()), &runs);

    let refused = printed(&run_with("a-wrong-password"));
    assert!(refused.contains("authentication failed"), "{refused}");
    cluster.stop().unwrap();
}

#[test]
fn a_run_that_cannot_be_secured_says_so() {
    let dir = test_dir();
    let mut tool = Command::new(chaos());
    tool.args(["run", "healthy", "--target", "localhost:1"])
        .arg("--secure")
        .arg("--out")
        .arg(dir.path());
    let output = tool.arg("--server").arg(server()).output().unwrap();
    let printed = printed(&output);
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(printed.contains("cannot run secured"), "{printed}");
}

#[test]
fn network_faults_lose_no_acknowledged_record() {
    if can_inject_network_faults() {
        let dir = test_dir();
        let file = dir.path().join("network.toml");
        fs::write(&file, NETWORK).unwrap();
        passes(&["run", &file.display().to_string()]);
    }
}

#[test]
#[ignore = "full: chaos scenario"]
fn retried_batches_are_not_duplicated() {
    if can_inject_network_faults() {
        passes(&["run", "lost-responses", "--duration", "19s"]);
    }
}

#[test]
fn a_killed_tool_leaves_nothing_behind() {
    if can_inject_disk_faults() {
        selftest_passes(&["--killed", "power_loss,slow_disk,partition"]);
    }
}

/// Without privileges the tool creates its own user namespace.
#[test]
#[ignore = "full: chaos scenario"]
fn the_tool_runs_without_root() {
    if can_inject_network_faults() {
        let dir = test_dir();
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--map-root-user"]).arg(chaos());
        let scenario = ["run", "isolate-leader", "--duration", "12s"];
        assert_success(unshare.args(scenario), dir.path());
    }
}

/// As under `chronik-chaos list | head -1`.
#[test]
fn readers_may_leave() {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let mut list = Command::new(chaos());
    let output = list.arg("list").stdout(writer).output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
}

/// A server built like a release contains no deliberately injectable bugs.
#[test]
fn a_production_build_has_no_fault_injection() {
    let program = fs::read(server()).unwrap();
    let program = String::from_utf8_lossy(&program);
    let has = |text: &str| program.contains(text);
    assert!(has("the disk is full"), "this is no server");
    assert!(!has("this build has fault injection enabled"));
    assert!(!has("CHRONIK_CHAOS_MUTANT"));
    assert!(!has("CHRONIK_CLOCK_OFFSET_FILE"));
    assert!(!has("CHRONIK_CHAOS_STAGE_FILE"));
}

fn passes(arguments: &[&str]) {
    let dir = test_dir();
    let mut tool = Command::new(chaos());
    tool.args(arguments).args(["--seed", &seed().to_string()]);
    assert_success(&mut tool, dir.path());
}

/// A failed selftest has the exit code of a violation, but says nothing about the records of a cluster.
fn selftest_passes(arguments: &[&str]) {
    let dir = test_dir();
    let mut tool = Command::new(chaos());
    tool.arg("selftest").args(arguments);
    tool.arg("--server").arg(server());
    tool.arg("--out").arg(dir.path().join("runs"));

    let output = tool.output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
}

/// Runs the tool with this checkout's server, writing its runs to a temporary directory.
fn assert_success(command: &mut Command, dir: &Path) {
    command.arg("--server").arg(server());
    command.arg("--out").arg(dir.join("runs"));
    assert_passed(&command.output().unwrap(), &dir.join("runs"));
}

fn assert_passed(output: &Output, runs: &Path) {
    assert_no_violation(output.status.code(), &printed(output));
    let is_excused = output.status.code() == Some(INCONCLUSIVE) && was_stalled(runs);
    assert!(output.status.success() || is_excused, "{}", printed(output));
}

/// Whether the single run's only problem is that the machine stalled the tool itself.
fn was_stalled(runs: &Path) -> bool {
    let folders = fs::read_dir(runs).unwrap().flatten();
    let results = folders.filter_map(|run| fs::read(run.path().join("result.json")).ok());
    let results: Vec<Value> = results
        .map(|text| serde_json::from_slice(&text).unwrap())
        .collect();
    let [result] = results.as_slice() else {
        return false;
    };
    let mut doubts = result["inconclusive_reasons"].as_array().unwrap().iter();
    doubts.all(|doubt| doubt.to_string().contains("itself was stalled"))
}

fn assert_in_no_file(dir: &Path, secret: &str) {
    let mut grep = Command::new("grep");
    grep.args([
        "--recursive",
        "--files-with-matches",
        "--fixed-strings",
        "--",
    ]);
    let output = grep.arg(secret).arg(dir).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", printed(&output));
}

/// The arguments of all processes of this machine.
fn command_lines() -> String {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines =
        processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
    lines.collect()
}

fn printed(output: &Output) -> String {
    let out = &output.stdout;
    let err = &output.stderr;
    format!(
        "{}\n{}",
        String::from_utf8_lossy(out),
        String::from_utf8_lossy(err)
    )
}
