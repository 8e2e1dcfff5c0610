//! A topic, and the replica assignment of each of its partitions.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::topic_config::definition;
use super::zones::OBSERVER_MAX_LAG;
use super::{RestorePhase, RestoredLog, TopicOwners, TopicRestore};
use crate::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use crate::wire::encoded_len;

/// A topic's id and flag, and the lengths of its lists.
const TOPIC_FIXED_BYTES: usize = 24;
/// What a recovery may add to the catalog for a partition. It is charged in advance, because a recovery is never
/// refused.
const RECOVERY_BYTES: usize = 32;

/// Config values by key.
pub type Configs = OrdMap<Arc<str>, Arc<str>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub id: TopicId,
    pub name: Arc<str>,
    /// An internal topic, like `__consumer_offsets`.
    pub internal: bool,
    pub partitions: Vec<Partition>,
    /// Config overrides of this topic, by Kafka's names; any other key has its default.
    #[serde(with = "crate::wire::as_sequence")]
    pub configs: Configs,
    pub owners: TopicOwners,
    /// Set if the topic was created from a backup.
    pub restore: Option<Arc<TopicRestore>>,
    /// Whether it is compacted, or was at any time. The gaps in its logs stay when the cleanup policy changes.
    pub was_ever_compacted: bool,
    /// A shared copy of the cluster's topic defaults, so that a topic alone gives its settings; empty in an internal topic.
    #[serde(skip)]
    pub defaults: Configs,
}

/// One partition's Raft group and its replica nodes, the preferred leader first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    pub group: GroupUid,
    pub replicas: Vec<NodeId>,
    /// The initial voters; a node that was wiped since then has a different replica id.
    pub initial_voters: Vec<ReplicaId>,
    /// The incarnation of each replica's node at the latest recovery or finished reassignment; empty if there was none.
    pub assigned_incarnations: Vec<(NodeId, u64)>,
    /// The replica nodes before the reassignment in progress; empty when there is none.
    pub original_replicas: Vec<NodeId>,
    /// The last stable assignment before the latest reassignment; empty if it was never recorded.
    pub stable_replicas: Vec<NodeId>,
    /// The catalog version at which the latest reassignment started.
    pub reassigned_at: u64,
    /// Nodes whose replicas of this group were destroyed, and how often.
    pub removal_counts: Vec<(NodeId, u32)>,
    /// The nodes of its permanent learners.
    pub observers: Vec<NodeId>,
    /// `replicas` is the whole election order, by the topic's preferred zones.
    pub is_ranked: bool,
}

impl Topic {
    /// The topic's own value of a config, or else the cluster's default, if either is set.
    pub fn config(&self, key: &str) -> Option<&str> {
        let value = self.configs.get(key).or_else(|| self.defaults.get(key));
        value.map(|value| &**value)
    }

    /// Must follow every change of the configs or the defaults.
    pub(super) fn note_cleanup_policy(&mut self) {
        let policy = self.config("cleanup.policy").unwrap_or_default();
        if policy.contains("compact") {
            self.was_ever_compacted = true;
        }
    }

    /// It is [`RestorePhase::Done`] for a topic that does not come from a backup.
    pub fn restore_phase(&self) -> RestorePhase {
        self.restore
            .as_ref()
            .map_or(RestorePhase::Done, |restore| restore.phase)
    }

    /// Whether it still depends on the backup that it comes from.
    pub fn is_restoring(&self) -> bool {
        self.restore_phase() <= RestorePhase::Records
    }

    /// Returns where the log of a partition begins, if it comes from a backup.
    pub fn restored_log(&self, number: usize) -> Option<RestoredLog> {
        self.restore.as_ref()?.logs.get(number).copied()
    }

    /// The lowest replication factor among its partitions.
    pub fn replication_factor(&self) -> Option<usize> {
        self.partitions
            .iter()
            .map(Partition::replication_factor)
            .min()
    }

    /// The bytes of the catalog that are charged for this topic.
    pub(super) fn charged_bytes(&self) -> usize {
        let partitions: usize = self.partitions.iter().map(Partition::charged_bytes).sum();
        self.head_bytes() + partitions
    }

    /// The same without its partitions.
    pub(super) fn head_bytes(&self) -> usize {
        let configs = config_bytes(&self.configs);
        let restore = self.restore.as_ref().map_or(0, encoded_len);
        TOPIC_FIXED_BYTES + encoded_len(&self.name) + encoded_len(&self.owners) + configs + restore
    }

    /// How far an observer may be behind the leader and still serve consumers.
    pub fn observer_max_lag_ms(&self) -> u64 {
        let key = definition(OBSERVER_MAX_LAG).expect("a key of the table");
        let value = self.config(OBSERVER_MAX_LAG).unwrap_or(key.default);
        value.trim().parse().unwrap_or(0)
    }
}

impl Partition {
    /// A partition that has no observers and was never reassigned.
    pub(super) fn new(
        group: GroupUid,
        replicas: Vec<NodeId>,
        initial_voters: Vec<ReplicaId>,
    ) -> Partition {
        Partition {
            group,
            replicas,
            initial_voters,
            assigned_incarnations: Vec::new(),
            original_replicas: Vec::new(),
            stable_replicas: Vec::new(),
            reassigned_at: 0,
            removal_counts: Vec::new(),
            observers: Vec::new(),
            is_ranked: false,
        }
    }

    /// The bytes of the catalog that are charged for this partition.
    pub(super) fn charged_bytes(&self) -> usize {
        encoded_len(self) + RECOVERY_BYTES
    }

    /// Whether the node has a replica of any kind, or is about to get one.
    pub(super) fn is_hosted_on(&self, node: NodeId) -> bool {
        self.replicas.contains(&node)
            || self.original_replicas.contains(&node)
            || self.observers.contains(&node)
    }

    /// Whether the partition got its present replicas while the node ran as this incarnation. The replica in any other
    /// data directory of that node was no voter then.
    pub fn was_assigned_to(&self, node: NodeId, incarnation: u64) -> bool {
        if !self.assigned_incarnations.is_empty() {
            return self.assigned_incarnations.contains(&(node, incarnation));
        }

        self.initial_voters
            .iter()
            .any(|voter| voter.node() == node && voter.incarnation() == incarnation)
    }

    pub fn is_reassigning(&self) -> bool {
        !self.original_replicas.is_empty()
    }

    /// Returns the nodes that the reassignment adds.
    pub fn adding(&self) -> Vec<NodeId> {
        if self.is_reassigning() {
            without(&self.replicas, &self.original_replicas)
        } else {
            Vec::new()
        }
    }

    /// Returns the nodes that keep a replica only until the reassignment is finished.
    pub fn removing(&self) -> Vec<NodeId> {
        without(&self.original_replicas, &self.replicas)
    }

    /// Returns all nodes that have a replica or are about to get one, the target replicas first.
    pub fn all_replicas(&self) -> Vec<NodeId> {
        let mut all_replicas = self.replicas.clone();
        all_replicas.extend(self.removing());
        all_replicas
    }

    /// Returns the assignment to revert to if the reassignment in progress is cancelled.
    pub fn rollback_replicas(&self) -> &[NodeId] {
        if self.stable_replicas.is_empty() {
            &self.original_replicas
        } else {
            &self.stable_replicas
        }
    }

    /// The number of replicas that can be relied on: those that a reassignment adds count only once it is finished.
    pub fn replication_factor(&self) -> usize {
        if self.is_reassigning() {
            self.replicas.len().min(self.rollback_replicas().len())
        } else {
            self.replicas.len()
        }
    }

    /// How often the node's replica of this group was destroyed.
    pub fn removal_count(&self, node: NodeId) -> u32 {
        let entry = self.removal_counts.iter().find(|(other, _)| *other == node);
        entry.map_or(0, |(_, times)| *times)
    }

    /// Makes the node destroy its replica of this group; a later one there has another id.
    pub(super) fn count_removal(&mut self, node: NodeId) {
        match self
            .removal_counts
            .iter_mut()
            .find(|(other, _)| *other == node)
        {
            Some((_, times)) => *times += 1,
            None => self.removal_counts.push((node, 1)),
        }
    }

    pub(super) fn is_zoned(&self) -> bool {
        self.is_ranked || !self.observers.is_empty()
    }

    /// Whether the node has no other replica of this partition, and a replica id is left for after the observer's removal.
    pub(crate) fn may_observe(&self, node: NodeId) -> bool {
        !self.replicas.contains(&node)
            && !self.original_replicas.contains(&node)
            && self.removal_count(node) < ReplicaId::MAX_REMOVAL_COUNT
    }
}

pub(super) fn config_bytes(configs: &Configs) -> usize {
    configs.iter().map(|config| encoded_len(&config)).sum()
}

/// Returns those of `nodes` that are not among `others`.
pub(super) fn without(nodes: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    nodes
        .iter()
        .filter(|node| !others.contains(node))
        .copied()
        .collect()
}
