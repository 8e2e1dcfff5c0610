//! How far a node's maintenance has got, and whether it seems forgotten.

use chronik_admin::FindingCode;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Finding, Subject};
use crate::cluster::{Cluster, NodeId, NodeState};
use crate::output::duration_ms;

/// Work on a host rarely takes longer.
const FORGOTTEN_AFTER_MS: u64 = 4 * 3_600_000;
/// A broker may be last in fewer replica lists by chance.
const MIN_LAST_PLACES: usize = 6;

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct NodeMaintenance {
    pub(crate) node_id: NodeId,
    pub(crate) state: NodeState,
    /// How long it has been in maintenance; null if it is not.
    pub(crate) maintenance_ms: Option<u64>,
    /// The partitions that it leads, and on Chronik also the metadata log.
    pub(crate) leaders: u64,
    /// Those of them that no other node can take over now.
    pub(crate) immovable_leaders: u64,
    /// Its replicas that are not in their ISR.
    pub(crate) out_of_sync: u64,
}

pub(crate) fn assess(cluster: &Cluster, id: NodeId) -> NodeMaintenance {
    let can_take_over = |other: NodeId| {
        other != id
            && cluster
                .node(other)
                .is_some_and(|node| node.state != NodeState::Down && node.maintenance_ms.is_none())
    };
    let mut assessed = NodeMaintenance {
        node_id: id,
        state: cluster.node(id).map_or(NodeState::Down, |node| node.state),
        maintenance_ms: cluster.node(id).and_then(|node| node.maintenance_ms),
        ..NodeMaintenance::default()
    };

    for (_, partition) in cluster.partitions() {
        if partition.leader == Some(id) {
            assessed.leaders += 1;
            assessed.immovable_leaders +=
                u64::from(!partition.in_sync.iter().any(|other| can_take_over(*other)));
        }
        assessed.out_of_sync +=
            u64::from(partition.replicas.contains(&id) && !partition.in_sync.contains(&id));
    }

    // Kafka has no request that moves the active controller.
    if cluster.is_chronik
        && let Some(quorum) = cluster.quorum.known()
        && quorum.leader == Some(id)
    {
        assessed.leaders += 1;
        assessed.immovable_leaders +=
            u64::from(!quorum.voters.iter().any(|voter| can_take_over(voter.id)));
    }
    assessed
}

pub(crate) fn find_other_in_maintenance(cluster: &Cluster, node: NodeId) -> Option<NodeId> {
    cluster
        .nodes
        .iter()
        .find(|other| other.id != node && other.maintenance_ms.is_some())
        .map(|other| other.id)
}

/// On Kafka, this is the only trace of a maintenance that another user or machine has started.
pub(crate) fn is_last_in_all_lists(cluster: &Cluster, node: NodeId) -> bool {
    let mut lists = cluster
        .partitions()
        .map(|(_, partition)| &partition.replicas)
        .filter(|replicas| replicas.len() > 1 && replicas.contains(&node));
    lists.clone().count() >= MIN_LAST_PLACES && lists.all(|replicas| replicas.last() == Some(&node))
}

pub(super) fn report_mark(node: NodeId, maintenance_ms: Option<u64>) -> Option<Finding> {
    let elapsed_ms = maintenance_ms?;
    let code = if elapsed_ms >= FORGOTTEN_AFTER_MS {
        FindingCode::MaintenanceForgotten
    } else {
        FindingCode::Maintenance
    };
    let message = format!(
        "node {node} has been in maintenance for {}, so other nodes lead its partitions",
        duration_ms(elapsed_ms)
    );
    Some(
        Finding::new(code, message)
            .about(Subject::Node(node))
            .next(format!("chronikctl node maintenance stop {node}")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_mark_is_a_warning() {
        let code = |elapsed_ms| report_mark(1, elapsed_ms).map(|finding| finding.kind());
        assert_eq!(code(None), None);
        assert_eq!(code(Some(60_000)), Some(FindingCode::Maintenance));
        assert_eq!(
            code(Some(FORGOTTEN_AFTER_MS)),
            Some(FindingCode::MaintenanceForgotten)
        );
    }
}
