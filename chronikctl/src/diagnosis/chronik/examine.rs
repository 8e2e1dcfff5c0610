//! Derives findings from the evidence, without any requests or waiting.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{LeaderChanged, LogSummary, RaftGroup, RaftView};
use chronik_admin::{FindingCode, LogCode, Persistence};

use super::node::{HALF_FAILED, Naming, node_causes};
use super::outage::Outage;
use super::partition::{remedy_for_lost_data, remedy_for_lost_majority};
use super::security::check_security;
use super::separate;
use crate::clock;
use crate::cluster::admin::evidence::{Evidence, NodeEvidence};
use crate::diagnosis::measure::max_clock_skew;
use crate::diagnosis::raft::{evidence, leader};
use crate::diagnosis::{
    DISK_FULL_PERCENT, DISK_WARNING_PERCENT, ELECTIONS_WITHIN_MS, Finding, MANY_ELECTIONS,
    MAX_EXAMPLES, Subject,
};
use crate::output::{bytes, duration_ms, operand, plural};

/// Time within which a new term should have reached all replicas.
const TERM_PROPAGATION_MS: u64 = 10_000;
/// A larger clock skew disturbs log comparison and time-based retention.
const MAX_CLOCK_SKEW_MS: u64 = 500;
const FILES_NEAR_LIMIT_PERCENT: u64 = 80;
const MEMORY_LOW_PERCENT: u64 = 5;
const MEMORY_NEAR_LIMIT_PERCENT: u64 = 90;
/// A disk that occasionally takes longer noticeably delays produce acknowledgements.
const WRITES_SLOW_S: f64 = 0.25;
/// With fewer writes, the 99th percentile is a single write that may have been slow by chance.
const WRITES_MIN: f64 = 200.0;
/// A very slow disk completes few writes, but this much time in all of them is not chance.
const WRITES_TOTAL_MIN_S: f64 = 15.0;

/// An event that is harmless if it is rare, such as one pause of a virtual machine, is a finding from this count on.
const MANY_EVENTS: u64 = 5;
const TIMEOUTS: &str = "chronik_io_timeouts_total";

/// Returns all problems and informational findings.
pub(super) fn examine(evidence: &Evidence) -> Vec<Finding> {
    let mut outage = Outage::of(&evidence.view, &evidence.direct);
    let mut causes = check_raft_groups(evidence, &mut outage);
    causes.extend(check_nodes(evidence, &mut outage));
    causes.extend(check_reassignments(evidence, &mut outage));

    let checks: [fn(&Evidence) -> Vec<Finding>; _] = [
        find_separate_clusters,
        find_two_replica_partitions,
        check_memory_limits,
        check_invariants,
        check_elections,
        check_clocks,
        check_configs,
        find_nodes_without_join_address,
        check_versions,
        check_processes,
        check_security,
    ];
    causes.extend(checks.iter().flat_map(|check| check(evidence)));
    if !outage.is_ongoing() {
        causes.extend(summarize_past_events(evidence));
    }

    let mut problems = outage.into_problems();
    problems.extend(causes);
    problems
}

/// Reports the same causes as `explain node`, except those that the outage and the Raft groups report.
fn check_nodes(evidence: &Evidence, outage: &mut Outage) -> Vec<Finding> {
    let view = &evidence.view;
    let mut causes = Vec::new();
    let all = view
        .health
        .iter()
        .flat_map(|health| health.reasons.iter().chain(&health.warnings));
    let from_health = [
        FindingCode::SingleReplica,
        FindingCode::LowReplicationFactor,
        FindingCode::MinIsrTooHigh,
        FindingCode::SnapshotUploadFailed,
        FindingCode::BackupOverdue,
        FindingCode::BackupPartial,
        FindingCode::BackupUnreadable,
        FindingCode::BucketNotShared,
        FindingCode::BucketUnreadable,
        FindingCode::ObjectsKept,
        FindingCode::UploadsFailing,
        FindingCode::DeletionsOnHold,
        FindingCode::DeletionsPaused,
        FindingCode::PoolNearlyFull,
        FindingCode::ObjectsLost,
        FindingCode::ErasureOverdue,
        FindingCode::ReplicasDiscarded,
        FindingCode::ReplicasIncomplete,
        FindingCode::Restoring,
        FindingCode::RetentionPaused,
        FindingCode::ZoneLossNotTolerated,
        FindingCode::VotersInObserverZone,
        FindingCode::ObserversMissing,
        FindingCode::ObserversLagging,
        FindingCode::UnknownZone,
        FindingCode::UpgradeNotFinalized,
    ];

    for reason in all.filter(|reason| from_health.contains(&FindingCode::from_name(&reason.code))) {
        causes.push(Finding::from(reason).with(reason.items.clone()));
    }
    if view.cluster_id.is_empty() {
        let cause = Finding::new(
            FindingCode::NoCluster,
            "the queried node has not joined a cluster",
        );
        causes.push(cause.next("chronikctl status"));
    }

    for row in &view.nodes {
        let reported = [
            FindingCode::Leaderless,
            FindingCode::NodeUnreachable,
            FindingCode::OtherCluster,
        ];
        let mut named = node_causes(row, view, Naming::Named);
        named.retain(|cause| !reported.contains(&cause.kind()));
        if row.status.is_none() {
            // The outage reports why a node does not respond.
            named.retain(|cause| !HALF_FAILED.contains(&cause.kind()));
        }
        add_full_wal(evidence, row.node_id, &mut named);
        causes.extend(
            named
                .into_iter()
                .map(|cause| cause.about(Subject::Node(row.node_id))),
        );

        let disk = row.status.as_ref().and_then(|status| status.disk.as_ref());
        let fills = disk.filter(|disk| {
            (DISK_WARNING_PERCENT + 1..=DISK_FULL_PERCENT).contains(&disk.used_percent)
        });
        causes.extend(fills.map(|disk| {
            let free = bytes(disk.available_bytes);
            let message = format!("node {}: disk is {} % full", row.node_id, disk.used_percent);
            Finding::new(FindingCode::DiskUsageHigh, message)
                .with([format!("{free} free in {}", disk.path)])
        }));
    }

    if outage.stops_the_cluster() {
        let is_symptom = |cause: &mut Finding| {
            [FindingCode::NodeNotReady, FindingCode::NoCluster].contains(&cause.kind())
        };
        causes
            .extract_if(.., is_symptom)
            .for_each(|symptom| outage.attribute(symptom));
    }

    causes
}

/// A WAL without space is evidence of the node's full disk, or a finding if the disk's usage does not show it.
fn add_full_wal(of: &Evidence, node: u64, causes: &mut Vec<Finding>) {
    let own = of.nodes.get(&node);
    if own.is_none_or(|own| own.metric("chronik_wal_disk_full") <= 0.0) {
        return;
    }

    let message = format!("node {node} cannot allocate a WAL segment: its disk is full");
    match causes
        .iter_mut()
        .find(|cause| cause.kind() == FindingCode::DiskFull)
    {
        Some(full) => full.evidence.push(message),
        None => causes.push(
            Finding::new(FindingCode::DiskFull, message)
                .next(format!("chronikctl node describe {node}")),
        ),
    }
}

/// Returns one finding per kind of problem that the outage does not explain, regardless of the number of groups.
fn check_raft_groups(of: &Evidence, outage: &mut Outage) -> Vec<Finding> {
    let mut own: BTreeMap<&str, Vec<&RaftGroup>> = BTreeMap::new();
    let mut explained = own.clone();
    for group in &of.raft.groups {
        for problem in &group.problems {
            let is_explained = outage.explains_problem(problem, group);
            let is_implied = match FindingCode::from_name(problem) {
                FindingCode::Leaderless => group.has_problem(FindingCode::MajorityLost),
                FindingCode::Lagging => {
                    is_explained && group.has_problem(FindingCode::UnderReplicated)
                }
                // The warning of the nodes says the same, with the reason.
                FindingCode::ReplicasIncomplete => true,
                _ => false,
            };
            if !is_implied {
                let by_problem = if is_explained {
                    &mut explained
                } else {
                    &mut own
                };
                by_problem.entry(problem).or_default().push(group);
            }
        }
    }

    let cause = |(problem, groups): (&str, Vec<&RaftGroup>)| {
        let code = FindingCode::from_name(problem);
        let what = match code {
            FindingCode::Leaderless => "without a leader",
            FindingCode::MajorityLost => "with too few reachable replicas to elect a leader",
            FindingCode::UnderReplicated => "under-replicated",
            FindingCode::UnderMinIsr => "below min.insync.replicas, rejecting writes with acks=all",
            FindingCode::Damaged => "with damaged data on a replica's disk",
            FindingCode::DataLost => "with damaged data that no replica can repair",
            FindingCode::Lagging => "with a lagging replica",
            FindingCode::TwoLeaders => "with two leaders in one term, which is a bug in Chronik",
            _ => "with a problem",
        };

        let count = count_raft_groups(groups.iter().map(|group| group.name.as_str()));
        let shown = groups.iter().take(MAX_EXAMPLES).flat_map(|group| {
            let lines = evidence(problem, group).into_iter();
            lines.map(move |line| format!("{}: {line}", group.name))
        });
        let first = &groups[0].name;
        let cause = Finding::reported(problem, format!("{count} {what}"))
            .about(Subject::Partition(first.clone()))
            .with(shown);
        let next = format!("chronikctl explain partition {}", operand(first));
        match code {
            FindingCode::MajorityLost => remedy_for_lost_majority(cause, first),
            FindingCode::DataLost => remedy_for_lost_data(cause, first),
            FindingCode::Damaged => cause.advise("see docs/runbooks/damaged-log.md").next(next),
            _ => cause.next(next),
        }
    };

    for symptom in explained.into_iter().map(cause) {
        outage.attribute(symptom);
    }
    own.into_iter().map(cause).collect()
}

fn find_separate_clusters(of: &Evidence) -> Vec<Finding> {
    let Some(health) = &of.view.health else {
        return Vec::new();
    };
    let Some(reason) = separate::find_separate_clusters(&of.direct, health) else {
        return Vec::new();
    };
    vec![Finding::from(&reason).with(reason.items)]
}

/// Finds processes that are close to the limit of their cgroup, however much memory their machine has left.
fn check_memory_limits(of: &Evidence) -> Vec<Finding> {
    let mut causes = Vec::new();
    for status in of.view.nodes.iter().filter_map(|row| row.status.as_ref()) {
        let node = status.node_id;
        let Some(limit) = of
            .nodes
            .get(&node)
            .and_then(|own| own.system.memory_limit_bytes)
        else {
            continue;
        };
        if percent(status.resident_bytes, limit) < MEMORY_NEAR_LIMIT_PERCENT {
            continue;
        }

        let used = bytes(status.resident_bytes);
        let message = format!(
            "node {node} uses {used} of its memory limit of {}",
            bytes(limit)
        );
        let cause = Finding::new(FindingCode::MemoryLow, message);
        causes.push(cause.advise("raise the limit; see docs/runbooks/out-of-memory.md"));
    }

    causes
}

/// Partitions that stop when either of their two nodes does, although the cluster has a node for a third replica.
fn find_two_replica_partitions(of: &Evidence) -> Vec<Finding> {
    // A group has one view for each of its replicas; only the names of partitions contain a slash.
    let found: Vec<&RaftGroup> = of
        .raft
        .groups
        .iter()
        .filter(|group| group.views.len() == 2 && group.name.contains('/'))
        .collect();

    if of.view.nodes.len() <= 2 {
        return Vec::new();
    }
    let Some(first) = found.first() else {
        return Vec::new();
    };

    let count = plural(found.len() as u64, "partition");
    let message =
        format!("{count} with 2 replicas: under Raft, 2 replicas tolerate no node failure");
    let examples = found.iter().take(MAX_EXAMPLES).map(|group| {
        let one = group.views[0].node_id;
        let other = group.views[1].node_id;
        format!("{}: on nodes {one} and {other}", group.name)
    });
    let is_replica = |node: u64| first.views.iter().any(|view| view.node_id == node);
    let mut rows = of.view.nodes.iter();
    let third = rows.find(|row| row.reachable && !row.drained && !is_replica(row.node_id));
    let next = third.map(|row| {
        format!(
            "chronikctl raft member add {} {}",
            operand(&first.name),
            row.node_id
        )
    });

    vec![
        Finding::new(FindingCode::TwoReplicas, message)
            .with(examples)
            .next(next.unwrap_or_default()),
    ]
}

/// Finds states that are inconsistent, whichever node is right.
fn check_invariants(of: &Evidence) -> Vec<Finding> {
    let later: BTreeMap<u64, &RaftGroup> = of
        .later
        .groups
        .iter()
        .map(|group| (group.group_id, group))
        .collect();

    let mut causes = Vec::new();
    for group in &of.raft.groups {
        let Some(view) = leader(group) else {
            continue;
        };
        causes.extend(find_stale_term(group, view));
        causes.extend(
            later
                .get(&group.group_id)
                .and_then(|now| find_commit_beyond_leader(group, now)),
        );
        causes.extend(find_stale_incarnation(of, group, view));
    }

    causes.truncate(MAX_EXAMPLES);
    causes
}

/// Finds a reachable replica that has not seen a term that began long ago.
fn find_stale_term(group: &RaftGroup, leader: &RaftView) -> Option<Finding> {
    let since_ms = leader.since_ms?;
    let newest_term = leader.term?;
    if since_ms < TERM_PROPAGATION_MS {
        return None;
    }

    let is_behind = |view: &&RaftView| {
        let takes_part = view.reachable && view.role != "absent";
        takes_part && view.term < leader.term && leader.voters.contains(&view.node_id)
    };
    let behind = group.views.iter().find(is_behind)?;
    let term = behind.term?;
    let name = &group.name;
    let node = behind.node_id;
    let message = format!("{name}: node {node} is in a stale term");
    let known = format!("node {node} is in term {term}");
    let newest = format!(
        "node {} has been leader in term {newest_term} for {}",
        leader.node_id,
        duration_ms(since_ms)
    );
    let cause = Finding::new(FindingCode::StaleTerm, message).with([newest, known]);
    Some(cause.next(format!("chronikctl raft status {}", operand(name))))
}

/// Checks that entries committed in the first sample are in the leader's log in the second, if the leader is unchanged.
fn find_commit_beyond_leader(before: &RaftGroup, now: &RaftGroup) -> Option<Finding> {
    let old = leader(before)?;
    let new = leader(now)?;
    if (old.node_id, old.term) != (new.node_id, new.term) {
        return None;
    }

    let term = new.term?;
    let last = new.last?;
    let views = before.views.iter();
    let committed = views.filter_map(|view| Some((view.commit?, view.node_id)));
    let (commit, node) = committed.max().filter(|(commit, _)| *commit > last)?;
    let name = &before.name;
    let message =
        format!("{name}: a follower has committed entries that are not in the leader's log");
    let detail = format!("node {node} has committed up to {commit}");
    let has = format!(
        "node {} is leader in term {term} and its log ends at {last}",
        new.node_id
    );
    let cause = Finding::new(FindingCode::CommitBeyondLeader, message).with([detail, has]);

    Some(cause.next("chronikctl bundle create"))
}

/// Finds a leader that still counts a stale incarnation of a node as a member.
fn find_stale_incarnation(of: &Evidence, group: &RaftGroup, leader: &RaftView) -> Option<Finding> {
    let incarnations = of.view.nodes.iter().filter_map(|row| row.status.as_ref());
    // A node that has not opened its log has no incarnation, and is reported as not ready.
    let incarnations: BTreeMap<u64, u64> = incarnations
        .filter(|status| status.incarnation > 0)
        .map(|status| (status.node_id, status.incarnation))
        .collect();
    let is_stale = |node: u64, incarnation: u64| {
        incarnations
            .get(&node)
            .is_some_and(|now| incarnation != *now)
    };
    let mut peers = leader.progress.iter();
    let stale = peers.find(|peer| is_stale(peer.node_id, peer.incarnation))?;
    let name = &group.name;
    let node = stale.node_id;
    let message = format!("{name} still has a replica from a previous incarnation of node {node}");
    let detail = format!(
        "the replica belongs to incarnation {} of node {node}, which is now at incarnation {}",
        stale.incarnation, incarnations[&node]
    );
    let cause = Finding::new(FindingCode::StaleIncarnation, message).with([detail]);
    Some(cause.next(format!("chronikctl wait caught-up {}", operand(name))))
}

fn check_elections(of: &Evidence) -> Vec<Finding> {
    let changes = &of.history.changes;
    let statuses = || of.view.nodes.iter().filter_map(|row| row.status.as_ref());
    let times = changes.iter().map(|change| change.at_ms);
    let now = times.chain(statuses().map(|status| status.now_ms)).max();
    let since = now.unwrap_or(0).saturating_sub(ELECTIONS_WITHIN_MS);
    let starts = statuses().map(|status| status.now_ms.saturating_sub(status.uptime_ms));
    let last_start = starts.max().unwrap_or(0);

    // A restart explains the elections before it, but repeated failures count: a node may be in a crash loop.
    let is_unexplained = |change: &&LeaderChanged| match change.cause.as_str() {
        "operator" | "stopping" | "reassigned" | "maintenance" => false,
        "suspected" => true,
        _ => change.at_ms >= last_start,
    };
    let mut by_group: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    // The Raft group of a deleted topic is named by its id. Its elections no longer matter.
    let recent = changes
        .iter()
        .filter(|change| change.group != change.group_id.to_string())
        .filter(|change| change.at_ms >= since && change.leader.is_some());

    for change in recent.filter(is_unexplained) {
        by_group
            .entry(&change.group)
            .or_default()
            .push(change.at_ms);
    }

    by_group.retain(|_, times| times.len() >= MANY_ELECTIONS);
    let Some((first, times)) = by_group.iter().max_by_key(|(_, times)| times.len()) else {
        return Vec::new();
    };

    let count = count_raft_groups(by_group.keys().copied());
    let message = format!("{count} changed leader repeatedly within ten minutes");
    let shown = by_group.iter().take(MAX_EXAMPLES).map(|(group, times)| {
        let last = times.iter().max().copied().unwrap_or_default();
        format!(
            "{group}: {} times, the last at {}",
            times.len(),
            clock::rfc3339(last)
        )
    });
    debug_assert!(!times.is_empty());
    let cause = Finding::new(FindingCode::ElectionStorm, message).with(shown);
    vec![cause.next(format!("chronikctl raft history {}", operand(first)))]
}

fn check_clocks(of: &Evidence) -> Vec<Finding> {
    let (skew_ms, message) = max_clock_skew(&of.clocks);
    if skew_ms < MAX_CLOCK_SKEW_MS {
        return Vec::new();
    }
    let cause = Finding::new(FindingCode::ClockSkew, message);
    vec![cause.next("chronikctl status --all")]
}

fn check_configs(of: &Evidence) -> Vec<Finding> {
    let differs = of.configs.settings.iter().filter(|setting| setting.differs);
    let differs: Vec<_> = differs.collect();
    if differs.is_empty() {
        return Vec::new();
    }

    let count = plural(differs.len() as u64, "setting");
    let shown = differs.iter().take(MAX_EXAMPLES).map(|setting| {
        let values = setting.values.iter();
        let values: Vec<String> = values
            .map(|(node, value)| format!("{value:?} on node {node}"))
            .collect();
        format!("{}: {}", setting.name, values.join(", "))
    });

    let cause = Finding::new(
        FindingCode::ConfigsDiffer,
        format!("{count} should be the same on all nodes"),
    );
    vec![cause.with(shown).next("chronikctl config diff")]
}

/// Members that would form a cluster of their own if they were started with an empty data directory.
fn find_nodes_without_join_address(of: &Evidence) -> Vec<Finding> {
    let setting = |name: &str, node: u64| {
        let mut settings = of.configs.settings.iter();
        let setting = settings.find(|setting| setting.name == name)?;
        setting.values.get(&node).map(String::as_str)
    };
    let cause = |node: u64| {
        let peers = setting("cluster.peers", node)?.matches('@').count();
        let has_seeds = !setting("cluster.join", node)?.is_empty()
            || setting("cluster.discovery", node)? == "dns";
        let others = of.view.nodes.iter();
        let others = others.filter(|row| row.node_id != node && !row.peer_address.is_empty());
        let addresses: Vec<&String> = others.map(|row| &row.peer_address).collect();
        if peers < 2 && !has_seeds && !addresses.is_empty() {
            let message = format!(
                "node {node} would form a new, empty cluster if it lost its data directory"
            );
            Some(Finding::new(FindingCode::NoJoinAddress, message)
                .with(["its configuration names no other node".to_owned()])
                .advise(format!("add to the [cluster] section of node {node} and restart it: join = {addresses:?}")))
        } else {
            None
        }
    };
    let nodes = of.view.nodes.iter().map(|row| row.node_id);
    nodes.filter_map(cause).collect()
}

fn check_versions(of: &Evidence) -> Vec<Finding> {
    let statuses = of.view.nodes.iter().filter_map(|row| row.status.as_ref());
    let versions: BTreeMap<u64, &str> = statuses
        .map(|status| (status.node_id, status.version.as_str()))
        .collect();
    let distinct: BTreeSet<&str> = versions.values().copied().collect();
    if distinct.len() < 2 {
        return Vec::new();
    }

    let shown = versions.iter();
    let shown = shown.map(|(node, version)| format!("node {node} runs {version}"));
    let cause = Finding::new(
        FindingCode::VersionsDiffer,
        "the nodes run different versions",
    );
    vec![cause.with(shown).next("chronikctl upgrade status")]
}

fn check_reassignments(of: &Evidence, outage: &mut Outage) -> Vec<Finding> {
    let mut causes = Vec::new();
    for operation in &of.operations.operations {
        let id = operation.operation_id;
        let stuck = operation
            .reassignments
            .iter()
            .filter(|reassignment| !reassignment.waiting_for.is_empty());
        let stuck: Vec<_> = stuck.collect();
        let done = operation.done;
        let all = operation.partitions;
        if stuck.is_empty() {
            let message = format!("operation {id} is in progress: {done}/{all} partitions");
            let cause = Finding::new(FindingCode::Reassigning, message);
            causes.push(cause.next(format!("chronikctl wait operation {id}")));
            continue;
        }

        let shown = stuck.iter().take(MAX_EXAMPLES);
        let shown = shown
            .map(|reassignment| format!("{}: {}", reassignment.group, reassignment.waiting_for));
        let message = format!(
            "{} of operation {id} stalled",
            plural(stuck.len() as u64, "reassignment")
        );
        let cause = Finding::new(FindingCode::ReassignmentStalled, message).with(shown);
        if stuck
            .iter()
            .all(|reassignment| outage.explains_wait(reassignment))
        {
            outage.attribute(cause)
        } else {
            causes.push(cause.next(format!("chronikctl rebalance status {id}")))
        }
    }

    causes
}

/// Checks the processes and their machines, using their own metrics and logs.
fn check_processes(of: &Evidence) -> Vec<Finding> {
    let nodes = of.nodes.iter();
    nodes
        .flat_map(|(node, own)| check_process(*node, own))
        .collect()
}

fn check_process(node: u64, own: &NodeEvidence) -> Vec<Finding> {
    let mut causes = Vec::new();
    let system = &own.system;
    if percent(system.open_files, system.open_files_limit) >= FILES_NEAR_LIMIT_PERCENT {
        let message = format!(
            "node {node} has {} of {} files open",
            system.open_files, system.open_files_limit
        );
        let cause = Finding::new(FindingCode::FilesNearLimit, message);
        causes.push(cause);
    }

    let free = percent(system.memory_available_bytes, system.memory_total_bytes);
    if system.memory_total_bytes > 0 && free < MEMORY_LOW_PERCENT {
        let left = bytes(system.memory_available_bytes);
        let message = format!("the machine of node {node} has {left} of memory left");
        causes.push(
            Finding::new(FindingCode::MemoryLow, message)
                .next(format!("chronikctl node describe {node}")),
        );
    }

    let slow_s = own.metric("chronik_wal_sync_latency_seconds{quantile=\"0.99\"}");
    let writes = own.metric("chronik_wal_sync_latency_seconds_count");
    let total_s = own.metric("chronik_wal_sync_latency_seconds_sum");
    let recent_ms = own.metric("chronik_wal_slow_write_ms");
    if slow_s >= WRITES_SLOW_S && (writes >= WRITES_MIN || total_s >= WRITES_TOTAL_MIN_S) {
        let slow = duration_ms((slow_s * 1e3) as u64);
        let message = format!("node {node} has a p99 fsync latency of {slow} since it started");
        let cause = Finding::new(FindingCode::DiskSlow, message);
        causes.push(cause.next("chronikctl status"));
    } else if recent_ms > 0.0 {
        let slow = duration_ms(recent_ms as u64);
        let message = format!("node {node} has just taken {slow} to write to its disk");
        let cause = Finding::new(FindingCode::DiskSlow, message);
        causes.push(cause.next("chronikctl explain latency"));
    }

    let timeouts = count_disk_timeouts(own);
    if timeouts > 0.0 {
        let message = format!("node {node} had {timeouts} disk timeouts since it started");
        let cause = Finding::new(FindingCode::IoTimeouts, message);
        causes.push(cause);
    }

    for (level, code) in [
        ("ERROR", FindingCode::LogErrors),
        ("WARN", FindingCode::LogWarnings),
    ] {
        let summaries = own.digest.summaries.iter();
        let summaries: Vec<_> = summaries
            .filter(|summary| summary.level == level && !is_transient(summary))
            .collect();
        if summaries.is_empty() {
            continue;
        }
        let lines: u64 = summaries.iter().map(|summary| summary.count).sum();
        let kinds = plural(summaries.len() as u64, "kind");
        let message = format!("node {node} logged {lines} {level} lines of {kinds}");
        let mut advice = vec![format!("check the log of node {node}")];
        for summary in &summaries {
            advice.extend(LogCode::from_name(&summary.code).map(|code| code.advice().to_owned()));
        }

        let shown = summaries.into_iter().take(MAX_EXAMPLES).map(describe_log);
        let cause = Finding::new(code, message).with(shown);
        let cause = cause.advise(advice.join("; "));
        causes.push(cause.next(format!("chronikctl api get node/log-digest node_id={node}")));
    }

    causes
}

/// Returns one note for the traces that failovers and restarts leave in logs and counters.
fn summarize_past_events(of: &Evidence) -> Option<Finding> {
    let mut lines = Vec::new();
    for (node, own) in &of.nodes {
        // The digest lists the most recent message first.
        let latest = own
            .digest
            .summaries
            .iter()
            .find(|summary| is_transient(summary));
        lines.extend(latest.map(|summary| format!("node {node}: {}", describe_log(summary))));
        let timeouts = own.metric(TIMEOUTS) - count_disk_timeouts(own);
        if timeouts > 0.0 {
            lines.push(format!(
                "node {node}: {timeouts} network or commit timeouts since it started"
            ));
        }
    }

    if lines.is_empty() {
        return None;
    }

    let cause = Finding::new(
        FindingCode::PastEvents,
        "the nodes recorded earlier failovers, warnings or timeouts",
    );
    Some(cause.with(lines).next("chronikctl raft history"))
}

/// Unlike the other timeouts, these are not caused by a client or by another node's failure.
fn count_disk_timeouts(own: &NodeEvidence) -> f64 {
    let count = |operation: &str| own.metric(&format!("{TIMEOUTS}{{operation=\"{operation}\"}}"));
    count("wal_sync") + count("log_read")
}

fn is_transient(summary: &LogSummary) -> bool {
    match LogCode::from_name(&summary.code).map(LogCode::persistence) {
        Some(Persistence::Transient) => true,
        Some(Persistence::TransientIfRare) => summary.count < MANY_EVENTS,
        Some(Persistence::Lasting) | None => false,
    }
}

fn describe_log(summary: &LogSummary) -> String {
    let last = clock::rfc3339(summary.last_at_ms);
    let count = summary.count;
    let message = &summary.message;
    let fields = &summary.last_fields;
    let line = format!("{count}x, last {last}: {message} {fields}");
    line.trim_end().to_owned()
}

/// `27 partitions and the metadata log`.
fn count_raft_groups<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let (meta, partitions): (Vec<_>, Vec<_>) = names.partition(|name| *name == "meta");
    let count = plural(partitions.len() as u64, "partition");
    match (partitions.is_empty(), meta.is_empty()) {
        (_, true) => count,
        (true, false) => "the metadata log".to_owned(),
        (false, false) => format!("{count} and the metadata log"),
    }
}

fn percent(part: u64, whole: u64) -> u64 {
    (u128::from(part) * 100)
        .checked_div(whole.into())
        .and_then(|percent| u64::try_from(percent).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
