//! Restores a catalog into a new cluster after all nodes of the old one were lost.
//!
//! One node starts with all the data, and only one can: two nodes that started the same way would each consider itself
//! the first. The others start empty and join like any new node, and the Raft groups grow back to the replicas that
//! they had.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::tiering::{DELETE_ON_DISABLE, is_enabled};
use super::{Catalog, Incarnation, Partition, Topic};
use crate::ids::{NodeId, ReplicaId};

/// Number of producer ids to skip, because they may have been allocated after this catalog was saved and must not be
/// reused.
pub(super) const SKIPPED_PRODUCER_IDS: i64 = 1_000_000;

impl Catalog {
    /// Returns the catalog of a new cluster of these `nodes`, in which `first` holds all data until the others join.
    /// Replicas of nodes that are not among them are reassigned to those that are.
    #[must_use]
    pub fn restore_cluster(&self, cluster_id: &str, first: NodeId, nodes: &[NodeId]) -> Catalog {
        let version = self.version + 1;
        let mut rotation = 0;
        let mut place = |partition: &Partition| {
            rotation += 1;
            let replicas = assign_replicas(partition, nodes, rotation);
            let needs_reassignment = !replicas.contains(&first);
            // The partition reaches its target replicas through an ordinary reassignment.
            let original_replicas = if needs_reassignment {
                vec![first]
            } else {
                Vec::new()
            };

            Partition {
                group: partition.group,
                replicas,
                initial_voters: vec![ReplicaId::new(first, 1)],
                stable_replicas: original_replicas.clone(),
                original_replicas,
                reassigned_at: if needs_reassignment { version } else { 0 },
                removal_counts: Vec::new(),
                observers: Vec::new(),
                is_ranked: false,
            }
        };

        let topics = self.topics.iter().map(|(name, topic)| {
            let mut topic = Topic {
                partitions: topic.partitions.iter().map(&mut place).collect(),
                ..(**topic).clone()
            };
            // It would delete the restored records, which are only in the bucket.
            if self.bucket.is_used() && !is_enabled(&topic.configs) {
                topic.configs.remove(DELETE_ON_DISABLE);
            }
            (name.clone(), Arc::new(topic))
        });
        let topics = topics.collect();
        let latest = Incarnation {
            incarnation: 1,
            directory: [0; 16],
            has_ended: false,
        };

        Catalog {
            version,
            cluster_id: cluster_id.into(),
            feature_level: self.feature_level,
            nodes: OrdMap::new(),
            versions: OrdMap::new(),
            totals: super::Totals::of(&topics),
            topics,
            names: self.names.clone(),
            meta_voters: nodes.to_vec(),
            drained: OrdSet::new(),
            throttle: self.throttle,
            paused: OrdSet::new(),
            rebuilds: OrdSet::new(),
            recoveries: super::Recoveries::default(),
            security: self.security.clone(),
            group_configs: self.group_configs.clone(),
            bucket: self.bucket.inherit(&self.cluster_id),
            topic_defaults: self.topic_defaults.clone(),
            incarnations: OrdMap::unit(first, latest),
            next_uid: self.next_uid,
            next_producer_id: self.next_producer_id + SKIPPED_PRODUCER_IDS,
        }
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
