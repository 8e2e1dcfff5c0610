//! Reports missing nodes as one finding, and decides which symptoms are its consequences.

use std::collections::BTreeSet;

use chronik_admin::FindingCode;
use chronik_admin::WaitCode;
use chronik_admin::v1::{ClusterView, RaftGroup, ReassignmentProgress};

use super::node::{HALF_FAILED, unreachable_cause};
use crate::cluster::admin::direct::Statuses;
use crate::cluster::lost_quorum::{NO_QUORUM, find_reason, reported_loss};
use crate::diagnosis::raft::leader;
use crate::diagnosis::{Consequence, Finding, MAX_LAG_MS, Subject};
use crate::output::nodes_are;

/// The nodes that take no part in the cluster, and the symptoms attributed to them so far.
pub(super) struct Outage {
    unreachable: BTreeSet<u64>,
    has_lost_quorum: bool,
    /// A majority has lost its data, which explains every unavailable node and Raft group.
    has_only_copy: bool,
    /// The last cause receives the consequences.
    causes: Vec<Finding>,
    symptoms: Vec<Finding>,
}

impl Outage {
    pub(super) fn of(view: &ClusterView, direct: &Statuses) -> Outage {
        let rows = view.nodes.iter().filter(|row| row.status.is_none());
        let unreachable = rows.map(|row| row.node_id).collect();
        let has_lost_quorum = reported_loss(view).is_some();
        let reported = |code| find_reason(view, code).map(Finding::from);
        let only_copy = reported(FindingCode::OnlyCopy);
        let has_only_copy = only_copy.is_some();
        let foreign = only_copy.or_else(|| reported(FindingCode::OtherCluster));
        let down = describe_down_nodes(view, direct, has_lost_quorum && foreign.is_none());
        let (causes, symptoms) = if has_only_copy {
            (Vec::from_iter(foreign), Vec::from_iter(down))
        } else {
            let causes = foreign.into_iter().chain(describe_half_failed_nodes(view));
            (causes.chain(down).collect(), Vec::new())
        };

        Outage {
            unreachable,
            has_lost_quorum,
            has_only_copy,
            causes,
            symptoms,
        }
    }

    pub(super) fn is_ongoing(&self) -> bool {
        !self.causes.is_empty()
    }

    /// Whether no node can be ready.
    pub(super) fn stops_the_cluster(&self) -> bool {
        self.is_ongoing() && (self.has_lost_quorum || self.has_only_copy)
    }

    /// Whether the missing nodes account for this problem of a Raft group, and no reachable replica does.
    pub(super) fn explains_problem(&self, problem: &str, group: &RaftGroup) -> bool {
        let is_missing = |node: u64| self.unreachable.contains(&node);
        let is_affected = group.views.iter().any(|view| is_missing(view.node_id));
        let progress = leader(group).into_iter().flat_map(|view| &view.progress);
        let mut others = progress.filter(|peer| !is_missing(peer.node_id));
        let is_explained = match FindingCode::from_name(problem) {
            FindingCode::Leaderless | FindingCode::MajorityLost => true,
            FindingCode::UnderReplicated | FindingCode::UnderMinIsr => {
                others.all(|peer| peer.in_sync)
            }
            FindingCode::Lagging => others.all(|peer| peer.lag_ms <= MAX_LAG_MS),
            _ => return false,
        };
        self.has_only_copy || (is_affected && is_explained)
    }

    /// Whether a reassignment waits for a missing node, or for the quorum.
    pub(super) fn explains_wait(&self, reassignment: &ReassignmentProgress) -> bool {
        let waits_for_missing_node = reassignment.waiting_code == WaitCode::NodeUnreachable.name()
            && reassignment
                .waiting_node
                .is_some_and(|node| self.unreachable.contains(&node));
        self.stops_the_cluster() || waits_for_missing_node
    }

    /// Records a symptom that this outage explains.
    pub(super) fn attribute(&mut self, symptom: Finding) {
        self.symptoms.push(symptom);
    }

    pub(super) fn into_problems(self) -> Vec<Finding> {
        let mut problems = self.causes;
        let Some(cause) = problems.last_mut() else {
            return problems;
        };

        for symptom in self.symptoms {
            // Starting the nodes may not be enough, so the remedy includes the recovery.
            if symptom.kind() == FindingCode::MajorityLost
                && cause.kind() == FindingCode::NodeUnreachable
            {
                cause.advice = symptom.advice;
                if !symptom.next.is_empty() {
                    cause.next = symptom.next;
                }
            }
            cause.consequences.push(Consequence {
                code: symptom.code,
                message: symptom.message,
            });
        }

        problems
    }
}

/// Returns a cause for each node that does not respond for a reason that its peers know.
fn describe_half_failed_nodes(view: &ClusterView) -> Vec<Finding> {
    let rows = view.nodes.iter().filter(|row| row.status.is_none());
    rows.map(|row| unreachable_cause(row, view))
        .filter(|cause| HALF_FAILED.contains(&cause.kind()))
        .collect()
}

/// Adds to the cause of an unreachable node that it is running, if it has responded to this machine.
fn add_direct_response(
    cause: Finding,
    node: u64,
    view: &ClusterView,
    direct: &Statuses,
) -> Finding {
    let mut responses = direct.iter();
    let Some((address, status)) = responses.find(|(_, status)| {
        status.node_id == node
            && status.cluster_id == view.cluster_id
            && status.history_id == view.history_id
    }) else {
        return cause;
    };

    let reasons = status
        .reasons
        .iter()
        .map(|reason| format!("it is not ready: {reason}"));
    cause
        .with([format!(
            "it is running and responds to this machine at {address}, so the network has cut it off"
        )])
        .with(reasons)
        .advise(format!(
            "check the network and the firewall between node {node} and the other nodes"
        ))
}

/// Returns one cause for all other nodes that do not respond, leaving out those that belong to another cluster.
fn describe_down_nodes(
    view: &ClusterView,
    direct: &Statuses,
    is_quorum_lost: bool,
) -> Option<Finding> {
    let rows = view.nodes.iter().filter(|row| row.status.is_none());
    let mut down: Vec<(u64, Finding)> = rows
        .map(|row| (row.node_id, unreachable_cause(row, view)))
        .filter(|(_, cause)| cause.kind() == FindingCode::NodeUnreachable)
        .map(|(node, cause)| (node, add_direct_response(cause, node, view, direct)))
        .collect();
    let first = down.first()?.0;
    let next = format!("chronikctl explain node {first}");
    let prefix = if is_quorum_lost { NO_QUORUM } else { "" };
    let subject = nodes_are(down.iter().map(|(node, _)| node));
    let message = format!("{prefix}{subject} unreachable");
    let mut cause = match down.len() {
        1 => down.remove(0).1,
        _ => {
            let evidence = down.iter();
            let evidence =
                evidence.map(|(node, own)| format!("node {node}: {}", own.evidence.join("; ")));
            Finding::new(FindingCode::NodeUnreachable, "")
                .with(evidence)
                .advise("check the processes and the logs of these nodes")
        }
    };
    cause.message = message;
    Some(cause.about(Subject::Node(first)).next(next))
}
