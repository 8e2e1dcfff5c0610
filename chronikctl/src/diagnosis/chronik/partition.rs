//! Findings about one Raft group, and about the nodes and reassignments that cause its problems.

use std::collections::BTreeSet;

use chronik_admin::FindingCode;
use chronik_admin::v1::{ClusterView, Operation, RaftGroup};

use super::operation;
use crate::diagnosis::raft::evidence;
use crate::diagnosis::{Finding, META};
use crate::output::{duration_ms, operand};

pub(crate) fn causes(
    group: &RaftGroup,
    view: &ClusterView,
    operations: &[Operation],
) -> Vec<Finding> {
    let next = |problem: &str| match FindingCode::from_name(problem) {
        FindingCode::Leaderless => "chronikctl raft history",
        _ => "chronikctl raft status",
    };
    let problems = group.problems.iter().map(|problem| {
        let cause = Finding::reported(problem, describe_problem(problem, group));
        let cause = cause.with(evidence(problem, group));
        match FindingCode::from_name(problem) {
            FindingCode::Damaged => cause
                .advise("check the node's disk; see docs/runbooks/damaged-log.md")
                .next("chronikctl storage status"),
            FindingCode::ReplicasIncomplete => cause.next("chronikctl storage status"),
            FindingCode::DataLost => remedy_for_lost_data(cause, &group.name),
            FindingCode::MajorityLost => remedy_for_lost_majority(cause, &group.name),
            _ => cause.next(format!("{} {}", next(problem), operand(&group.name))),
        }
    });

    let unreachable = group.views.iter().filter(|view| !view.reachable);
    let unreachable = unreachable.filter_map(|unreachable| {
        let mut rows = view.nodes.iter();
        let row = rows.find(|row| row.node_id == unreachable.node_id)?;
        let node = row.node_id;
        let why = row.error.as_deref().unwrap_or("no response");
        let since = row.unreachable_ms.map(duration_ms);
        let since = since.map(|since| {
            format!(
                "node {} has considered it unreachable for {since}",
                view.queried_node
            )
        });
        let cause = Finding::new(
            FindingCode::NodeUnreachable,
            format!("node {node} is unreachable"),
        );
        let cause = cause.with([why.to_owned()].into_iter().chain(since));
        Some(cause.next(format!("chronikctl explain node {node}")))
    });

    let reassignments = operations.iter().flat_map(|operation| {
        let own = operation
            .reassignments
            .iter()
            .filter(|reassignment| reassignment.group == group.name);
        own.map(|reassignment| operation::reassignment_cause(operation.operation_id, reassignment))
    });

    let metadata = if group.leader.is_none() && group.name != META {
        lost_metadata_majority(view)
    } else {
        None
    };
    problems
        .chain(metadata)
        .chain(unreachable)
        .chain(reassignments)
        .collect()
}

/// Adds the way to recover a Raft group to its cause.
pub(super) fn remedy_for_lost_majority(cause: Finding, group: &str) -> Finding {
    let start = "start the nodes that are down, and restart one whose data directory was emptied or exchanged with the one that it had before; if their data is gone";
    match group {
        META => cause.advise(format!(
            "{start}, use `chronik-server recover plan` (docs/runbooks/lost-majority.md)"
        )),
        _ => cause
            .advise(format!("{start}, see what a recovery would keep:"))
            .next(format!(
                "chronikctl partition recover --dry-run {}",
                operand(group)
            )),
    }
}

/// If the metadata log can elect no leader, its recovery also covers the partitions.
fn lost_metadata_majority(view: &ClusterView) -> Option<Finding> {
    let mut reasons = view.health.iter().flat_map(|health| &health.reasons);
    let lost = reasons.find(|reason| {
        reason.code == FindingCode::MajorityLost.name()
            && reason.items.iter().any(|group| group == META)
    })?;
    let cause = Finding::new(FindingCode::MajorityLost, lost.message.clone());
    Some(remedy_for_lost_majority(cause, META))
}

/// Adds the way to go on without lost records to their cause.
pub(super) fn remedy_for_lost_data(cause: Finding, partition: &str) -> Finding {
    let command = format!("chronikctl storage skip --dry-run {}", operand(partition));
    cause
        .advise("consumers stop at these offsets; unless a backup has the file, give them up:")
        .next(command)
}

fn describe_problem(problem: &str, group: &RaftGroup) -> String {
    let voters: BTreeSet<u64> = group
        .views
        .iter()
        .flat_map(|view| view.voters.iter().copied())
        .collect();
    let responses = group
        .views
        .iter()
        .filter(|view| view.reachable && voters.contains(&view.node_id));
    let reachable_count = responses.count();
    let all = voters.len();
    let is_majority_lost = group.has_problem(FindingCode::MajorityLost);

    match FindingCode::from_name(problem) {
        FindingCode::MajorityLost => {
            "too few replicas are left to elect a leader; a wiped node has no vote".to_owned()
        }
        FindingCode::Leaderless if is_majority_lost && (all == 0 || reachable_count > all / 2) => {
            "no leader".to_owned()
        }
        FindingCode::Leaderless if reachable_count > all / 2 => {
            format!(
                "no leader, although {reachable_count} of {all} voters are reachable: an election should follow"
            )
        }
        FindingCode::Leaderless => format!(
            "no quorum: {} of {all} voters are needed, {reachable_count} reachable",
            all / 2 + 1
        ),
        FindingCode::UnderReplicated => "a replica is out of sync or unreachable".to_owned(),
        FindingCode::UnderMinIsr => "fewer replicas are in sync than min.insync.replicas requires, so writes with acks=all fail".to_owned(),
        FindingCode::Damaged => {
            "a replica has damaged data on disk, which it does not serve".to_owned()
        }
        FindingCode::DataLost => "no replica can supply the damaged data".to_owned(),
        FindingCode::Lagging => {
            "a replica has been behind the leader for several seconds".to_owned()
        }
        FindingCode::ReplicasIncomplete => "a replica still lacks older records".to_owned(),
        FindingCode::TwoLeaders => "two leaders in one term: this is a bug in Chronik".to_owned(),
        _ => format!("{problem} was reported"),
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{NodeRow, RaftView, ReassignmentProgress};

    use super::*;

    #[test]
    fn a_partition_without_a_quorum_names_the_unreachable_voters() {
        let view = |node_id, reachable| RaftView {
            node_id,
            reachable,
            role: "candidate".to_owned(),
            term: Some(5),
            voters: if reachable { vec![1, 2, 3] } else { Vec::new() },
            ..RaftView::default()
        };

        let group = RaftGroup {
            name: "orders/0".to_owned(),
            problems: vec!["LEADERLESS".to_owned()],
            views: vec![view(1, true), view(2, false), view(3, false)],
            ..RaftGroup::default()
        };

        let cluster = ClusterView {
            queried_node: 1,
            nodes: vec![NodeRow {
                node_id: 2,
                error: Some("not connected".to_owned()),
                unreachable_ms: Some(12_300),
                ..NodeRow::default()
            }],
            ..ClusterView::default()
        };

        let operation = Operation {
            operation_id: 9,
            reassignments: vec![ReassignmentProgress {
                group: "orders/0".to_owned(),
                from: vec![1, 2, 3],
                to: vec![1, 2, 4],
                waiting_for: "the partition has no leader".to_owned(),
                ..ReassignmentProgress::default()
            }],
            ..Operation::default()
        };
        let found = causes(&group, &cluster, &[operation]);
        let codes: Vec<&str> = found.iter().map(|cause| cause.code.as_str()).collect();
        assert_eq!(codes, ["LEADERLESS", "NODE_UNREACHABLE", "REASSIGNING"]);

        let message = "no quorum: 2 of 3 voters are needed, 1 reachable";
        assert_eq!(found[0].message, message);
        assert_eq!(found[0].evidence.len(), 3);
        assert_eq!(
            found[1].evidence[1],
            "node 1 has considered it unreachable for 12.3s"
        );
        assert_eq!(found[2].next, "chronikctl wait operation 9");
    }
}
