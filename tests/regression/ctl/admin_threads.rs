//! Admin requests do their work on threads of their own, not on those that serve Kafka clients, probes and heartbeats.

use std::fs;

use chronik_local::Node;

use super::Three;

/// Compares the shares of the threads, which do not depend on the speed of the machine.
#[test]
fn plans_and_reports_are_not_computed_on_the_threads_of_clients() {
    let mut four = Three::with_later(1);
    let created = four.run(&["topic", "create", "wide", "-p", "600", "-r", "1", "--yes"]);
    assert_eq!(created.code, 0, "{created:?}");
    four.cluster.node_mut(4).start().unwrap();

    let node = four.cluster.node(1);
    let workers_before = cpu_nanoseconds(node, "chronik-worker");
    let admin_before = cpu_nanoseconds(node, "admin");
    for _ in 0..3 {
        for arguments in [
            &["node", "add", "4", "--dry-run"][..],
            &["raft", "status", "--all"],
        ] {
            let ended = four.run(arguments);
            assert!(!ended.stdout.is_empty(), "{ended:?}");
        }
    }

    let workers = cpu_nanoseconds(node, "chronik-worker") - workers_before;
    let admin = cpu_nanoseconds(node, "admin").saturating_sub(admin_before);
    assert!(
        admin > workers,
        "admin threads: {admin} ns, workers: {workers} ns"
    );
    four.finish();
}

/// Returns the CPU time that a node's threads of this name have used.
fn cpu_nanoseconds(node: &Node, name: &str) -> u64 {
    let mut total = 0;
    for thread in fs::read_dir(format!("/proc/{}/task", node.pid().unwrap())).unwrap() {
        let path = thread.unwrap().path();
        // A thread may have ended since it was listed.
        let comm = fs::read_to_string(path.join("comm")).unwrap_or_default();
        let statistics = fs::read_to_string(path.join("schedstat")).unwrap_or_default();
        if comm.trim_end() == name
            && let Some(running) = statistics.split_whitespace().next()
        {
            total += running.parse::<u64>().unwrap();
        }
    }
    total
}
