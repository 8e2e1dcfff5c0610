//! The replicas as the Kafka protocol describes them: the ISR of each partition, and the quorum of the controllers.

use chronik_admin::CheckCode;
use chronik_analysis::availability::{Absences, ReplicaSet, Replication};

use super::{Risks, list_nodes_in_maintenance};
use crate::cluster::{Cluster, NodeState, Part, Why};
use crate::diagnosis::META;
use crate::diagnosis::general::{PartitionState, partition_states};

/// A broker that was killed stays in the ISRs until its session expires, so one that does not respond counts as down. A
/// controller that is no broker cannot be asked.
pub(super) fn read_absences(cluster: &Cluster) -> Absences {
    let down = cluster
        .nodes
        .iter()
        .filter(|node| node.state != NodeState::Up);
    Absences {
        down: down.map(|node| node.id).collect(),
        in_maintenance: list_nodes_in_maintenance(cluster),
    }
}

/// Returns the replicas of each partition and of the metadata log, with their names.
pub(super) fn read_replica_sets(cluster: &Cluster) -> Vec<(String, ReplicaSet)> {
    let mut sets = Vec::new();
    if let Some(quorum) = cluster.quorum.known()
        && quorum.leader.is_some()
    {
        let in_sync = quorum.voters.iter().filter(|voter| voter.is_in_sync);
        let metadata = ReplicaSet {
            has_leader: true,
            voters: quorum.voters.iter().map(|voter| voter.id).collect(),
            caught_up: in_sync.map(|voter| voter.id).collect(),
            min_insync_replicas: Some(1),
            ..ReplicaSet::default()
        };
        sets.push((META.to_owned(), metadata));
    }

    for state in partition_states(cluster) {
        sets.push((state.to_string(), read_partition(cluster, &state)));
    }
    sets
}

fn read_partition(cluster: &Cluster, state: &PartitionState<'_>) -> ReplicaSet {
    let partition = state.partition;
    let mut voters = partition.replicas.clone();
    let mut target = Vec::new();
    if let Some(reassignment) = state.reassignment {
        target.clone_from(&voters);
        target.retain(|node| !reassignment.removing.contains(node));
        voters.retain(|node| !reassignment.adding.contains(node));
    }

    let config = state.topic.config.known();
    ReplicaSet {
        replication: if cluster.is_chronik {
            Replication::Raft
        } else {
            Replication::Isr
        },
        has_leader: partition.leader.is_some(),
        voters,
        outgoing: Vec::new(),
        target,
        caught_up: partition.in_sync.clone(),
        incomplete: Vec::new(),
        min_insync_replicas: config.map(|config| config.min_insync_replicas),
    }
}

/// Adds what keeps any node from being known as safe to stop.
pub(super) fn add_gaps(cluster: &Cluster, risks: &mut Risks) {
    let needed = [Part::Topics, Part::HiddenTopics, Part::Nodes];
    if needed
        .into_iter()
        .any(|part| !cluster.has(part) || cluster.why_unavailable(part).is_some())
    {
        let message = "the node may have replicas of topics that could not be listed";
        risks.add(CheckCode::Unknown, None, message.to_owned());
    }

    // With ZooKeeper, any other broker can become the controller.
    let has_zookeeper = cluster.quorum.why_unknown() == Some(Why::NotOffered)
        && cluster.controller.known().is_some();
    match cluster.quorum.known() {
        Some(quorum) if quorum.leader.is_none() => {
            let message = "the metadata log has no leader, so leadership could not move";
            risks.add(CheckCode::Leaderless, Some(META), message.to_owned());
        }
        None if !has_zookeeper => {
            let message =
                "the controllers could not be described, and their quorum may need this node";
            risks.add(CheckCode::Unknown, Some(META), message.to_owned());
        }
        _ => {}
    }

    // Kafka's controller keeps the ISR across elections. A new leader of Chronik begins with every voter in it.
    if cluster.is_chronik {
        let message = "only Chronik's admin API tells the positions of replicas and which nodes are in maintenance";
        risks.add(CheckCode::Unknown, None, message.to_owned());
    }
}
