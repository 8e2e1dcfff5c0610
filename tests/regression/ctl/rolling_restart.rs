//! `cluster rolling-restart`: its order, refusals and Ctrl-C, and a failed and resumed run under the load of librdkafka.

use std::os::unix::process::CommandExt;
use std::{fs, thread};

use chronik_local::wait;

use super::{ALL, CHANGE_BOUND, Ended, RUN_BOUND, Three, run};
use crate::support::idempotent_load::Load;
use crate::support::{bench, counter};

#[test]
fn the_metadata_leader_is_last_ctrl_c_spares_the_command_and_two_replicas_are_refused() {
    let mut three = Three::start();
    let restart = ["cluster", "rolling-restart", "-o", "json", "--exec"];
    let metadata_leader = || three.data(&["status", "-o", "json"])["metadata_leader"].take();
    // By id alone, node 1 would be first.
    let planned = wait::until("a plan while node 1 leads", CHANGE_BOUND, || {
        three.run(&[
            "raft",
            "step-down",
            "meta",
            "--to-node",
            "1",
            "--settle=0ms",
            "--yes",
        ]);
        let leader = metadata_leader();
        let plan = three.run(&[&restart[..], &["true", "--dry-run"]].concat());
        (leader["node_id"] == 1 && metadata_leader() == leader).then_some(plan)
    });
    let changes = planned.unwrap().data()["changes"].to_string();
    let position = |id| changes.find(&format!("restart node {id} ")).unwrap();
    assert!([2, 3, 1].map(position).is_sorted(), "{changes}");

    // The command signals the tool's process group as a terminal would, and ends once the test has seen the tool exit.
    let script = "PATH=/usr/bin:/bin; kill -INT -$PPID
        timeout 120 sh -c 'until [ -e exited ]; do sleep 0.05; done'; echo $NODE_ID >> finished";
    let mut command = three.command();
    command.current_dir(three.dir.path()).process_group(0);
    command
        .args(["--admin", &three.admin(1)])
        .args(restart)
        .args([script, "--yes"]);
    let interrupted = run(&mut command, &three.dir);
    let resume = interrupted.stdout.split("--resume ").nth(1).unwrap_or("");
    let resume = resume.split('"').next().unwrap();
    let early = three.run(&[&restart[..], &["true", "--dry-run", "--resume", resume]].concat());
    // The command may yet stop node 2, so no other node is safe to stop.
    let check = three.run(&["node", "restart-check", "3"]);
    let second = three.run(&["node", "maintenance", "start", "3", "--yes"]);
    fs::write(three.dir.path().join("exited"), "").unwrap();
    assert_eq!((check.code, second.code), (11, 11), "{check:?} {second:?}");
    assert_eq!(interrupted.code, 130, "{interrupted:?}");
    assert!(
        early.code == 11 && early.stdout.contains("still running"),
        "{early:?}"
    );
    for part in ["is left to finish", "--resume 20"] {
        assert!(interrupted.stdout.contains(part), "{interrupted:?}");
    }
    let finished = three.dir.path().join("finished");
    wait::until("the command to finish", RUN_BOUND, || {
        finished.exists().then_some(())
    })
    .unwrap();

    // A resumed run begins with the node that the stopped one left down.
    three.cluster.node_mut(3).stop().unwrap();
    let plan = wait::until("a plan while node 3 is down", CHANGE_BOUND, || {
        let plan = three.run(&[&restart[..], &["true", "--dry-run", "--resume", resume]].concat());
        (plan.code == 0).then_some(plan)
    });
    let first = plan.unwrap().data()["changes"][0].to_string();
    assert!(first.contains("restart node 3 "), "{first}");
    three.cluster.node_mut(3).start().unwrap();

    // The resumed run ends the maintenance that the first has left, and also its own although its command fails.
    assert_eq!(count_in_maintenance(&three), 1);
    let failed = three.run(&[&restart[..], &["false", "--yes", "--resume", resume]].concat());
    assert!(failed.stdout.contains("the command failed"), "{failed:?}");
    assert_eq!(count_in_maintenance(&three), 0);

    three.data(&[
        "topic", "create", "pair", "-p", "1", "-r", "2", "--yes", "-o", "json",
    ]);
    three.cluster.await_preferred_leaders(&ALL, "pair").unwrap();
    let refused = three.run(&[&restart[..], &["echo > $HOME/ran", "--yes"]].concat());
    assert_eq!(refused.code, 11, "{refused:?}");
    assert!(
        refused.stdout.contains("WOULD_LOSE_QUORUM") && refused.stdout.contains("pair/0"),
        "{refused:?}"
    );
    assert!(!three.dir.path().join("ran").exists());
    three.finish();
}

#[test]
#[ignore = "full: restarts every node"]
fn a_cluster_with_idle_partitions_is_restarted_and_no_node_stays_in_maintenance() {
    let mut three = Three::start();
    three.data(&[
        "topic", "create", "idle", "-p", "30", "-r", "3", "--yes", "-o", "json",
    ]);
    wait::until("the partitions to hibernate", CHANGE_BOUND, || {
        let awake = ALL.map(|id| counter(three.cluster.node(id), "chronik_raft_awake_groups"));
        (awake == [1; 3]).then_some(())
    })
    .unwrap();

    let request = "echo $NODE_ID $NODE_HOST >> $HOME/requests";
    let (ended, restarted) = roll(&mut three, &["--exec", request]);
    assert!(ended.code == 0 && restarted.len() == 3, "{ended:?}");
    assert_eq!(count_in_maintenance(&three), 0);
    three.finish();
}

#[test]
#[ignore = "full: slow"]
fn a_failed_rolling_restart_resumes_and_loses_no_record() {
    let mut three = Three::with_topic("orders");
    let mut load = Load::start("librdkafka", &three.cluster, "orders", 1);
    load.await_first_ack();
    let (idle, _) = roll(&mut three, &["--exec", "true", "--within", "1s"]);
    assert!(idle.stdout.contains("has not restarted"), "{idle:?}");

    let request = "echo $NODE_ID $NODE_HOST >> $HOME/requests";
    let only_once = format!("[ ! -s $HOME/requests ] && {request}");
    let (failed, mut restarted) = roll(&mut three, &["--exec", &only_once]);
    assert_eq!((failed.code, restarted.len()), (1, 1), "{failed:?}");
    let error = failed.json();
    let began = error["error"]["hint"]
        .as_str()
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap();
    let (resumed, rest) = roll(&mut three, &["--exec", request, "--resume", began]);
    assert_eq!(resumed.data()["restarted"], serde_json::json!(rest));
    restarted.extend(rest);
    restarted.sort_unstable();
    assert_eq!(restarted, ALL);

    let sent = load.stop().sent;
    let expected: String = (0..sent)
        .map(|number| format!("librdkafka 0 {number}\n"))
        .collect();
    assert_records_eq!(three.run(&["consume", "orders"]).stdout, expected);
    three.finish();
}

#[test]
#[ignore = "full: restarts every node"]
fn a_canary_that_misses_its_goal_stops_the_rolling_restart() {
    let mut three = Three::start();
    let request = "echo $NODE_ID $NODE_HOST >> $HOME/requests";
    let canary = format!(
        "{} canary -b {} --for 1s --warmup 5s --timeout 1m",
        bench().display(),
        three.cluster.bootstrap()
    );

    // No cluster meets the goal that applies after the first restart.
    let strict =
        format!("goal=2m; [ -s $HOME/requests ] && goal=1us; {canary} --slo \"p99<$goal\"");
    let (stopped, first) = roll(&mut three, &["--exec", request, "--gate", &strict]);
    assert_eq!(stopped.code, 11, "{stopped:?}");
    assert_eq!(first.len(), 1, "{stopped:?}");
    assert!(stopped.stdout.contains("GATE_FAILED"), "{stopped:?}");
    assert!(stopped.stderr.contains("is missed"), "{stopped:?}");

    // Resuming does not skip the gate that failed.
    let error = stopped.json();
    let (_, began) = error["error"]["hint"]
        .as_str()
        .unwrap()
        .rsplit_once(' ')
        .unwrap();
    let (refused, none) = roll(
        &mut three,
        &["--exec", request, "--gate", "false", "--resume", began],
    );
    assert!(refused.code == 11 && none.is_empty(), "{refused:?}");

    let (resumed, rest) = roll(
        &mut three,
        &["--exec", request, "--gate", &canary, "--resume", began],
    );
    assert!(resumed.code == 0 && rest.len() == 2, "{resumed:?}");
    assert_eq!(resumed.stderr.matches("PASS").count(), 3, "{resumed:?}");
    three.finish();
}

fn count_in_maintenance(three: &Three) -> usize {
    let status = three.data(&["node", "list", "-o", "json"]);
    let nodes = status["nodes"].as_array().unwrap().iter();
    nodes
        .filter(|node| !node["maintenance_ms"].is_null())
        .count()
}

/// Runs the tool, and restarts each node that its command writes into the file `requests`.
fn roll(three: &mut Three, arguments: &[&str]) -> (Ended, Vec<usize>) {
    let requests = three.dir.path().join("requests");
    fs::write(&requests, "").unwrap();
    let mut command = three.command();
    command
        .args(["--admin", &ALL.map(|id| three.admin(id)).join(",")])
        .args(["cluster", "rolling-restart", "--yes", "-o", "json"])
        .args(arguments);

    let Three { cluster, dir } = three;
    let dir = &*dir;
    let mut restarted = Vec::new();
    thread::scope(|scope| {
        let tool = scope.spawn(|| run(&mut command, dir));
        wait::until("the rolling restart to end", RUN_BOUND, || {
            let text = fs::read_to_string(&requests).unwrap();
            if let Some(line) = text.lines().nth(restarted.len()) {
                let (id, host) = line.split_once(' ').unwrap();
                assert!(host.starts_with("127."), "{line}");
                let id: usize = id.parse().unwrap();
                cluster.node_mut(id).stop().unwrap();
                cluster.node_mut(id).spawn().unwrap();
                restarted.push(id);
            }
            tool.is_finished().then_some(())
        })
        .unwrap();
        (tool.join().unwrap(), restarted)
    })
}
