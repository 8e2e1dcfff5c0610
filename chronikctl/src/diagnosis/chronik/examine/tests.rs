//! Findings for constructed evidence, and the commands that they suggest.

use std::process::Command;

use chronik_admin::v1::{
    Clocks, Disk, LogDigest, NodeClock, NodeRow, NodeStatus, Operation, PeerLiveness, Progress,
    Reason, ReassignmentProgress, SettingDiff, System,
};
use clap::Parser;

use super::*;
use crate::cli::Cli;
use crate::config::{Environment, Settings};
use crate::exit::Verdict;
use crate::output::Report;
use crate::views::diagnosis::render;

const ADMIN: &str = "[::1]:9292,b:9292";

/// The report of `chronikctl --admin ADMIN doctor`.
fn report(evidence: &Evidence) -> Report {
    let cli = Cli::try_parse_from(["chronikctl", "--admin", ADMIN, "doctor"]).unwrap();
    let settings = Settings::new(&cli.global, &Environment::default()).unwrap();
    let mut report = render("live", &evidence.clone().into_cluster());
    report.set_invocation(&settings.invocation());
    report
}

/// Asserts that every finding has a remedy, and that its command passes a shell and the parser as printed.
fn assert_commands_parse(evidence: &Evidence) {
    for finding in report(evidence).data["findings"].as_array().unwrap() {
        let next = finding["next"].as_str().unwrap();
        if next.is_empty() {
            assert_ne!(finding["advice"], "", "{finding}");
            continue;
        }
        let script = format!(r"printf '%s\n' {next}");
        let words = Command::new("sh").args(["-c", &script]).output().unwrap();
        let words = String::from_utf8(words.stdout).unwrap();
        let is_placeholder = |word: &str| word.chars().all(|letter| letter.is_ascii_uppercase());
        assert!(!words.lines().any(is_placeholder), "{next}");
        let cli = Cli::try_parse_from(words.lines());
        let cli = cli.unwrap_or_else(|error| panic!("{next}: {error}"));
        assert_eq!(cli.global.admin.as_deref(), Some(ADMIN), "{next}");
    }
}

fn reason(code: &str, message: &str, item: &str) -> Reason {
    Reason {
        code: code.to_owned(),
        message: message.to_owned(),
        hint: "see the runbook".to_owned(),
        items: vec![item.to_owned()],
        ..Reason::default()
    }
}

fn logged(message: &str) -> NodeEvidence {
    let mut own = NodeEvidence::default();
    own.digest.summaries.push(LogSummary {
        level: "WARN".to_owned(),
        message: message.to_owned(),
        count: 1,
        ..LogSummary::default()
    });
    own
}

fn operation(waiting_for: &str) -> Operation {
    Operation {
        reassignments: vec![ReassignmentProgress {
            waiting_for: waiting_for.to_owned(),
            ..ReassignmentProgress::default()
        }],
        ..Operation::default()
    }
}

/// Three nodes, of which node 3 is dead.
fn degraded() -> Evidence {
    let mut evidence = healthy();
    evidence.view.nodes.push(NodeRow {
        node_id: 3,
        ..NodeRow::default()
    });

    let mut group = led(0, 0);
    group.problems = vec!["UNDER_REPLICATED".to_owned(), "LAGGING".to_owned()];
    group.views.push(RaftView {
        node_id: 3,
        ..RaftView::default()
    });

    let progress = |node_id| Progress {
        node_id,
        incarnation: 2,
        in_sync: node_id != 3,
        ..Progress::default()
    };
    group.views[0].progress = [1, 2, 3].map(progress).to_vec();
    evidence.raft.groups = vec![group];

    let mut own = logged("node 3 is suspected of failure: connection attempts fail");
    own.digest.summaries[0].code = LogCode::NodeSuspected.name().to_owned();
    own.metrics = "chronik_io_timeouts_total{operation=\"peer_call\"} 4\n".to_owned();
    evidence.nodes.insert(1, own);
    evidence
}

fn consequences(problem: &Finding) -> Vec<&str> {
    let all = problem.consequences.iter();
    all.map(|cause| cause.code.as_str()).collect()
}

fn codes(evidence: &Evidence) -> Vec<String> {
    let causes = examine(evidence).into_iter();
    causes.map(|problem| problem.code).collect()
}

fn healthy() -> Evidence {
    let row = |node_id| NodeRow {
        node_id,
        reachable: true,
        status: Some(NodeStatus {
            node_id,
            ready: true,
            incarnation: 2,
            cluster_id: "c-1".to_owned(),
            version: "1.0.0".to_owned(),
            ..NodeStatus::default()
        }),
        ..NodeRow::default()
    };

    let mut evidence = Evidence::default();
    evidence.view.cluster_id = "c-1".to_owned();
    evidence.view.nodes = vec![row(1), row(2)];
    evidence
}

fn led(commit_of_follower: u64, last_of_leader: u64) -> RaftGroup {
    let view = |node_id, role: &str| RaftView {
        node_id,
        reachable: true,
        role: role.to_owned(),
        term: Some(7),
        since_ms: Some(60_000),
        voters: vec![1, 2],
        ..RaftView::default()
    };

    let leads = RaftView {
        last: Some(last_of_leader),
        ..view(1, "leader")
    };
    let follows = RaftView {
        commit: Some(commit_of_follower),
        ..view(2, "follower")
    };

    RaftGroup {
        group_id: 1024,
        name: "orders/0".to_owned(),
        leader: Some(1),
        term: Some(7),
        views: vec![leads, follows],
        ..RaftGroup::default()
    }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let mut evidence = healthy();
    evidence.raft.groups = vec![led(90, 100)];
    evidence.later.groups = vec![led(120, 130)];
    assert_eq!(codes(&evidence), Vec::<String>::new());
}

#[test]
fn invariant_violations_are_found() {
    let mut evidence = healthy();
    evidence.raft.groups = vec![led(150, 100)];
    // If the leader has the entry in the second sample, it merely responded earlier than its follower.
    evidence.later.groups = vec![led(150, 150)];
    assert_eq!(codes(&evidence), Vec::<String>::new());
    evidence.later.groups = vec![led(150, 140)];
    assert_eq!(codes(&evidence), ["COMMIT_BEYOND_LEADER"]);
    assert_commands_parse(&evidence);

    let mut stale_group = led(0, 0);
    stale_group.views[1].term = Some(6);
    stale_group.views[0].progress = vec![Progress {
        node_id: 2,
        incarnation: 1,
        ..Progress::default()
    }];
    evidence.raft.groups = vec![stale_group];
    evidence.view.health.get_or_insert_default().reasons = vec![reason("OTHER_CLUSTER", "", "3")];
    assert_eq!(
        codes(&evidence),
        ["OTHER_CLUSTER", "STALE_TERM", "STALE_INCARNATION"]
    );
    assert_commands_parse(&evidence);
}

#[test]
fn elections_clocks_settings_and_logs_are_checked() {
    let mut evidence = healthy();
    let change = |at_ms, why: &str| LeaderChanged {
        at_ms,
        group: "orders/0".to_owned(),
        leader: Some(1),
        cause: why.to_owned(),
        ..LeaderChanged::default()
    };
    evidence.history.changes = (1..=5).map(|at| change(at, "suspected")).collect();

    let clock = |node_id, ahead_ms| NodeClock {
        node_id,
        ahead_ms: Some(ahead_ms),
        uncertainty_ms: Some(1),
        ..NodeClock::default()
    };

    evidence.clocks = Clocks {
        nodes: vec![clock(1, 0), clock(2, 900)],
        ..Clocks::default()
    };
    evidence.configs.settings = vec![SettingDiff {
        name: "raft.tick".to_owned(),
        differs: true,
        values: [(1, "250ms".to_owned()), (2, "1s".to_owned())].into(),
    }];
    evidence.view.nodes[1].status.as_mut().unwrap().version = "1.1.0".to_owned();

    let own = NodeEvidence {
        system: System {
            open_files: 900,
            open_files_limit: 1024,
            ..System::default()
        },
        digest: LogDigest {
            summaries: vec![LogSummary {
                level: "ERROR".to_owned(),
                message: "the log stalls".to_owned(),
                count: 3,
                ..LogSummary::default()
            }],
            ..LogDigest::default()
        },
        metrics: "chronik_io_timeouts_total{operation=\"wal_sync\"} 2\n\
                  chronik_io_timeouts_total{operation=\"peer\"} 1\n\
                  chronik_wal_sync_latency_seconds{quantile=\"0.5\"} 0.9\n\
                  chronik_wal_sync_latency_seconds{quantile=\"0.99\"} 1.2\n\
                  chronik_wal_sync_latency_seconds_count 900\n\
                  chronik_wal_disk_full 0\n"
            .to_owned(),
    };
    evidence.nodes.insert(2, own);

    let expected = [
        "ELECTION_STORM",
        "CLOCK_SKEW",
        "CONFIGS_DIFFER",
        "VERSIONS_DIFFER",
        "FILES_NEAR_LIMIT",
        "DISK_SLOW",
        "IO_TIMEOUTS",
        "LOG_ERRORS",
        "PAST_EVENTS",
    ];
    assert_eq!(codes(&evidence), expected);

    let problems = examine(&evidence).into_iter();
    let causes: Vec<Finding> = problems.collect();
    assert!(causes[5].message.contains("latency of 1.2s"), "{causes:?}");
    assert!(
        causes[6].message.contains("had 2 disk timeouts"),
        "{causes:?}"
    );

    assert_commands_parse(&evidence);
    evidence.history.changes = (1..=5).map(|at| change(at, "operator")).collect();
    assert!(!codes(&evidence).contains(&"ELECTION_STORM".to_owned()));
}

#[test]
fn a_disk_too_slow_for_many_writes_is_slow_but_one_slow_write_is_not() {
    let is_slow = |total_s: u32| {
        let own = NodeEvidence {
            metrics: format!(
                "chronik_wal_sync_latency_seconds{{quantile=\"0.99\"}} 2\n\
                 chronik_wal_sync_latency_seconds_sum {total_s}\n\
                 chronik_wal_sync_latency_seconds_count 40\n"
            ),
            ..NodeEvidence::default()
        };
        let causes = check_process(3, &own);
        causes.iter().any(|cause| cause.code == "DISK_SLOW")
    };
    assert!(is_slow(60));
    assert!(!is_slow(2));
}

#[test]
fn a_disk_that_has_just_become_slow_is_named_despite_a_long_fast_past() {
    let own = NodeEvidence {
        metrics: "chronik_wal_sync_latency_seconds{quantile=\"0.99\"} 0.002\n\
                  chronik_wal_sync_latency_seconds_count 9000000\n\
                  chronik_wal_slow_write_ms 1200\n"
            .to_owned(),
        ..NodeEvidence::default()
    };
    let causes = check_process(3, &own);
    assert_eq!(causes.len(), 1, "{causes:?}");
    assert!(causes[0].message.contains("node 3 has just taken 1.2s"));
}

#[test]
fn a_dead_node_is_one_finding_and_hides_no_other_cause() {
    let mut evidence = degraded();
    let mut stalled = operation("node 3 is unreachable");
    stalled.reassignments[0].waiting_code =
        chronik_admin::WaitCode::NodeUnreachable.name().to_owned();
    stalled.reassignments[0].waiting_node = Some(3);
    evidence.operations.operations = vec![stalled];
    assert_eq!(codes(&evidence), ["NODE_UNREACHABLE"]);
    let expected = ["UNDER_REPLICATED", "REASSIGNMENT_STALLED"];
    assert_eq!(consequences(&examine(&evidence)[0]), expected);
    assert_commands_parse(&evidence);

    evidence.raft.groups[0].views[0].progress[1].in_sync = false;
    evidence.nodes.insert(2, logged("cannot create a snapshot"));
    let expected = ["NODE_UNREACHABLE", "UNDER_REPLICATED", "LOG_WARNINGS"];
    assert_eq!(codes(&evidence), expected);
    assert_commands_parse(&evidence);
}

#[test]
fn a_lost_quorum_is_one_finding_and_another_cluster_is_not_an_unreachable_node() {
    let mut evidence = degraded();
    evidence.view.nodes[1].status = None;
    evidence.view.nodes[0].status.as_mut().unwrap().ready = false;
    let meta = &mut evidence.raft.groups[0];
    meta.name = "meta".to_owned();
    meta.problems = vec!["LEADERLESS".to_owned(), "MAJORITY_LOST".to_owned()];
    let message = "no quorum: nodes 2 and 3 are unreachable";
    evidence.view.health.get_or_insert_default().reasons =
        vec![reason("NODE_UNREACHABLE", message, "2")];
    evidence.view.health.get_or_insert_default().quorum_lost = true;
    assert_eq!(codes(&evidence), ["NODE_UNREACHABLE"]);
    let found = examine(&evidence).remove(0);
    assert_eq!(found.message, message);
    assert_eq!(consequences(&found), ["MAJORITY_LOST", "NODE_NOT_READY"]);
    assert!(found.advice.contains("chronik-server recover plan"));
    assert_commands_parse(&evidence);

    let reasons = &mut evidence.view.health.get_or_insert_default().reasons;
    reasons.push(reason(
        "OTHER_CLUSTER",
        "node 2 has the data of another cluster",
        "2",
    ));
    assert_eq!(codes(&evidence), ["OTHER_CLUSTER", "NODE_UNREACHABLE"]);
    assert_eq!(examine(&evidence)[1].message, "node 3 is unreachable");

    evidence.view.health.get_or_insert_default().reasons[1] = reason("ONLY_COPY", "", "1");
    assert_eq!(codes(&evidence), ["ONLY_COPY"]);
}

#[test]
fn what_a_finished_restart_explains_is_only_a_note() {
    let mut evidence = healthy();
    evidence.nodes = degraded().nodes;
    let change = |why: &str| LeaderChanged {
        at_ms: 1_000,
        leader: Some(1),
        cause: why.to_owned(),
        ..LeaderChanged::default()
    };
    let restart = ["suspected", "stopping", "preferred", "leaderless"].repeat(3);
    evidence.history.changes = restart.into_iter().map(change).collect();
    evidence.view.nodes[1].status.as_mut().unwrap().now_ms = 2_000;
    assert_eq!(codes(&evidence), ["PAST_EVENTS"]);
    assert_eq!(report(&evidence).verdict, Verdict::Yes);

    evidence.history.changes = vec![change("suspected"); MANY_ELECTIONS];
    assert_eq!(codes(&evidence), ["ELECTION_STORM", "PAST_EVENTS"]);

    let mut deleted = evidence.clone();
    for change in &mut deleted.history.changes {
        change.group = change.group_id.to_string();
    }
    assert!(!codes(&deleted).contains(&"ELECTION_STORM".to_owned()));
    evidence.view.nodes[1].status.as_mut().unwrap().now_ms += ELECTIONS_WITHIN_MS;
    assert_eq!(codes(&evidence), ["PAST_EVENTS"]);
}

#[test]
fn repeated_stalls_and_a_refused_internal_topic_are_not_past_events() {
    for (code, count, expected) in [
        (LogCode::EventLoopStalled, 1, "PAST_EVENTS"),
        (LogCode::EventLoopStalled, MANY_EVENTS, "LOG_WARNINGS"),
        (LogCode::InternalTopicDelayed, 9, "PAST_EVENTS"),
        (LogCode::InternalTopicRefused, 9, "LOG_WARNINGS"),
    ] {
        let mut own = logged("the wording does not matter");
        own.digest.summaries[0].count = count;
        own.digest.summaries[0].code = code.name().to_owned();
        let mut evidence = healthy();
        evidence.nodes.insert(1, own);
        assert_eq!(codes(&evidence), [expected], "{code:?}");
    }
}

/// Covers the findings that the other tests do not produce, with names that a shell or the parser could misread.
#[test]
fn every_suggested_command_parses_as_printed() {
    let mut evidence = healthy();
    evidence.view.cluster_id.clear();
    evidence.view.nodes.push(NodeRow {
        node_id: 3,
        ..evidence.view.nodes[0].clone()
    });

    for (row, used_percent) in evidence.view.nodes.iter_mut().zip([85, 95]) {
        row.drained = true;
        let status = row.status.as_mut().unwrap();
        status.ready = false;
        status.disk.get_or_insert_with(Disk::default).used_percent = used_percent;
        status.peers = vec![PeerLiveness {
            node_id: 3,
            ..PeerLiveness::default()
        }];
    }

    for problem in [
        "DAMAGED",
        "LAGGING",
        "LEADERLESS",
        "MAJORITY_LOST",
        "TWO_LEADERS",
    ] {
        evidence.raft.groups.push(RaftGroup {
            name: "-orders/0".to_owned(),
            problems: vec![problem.to_owned()],
            ..led(0, 0)
        });
    }

    evidence.operations.operations = vec![operation(""), operation("throttled")];
    for name in ["it's $(exit) a; group", "--help"] {
        evidence.lags.groups.push(Default::default());
        let group = evidence.lags.groups.last_mut().unwrap();
        (group.group, group.lag, group.below_start) = (name.to_owned(), 1, 1);
    }

    let mut own = logged("cannot create a snapshot");
    own.system.memory_total_bytes = 1 << 30;
    own.metrics = "chronik_wal_disk_full 1\n".to_owned();
    evidence.nodes.insert(3, own);

    let found = BTreeSet::from_iter(codes(&evidence));
    let expected = "DAMAGED DISK_FULL DISK_USAGE_HIGH DRAINED LAGGING LEADERLESS LOG_WARNINGS MAJORITY_LOST \
                    MEMORY_LOW NODE_NOT_READY NO_CLUSTER PEER_UNREACHABLE \
                    REASSIGNING REASSIGNMENT_STALLED TWO_LEADERS TWO_REPLICAS";
    assert_eq!(found, expected.split(' ').map(str::to_owned).collect());
    assert_commands_parse(&evidence);
}

#[test]
fn a_process_near_the_limit_of_its_cgroup_is_low_on_memory() {
    let mut evidence = Evidence::default();
    evidence.view.nodes.push(NodeRow {
        status: Some(NodeStatus {
            resident_bytes: 950,
            ..Default::default()
        }),
        ..Default::default()
    });

    for (limit, findings) in [(None, 0), (Some(2000), 0), (Some(1000), 1)] {
        evidence
            .nodes
            .entry(0)
            .or_default()
            .system
            .memory_limit_bytes = limit;
        assert_eq!(check_memory_limits(&evidence).len(), findings, "{limit:?}");
    }
}
