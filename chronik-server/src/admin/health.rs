//! Diagnoses a cluster from its nodes' reports alone. Nothing here sends requests or waits.

mod advertised;
mod bucket;
mod deletions;
mod discarded;
mod erasure;
mod half_failed;
mod lost_majority;
mod min_insync;
mod only_copy;
mod pools;
mod replication;
mod restores;
mod tiering;
mod upgrade;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::FindingCode;
use chronik_admin::v1::{
    DamagedRange, Health, HealthRequest, Lag, LeaderChanged, NodeReport, NodeRow, Progress,
    RaftGroup, RaftNode, RaftStatus, RaftView, Reason,
};
use chronik_core::ids::{GroupUid, NodeId};

use super::history;
use super::names::{Assignment, node_list, plural};
pub(super) use advertised::check_advertised;
pub(super) use bucket::{check_bucket, deletion_hold};
pub(super) use deletions::{check_deletions, pause_to_proto};
pub(super) use discarded::find_discarded_replicas;
pub(super) use erasure::check_erasure;
pub(super) use lost_majority::{LeaderlessLogs, find_node_that_reaches, log_end_to_proto};
pub(super) use min_insync::{apply_min_insync_replicas, check_min_insync_replicas};
pub(super) use only_copy::{check_other_clusters, foreign_node_to_proto};
pub(super) use pools::{check_pools, list_full_pools};
pub(super) use replication::check_replication;
pub(super) use restores::check_restores;
pub(super) use tiering::check_tiering;
pub(super) use upgrade::check_feature_level;
pub(super) use zones::check_zones;

/// The report of every member, or an error message where there is none.
pub(super) type Reports<'a> = BTreeMap<NodeId, Result<&'a NodeReport, &'a str>>;

/// A member that has been behind for this long counts as lagging.
const MAX_LAG_MS: u64 = 5_000;
/// Disk usage above this percentage is reported as a health problem.
pub(super) const DISK_FULL_PERCENT: u32 = 90;
/// Number of examples listed in a reason.
const EXAMPLES: usize = 5;

/// The singular and the plural form of a verb.
type Verb = [&'static str; 2];
const IS: Verb = ["is", "are"];
const HAS: Verb = ["has", "have"];

/// Returns every Raft group with the views of all its nodes.
pub(super) fn assess_groups(
    assignments: &BTreeMap<GroupUid, Assignment>,
    reports: &Reports<'_>,
    max_lag_entries: Option<u64>,
) -> Vec<RaftGroup> {
    let mut views: BTreeMap<GroupUid, Vec<RaftView>> = BTreeMap::new();
    let mut elections = Vec::new();
    for report in reports.values().flatten() {
        for replica in &report.replicas {
            let views = views.entry(GroupUid(replica.group_id)).or_default();
            views.extend(replica.view.clone());
            elections.extend(replica.last_election.clone());
        }
    }

    let mut elections = last_elections(elections);
    let group = |(uid, assignment): (&GroupUid, &Assignment)| {
        let mut views = views.remove(uid).unwrap_or_default();
        let reporting: BTreeSet<u64> = views.iter().map(|view| view.node_id).collect();
        let missing = assignment
            .nodes
            .iter()
            .filter(|node| !reporting.contains(&node.0));
        views.extend(missing.map(|node| missing_view(*node, reports)));
        views.sort_unstable_by_key(|view| view.node_id);

        let last_election = elections.remove(uid).map(|election| LeaderChanged {
            group: assignment.name.clone(),
            ..election
        });

        let mut target_voters = Vec::new();
        if !assignment.adding.is_empty() || !assignment.removing.is_empty() {
            target_voters.extend(assignment.nodes.iter().map(|node| node.0));
        }
        RaftGroup {
            last_election,
            target_voters,
            ..assess_group(*uid, assignment, views, max_lag_entries)
        }
    };
    let mut groups: Vec<RaftGroup> = assignments.iter().map(group).collect();
    lost_majority::mark_lost_majorities(&mut groups, reports);
    groups
}

/// Returns the latest election of each Raft group, merged from the nodes that observed it.
fn last_elections(all: Vec<LeaderChanged>) -> BTreeMap<GroupUid, LeaderChanged> {
    let mut merged = history::merge(all);
    merged.sort_by_key(|election| election.term);
    let numbered = merged.into_iter();
    numbered
        .map(|election| (GroupUid(election.group_id), election))
        .collect()
}

/// Builds the Raft status for operators: the requested Raft groups, or those with a problem.
pub(super) fn raft_status(
    groups: Vec<RaftGroup>,
    reports: &Reports<'_>,
    is_shown: impl Fn(&RaftGroup) -> bool,
) -> RaftStatus {
    let total = groups.len();
    let healthy = groups.iter().filter(|group| group.problems.is_empty());
    RaftStatus {
        total_groups: total as u64,
        healthy_groups: healthy.count() as u64,
        nodes: reports.iter().map(raft_node).collect(),
        groups: groups.into_iter().filter(is_shown).collect(),
        ..RaftStatus::default()
    }
}

/// Computes the cluster's health.
pub(super) fn assess_cluster(
    request: &HealthRequest,
    cluster_id: &str,
    nodes: &[NodeRow],
    groups: &[RaftGroup],
) -> Health {
    let reachable = nodes.iter().filter(|node| node.reachable).count() as u32;
    let mut reasons = Vec::new();
    if cluster_id.is_empty() {
        reasons.push(Reason {
            code: FindingCode::NoCluster.name().to_owned(),
            count: 1,
            message: "the queried node has not joined a cluster yet".to_owned(),
            hint: "chronikctl status".to_owned(),
            items: Vec::new(),
        });
    }

    if let Some(expected) = request
        .expect_nodes
        .filter(|expected| reachable < *expected)
    {
        reasons.push(Reason {
            code: FindingCode::NodesMissing.name().to_owned(),
            count: u64::from(expected - reachable),
            message: format!("only {reachable} of {expected} expected nodes are reachable"),
            hint: "chronikctl node list".to_owned(),
            items: Vec::new(),
        });
    }

    reasons.extend(half_failed::find_half_failed(nodes));
    reasons.extend(node_reasons(nodes, groups));
    reasons.extend(group_reasons(groups));
    Health {
        healthy: reasons.is_empty(),
        nodes_expected: request.expect_nodes.unwrap_or(nodes.len() as u32),
        nodes_reachable: reachable,
        groups: groups.len() as u64,
        reasons,
        warnings: Vec::new(),
        bucket_snapshot_age_ms: None,
        quorum_lost: is_quorum_lost(nodes, groups),
        cluster_id: cluster_id.to_owned(),
    }
}

/// Returns the replica that has been behind the longest, as reported by the leaders.
pub(super) fn worst_lag(groups: &[RaftGroup]) -> Option<Lag> {
    let lags = groups.iter().flat_map(|group| {
        let leaders = group
            .views
            .iter()
            .filter(|view| view.role == "leader" && Some(view.node_id) == group.leader);
        let peers = leaders.flat_map(|leader| &leader.progress);
        peers.map(move |peer| Lag {
            group: group.name.clone(),
            node_id: peer.node_id,
            entries: peer.lag_entries,
            ms: peer.lag_ms,
        })
    });
    let lags = lags.filter(|lag| lag.entries > 0);
    lags.max_by_key(|lag| (lag.ms, lag.entries))
}

fn assess_group(
    uid: GroupUid,
    assignment: &Assignment,
    views: Vec<RaftView>,
    max_lag_entries: Option<u64>,
) -> RaftGroup {
    let term = views.iter().filter_map(|view| view.term).max();
    let leaders: Vec<&RaftView> = views.iter().filter(|view| view.role == "leader").collect();
    // A leader of an older term just has not learned yet that it was deposed.
    let leader = leaders.iter().max_by_key(|view| view.term).copied();
    let mut problems = Vec::new();
    let has_two_leaders = leaders.iter().any(|first| {
        leaders
            .iter()
            .any(|second| first.term == second.term && first.node_id != second.node_id)
    });
    if has_two_leaders {
        problems.push(FindingCode::TwoLeaders);
    }
    if views.iter().any(|view| view.damage.is_some()) {
        problems.push(FindingCode::Damaged);
    }
    if find_lost_range(&views).is_some() {
        problems.push(FindingCode::DataLost);
    }

    match leader {
        None => problems.push(FindingCode::Leaderless),
        Some(leader) => {
            let is_in_sync = |node: &NodeId| {
                let progress = leader.progress.iter().find(|peer| peer.node_id == node.0);
                let is_reachable = views
                    .iter()
                    .any(|view| view.node_id == node.0 && view.reachable);
                let is_voter = leader.voters.contains(&node.0);
                is_reachable && is_voter && progress.is_some_and(|progress| progress.in_sync)
            };

            // A replica that is still catching up for a reassignment is not a problem; a departing one counts as long
            // as it is a voter.
            let is_voter = |node: u64| leader.voters.contains(&node);
            let is_catching_up =
                |node: u64| assignment.adding.contains(&NodeId(node)) && !is_voter(node);
            let staying = assignment
                .nodes
                .iter()
                .filter(|node| !is_catching_up(node.0));
            let leaving = assignment.removing.iter().filter(|node| is_voter(node.0));
            if !staying.chain(leaving).all(is_in_sync) {
                problems.push(FindingCode::UnderReplicated);
            }

            let lags = |peer: &&Progress| match max_lag_entries {
                Some(max) => peer.lag_entries > max,
                None => peer.lag_ms > MAX_LAG_MS,
            };

            // An observer that lags is a warning.
            let is_observer =
                |peer: &&Progress| assignment.observers.contains(&NodeId(peer.node_id));
            let mut members = leader.progress.iter().filter(|peer| !is_observer(peer));
            if members.any(|peer| !is_catching_up(peer.node_id) && lags(&peer)) {
                problems.push(FindingCode::Lagging);
            }

            if views
                .iter()
                .any(|view| is_voter(view.node_id) && view.backfill_bytes > 0)
            {
                problems.push(FindingCode::ReplicasIncomplete);
            }
        }
    }

    RaftGroup {
        group_id: uid.0,
        name: assignment.name.clone(),
        problems: problems
            .into_iter()
            .map(|code| code.name().to_owned())
            .collect(),
        leader: leader.map(|leader| leader.node_id),
        term,
        views,
        last_election: None,
        min_insync_replicas: None,
        target_voters: Vec::new(),
    }
}

fn find_lost_range(views: &[RaftView]) -> Option<&DamagedRange> {
    let mut ranges = views.iter().flat_map(|view| &view.damaged_ranges);
    ranges.find(|range| range.state == "lost")
}

/// The row of a node that has no view of a Raft group: the node is unreachable, or does not host the group.
fn missing_view(node: NodeId, reports: &Reports<'_>) -> RaftView {
    let reachable = reports.get(&node).is_some_and(Result::is_ok);
    RaftView {
        node_id: node.0,
        reachable,
        role: if reachable { "absent" } else { "unknown" }.to_owned(),
        ..RaftView::default()
    }
}

fn raft_node((node, reports): (&NodeId, &Result<&NodeReport, &str>)) -> RaftNode {
    let status = reports.ok().and_then(|report| report.status.as_ref());
    RaftNode {
        node_id: node.0,
        reachable: reports.is_ok(),
        error: reports.err().map(str::to_owned),
        leaders: status.map(|status| status.leaders),
        followers: status.map(|status| status.followers),
        leaderless: status.map(|status| status.leaderless),
    }
}

/// Whether unreachable nodes have left the metadata log without a quorum.
fn is_quorum_lost(nodes: &[NodeRow], groups: &[RaftGroup]) -> bool {
    nodes.iter().any(|node| !node.reachable)
        && groups
            .iter()
            .any(|group| is_metadata(group) && has_lost_quorum(group))
}

fn node_reasons(nodes: &[NodeRow], groups: &[RaftGroup]) -> Vec<Reason> {
    let reason = |code: FindingCode, affected: Vec<&NodeRow>, text: &str, hint: String| Reason {
        code: code.name().to_owned(),
        count: affected.len() as u64,
        message: text.to_owned(),
        hint,
        items: affected
            .iter()
            .take(EXAMPLES)
            .map(|node| node.node_id.to_string())
            .collect(),
    };

    let mut reasons = Vec::new();
    let unreachable: Vec<&NodeRow> = nodes.iter().filter(|node| !node.reachable).collect();
    if let Some(first) = unreachable.first() {
        let unplanned = unreachable
            .iter()
            .find(|node| node.maintenance_ms.is_none());
        let hint = match unplanned {
            Some(node) => format!("check the process and the log of node {}", node.node_id),
            None => format!(
                "node {} is in maintenance; start it when the work is done",
                first.node_id
            ),
        };
        let mut text = format!("{} unreachable", nodes_subject(&unreachable, IS));
        if is_quorum_lost(nodes, groups) {
            text.insert_str(0, "no quorum: ");
        }
        reasons.push(reason(
            FindingCode::NodeUnreachable,
            unreachable,
            &text,
            hint,
        ));
    }

    let unready: Vec<&NodeRow> = nodes
        .iter()
        .filter(|node| node.status.as_ref().is_some_and(|status| !status.ready))
        .collect();
    if let Some(first) = unready.first() {
        let causes = first.status.iter().flat_map(|status| &status.reasons);
        let causes: Vec<&str> = causes.map(String::as_str).collect();
        let text = format!(
            "{} not ready: {}",
            nodes_subject(&unready, IS),
            causes.join("; ")
        );
        let hint = format!("chronikctl node describe {}", first.node_id);
        reasons.push(reason(FindingCode::NodeNotReady, unready, &text, hint));
    }

    let is_full = |node: &&NodeRow| {
        let disk = node.status.as_ref().and_then(|status| status.disk.as_ref());
        disk.is_some_and(|disk| disk.used_percent > DISK_FULL_PERCENT)
    };
    let full: Vec<&NodeRow> = nodes.iter().filter(is_full).collect();
    if let Some(first) = full.first() {
        let subject = nodes_subject(&full, HAS);
        let text = format!("{subject} a disk that is more than {DISK_FULL_PERCENT} % full");
        let hint = format!("chronikctl node describe {}", first.node_id);
        reasons.push(reason(FindingCode::DiskFull, full, &text, hint));
    }

    reasons
}

fn group_reasons(groups: &[RaftGroup]) -> Vec<Reason> {
    let problems = [
        (
            FindingCode::TwoLeaders,
            HAS,
            "two leaders in the same term, which violates Raft's safety",
        ),
        (
            FindingCode::Leaderless,
            HAS,
            "no reachable leader and cannot accept writes",
        ),
        (
            FindingCode::MajorityLost,
            HAS,
            "too few reachable replicas to elect a leader",
        ),
        (
            FindingCode::Damaged,
            HAS,
            "a replica with damaged data on disk; see `chronikctl doctor`",
        ),
        (
            FindingCode::DataLost,
            HAS,
            "damaged data that no replica can repair",
        ),
        (
            FindingCode::UnderMinIsr,
            HAS,
            "fewer in-sync replicas than min.insync.replicas, so writes with acks=all fail",
        ),
        (FindingCode::UnderReplicated, IS, "under-replicated"),
        (FindingCode::Lagging, HAS, "a lagging replica"),
    ];

    let mut reasons = Vec::new();
    for (code, verb, problem) in problems {
        let affected: Vec<&RaftGroup> = groups
            .iter()
            .filter(|group| group.has_problem(code))
            .collect();
        let Some(first) = affected.first() else {
            continue;
        };

        let examples = affected.iter().take(EXAMPLES);
        let mut message = format!("{} {problem}", groups_subject(&affected, verb));
        if code == FindingCode::DataLost
            && let Some(lost) = find_lost_range(&first.views)
        {
            message = format!("{message}; {}: {}", first.name, lost.summary);
        }

        reasons.push(Reason {
            code: code.name().to_owned(),
            count: affected.len() as u64,
            message,
            hint: match code {
                FindingCode::DataLost => {
                    format!("chronikctl storage skip --dry-run {}", first.name)
                }
                FindingCode::Damaged | FindingCode::MajorityLost => {
                    format!("chronikctl explain partition {}", first.name)
                }
                _ => "chronikctl raft status".to_owned(),
            },
            items: examples.map(|group| group.name.clone()).collect(),
        });
    }

    reasons
}

fn is_metadata(group: &RaftGroup) -> bool {
    group.group_id == GroupUid::META.0
}

/// Whether at most half of a Raft group's voters are reachable.
fn has_lost_quorum(group: &RaftGroup) -> bool {
    let voters = || group.views.iter().filter(|view| view.role != "learner");
    let reachable = voters().filter(|view| view.reachable).count();
    group.leader.is_none() && 2 * reachable <= voters().count()
}

/// "node 3 is" or "nodes 2 and 3 are".
fn nodes_subject(nodes: &[&NodeRow], verb: Verb) -> String {
    let subject = node_list(nodes.iter().map(|node| node.node_id));
    format!("{subject} {}", verb[usize::from(nodes.len() > 1)])
}

/// "1 partition is" or "27 partitions and the metadata log are".
fn groups_subject(groups: &[&RaftGroup], verb: Verb) -> String {
    let partitions = groups.iter().filter(|group| !is_metadata(group)).count();
    let subject = match (partitions, partitions < groups.len()) {
        (0, _) => "the metadata log".to_owned(),
        (_, false) => plural(partitions, "partition"),
        (_, true) => format!("{} and the metadata log", plural(partitions, "partition")),
    };
    format!("{subject} {}", verb[usize::from(groups.len() > 1)])
}

#[cfg(test)]
mod tests;
