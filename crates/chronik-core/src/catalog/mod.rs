//! The replicated state of the metadata group: one command for one intent, applied the same way on every node.
//!
//! Cloning a [`Catalog`] is cheap (the maps share their parts), so that every change can be published whole.

mod bucket;
pub mod command;
mod configs;
mod group_config;
mod listener;
pub mod name;
mod reassignment;
mod recovery;
mod restore_cluster;
pub(crate) mod tiering;
pub mod topic_config;
mod totals;
mod upgrade;
pub mod zones;

#[cfg(test)]
mod format_tests;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use crate::feature::{Feature, FeatureDisabled, FeatureLevel};
use crate::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use crate::security::{Founding, Security, SecurityError, SecurityOutcome};
use crate::wire::{ANY_SIZE, Keyed, Reader, WireError, Writer};
pub use bucket::{BucketChange, BucketState, Hold, Inherited};
pub use command::{
    Command, Destination, DrainMark, NewTopic, Origin, Precondition, Proposal, Reassignment,
    ReassignmentPlan,
};
pub(crate) use configs::inherit;
pub use group_config::{GroupChanges, GroupConfigs, GroupKey};
pub use listener::{DEFAULT_LISTENER, Listener, Listeners, SecurityProtocol};
pub use recovery::{ForcedLeader, PartitionRecovery, Recoveries, RecoveryEvent};
use serde::{Deserialize, Serialize};
pub use tiering::InvalidTiering;
pub(crate) use totals::Load;
use totals::Totals;
pub use upgrade::{NodeVersion, UpgradeError};

/// Config values by key.
pub type Configs = OrdMap<Arc<str>, Arc<str>>;

/// The cluster metadata. `version` increases with every applied command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub version: u64,
    /// Empty until the cluster is bootstrapped.
    pub cluster_id: Arc<str>,
    /// Nodes write only what this level allows. It never decreases.
    pub feature_level: FeatureLevel,
    #[serde(with = "crate::wire::as_values")]
    pub nodes: OrdMap<NodeId, Arc<Node>>,
    /// The program that each node last registered.
    #[serde(with = "crate::wire::as_values")]
    pub versions: OrdMap<NodeId, NodeVersion>,
    #[serde(with = "crate::wire::as_values")]
    pub topics: OrdMap<Arc<str>, Arc<Topic>>,
    #[serde(skip)]
    names: OrdMap<TopicId, Arc<str>>,
    /// Follows `topics`, so partitions change only through [`Catalog::put`] and [`Catalog::put_partition`].
    #[serde(skip)]
    totals: Totals,
    /// The voters of the metadata group.
    pub meta_voters: Vec<NodeId>,
    /// Nodes that are drained of their replicas and receive no new ones.
    #[serde(with = "crate::wire::as_sequence")]
    pub drained: OrdSet<NodeId>,
    /// Bytes per second that each node may send to replicas being reassigned; none means no limit.
    pub throttle: Option<u64>,
    /// Paused reassignment operations, identified by the catalog version at which they started.
    #[serde(with = "crate::wire::as_sequence")]
    pub paused: OrdSet<u64>,
    /// Reassignment operations that remove a replica only to add a new one on the same node afterwards.
    #[serde(with = "crate::wire::as_sequence")]
    rebuilds: OrdSet<u64>,
    pub recoveries: Recoveries,
    pub security: Security,
    pub bucket: BucketState,
    /// The configs of topics that do not set them, by their topic keys.
    #[serde(with = "crate::wire::as_sequence")]
    pub topic_defaults: Configs,
    pub group_configs: GroupConfigs,
    /// The latest incarnation of each node that was ever a member.
    #[serde(with = "crate::wire::as_sequence")]
    incarnations: OrdMap<NodeId, Incarnation>,
    next_uid: u64,
    next_producer_id: i64,
}

/// One incarnation of a node, from one empty data directory to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Incarnation {
    incarnation: u64,
    /// Id of the data directory; zero for a bootstrap voter whose directory was not seen beforehand.
    directory: [u8; 16],
    /// The node was removed: it can rejoin only with an empty data directory.
    has_ended: bool,
}

/// How an incarnation of a node ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The node was decommissioned.
    Removed,
    /// The node joined again with an empty data directory.
    Replaced,
    /// A recovery declared the node lost.
    Barred,
}

/// A node and the addresses advertised to clients and other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub incarnation: u64,
    /// Where other nodes reach it, as `HOST:PORT`.
    pub peer_address: String,
    /// The address of the listener `default`, or of the first named one if that is disabled. Clients get
    /// [`Node::kafka_address`] of their own listener.
    pub kafka_host: String,
    pub kafka_port: u16,
    pub listeners: Listeners,
    pub rack: Option<String>,
}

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
    /// A shared copy of [`Catalog::topic_defaults`], so that a topic alone gives its settings; empty in an internal topic.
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

/// The result of a command. It names the Raft groups to create or destroy, so that callers need not diff catalogs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Topics(Vec<TopicOutcome>),
    /// The first id of the allocated block.
    ProducerIds {
        first: i64,
    },
    /// The incarnation with which the node joins this cluster.
    Admitted {
        incarnation: u64,
    },
    Security(SecurityOutcome),
    Rejected(CatalogError),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicOutcome {
    Created(Arc<Topic>),
    /// The partitions from `first` on are new.
    Extended {
        topic: Arc<Topic>,
        first: usize,
    },
    Deleted(Arc<Topic>),
    /// A reassignment of one of its partitions has started or finished, or its observers or election order have changed.
    Reassigned(Arc<Topic>),
    Rejected(CatalogError),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    #[error(transparent)]
    FeatureDisabled(#[from] FeatureDisabled),
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    Tiering(#[from] InvalidTiering),
    #[error("topic {0} would inherit a default that conflicts with its tiering: {1}")]
    DefaultConflicts(Arc<str>, InvalidTiering),
    #[error(
        "{0} is not an observer zone; first name it in the cluster's `observer.zones`, as {0}:0 if other topics need no observers there"
    )]
    NoObserverZone(Arc<str>),
    #[error("topic {0} already exists")]
    TopicExists(Arc<str>),
    #[error(
        "topic name collides with {0}: names that differ only in '.' and '_' share their metric names"
    )]
    NameCollides(Arc<str>),
    #[error("there is no such topic")]
    UnknownTopic,
    #[error(
        "the topic already has {present} partitions; the new count must be higher, not {wanted}"
    )]
    NotMorePartitions { present: usize, wanted: usize },
    #[error(
        "the cluster has {present} partitions, and {added} more would exceed `cluster.max_partitions` = {max}; delete topics or raise the limit"
    )]
    TooManyPartitions {
        present: usize,
        added: usize,
        max: u32,
    },
    #[error("the cluster is already bootstrapped with id {0}")]
    AlreadyBootstrapped(Arc<str>),
    #[error("there is no such partition")]
    UnknownPartition,
    #[error("the replicas must be one or more distinct nodes of the cluster")]
    Placement,
    #[error("the partition is not being reassigned")]
    NotReassigning,
    #[error("{topic}/{partition} has no previous assignment to roll back to")]
    NoPreviousAssignment { topic: Arc<str>, partition: u32 },
    #[error("operation {0} has no reassignment in progress")]
    NoOperation(u64),
    #[error("{0} groups already have configs of their own; delete those of unused groups first")]
    TooManyGroupConfigs(usize),
    #[error("the throttle was changed concurrently")]
    ThrottleChanged,
    #[error("the replicas of {topic}/{partition} have changed since the plan was made")]
    AssignmentChanged { topic: Arc<str>, partition: u32 },
    #[error("{topic}/{partition} is already being reassigned")]
    AlreadyReassigning { topic: Arc<str>, partition: u32 },
    #[error("node {0} is drained and gets no new replicas")]
    Drained(NodeId),
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    #[error("node {node} still hosts {partitions} partitions; reassign them to other nodes first")]
    NodeHasReplicas { node: NodeId, partitions: usize },
    #[error("the voters of the metadata log were changed concurrently")]
    VotersChanged,
    #[error("incarnation {got} of node {node} is stale; the latest is {newest}")]
    StaleIncarnation { node: NodeId, got: u64, newest: u64 },
}

/// The first byte of an encoded catalog.
const SNAPSHOT_VERSION: u8 = 7;

impl Keyed for Arc<Node> {
    type Key = NodeId;

    fn key(&self) -> NodeId {
        self.id
    }
}

impl Keyed for Arc<Topic> {
    type Key = Arc<str>;

    fn key(&self) -> Arc<str> {
        self.name.clone()
    }
}

impl Default for Catalog {
    fn default() -> Self {
        Catalog {
            version: 0,
            cluster_id: "".into(),
            feature_level: FeatureLevel::V1,
            nodes: OrdMap::new(),
            versions: OrdMap::new(),
            topics: OrdMap::new(),
            names: OrdMap::new(),
            totals: Totals::default(),
            meta_voters: Vec::new(),
            drained: OrdSet::new(),
            throttle: None,
            paused: OrdSet::new(),
            rebuilds: OrdSet::new(),
            recoveries: Recoveries::default(),
            security: Security::default(),
            bucket: BucketState::default(),
            topic_defaults: OrdMap::new(),
            group_configs: GroupConfigs::default(),
            incarnations: OrdMap::new(),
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

    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(&id)?)
    }

    /// The topic that makes `name` unusable because both would have the same metric name.
    pub fn collision(&self, name: &str) -> Option<&Arc<str>> {
        let other = self.totals.metric_names.get(&totals::metric_name(name)?)?;
        (&**other != name).then_some(other)
    }

    pub fn partition_count(&self) -> usize {
        self.totals.partitions
    }

    pub(crate) fn load(&self, node: NodeId) -> Load {
        self.totals.loads.get(&node).copied().unwrap_or_default()
    }

    /// Checks whether `added` more partitions fit under the cluster's cap. Internal topics neither count nor are
    /// rejected.
    pub fn check_partition_cap(
        &self,
        is_internal: bool,
        added: usize,
        max: u32,
    ) -> Result<(), CatalogError> {
        let present = self.totals.user_partitions;
        if is_internal || present + added <= max as usize {
            Ok(())
        } else {
            Err(CatalogError::TooManyPartitions {
                present,
                added,
                max,
            })
        }
    }

    /// Returns the latest incarnation of a node, or 1 for an unknown node.
    pub fn incarnation(&self, node: NodeId) -> u64 {
        self.incarnations
            .get(&node)
            .map_or(1, |latest| latest.incarnation)
    }

    /// Whether this incarnation of a node has ended, and how. The answer never changes back, so any node may give it.
    pub fn ending(&self, node: NodeId, incarnation: u64) -> Option<Ending> {
        if self.recoveries.is_barred(node, incarnation) {
            return Some(Ending::Barred);
        }
        let latest = self.incarnations.get(&node)?;
        match incarnation.cmp(&latest.incarnation) {
            Ordering::Greater => None,
            _ if latest.has_ended => Some(Ending::Removed),
            Ordering::Less => Some(Ending::Replaced),
            Ordering::Equal => None,
        }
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

    /// The id that the next partition gets; all existing ones are lower.
    pub fn next_group(&self) -> GroupUid {
        GroupUid(self.next_uid)
    }

    /// Returns the learners of the metadata group: admitted nodes that are not voters.
    pub fn meta_learners(&self) -> impl Iterator<Item = NodeId> {
        self.incarnations
            .iter()
            .filter_map(|(node, latest)| (!latest.has_ended).then_some(*node))
            .filter(|node| !self.meta_voters.contains(node))
    }

    /// Returns the partitions that are being reassigned.
    pub fn reassigning(&self) -> impl Iterator<Item = (&Arc<Topic>, usize, &Partition)> {
        self.totals.reassigning.iter().filter_map(|(name, number)| {
            let topic = self.topics.get(name)?;
            Some((topic, *number, topic.partitions.get(*number)?))
        })
    }

    /// Applies one committed command. The only way to change a catalog.
    pub fn apply(&mut self, command: Command) -> Outcome {
        self.version += 1;
        if let Err(disabled) = self.check_feature(&command) {
            return Outcome::Rejected(disabled.into());
        }

        match command {
            Command::Bootstrap {
                cluster_id,
                voters,
                seen,
                feature_level,
                security,
            } => self.bootstrap(cluster_id, voters, &seen, feature_level, security),
            Command::Admit { node, directory } => self.admit(node, directory),
            Command::RegisterNode(node) => self.register(node),
            Command::RegisterVersion(version) => self.register_version(version),
            Command::FinalizeUpgrade { level, nodes } => self.finalize_upgrade(level, nodes),
            Command::CreateTopics {
                topics,
                max_partitions,
            } => Outcome::Topics(
                topics
                    .into_iter()
                    .map(|topic| self.create(topic, max_partitions))
                    .collect(),
            ),
            Command::DeleteTopics(ids) => {
                Outcome::Topics(ids.into_iter().map(|id| self.delete(id)).collect())
            }
            Command::AddPartitions {
                topic,
                total,
                replicas,
                max_partitions,
            } => Outcome::Topics(vec![self.extend(
                topic,
                total as usize,
                replicas,
                max_partitions,
            )]),
            Command::SetConfigs { topic, changes } => self.set_configs(topic, &changes),
            Command::SetTopicDefaults(changes) => self.set_topic_defaults(&changes),
            Command::SetGroupConfigs { group, changes } => {
                self.group_configs.apply(&group, changes)
            }
            Command::SetZoning { topic, changes } => {
                Outcome::Topics(vec![self.set_zoning(topic, changes)])
            }
            Command::Reassign(plan) => self.start_reassignments(plan),
            Command::FinishReassignment {
                topic,
                partition,
                reassigned_at,
            } => Outcome::Topics(vec![self.finish_reassignment(
                topic,
                partition,
                reassigned_at,
            )]),
            Command::RebuildReplica {
                topic,
                partition,
                replica,
            } => Outcome::Topics(vec![self.start_rebuild(topic, partition, replica)]),
            Command::RemoveNode(node) => self.remove_node(node),
            Command::SetThrottle { limit, expected } => self.set_throttle(limit, expected),
            Command::PauseReassignments {
                operation,
                is_paused,
            } => self.pause_reassignments(operation, is_paused),
            Command::SetMetaVoters { present, wanted } => self.set_meta_voters(&present, wanted),
            Command::RecoverPartitions { at_ms, partitions } => {
                self.recover_partitions(at_ms, &partitions)
            }
            Command::ChangeSecurity { id, change } => match self.security.apply(id, change) {
                Ok(outcome) => Outcome::Security(outcome),
                Err(error) => Outcome::Rejected(error.into()),
            },
            Command::ChangeBucket(change) => {
                self.bucket.apply(change);
                Outcome::Done
            }
            Command::TakeProducerIds { count } => {
                let first = self.next_producer_id;
                self.next_producer_id += i64::from(count);
                Outcome::ProducerIds { first }
            }
        }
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

        for topic in catalog.topics.values() {
            catalog.names.insert(topic.id, topic.name.clone());
        }
        let defaults = std::mem::take(&mut catalog.topic_defaults);
        catalog.replace_topic_defaults(defaults);
        catalog.totals = Totals::of(&catalog.topics);
        Ok(catalog)
    }

    fn bootstrap(
        &mut self,
        cluster_id: String,
        voters: Vec<NodeId>,
        seen: &[(NodeId, [u8; 16])],
        feature_level: FeatureLevel,
        security: Founding,
    ) -> Outcome {
        if !self.cluster_id.is_empty() {
            return Outcome::Rejected(CatalogError::AlreadyBootstrapped(self.cluster_id.clone()));
        }

        self.cluster_id = cluster_id.into();
        self.feature_level = feature_level;
        self.security.found(security);

        for node in &voters {
            let directory = seen.iter().find(|(voter, _)| voter == node);
            let first = Incarnation {
                incarnation: 1,
                directory: directory.map_or([0; 16], |(_, directory)| *directory),
                has_ended: false,
            };
            self.incarnations.insert(*node, first);
        }

        self.meta_voters = voters;
        Outcome::Done
    }

    /// Starts a new incarnation for a node with an empty data directory; repeated requests are idempotent.
    fn admit(&mut self, node: NodeId, directory: [u8; 16]) -> Outcome {
        let before = self.incarnations.get(&node);
        let incarnation = match before {
            Some(latest) if latest.directory == directory && !self.is_lost(node) => {
                latest.incarnation
            }
            before => {
                let latest = before.map_or(0, |latest| latest.incarnation);
                latest.max(self.recoveries.barred_up_to()) + 1
            }
        };

        let latest = Incarnation {
            incarnation,
            directory,
            has_ended: false,
        };
        self.incarnations.insert(node, latest);
        Outcome::Admitted { incarnation }
    }

    fn register(&mut self, node: Node) -> Outcome {
        let newest = self.incarnation(node.id);
        let has_ended = self
            .incarnations
            .get(&node.id)
            .is_some_and(|latest| latest.has_ended);
        if node.incarnation != newest || has_ended {
            return Outcome::Rejected(CatalogError::StaleIncarnation {
                node: node.id,
                got: node.incarnation,
                newest,
            });
        }

        self.nodes.insert(node.id, Arc::new(node));
        Outcome::Done
    }

    fn create(&mut self, new: NewTopic, max_partitions: u32) -> TopicOutcome {
        let name: Arc<str> = new.name.into();
        if self.topics.contains_key(&name) {
            return TopicOutcome::Rejected(CatalogError::TopicExists(name));
        }
        if let Some(other) = self.collision(&name) {
            return TopicOutcome::Rejected(CatalogError::NameCollides(other.clone()));
        }
        if let Some(node) = self.drained_among(new.partitions.iter().flatten()) {
            return TopicOutcome::Rejected(CatalogError::Drained(node));
        }
        if let Err(error) =
            self.check_partition_cap(new.internal, new.partitions.len(), max_partitions)
        {
            return TopicOutcome::Rejected(error);
        }

        let configs = new.configs.iter();
        let configs = configs.map(|(key, value)| (key.as_str(), Some(value.as_str())));
        let configs = match self.changed_configs(None, configs) {
            Ok(configs) => configs,
            Err(error) => return TopicOutcome::Rejected(error),
        };
        self.note_tiering(&configs);

        let partitions = new
            .partitions
            .into_iter()
            .map(|replicas| self.place(replicas))
            .collect();
        let topic = Arc::new(Topic {
            id: new.id,
            name: name.clone(),
            internal: new.internal,
            partitions,
            configs,
            defaults: if new.internal {
                OrdMap::new()
            } else {
                self.topic_defaults.clone()
            },
        });
        self.totals.add_topic(&topic);
        self.names.insert(new.id, name.clone());
        self.topics.insert(name, topic.clone());
        TopicOutcome::Created(topic)
    }

    fn delete(&mut self, id: TopicId) -> TopicOutcome {
        match self
            .names
            .remove(&id)
            .and_then(|name| self.topics.remove(&name))
        {
            Some(topic) => {
                self.totals.remove_topic(&topic);
                self.clear_finished_pauses();
                self.bucket.on_topic_deleted(id);
                for partition in &topic.partitions {
                    self.recoveries.forget_group(partition.group);
                }
                TopicOutcome::Deleted(topic)
            }
            None => TopicOutcome::Rejected(CatalogError::UnknownTopic),
        }
    }

    fn extend(
        &mut self,
        id: TopicId,
        total: usize,
        replicas: Vec<Vec<NodeId>>,
        max_partitions: u32,
    ) -> TopicOutcome {
        let Some(topic) = self.topic_by_id(id).cloned() else {
            return TopicOutcome::Rejected(CatalogError::UnknownTopic);
        };
        let first = topic.partitions.len();
        if total <= first || total - first != replicas.len() {
            return TopicOutcome::Rejected(CatalogError::NotMorePartitions {
                present: first,
                wanted: total,
            });
        }
        if let Some(node) = self.drained_among(replicas.iter().flatten()) {
            return TopicOutcome::Rejected(CatalogError::Drained(node));
        }
        if let Err(error) = self.check_partition_cap(topic.internal, replicas.len(), max_partitions)
        {
            return TopicOutcome::Rejected(error);
        }

        let mut topic = (*topic).clone();
        for nodes in replicas {
            let partition = self.place(nodes);
            topic.partitions.push(partition);
        }

        let topic = self.put(topic);
        TopicOutcome::Extended { topic, first }
    }

    /// Replaces a topic whose partitions have changed.
    pub(crate) fn put(&mut self, topic: Topic) -> Arc<Topic> {
        let topic = Arc::new(topic);
        if let Some(before) = self.topics.insert(topic.name.clone(), topic.clone()) {
            self.totals.remove_topic(&before);
        }
        self.totals.add_topic(&topic);
        topic
    }

    /// Replaces a partition that exists. Its topic is copied only if it is shared, so at most once per command.
    fn put_partition(&mut self, name: &Arc<str>, number: usize, partition: Partition) {
        if let Some(topic) = self.topics.get_mut(name) {
            let place = &mut Arc::make_mut(topic).partitions[number];
            self.totals.remove_partition(name, number, place);
            self.totals.add_partition(name, number, &partition);
            *place = partition;
        }
    }

    fn place(&mut self, replicas: Vec<NodeId>) -> Partition {
        let group = GroupUid(self.next_uid);
        self.next_uid += 1;
        let voters = replicas.iter().map(|node| self.replica_on(*node));
        // A barred replica will never vote. Its successor joins the group as a learner.
        let (barred, others): (Vec<_>, Vec<_>) =
            voters.partition(|voter| self.recoveries.is_barred(voter.node(), voter.incarnation()));
        let initial_voters = if others.is_empty() { barred } else { others };

        Partition {
            group,
            replicas,
            initial_voters,
            original_replicas: Vec::new(),
            stable_replicas: Vec::new(),
            reassigned_at: 0,
            removal_counts: Vec::new(),
            observers: Vec::new(),
            is_ranked: false,
        }
    }
}

impl Topic {
    /// The topic's own value of a config, or else the cluster's default, if either is set.
    pub fn config(&self, key: &str) -> Option<&str> {
        let value = self.configs.get(key).or_else(|| self.defaults.get(key));
        value.map(|value| &**value)
    }

    /// Number of partitions that count towards the cluster's cap.
    fn user_partitions(&self) -> usize {
        if self.internal {
            0
        } else {
            self.partitions.len()
        }
    }
}
