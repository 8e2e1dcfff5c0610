//! The catalog itself: its fields, its encoding, and the questions that it answers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::incarnations::Incarnations;
use super::zones::{LEADER_ZONES, OBSERVER_ZONES, parse_leader_zones, parse_observers};
use super::{
    BucketState, CatalogError, Command, Configs, Ending, GroupConfigs, Load, MaintenanceMark, Node,
    NodeVersion, Owner, Partition, Recoveries, Topic, Topics, UpgradeError, capacity, configs,
    membership, upgrade,
};
use crate::feature::{Feature, FeatureDisabled, FeatureLevel};
use crate::ids::{ClusterHistory, GroupUid, HistoryId, NodeId, ReplicaId, TopicId};
use crate::pool::PoolUsage;
use crate::security::Security;
use crate::wire::{ANY_SIZE, Reader, WireError, Writer};

/// The first byte of an encoded catalog.
const SNAPSHOT_VERSION: u8 = 7;

/// The cluster metadata. `version` increases with every applied command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub version: u64,
    /// Empty until the cluster is bootstrapped.
    pub cluster_id: Arc<str>,
    /// Set together with the cluster id. A recovery from a lost majority keeps it.
    pub history_id: HistoryId,
    /// Nodes write only what this level allows. It never decreases.
    pub feature_level: FeatureLevel,
    #[serde(with = "crate::wire::as_values")]
    pub nodes: OrdMap<NodeId, Arc<Node>>,
    /// The program that each node last registered.
    #[serde(with = "crate::wire::as_values")]
    pub versions: OrdMap<NodeId, NodeVersion>,
    pub topics: Topics,
    /// The voters of the metadata group.
    pub meta_voters: Vec<NodeId>,
    /// Nodes that are drained of their replicas and receive no new ones.
    #[serde(with = "crate::wire::as_sequence")]
    pub drained: OrdSet<NodeId>,
    /// Nodes that come last in every election order.
    pub maintenance: Vec<MaintenanceMark>,
    /// Bytes per second that each node may send to replicas being reassigned; none means no limit.
    pub throttle: Option<u64>,
    /// Paused reassignment operations, identified by the catalog version at which they started.
    #[serde(with = "crate::wire::as_sequence")]
    pub paused: OrdSet<u64>,
    /// Reassignment operations that remove a replica only to add a new one on the same node afterwards.
    #[serde(with = "crate::wire::as_sequence")]
    pub(super) rebuilds: OrdSet<u64>,
    pub recoveries: Recoveries,
    pub security: Security,
    pub bucket: BucketState,
    /// The configs of topics that do not set them, by their topic keys.
    #[serde(with = "crate::wire::as_sequence")]
    pub topic_defaults: Configs,
    pub group_configs: GroupConfigs,
    pub(super) incarnations: Incarnations,
    pub(super) next_uid: u64,
    pub(super) next_producer_id: i64,
}

impl Default for Catalog {
    fn default() -> Self {
        Catalog {
            version: 0,
            cluster_id: "".into(),
            history_id: HistoryId::NONE,
            feature_level: FeatureLevel::V1,
            nodes: OrdMap::new(),
            versions: OrdMap::new(),
            topics: Topics::default(),
            meta_voters: Vec::new(),
            drained: OrdSet::new(),
            maintenance: Vec::new(),
            throttle: None,
            paused: OrdSet::new(),
            rebuilds: OrdSet::new(),
            recoveries: Recoveries::default(),
            security: Security::default(),
            bucket: BucketState::default(),
            topic_defaults: OrdMap::new(),
            group_configs: GroupConfigs::default(),
            incarnations: Incarnations::default(),
            next_uid: GroupUid::FIRST_PARTITION.0,
            next_producer_id: 1,
        }
    }
}

impl Catalog {
    /// Checks that the cluster's feature level allows a feature.
    pub fn require(&self, feature: Feature) -> Result<(), FeatureDisabled> {
        self.feature_level.require(feature)
    }

    /// Checks that the cluster's feature level allows a command.
    pub fn check_feature(&self, command: &Command) -> Result<(), FeatureDisabled> {
        command
            .feature()
            .map_or(Ok(()), |feature| self.require(feature))
    }

    /// Returns the catalog that a backup stores. Its records are newer than this catalog, so the producer ids that are
    /// taken come from `latest`.
    pub(crate) fn copy_for_backup(&self, left_out: &[TopicId], latest: &Catalog) -> Catalog {
        let mut copy = self.clone();
        copy.next_producer_id = self.next_producer_id.max(latest.next_producer_id);
        for topic in left_out {
            copy.topics.remove(*topic);
        }
        copy
    }

    /// Encodes the whole state, for a snapshot or a checkpoint.
    ///
    /// The feature level precedes the derived encoding, so that a program can refuse a level that it does not support
    /// before it meets fields that it does not know.
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(SNAPSHOT_VERSION)
            .u16(self.feature_level.0)
            .value(self);
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Catalog, WireError> {
        let mut input = Reader::new(bytes);
        let version = input.u8()?;
        if version != SNAPSHOT_VERSION {
            return Err(input.unknown("catalog version", version.into()));
        }

        let level = FeatureLevel::read(&mut input)?;
        let mut catalog: Catalog = input.value(ANY_SIZE)?;
        if catalog.feature_level != level {
            return Err(input.unknown("feature level", catalog.feature_level.0.into()));
        }
        input.end()?;

        catalog.topics.share_defaults(&catalog.topic_defaults);
        Ok(catalog)
    }

    pub fn cluster_history(&self) -> ClusterHistory {
        ClusterHistory {
            cluster_id: self.cluster_id.clone(),
            history_id: self.history_id,
        }
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.by_id(id)
    }

    /// The topic that makes `name` unusable because both would have the same metric name.
    pub fn collision(&self, name: &str) -> Option<&Arc<str>> {
        self.topics.collision(name)
    }

    pub fn partition_count(&self) -> usize {
        self.topics.totals().partitions
    }

    pub(crate) fn load(&self, node: NodeId) -> Load {
        self.topics.load(node)
    }

    /// Checks whether `added` more partitions fit under the cluster's cap and their owner's limit. Internal topics
    /// neither count nor are rejected.
    pub fn check_partition_cap(
        &self,
        owner: &Owner,
        is_internal: bool,
        added: usize,
        max: u32,
    ) -> Result<(), CatalogError> {
        if is_internal {
            return Ok(());
        }
        capacity::check_partitions(self, owner, added, max)
    }

    /// Returns how many of the bytes for topics and configs are in use.
    pub fn usage(&self) -> PoolUsage {
        capacity::measure_usage(self)
    }

    /// Returns how much of `cluster.max_partitions` is in use.
    pub fn partitions_usage(&self, max_partitions: u32) -> PoolUsage {
        self.topics
            .totals()
            .user_partitions
            .usage(max_partitions as usize)
    }

    /// Returns the partitions that are being reassigned.
    pub fn reassigning(&self) -> impl Iterator<Item = (&Arc<Topic>, usize, &Partition)> {
        self.topics.reassigning()
    }

    /// Returns whether the partition's reassignment operation is paused.
    pub fn is_paused(&self, partition: &Partition) -> bool {
        partition.is_reassigning() && self.paused.contains(&partition.reassigned_at)
    }

    pub(crate) fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }

    /// Whether a restore still reads a backup with this id. Ids are times, so those of two addresses rarely agree.
    pub fn is_restoring_from(&self, backup_id: u64) -> bool {
        self.topics
            .values()
            .filter(|topic| topic.is_restoring())
            .filter_map(|topic| topic.restore.as_ref())
            .any(|restore| restore.source.backup_id == backup_id)
    }

    /// The id that the next partition gets; all existing ones are lower.
    pub fn next_group(&self) -> GroupUid {
        GroupUid(self.next_uid)
    }

    /// Returns the latest incarnation of a node, or 1 for an unknown node.
    pub fn incarnation(&self, node: NodeId) -> u64 {
        self.incarnations.current(node)
    }

    /// Whether this incarnation of a node has ended, and how. Only [`Ending::Replaced`] is ever taken back, so any
    /// node may give the other answers.
    pub fn ending(&self, node: NodeId, incarnation: u64) -> Option<Ending> {
        self.incarnations
            .ending(node, incarnation, &self.recoveries)
    }

    /// Whether Raft groups may still count a replica of another incarnation of this node.
    pub fn has_had_other_incarnation(&self, node: NodeId) -> bool {
        self.incarnations.has_had_several(node)
    }

    /// Whether a recovery declared this node lost, and it has not joined again with an empty data directory.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.recoveries.is_barred(node, self.incarnation(node))
    }

    /// Returns the replica id of the node's current incarnation.
    pub fn replica_on(&self, node: NodeId) -> ReplicaId {
        ReplicaId::new(node, self.incarnation(node))
    }

    /// Returns the current replica id of a partition on a node.
    pub fn replica_in(&self, partition: &Partition, node: NodeId) -> ReplicaId {
        self.replica_on(node)
            .with_removal_count(partition.removal_count(node))
    }

    /// Returns the registered nodes, and the bootstrap voters that have not registered yet.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.meta_voters.iter();
        let unregistered = voters.filter(|voter| !self.nodes.contains_key(*voter));
        self.nodes.keys().chain(unregistered).copied()
    }

    /// Returns the learners of the metadata group: admitted nodes that are not voters.
    pub fn meta_learners(&self) -> impl Iterator<Item = NodeId> {
        self.incarnations
            .admitted_nodes()
            .filter(|node| !self.meta_voters.contains(node))
    }

    /// Checks that a node is registered and has no replica of any partition.
    pub(crate) fn check_node_is_empty(&self, node: NodeId) -> Result<(), CatalogError> {
        membership::check_node_is_empty(self, node)
    }

    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node)?.rack.as_deref()
    }

    /// The zones that take no voters, each with the number of observers of a topic that does not set its own.
    pub fn observer_zones(&self) -> BTreeMap<&str, u8> {
        let value = self.topic_defaults.get(OBSERVER_ZONES);
        let zones = value.and_then(|value| parse_observers(value));
        zones.unwrap_or_default()
    }

    pub fn is_in_observer_zone(&self, node: NodeId) -> bool {
        let zone = self.zone_of(node);
        zone.is_some_and(|zone| self.observer_zones().contains_key(zone))
    }

    /// Whether any partition has, or may have to get, observers or an election order. It reads no partition.
    pub(crate) fn uses_zones(&self) -> bool {
        self.topics.totals().zoned_partitions > 0
            || self.topic_defaults.contains_key(OBSERVER_ZONES)
            || self.topic_defaults.contains_key(LEADER_ZONES)
            || self
                .topics
                .values()
                .any(|topic| topic.configs.contains_key(LEADER_ZONES))
    }

    pub fn is_in_maintenance(&self, node: NodeId) -> bool {
        self.maintenance.iter().any(|mark| mark.node == node)
    }

    /// Whether planners may give the node a voter.
    pub fn takes_voters(&self, node: NodeId) -> bool {
        !self.drained.contains(&node) && !self.is_in_observer_zone(node)
    }

    /// How many observers each partition of a topic should have in each observer zone. An internal topic has at least one:
    /// the records of a promoted zone are of little use without the consumers' offsets.
    pub fn wanted_observers(&self, topic: &Topic) -> BTreeMap<&str, u8> {
        let own = topic.configs.get(OBSERVER_ZONES);
        let own = own.and_then(|value| parse_observers(value));
        let mut zones = self.observer_zones();
        for (zone, count) in &mut zones {
            if let Some(own) = &own {
                *count = own.get(zone).copied().unwrap_or(0);
            }
            if topic.internal {
                *count = (*count).max(1);
            }
        }
        zones
    }

    /// The zones that lead a topic, given its own value of `leader.zones`. Internal topics inherit this default too.
    pub fn leader_zones<'a>(&'a self, own: Option<&'a str>) -> Vec<&'a str> {
        let default = self.topic_defaults.get(LEADER_ZONES).map(|value| &**value);
        parse_leader_zones(own.or(default).unwrap_or_default())
    }

    /// The position of a node's zone in `zones`; all other zones follow with the same rank.
    pub fn zone_rank(&self, zones: &[&str], node: NodeId) -> usize {
        let position = zones
            .iter()
            .position(|zone| Some(*zone) == self.zone_of(node));
        position.unwrap_or(zones.len())
    }

    /// Checks the rules between keys, and returns the configs of a topic, or of a new one, after these changes.
    pub fn changed_configs<'a>(
        &self,
        topic: Option<&Topic>,
        changes: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Configs, CatalogError> {
        configs::check_topic_changes(self, topic, changes)
    }

    /// Checks the rules between keys for every topic, and returns the cluster's defaults after these changes.
    pub fn changed_topic_defaults(
        &self,
        changes: &[(String, Option<String>)],
    ) -> Result<Configs, CatalogError> {
        configs::check_default_changes(&self.topics, &self.topic_defaults, changes)
    }

    /// Returns everything that prevents setting the feature level, given what the nodes report now.
    ///
    /// A registered version does not count: a node that is down may come back with an older program.
    pub fn upgrade_blockers(
        &self,
        level: FeatureLevel,
        reported: &[NodeVersion],
    ) -> Vec<UpgradeError> {
        upgrade::find_blockers(self, level, reported)
    }
}
