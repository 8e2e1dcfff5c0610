//! Derives findings from the evidence, without any requests or waiting.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{RaftGroup, RaftView};

use super::evidence::{Evidence, NodeEvidence};
use crate::clock;
use crate::commands::check;
use crate::commands::explain::{self, Cause};
use crate::commands::raft::{evidence, leader};
use crate::output::{bytes, duration_ms, plural};

/// Maximum number of examples per finding.
const MAX_EXAMPLES: usize = 5;
/// Time within which a new term should have reached all replicas.
const TERM_PROPAGATION_MS: u64 = 10_000;
/// This many leader changes in the window are more than operators and restarts cause.
const MANY_ELECTIONS: usize = 5;
const ELECTIONS_WITHIN_MS: u64 = 10 * 60 * 1000;
/// A larger clock skew disturbs log comparison and time-based retention.
const MAX_CLOCK_SKEW_MS: u64 = 500;
/// Disk usage beyond this deserves attention.
const DISK_WARNING_PERCENT: u32 = 80;
const FILES_NEAR_LIMIT_PERCENT: u64 = 80;
const MEMORY_LOW_PERCENT: u64 = 5;
/// A disk that occasionally takes longer noticeably delays produce acknowledgements.
const WRITES_SLOW_S: f64 = 0.25;
/// With fewer writes, the 99th percentile is a single write that may have been slow by chance.
const WRITES_MIN: f64 = 200.0;
/// A very slow disk completes few writes, but this much time in all of them is not chance.
const WRITES_TOTAL_MIN_S: f64 = 15.0;

/// Returns all problems and informational findings.
pub(super) fn examine(evidence: &Evidence) -> Vec<Cause> {
    let checks: [fn(&Evidence) -> Vec<Cause>; _] = [
        check_nodes,
        check_raft_groups,
        find_two_replica_partitions,
        check_invariants,
        check_elections,
        check_clocks,
        check_configs,
        find_nodes_without_join_address,
        check_versions,
        check_reassignments,
        check_consumer_groups,
        check_processes,
    ];
    checks.iter().flat_map(|check| check(evidence)).collect()
}

/// Reports the same causes as `explain node`, except those that the Raft groups report themselves.
fn check_nodes(evidence: &Evidence) -> Vec<Cause> {
    let view = &evidence.view;
    let mut causes = Vec::new();
    let reasons = view.health.iter().flat_map(|health| &health.reasons);
    for reason in reasons.filter(|reason| ["ONLY_COPY", "OTHER_CLUSTER"].contains(&&*reason.code)) {
        causes.push(Cause::new(&reason.code, reason.message.clone()).next(reason.hint.clone()));
    }
    let all = view
        .health
        .iter()
        .flat_map(|health| health.reasons.iter().chain(&health.warnings));
    for reason in
        all.filter(|reason| ["SINGLE_REPLICA", "LOW_REPLICATION_FACTOR"].contains(&&*reason.code))
    {
        let cause = Cause::new(&reason.code, reason.message.clone());
        causes.push(cause.with(reason.items.clone()).next(reason.hint.clone()));
    }
    if view.cluster_id.is_empty() {
        let cause = Cause::new("NO_CLUSTER", "the queried node has not joined a cluster");
        causes.push(cause.next("chronikctl status (docs/runbooks/cold-start.md)"));
    }
    for row in &view.nodes {
        let name = format!("node {}", row.node_id);
        let own = explain::node_causes(row, view);
        let named = own.into_iter().map(|cause| Cause {
            message: match cause.message.strip_prefix("it ") {
                Some(rest) => format!("{name} {rest}"),
                None if cause.message.starts_with(&name) => cause.message,
                None => format!("{name}: {}", cause.message),
            },
            ..cause
        });
        causes.extend(named.filter(|cause| cause.code != "LEADERLESS"));
        let disk = row.status.as_ref().and_then(|status| status.disk.as_ref());
        let fills = disk.filter(|disk| {
            (DISK_WARNING_PERCENT + 1..=explain::DISK_FULL_PERCENT).contains(&disk.used_percent)
        });
        causes.extend(fills.map(|disk| {
            let free = bytes(disk.available_bytes);
            let message = format!("node {}: disk is {} % full", row.node_id, disk.used_percent);
            Cause::new("DISK_USAGE_HIGH", message)
                .with([format!("{free} free in {}", disk.path)])
                .next("reduce the retention of large topics, or add disk space")
        }));
    }
    causes
}

/// Returns one finding per kind of problem, regardless of the number of groups.
fn check_raft_groups(of: &Evidence) -> Vec<Cause> {
    let mut by_problem: BTreeMap<&str, Vec<&RaftGroup>> = BTreeMap::new();
    for group in &of.raft.groups {
        for problem in &group.problems {
            by_problem.entry(problem).or_default().push(group);
        }
    }
    let cause = |(problem, groups): (&str, Vec<&RaftGroup>)| {
        let what = match problem {
            "LEADERLESS" => "without a leader",
            "MAJORITY_LOST" => "with too few reachable replicas to elect a leader",
            "UNDER_REPLICATED" => "under-replicated",
            "DAMAGED" => "with damaged data on a replica's disk",
            "LAGGING" => "with a lagging replica",
            "TWO_LEADERS" => "with two leaders in one term, which is a bug in Chronik",
            _ => "with a problem",
        };
        let count = count_raft_groups(groups.iter().map(|group| group.name.as_str()));
        let shown = groups.iter().take(MAX_EXAMPLES).flat_map(|group| {
            let lines = evidence(problem, group).into_iter();
            lines.map(move |line| format!("{}: {line}", group.name))
        });
        let first = &groups[0].name;
        Cause::new(problem, format!("{count} {what}"))
            .with(shown)
            .next(match problem {
                "MAJORITY_LOST" => explain::remedy_for_lost_majority(first),
                "DAMAGED" => {
                    format!("chronikctl explain partition {first} (docs/runbooks/damaged-log.md)")
                }
                _ => format!("chronikctl explain partition {first}"),
            })
    };
    by_problem.into_iter().map(cause).collect()
}

/// Partitions that stop when either of their two nodes does, although the cluster has a node for a third replica.
fn find_two_replica_partitions(of: &Evidence) -> Vec<Cause> {
    // A group has one view for each of its replicas; only the names of partitions contain a slash.
    let has_two = |group: &&RaftGroup| group.views.len() == 2 && group.name.contains('/');
    let found: Vec<&RaftGroup> = of.raft.groups.iter().filter(has_two).collect();
    let Some(first) = found.first().filter(|_| of.view.nodes.len() > 2) else {
        return Vec::new();
    };
    let count = plural(found.len() as u64, "partition");
    let message =
        format!("{count} with 2 replicas: under Raft, 2 replicas tolerate no node failure");
    let examples = found.iter().take(MAX_EXAMPLES).map(|group| {
        let (one, other) = (group.views[0].node_id, group.views[1].node_id);
        format!("{}: on nodes {one} and {other}", group.name)
    });
    let next = format!("chronikctl raft member add NODE --group {}", first.name);
    vec![
        Cause::new("TWO_REPLICAS", message)
            .with(examples)
            .next(next),
    ]
}

/// Finds states that are inconsistent, whichever node is right.
fn check_invariants(of: &Evidence) -> Vec<Cause> {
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
fn find_stale_term(group: &RaftGroup, leader: &RaftView) -> Option<Cause> {
    let (since_ms, newest_term) = leader.since_ms.zip(leader.term)?;
    if since_ms < TERM_PROPAGATION_MS {
        return None;
    }
    let is_behind = |view: &&RaftView| {
        let takes_part = view.reachable && view.role != "absent";
        takes_part && view.term < leader.term && leader.voters.contains(&view.node_id)
    };
    let behind = group.views.iter().find(is_behind)?;
    let term = behind.term?;
    let (name, node) = (&group.name, behind.node_id);
    let message = format!("{name}: node {node} is in a stale term");
    let known = format!("node {node} is in term {term}");
    let newest = format!(
        "node {} has been leader in term {newest_term} for {}",
        leader.node_id,
        duration_ms(since_ms)
    );
    let cause = Cause::new("STALE_TERM", message).with([newest, known]);
    Some(cause.next(format!("chronikctl raft status --group {name}")))
}

/// Checks that entries committed in the first sample are in the leader's log in the second, if the leader is unchanged.
fn find_commit_beyond_leader(before: &RaftGroup, now: &RaftGroup) -> Option<Cause> {
    let (old, new) = (leader(before)?, leader(now)?);
    if (old.node_id, old.term) != (new.node_id, new.term) {
        return None;
    }
    let (term, last) = new.term.zip(new.last)?;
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
    let cause = Cause::new("COMMIT_BEYOND_LEADER", message).with([detail, has]);
    Some(cause.next("chronikctl bundle create, and attach the bundle to a bug report"))
}

/// Finds a leader that still counts a stale incarnation of a node as a member.
fn find_stale_incarnation(of: &Evidence, group: &RaftGroup, leader: &RaftView) -> Option<Cause> {
    let incarnations = of.view.nodes.iter().filter_map(|row| row.status.as_ref());
    let incarnations: BTreeMap<u64, u64> = incarnations
        .map(|status| (status.node_id, status.incarnation))
        .collect();
    let is_stale = |node: u64, incarnation: u64| {
        incarnations
            .get(&node)
            .is_some_and(|now| incarnation < *now)
    };
    let mut peers = leader.progress.iter();
    let stale = peers.find(|peer| is_stale(peer.node_id, peer.incarnation))?;
    let (name, node) = (&group.name, stale.node_id);
    let message = format!("{name} still has a replica from a previous incarnation of node {node}");
    let detail = format!(
        "the replica belongs to incarnation {} of node {node}, which is now at incarnation {}",
        stale.incarnation, incarnations[&node]
    );
    let cause = Cause::new("STALE_INCARNATION", message).with([detail]);
    Some(cause.next(format!("chronikctl wait caught-up {name}")))
}

fn check_elections(of: &Evidence) -> Vec<Cause> {
    let changes = &of.history.changes;
    let newest = changes.iter().map(|change| change.at_ms).max().unwrap_or(0);
    let since = newest.saturating_sub(ELECTIONS_WITHIN_MS);
    let mut by_group: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let recent = changes.iter().filter(|change| change.at_ms >= since);
    // Changes requested by an operator are not a problem.
    for change in recent.filter(|change| change.leader.is_some() && change.cause != "operator") {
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
    let cause = Cause::new("ELECTION_STORM", message).with(shown);
    vec![cause.next(format!("chronikctl raft history --group {first}"))]
}

fn check_clocks(of: &Evidence) -> Vec<Cause> {
    let (skew_ms, message) = check::max_clock_skew(&of.clocks);
    if skew_ms < MAX_CLOCK_SKEW_MS {
        return Vec::new();
    }
    let cause = Cause::new("CLOCK_SKEW", message);
    vec![cause.next("check NTP on both machines (docs/runbooks/clock-skew.md)")]
}

fn check_configs(of: &Evidence) -> Vec<Cause> {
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
    let cause = Cause::new(
        "CONFIGS_DIFFER",
        format!("{count} should be the same on all nodes"),
    );
    vec![cause.with(shown).next("chronikctl config diff")]
}

/// Members that would form a cluster of their own if they were started with an empty data directory.
fn find_nodes_without_join_address(of: &Evidence) -> Vec<Cause> {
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
        (peers < 2 && !has_seeds && !addresses.is_empty()).then(|| {
            let message = format!("node {node} would form a new, empty cluster if it lost its data directory");
            Cause::new("NO_JOIN_ADDRESS", message)
                .with(["its configuration names no other node".to_owned()])
                .next(format!("add to the [cluster] section of node {node} and restart it: join = {addresses:?}"))
        })
    };
    let nodes = of.view.nodes.iter().map(|row| row.node_id);
    nodes.filter_map(cause).collect()
}

fn check_versions(of: &Evidence) -> Vec<Cause> {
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
    let cause = Cause::new("VERSIONS_DIFFER", "the nodes run different versions");
    vec![
        cause
            .with(shown)
            .next("finish the rolling upgrade: chronikctl version --nodes"),
    ]
}

fn check_reassignments(of: &Evidence) -> Vec<Cause> {
    let mut causes = Vec::new();
    for operation in &of.operations.operations {
        let id = operation.operation_id;
        let stuck = operation
            .reassignments
            .iter()
            .filter(|one| !one.waiting_for.is_empty());
        let stuck: Vec<_> = stuck.collect();
        let (done, all) = (operation.done, operation.partitions);
        if stuck.is_empty() {
            let message = format!("operation {id} is in progress: {done}/{all} partitions");
            let cause = Cause::new("REASSIGNING", message);
            causes.push(cause.next(format!("chronikctl rebalance wait {id}")));
            continue;
        }
        let shown = stuck.iter().take(MAX_EXAMPLES);
        let shown = shown.map(|one| format!("{}: {}", one.group, one.waiting_for));
        let message = format!(
            "{} of operation {id} stalled",
            plural(stuck.len() as u64, "reassignment")
        );
        let cause = Cause::new("REASSIGNMENT_STALLED", message).with(shown);
        causes.push(cause.next(format!("chronikctl explain operation {id}")));
    }
    causes
}

fn check_consumer_groups(of: &Evidence) -> Vec<Cause> {
    let mut causes = Vec::new();
    for group in &of.lags.groups {
        let name = &group.group;
        let next = format!("chronikctl explain group {name}");
        if group.below_start > 0 {
            let partitions = plural(group.below_start, "partition");
            let message = format!(
                "consumer group {name} missed records: they were deleted from {partitions} before it consumed them"
            );
            causes.push(Cause::new("OFFSET_OUT_OF_RANGE", message).next(next.clone()));
        }
        if group.beyond_end > 0 {
            let partitions = plural(group.beyond_end, "partition");
            let message = format!(
                "consumer group {name} may skip records: its committed offsets are beyond the end of {partitions}"
            );
            causes.push(Cause::new("OFFSET_OUT_OF_RANGE", message).next(next.clone()));
        }
        if group.members == 0 && group.lag > 0 {
            let message = format!(
                "consumer group {name} has no active members and lags by {} records",
                group.lag
            );
            causes.push(Cause::new("NO_ACTIVE_MEMBERS", message).next(next));
        }
    }
    causes
}

/// Checks the processes and their machines, using their own metrics and logs.
fn check_processes(of: &Evidence) -> Vec<Cause> {
    let nodes = of.nodes.iter();
    nodes
        .flat_map(|(node, own)| check_process(*node, own))
        .collect()
}

fn check_process(node: u64, own: &NodeEvidence) -> Vec<Cause> {
    let mut causes = Vec::new();
    let system = &own.system;
    if own.metric("chronik_wal_disk_full") > 0.0 {
        let message = format!("node {node} cannot allocate a WAL segment: its disk is full");
        let cause = Cause::new("DISK_FULL", message);
        causes.push(cause.next(format!("chronikctl node describe {node}")));
    }
    if percent(system.open_files, system.open_files_limit) >= FILES_NEAR_LIMIT_PERCENT {
        let message = format!(
            "node {node} has {} of {} files open",
            system.open_files, system.open_files_limit
        );
        let cause = Cause::new("FILES_NEAR_LIMIT", message);
        causes.push(cause.next("raise the limit (LimitNOFILE=), and restart the node"));
    }
    let free = percent(system.memory_available_bytes, system.memory_total_bytes);
    if system.memory_total_bytes > 0 && free < MEMORY_LOW_PERCENT {
        let left = bytes(system.memory_available_bytes);
        let message = format!("the machine of node {node} has {left} of memory left");
        causes.push(
            Cause::new("MEMORY_LOW", message).next(format!("chronikctl node describe {node}")),
        );
    }
    let slow_s = own.metric("chronik_wal_sync_latency_seconds{quantile=\"0.99\"}");
    let writes = own.metric("chronik_wal_sync_latency_seconds_count");
    let total_s = own.metric("chronik_wal_sync_latency_seconds_sum");
    if slow_s >= WRITES_SLOW_S && (writes >= WRITES_MIN || total_s >= WRITES_TOTAL_MIN_S) {
        let slow = duration_ms((slow_s * 1e3) as u64);
        let message = format!("node {node} has a p99 fsync latency of {slow} since it started");
        let cause = Cause::new("DISK_SLOW", message);
        causes.push(cause.next("chronikctl status; check what else uses that disk"));
    }
    let timeouts = own.metric("chronik_io_timeouts_total");
    if timeouts > 0.0 {
        let message = format!("node {node} had {timeouts} disk or network timeouts");
        let cause = Cause::new("IO_TIMEOUTS", message);
        causes.push(cause.next(format!("chronikctl api get node/log-digest node_id={node}")));
    }
    for (level, code) in [("ERROR", "LOG_ERRORS"), ("WARN", "LOG_WARNINGS")] {
        let summaries = own.digest.summaries.iter();
        let summaries: Vec<_> = summaries.filter(|one| one.level == level).collect();
        if summaries.is_empty() {
            continue;
        }
        let lines: u64 = summaries.iter().map(|one| one.count).sum();
        let kinds = plural(summaries.len() as u64, "kind");
        let message = format!("node {node} logged {lines} {level} lines of {kinds}");
        let shown = summaries.iter().take(MAX_EXAMPLES).map(|one| {
            let last = clock::rfc3339(one.last_at_ms);
            format!(
                "{}x, last {last}: {} {}",
                one.count, one.message, one.last_fields
            )
        });
        let shown = shown.map(|line| line.trim_end().to_owned());
        let cause = Cause::new(code, message).with(shown);
        causes.push(cause.next(format!("check the log of node {node}")));
    }
    causes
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
mod tests {
    use chronik_admin::v1::{
        Clocks, LeaderChanged, LogDigest, LogSummary, NodeClock, NodeRow, NodeStatus, Progress,
        Reason, SettingDiff, System,
    };

    use super::*;

    fn codes(evidence: &Evidence) -> Vec<String> {
        let causes = examine(evidence).into_iter();
        causes.map(|cause| cause.code).collect()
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

        let mut stale_group = led(0, 0);
        stale_group.views[1].term = Some(6);
        stale_group.views[0].progress = vec![Progress {
            node_id: 2,
            incarnation: 1,
            ..Progress::default()
        }];
        evidence.raft.groups = vec![stale_group];
        evidence.view.health.get_or_insert_default().reasons = vec![Reason {
            code: "OTHER_CLUSTER".to_owned(),
            ..Reason::default()
        }];
        assert_eq!(
            codes(&evidence),
            ["OTHER_CLUSTER", "STALE_TERM", "STALE_INCARNATION"]
        );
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
            metrics: "chronik_io_timeouts_total{operation=\"sync\"} 2\n\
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
        ];
        assert_eq!(codes(&evidence), expected);
        let causes = examine(&evidence);
        assert!(causes[5].message.contains("latency of 1.2s"), "{causes:?}");
        assert!(
            causes[6].message.contains("had 3 disk or network timeouts"),
            "{causes:?}"
        );
        assert!(causes.iter().all(|cause| !cause.next.is_empty()));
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
}
