//! Every drill pages through Prometheus and Alertmanager, and its alerts clear once it is healed.

use std::fs;

use xtask::workspace_dir;

use super::read;
use super::stack::{FAST, Login, Stack};
use crate::support::ctl::run;
use crate::support::drill::Drill;
use crate::support::machine::can_inject_disk_faults;
use crate::support::{TestDir, chaos_server, server, test_dir};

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
    bucket_outage: Nothing, [ChronikUploadsFailing, ChronikBucketUnreadable], [];
    certificates: Nothing, [ChronikCertificateExpiring, ChronikTlsReloadRefused], [];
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
    open_transaction: Nothing, [ChronikTransactionOpen], [];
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
    let login = drill
        .credentials
        .is_some()
        .then(|| create_login(&drill, &dir));
    let mut stack = Stack::start(dir.path(), &drill.admin, login, FAST);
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

/// Runs the commands with which the guide gives Prometheus a role and a token.
fn create_login(drill: &Drill, dir: &TestDir) -> Login {
    let guide = read("docs/monitoring.md");
    let lines = guide.lines().filter(|line| line.starts_with("chronikctl "));
    let mut token = String::new();
    for line in lines {
        let line = line.trim_end_matches(" > chronik-token");
        let ended = run(&mut drill.typed(line, dir), dir);
        assert_eq!(ended.code, 0, "{line}: {}", ended.stderr);
        token = ended.stdout;
    }

    let ca = dir.path().join("certs/ca.crt");
    Login { ca, token }
}
