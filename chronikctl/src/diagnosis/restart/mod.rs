//! Checks whether a node can be stopped, or replicas can be reassigned, without a loss of availability.
//!
//! The decision is that of `chronik_analysis::availability`. This module reads its input from either source of the
//! model, and puts its answer into words.

mod general;
mod raft;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::CheckCode;
use chronik_admin::v1::Reassignment;
use chronik_analysis::availability::{Absences, Removal, ReplicaSet, Risk, find_risk};
use schemars::JsonSchema;
use serde::Serialize;

use super::MAX_EXAMPLES;
use crate::cluster::{Cluster, NodeId, Part};
use crate::output::{operand, plural};

/// Whether a node can be stopped safely, and the reasons if not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct RestartCheck {
    pub(crate) node_id: u64,
    /// Null if no check has failed, but one could not be made.
    pub(crate) safe: Option<bool>,
    /// Number of Raft groups or partitions that the node leads; their leadership is transferred first.
    pub(crate) leader_count: u64,
    pub(crate) reasons: Vec<Reason>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Reason {
    /// WOULD_LOSE_QUORUM, UNDER_MIN_ISR, LAST_REPLICA, LEADERLESS, RELOAD_FAILED or UNKNOWN.
    #[schemars(with = "String")]
    pub(crate) check: CheckCode,
    pub(crate) count: u64,
    /// Description of the first case.
    pub(crate) message: String,
    /// The first few affected Raft groups or partitions.
    pub(crate) groups: Vec<String>,
    /// Suggested next command.
    pub(crate) next: String,
}

/// The failed checks, each with all partitions for which it has failed.
#[derive(Default)]
struct Risks(BTreeMap<CheckCode, Reason>);

/// The parts of the model that [`check`] needs.
pub(crate) fn parts(has_admin: bool) -> &'static [Part] {
    if has_admin {
        &[Part::Nodes, Part::Raft]
    } else {
        &[
            Part::Topics,
            Part::HiddenTopics,
            Part::Nodes,
            Part::Quorum,
            Part::Configs,
            Part::Reassignments,
        ]
    }
}

/// The parts of the model that [`check_reassignments`] needs.
pub(crate) fn reassignment_parts(has_admin: bool) -> &'static [Part] {
    if has_admin {
        &[Part::Nodes, Part::Raft]
    } else {
        &[
            Part::Topics,
            Part::Nodes,
            Part::Configs,
            Part::Reassignments,
        ]
    }
}

/// Checks whether a node can be stopped now.
pub(crate) fn check(cluster: &Cluster, node: NodeId) -> RestartCheck {
    let reasons = find_reasons_not_to_stop(cluster, node, |_| true);
    let safe = match reasons.as_slice() {
        [] => Some(true),
        [only] if only.check == CheckCode::Unknown => None,
        _ => Some(false),
    };

    RestartCheck {
        node_id: node,
        safe,
        leader_count: count_leaderships(cluster, node),
        reasons,
    }
}

/// Returns the reasons of [`check`] that concern the selected partitions.
pub(crate) fn find_reasons_not_to_stop(
    cluster: &Cluster,
    node: NodeId,
    is_selected: impl Fn(&ReplicaSet) -> bool,
) -> Vec<Reason> {
    let mut risks = Risks::default();
    if cluster.admin.is_none() {
        general::add_gaps(cluster, &mut risks);
    } else if !has_raft_state(cluster) {
        let message = "the state of the Raft groups is unknown";
        risks.add(CheckCode::Unknown, None, message.to_owned());
    }

    let absences = read_absences(cluster);
    for (name, set) in read_replica_sets(cluster) {
        if is_selected(&set) {
            risks.check(&name, &set, &absences, Removal::Node(node));
        }
    }

    if cluster.admin.is_some()
        && let Some(reason) = risks.0.get_mut(&CheckCode::LastReplica)
    {
        reason.next = format!("chronikctl node drain {node} --dry-run");
    }
    risks.0.into_values().collect()
}

/// Returns the reasons why partitions, or the metadata log, should not get these replicas now.
pub(crate) fn check_reassignments(cluster: &Cluster, moves: &[Reassignment]) -> Vec<Reason> {
    let absences = read_absences(cluster);
    let sets = BTreeMap::from_iter(read_replica_sets(cluster));

    let mut risks = Risks::default();
    for Reassignment { group, to, .. } in moves {
        match sets.get(group) {
            Some(set) => risks.check(group, set, &absences, Removal::Reassignment(to)),
            None => risks.add(
                CheckCode::Unknown,
                Some(group),
                format!("the state of the replicas of {group} is unknown"),
            ),
        }
    }
    risks.0.into_values().collect()
}

/// Returns a partition whose voter on this node is not known to have caught up with its leader.
pub(crate) fn find_lagging_replica(cluster: &Cluster, node: NodeId) -> Option<String> {
    let mut sets = read_replica_sets(cluster).into_iter();
    let (name, _) = sets
        .find(|(_, set)| set.has_leader && set.voters.contains(&node) && !set.is_caught_up(node))?;
    Some(name)
}

/// Returns the time since the latest election in any Raft group. Only Chronik's admin API tells it.
pub(crate) fn find_latest_election(cluster: &Cluster) -> Option<Duration> {
    raft::find_latest_election(&cluster.admin.as_ref()?.raft)
}

fn has_raft_state(cluster: &Cluster) -> bool {
    cluster.has(Part::Raft) && cluster.why_unavailable(Part::Raft).is_none()
}

fn read_replica_sets(cluster: &Cluster) -> Vec<(String, ReplicaSet)> {
    let Some(admin) = &cluster.admin else {
        return general::read_replica_sets(cluster);
    };
    if !has_raft_state(cluster) {
        return Vec::new();
    }

    let groups = admin.raft.groups.iter();
    groups
        .map(|group| {
            (
                group.name.clone(),
                raft::read_replica_set(&admin.view, group),
            )
        })
        .collect()
}

fn read_absences(cluster: &Cluster) -> Absences {
    match &cluster.admin {
        Some(admin) => raft::read_absences(cluster, &admin.view),
        None => general::read_absences(cluster),
    }
}

fn list_nodes_in_maintenance(cluster: &Cluster) -> BTreeSet<NodeId> {
    let marked = cluster
        .nodes
        .iter()
        .filter(|node| node.maintenance_ms.is_some());
    marked.map(|node| node.id).collect()
}

fn count_leaderships(cluster: &Cluster, node: NodeId) -> u64 {
    if cluster.admin.is_some() {
        let status = cluster.node_row(node).and_then(|row| row.status.as_ref());
        return status.map_or(0, |status| status.leaders);
    }

    let partitions = cluster.partitions();
    let led = partitions.filter(|(_, partition)| partition.leader == Some(node));
    led.count() as u64
}

fn find_failed_check(risk: Risk) -> CheckCode {
    match risk {
        Risk::Leaderless => CheckCode::Leaderless,
        Risk::LastReplica => CheckCode::LastReplica,
        Risk::NoMajority { .. } | Risk::NoTargetMajority { .. } => CheckCode::WouldLoseQuorum,
        Risk::UnderMinIsr { .. } => CheckCode::UnderMinIsr,
        Risk::UnknownMinIsr => CheckCode::Unknown,
        Risk::AssignedInMaintenance(_) => CheckCode::Maintenance,
    }
}

fn describe_risk(name: &str, risk: Risk) -> String {
    match risk {
        Risk::Leaderless => format!("{name} has no leader, and may need this node to elect one"),
        Risk::LastReplica => format!("{name} would have no in-sync replica left"),
        Risk::NoMajority { left, needed } => {
            format!("{name} would have {left} of the {needed} in-sync voters that a quorum needs")
        }
        Risk::NoTargetMajority { left, needed } => format!(
            "{name} is being reassigned, and would have {left} of the {needed} new voters that a quorum needs"
        ),
        Risk::UnderMinIsr { left, minimum } => format!(
            "{name} would have {} and reject writes with acks=all, because its min.insync.replicas is {minimum}",
            plural(left as u64, "in-sync replica")
        ),
        Risk::UnknownMinIsr => format!("the min.insync.replicas of {name} could not be read"),
        Risk::AssignedInMaintenance(node) => format!(
            "{name} would depend on node {node}, which is in maintenance and may be stopped at any moment"
        ),
    }
}

impl Risks {
    fn check(&mut self, name: &str, set: &ReplicaSet, absences: &Absences, removal: Removal<'_>) {
        let Some(risk) = find_risk(set, absences, removal) else {
            return;
        };

        let mut message = describe_risk(name, risk);
        let remains = |other: &&NodeId| match removal {
            Removal::Node(node) => **other != node,
            Removal::Reassignment(target) => target.contains(other),
        };
        if !matches!(risk, Risk::AssignedInMaintenance(_))
            && let Some(marked) = absences.in_maintenance.iter().find(remains)
        {
            message += &format!(" (node {marked} is in maintenance, and counts as stopped)");
        }
        if let Some(lacking) = set.incomplete.iter().find(remains) {
            message += &format!(" (the replica on node {lacking} still lacks older records)");
        }
        self.add(find_failed_check(risk), Some(name), message);
    }

    fn add(&mut self, check: CheckCode, partition: Option<&str>, message: String) {
        let reason = self.0.entry(check).or_insert_with(|| Reason {
            check,
            count: 0,
            message,
            groups: Vec::new(),
            next: match partition {
                Some(name) => format!("chronikctl explain partition {}", operand(name)),
                None => "chronikctl doctor".to_owned(),
            },
        });

        if let Some(name) = partition {
            reason.count += 1;
            if reason.groups.len() < MAX_EXAMPLES {
                reason.groups.push(name.to_owned());
            }
        }
    }
}
