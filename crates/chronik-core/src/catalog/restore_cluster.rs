//! Restores a catalog into a new cluster after all nodes of the old one were lost.
//!
//! One node starts with all the data, and only one can: two nodes that started the same way would each consider itself
//! the first. The others start empty and join like any new node, and the Raft groups grow back to the replicas that
//! they had.

use imbl::{OrdMap, OrdSet};

use super::incarnations::{Incarnations, UNKNOWN_DIRECTORY};
use super::{Catalog, Partition, Recoveries, Topic, Topics};
use crate::ids::{ClusterHistory, NodeId, ReplicaId};

/// Number of producer ids to skip, because they may have been allocated after this catalog was saved and must not be
/// reused.
pub(super) const SKIPPED_PRODUCER_IDS: i64 = 1_000_000;

pub(super) fn restore_catalog(
    old: &Catalog,
    cluster: &ClusterHistory,
    first: NodeId,
    nodes: &[NodeId],
) -> Catalog {
    let version = old.version + 1;

    let mut topics = Topics::default();
    let mut rotation = 0;
    for topic in old.topics.values() {
        let mut topic = Topic::clone(topic);
        topic.restore = None;
        for partition in &mut topic.partitions {
            rotation += 1;
            let replicas = assign_replicas(partition, nodes, rotation);
            *partition = Partition::new(partition.group, replicas, vec![ReplicaId::new(first, 1)]);

            // If the first node is not among the target replicas, an ordinary reassignment takes the partition there.
            if !partition.replicas.contains(&first) {
                partition.original_replicas = vec![first];
                partition.stable_replicas = vec![first];
                partition.reassigned_at = version;
            }
        }

        topics.add(topic);
    }

    let mut incarnations = Incarnations::default();
    incarnations.begin(first, 1, UNKNOWN_DIRECTORY);

    Catalog {
        version,
        cluster_id: cluster.cluster_id.clone(),
        history_id: cluster.history_id,
        feature_level: old.feature_level,
        nodes: OrdMap::new(),
        versions: OrdMap::new(),
        topics,
        meta_voters: nodes.to_vec(),
        drained: OrdSet::new(),
        maintenance: Vec::new(),
        throttle: old.throttle,
        paused: OrdSet::new(),
        rebuilds: OrdSet::new(),
        recoveries: Recoveries::default(),
        security: old.security.clone(),
        bucket: old.bucket.for_new_cluster(),
        topic_defaults: old.topic_defaults.clone(),
        group_configs: old.group_configs.clone(),
        incarnations,
        next_uid: old.next_uid,
        next_producer_id: old.next_producer_id + SKIPPED_PRODUCER_IDS,
    }
}

/// Returns the partition's previous nodes that still exist, filled up round-robin with others to the previous
/// replication factor.
fn assign_replicas(partition: &Partition, nodes: &[NodeId], rotation: usize) -> Vec<NodeId> {
    let factor = partition.replicas.len().min(nodes.len());
    let held = partition.replicas.iter().copied();
    let mut replicas: Vec<NodeId> = held.filter(|node| nodes.contains(node)).collect();
    let others = nodes.iter().cycle().skip(rotation).take(nodes.len());
    for node in others {
        if replicas.len() < factor && !replicas.contains(node) {
            replicas.push(*node);
        }
    }
    replicas
}
