//! Every drill pages through Prometheus and Alertmanager, and its alerts clear once it is healed.

use std::fs;

use chronik_local::workspace_dir;

use super::read;
use super::stack::{FAST, Stack};
use crate::chaos::can_inject_disk_faults;
use crate::runbooks::Drill;
use crate::support::{chaos_server, server, test_dir};

enum Needs {
    Nothing,
    DiskFaults,
    FailPoints,
}

/// A row has the runbook whose drill runs, what it needs, the alerts that must page, and those that must be inhibited.
macro_rules! drills {
    ($($runbook:ident: $needs:ident, [$($page:ident),+], [$($inhibited:ident),*];)+) => {
        const RUNBOOKS: &[&str] = &[$(stringify!($runbook)),+];
        $(
            #[test]
            #[ignore = "full: alerts of a drill"]
            fn $runbook() {
                let (pages, inhibited) = (&[$(stringify!($page)),+], &[$(stringify!($inhibited)),*]);
                run_drill(stringify!($runbook), Needs::$needs, pages, inhibited);
            }
        )+
    };
}

drills! {
    clock_skew: FailPoints, [ChronikClockSkew], [];
    cluster_down: Nothing, [ChronikNodeDown, ChronikNoMetadataLeader], [ChronikOfflinePartitions];
    cold_start: Nothing, [ChronikNodeDown, ChronikNoMetadataLeader, ChronikNodeNotReady], [];
    damaged_log: Nothing, [ChronikDamagedData], [];
    disk_full: DiskFaults, [ChronikDiskFilling], [];
    election_storm: Nothing, [ChronikElectionStorm], [];
    high_latency: DiskFaults, [ChronikFsyncLatency], [];
    lagging_replica: DiskFaults, [ChronikUnderReplicatedPartitions], [];
    lost_majority: Nothing, [ChronikNodeDown, ChronikNoMetadataLeader], [ChronikOfflinePartitions];
    open_breaker: Nothing, [ChronikNodeDown, ChronikBreakerOpen], [];
    out_of_memory: DiskFaults, [ChronikNodeDown], [];
    replace_node: Nothing, [ChronikNodeDown, ChronikUnderReplicatedPartitions], [];
    rolling_upgrade: FailPoints, [ChronikNodeDown], [];
    stuck_rebalance: Nothing, [ChronikReassignmentStuck], [];
}

#[test]
fn every_runbook_has_a_row() {
    for entry in fs::read_dir(workspace_dir().join("docs/runbooks")).unwrap() {
        let file = entry.unwrap().file_name().into_string().unwrap();
        let name = file.trim_end_matches(".md").replace('-', "_");
        assert!(name == "README" || RUNBOOKS.contains(&&*name), "{file}");
    }
}

fn run_drill(runbook: &str, needs: Needs, pages: &[&str], inhibited: &[&str]) {
    let server = match needs {
        Needs::DiskFaults if !can_inject_disk_faults() => return,
        Needs::Nothing | Needs::DiskFaults => server(),
        Needs::FailPoints => chaos_server(),
    };
    let runbook = read(&format!("docs/runbooks/{}.md", runbook.replace('_', "-")));
    let dir = test_dir();
    let mut drill = Drill::start(&runbook, &server, &dir);
    let mut stack = Stack::start(dir.path(), &drill.admin, FAST);
    for alert in pages {
        stack.await_page(alert, "");
    }
    for alert in inhibited {
        stack.await_inhibited(alert);
    }
    drill.heal();
    stack.await_no_alerts("3s");
    for alert in pages {
        stack.await_resolved(alert);
    }
    drill.end();
}
