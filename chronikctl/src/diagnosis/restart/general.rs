//! The restart check from the Kafka protocol: every ISR stays at its minimum, and the controllers keep a majority.

use chronik_admin::FindingCode;

use super::{LAST_REPLICA, RestartCheck, Risks, UNKNOWN, WOULD_LOSE_QUORUM};
use crate::cluster::{Cluster, NodeId, NodeState, Part, Why};
use crate::diagnosis::META;
use crate::diagnosis::general::{PartitionState, partition_states};
use crate::output::plural;

pub(super) fn check(cluster: &Cluster, node: NodeId) -> RestartCheck {
    let mut risks = Risks::default();
    let needed = [Part::Topics, Part::HiddenTopics, Part::Nodes];
    if needed
        .into_iter()
        .any(|part| !cluster.has(part) || cluster.why_unavailable(part).is_some())
    {
        risks.add(
            UNKNOWN,
            None,
            "the node may have replicas of topics that could not be listed".to_owned(),
        );
    }
    if let Some((check, message)) = find_risk_to_quorum(cluster, node) {
        risks.add(check, Some(META), message);
    }

    let mut leader_count = 0;
    for state in partition_states(cluster) {
        if state.partition.leader == Some(node) {
            leader_count += 1;
        }
        if let Some((check, message)) = find_risk(cluster, &state, node) {
            risks.add(check, Some(&state.to_string()), message);
        }
    }
    risks.conclude(node, leader_count)
}

/// A broker that was killed stays in the ISRs until its session expires, so one that does not respond is not counted.
/// Neither is one in maintenance, which may be stopped at any moment. A controller that is no broker cannot be asked.
fn is_up(cluster: &Cluster, id: NodeId) -> bool {
    cluster
        .node(id)
        .is_none_or(|node| node.state == NodeState::Up && node.maintenance_ms.is_none())
}

fn find_risk_to_quorum(cluster: &Cluster, node: NodeId) -> Option<(&'static str, String)> {
    let Some(quorum) = cluster.quorum.known() else {
        // With ZooKeeper, any other broker can become the controller.
        if cluster.quorum.why_unknown() == Some(Why::NotOffered)
            && cluster.controller.known().is_some()
        {
            return None;
        }
        return Some((
            UNKNOWN,
            "the controllers could not be described, and their quorum may need this node"
                .to_owned(),
        ));
    };

    if quorum.leader.is_none() {
        let message = "the metadata log has no leader, so leadership could not move".to_owned();
        return Some((FindingCode::Leaderless.name(), message));
    }
    if quorum.voters.iter().all(|voter| voter.id != node) {
        return None;
    }

    let others = quorum.voters.iter().filter(|voter| voter.id != node);
    let left = others
        .filter(|voter| voter.is_in_sync && is_up(cluster, voter.id))
        .count();
    find_lost_majority("the metadata log", left, quorum.voters.len())
}

fn find_risk(
    cluster: &Cluster,
    state: &PartitionState<'_>,
    node: NodeId,
) -> Option<(&'static str, String)> {
    let partition = state.partition;
    if !partition.replicas.contains(&node) {
        return None;
    }
    if partition.leader.is_none() {
        let message = format!("{state} has no leader, and may need this node to elect one");
        return Some((FindingCode::Leaderless.name(), message));
    }
    // Kafka never waits for a replica outside the ISR, whereas a Raft leader may need it for a majority.
    if !cluster.is_chronik && !partition.in_sync.contains(&node) {
        return None;
    }

    let mut left = partition.in_sync.clone();
    left.retain(|other| *other != node && is_up(cluster, *other));
    if left.is_empty() {
        return Some((
            LAST_REPLICA,
            format!("{state} has its only in-sync replica on this node"),
        ));
    }
    if cluster.is_chronik
        && let Some(risk) = find_risk_to_majority(state, &left)
    {
        return Some(risk);
    }

    let Some(config) = state.topic.config.known() else {
        return Some((
            UNKNOWN,
            format!(
                "the min.insync.replicas of {} could not be read",
                state.topic.name
            ),
        ));
    };
    let minimum = config.min_insync_replicas;
    if left.len() < minimum {
        let left = plural(left.len() as u64, "in-sync replica");
        let message = format!(
            "{state} would have {left} and reject writes with acks=all, because its min.insync.replicas is {minimum}"
        );
        return Some((FindingCode::UnderMinIsr.name(), message));
    }
    None
}

/// A reassignment may switch its voters between this check and the stop, so the old and the new ones need a majority.
fn find_risk_to_majority(
    state: &PartitionState<'_>,
    left: &[NodeId],
) -> Option<(&'static str, String)> {
    let reassignment = state.reassignment.cloned().unwrap_or_default();
    [reassignment.adding, reassignment.removing]
        .iter()
        .find_map(|excluded| {
            let voters = state
                .partition
                .replicas
                .iter()
                .filter(|id| !excluded.contains(id));
            let left = voters.clone().filter(|id| left.contains(id)).count();
            find_lost_majority(state, left, voters.count())
        })
}

fn find_lost_majority(
    name: impl std::fmt::Display,
    left: usize,
    voters: usize,
) -> Option<(&'static str, String)> {
    let needed = voters / 2 + 1;
    if left >= needed {
        return None;
    }
    let message =
        format!("{name} would have {left} of the {needed} in-sync voters that a quorum needs");
    Some((WOULD_LOSE_QUORUM, message))
}
