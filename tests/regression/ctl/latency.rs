//! `chronikctl explain latency` blames slow disks, delayed links and quotas on the right node and phase.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use chronik_local::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{ALL, RUN_BOUND, Three, run};
use crate::support::batches::batch;
use crate::support::ctl::create_on;
use crate::support::libc_faults::{LibcFault, preload};
use crate::support::machine::can_inject_disk_faults;
use crate::support::wire::Wire;
use crate::support::{chaos, chronikctl, server, test_dir, tolerant_options};

const EXPLAIN: [&str; 6] = ["explain", "latency", "-o", "json", "--timeout", "30s"];
/// Every injected fault adds more than this to its phase, so a phase that is the longest by chance does not pass.
const MIN_BLAMED_MS: f64 = 150.0;

#[test]
fn a_slow_disk_and_a_quota_are_blamed_on_their_phases() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(3).unwrap();
    preload(&mut cluster, &dir);
    let three = Three::of(cluster, dir);
    for (topic, nodes) in [
        ("led-by-1", [1, 2, 3]),
        ("led-by-2", [2, 3, 1]),
        ("led-by-3", [3, 1, 2]),
    ] {
        create_on(&three, topic, &nodes);
        three.cluster.await_preferred_leaders(&ALL, topic).unwrap();
    }
    assert_eq!(three.data(&EXPLAIN)["slowest_node"], Value::Null);
    assert_eq!(three.run(&["explain", "latency", "--node", "9"]).code, 1);

    let produce_and_explain = |node: usize, acks: i16| {
        let mut wire = Wire::connect_to(three.cluster.node(node).kafka_address());
        wire.produce(&format!("led-by-{node}"), 0, batch(&[0; 2000]).into(), acks);
        three.data(&[&EXPLAIN[..], &["--node", &node.to_string()]].concat())
    };

    // With acks=1 a producer waits for the leader's disk, although the followers have committed its batch.
    let second = LibcFault::inject(three.cluster.node(2), "slow-disk");
    await_blame("fsync", "check the disk of node 2;", || {
        produce_and_explain(2, 1)
    });
    assert_eq!(three.data(&EXPLAIN)["slowest_node"], 2);
    let node = three.run(&["explain", "node", "2", "--timeout", "30s"]);
    assert!(node.stdout.contains("PRODUCE_SLOW"), "{node:?}");

    let third = LibcFault::inject(three.cluster.node(3), "slow-disk");
    await_blame(
        "followers",
        "the disk of node 2, and the disk of node 3",
        || produce_and_explain(1, -1),
    );
    drop([second, third]);

    let quota = three.run(&[
        "quota",
        "set",
        "--user",
        "ANONYMOUS",
        "producer_byte_rate=1KiB/s",
        "--yes",
    ]);
    assert_eq!(quota.code, 0, "{quota:?}");
    await_blame("throttle", "CLIENTS_THROTTLED", || {
        produce_and_explain(3, -1)
    });
}

#[test]
#[ignore = "full: runs chronik-chaos with disk faults"]
fn slow_disks_from_the_chaos_tool_are_blamed_on_the_fsync() {
    let fault = r#"fault = "slow_disk", target = "all", with = { operations_per_second = 3 }"#;
    explain_chaos(fault, "fsync", "check the disk of node");
}

#[test]
#[ignore = "full: runs chronik-chaos with network faults"]
fn a_delayed_link_from_the_chaos_tool_is_blamed_on_the_followers() {
    let fault = r#"fault = "delay", target = "isolate(n2)", with = { delay = "100ms" }"#;
    explain_chaos(
        fault,
        "followers",
        "check the network between nodes 2 and 1",
    );
}

/// The figures also cover the time before a fault, so it takes a few slow requests until they show it.
fn await_blame(phase: &str, cause: &str, explain: impl Fn() -> Value) {
    let mut last = Value::Null;
    let blamed = wait::until("the cause to be named", RUN_BOUND * 2, || {
        last = explain();
        let phase_ms = last["nodes"][0]["produce"][format!("{phase}_ms")].as_f64()?;
        let names_cause = last["causes"].to_string().contains(cause);
        (last["phase"] == phase && phase_ms >= MIN_BLAMED_MS && names_cause).then_some(())
    });
    assert!(blamed.is_ok(), "{phase}, {cause}: {last:#}");
}

/// Interrupts the tool when it is dropped, so that it heals its fault and stops its nodes.
struct ChaosRun(Child);

impl Drop for ChaosRun {
    fn drop(&mut self) {
        _ = kill_process(Pid::from_child(&self.0), Signal::INT);

        // Its janitor outlives it, and needs the test's directory to remove the cgroups. It holds this pipe until then.
        if let Some(stderr) = &mut self.0.stderr {
            _ = io::copy(stderr, &mut io::stderr());
        }
        _ = self.0.wait();
    }
}

fn explain_chaos(fault: &str, phase: &str, cause: &str) {
    // Entering a node's network namespace needs root too.
    if !can_inject_disk_faults() {
        return;
    }

    let dir = test_dir();
    let scenario = dir.path().join("latency.toml");
    let text = format!(
        r#"
name = "latency"
duration = "10m"
cluster = {{ settings = {{ "peer.failure_timeout" = "5s", "raft.election_ticks" = "20" }} }}
workload = {{ rate = 30 }}
step = [ {{ at = "1s", for = "9m", {fault} }} ]
"#
    );
    fs::write(&scenario, text).unwrap();
    let mut tool = Command::new(chaos());
    tool.arg("run").arg(&scenario).arg("--server").arg(server());
    tool.arg("--out").arg(dir.path().join("runs"));
    let _run = ChaosRun(
        tool.stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap(),
    );

    await_blame(phase, cause, || {
        let Some(mut ctl) = ctl_beside_a_node(dir.path()) else {
            return Value::Null;
        };
        let ended = run(ctl.args(EXPLAIN), &dir);
        ended.json()["data"].clone()
    });
}

/// Each node of a chaos run has a network of its own. Returns `chronikctl` in that of a node which works below `dir`.
fn ctl_beside_a_node(dir: &Path) -> Option<Command> {
    fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .find_map(|process| {
            if !fs::read_link(process.path().join("cwd"))
                .ok()?
                .starts_with(dir)
            {
                return None;
            }
            let arguments = fs::read_to_string(process.path().join("cmdline")).ok()?;
            let admin = arguments
                .split(['\0', '='])
                .skip_while(|word| *word != "--admin-listen")
                .nth(1)?;

            let mut ctl = Command::new("nsenter");
            ctl.args(["--net", "--target"]).arg(process.file_name());
            ctl.arg(chronikctl())
                .args(["--admin", admin])
                .env("HOME", dir);
            Some(ctl)
        })
}
