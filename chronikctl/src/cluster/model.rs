//! What is known about a cluster, as plain serializable values that do not depend on their source.

use std::collections::BTreeMap;

use chronik_admin::Code;
use chronik_admin::v1::{ClusterView, NodeRow, OperationList, RaftStatus, TransactionList};
use serde::{Deserialize, Serialize};

use super::admin::evidence::Evidence;
use super::clients::Counted;
use super::groups::Groups;
use super::transactions::Producer;
use super::{Part, Reading, Unavailable, Why};
use crate::exit::Failure;

pub(crate) type NodeId = u64;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Cluster {
    pub(crate) id: String,
    /// When the newest poll ended, in milliseconds since 1970. The times of one poller never go back.
    pub(crate) at_ms: u64,
    pub(crate) is_chronik: bool,
    /// By id. Includes the brokers that only a replica list names.
    pub(crate) nodes: Vec<Node>,
    /// Unknown with KRaft unless the quorum can be described, since Metadata then names a random broker.
    pub(crate) controller: Reading<NodeId>,
    pub(crate) quorum: Reading<Quorum>,
    /// By name, including internal topics. A user sees only the topics that it may describe.
    pub(crate) topics: Vec<Topic>,
    pub(crate) groups: Groups,
    pub(crate) clients: Reading<Box<Counted>>,
    pub(crate) reassignments: Reading<Vec<Reassignment>>,
    pub(crate) transactions: Reading<TransactionList>,
    pub(crate) hanging_transactions: Reading<Vec<Producer>>,
    /// What only Chronik's admin API tells; absent without it.
    pub(crate) admin: Option<Admin>,
    /// When each part was last loaded. The lists above mean nothing until their part is here.
    pub(crate) loaded_at_ms: BTreeMap<Part, u64>,
    /// At most one entry for each part.
    pub(crate) unavailable: Vec<Unavailable>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Admin {
    /// The address of the node that was queried.
    pub(crate) address: String,
    /// With `Part::Nodes`. It has each node's own status, and Chronik's health findings.
    pub(crate) view: ClusterView,
    /// All Raft groups with `Part::Raft`, and those with a problem with `Part::ReplicaLag`.
    pub(crate) raft: RaftStatus,
    /// With `Part::Reassignments`.
    pub(crate) operations: OperationList,
    /// The contents of a support bundle, which `doctor` collects. They include the nodes' logs and metrics.
    #[serde(skip)]
    pub(crate) evidence: Option<Box<Evidence>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) state: NodeState,
    /// Why it is not up.
    pub(crate) error: Option<String>,
    /// Its Kafka address; absent for a broker that was down whenever we looked.
    pub(crate) address: Option<String>,
    pub(crate) rack: Option<String>,
    /// How long it has been in maintenance. On Kafka, only the machine that started it knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) maintenance_ms: Option<u64>,
    /// The partitions that it leads, and those of which it has a replica.
    pub(crate) leaders: Reading<u64>,
    pub(crate) replicas: Reading<u64>,
    /// The size of all its replicas.
    pub(crate) size_bytes: Reading<u64>,
    pub(crate) disks: Reading<Vec<Disk>>,
    /// Into the partitions that it leads.
    pub(crate) records_per_second: Reading<f64>,
    /// Its dynamic settings, with `Part::NodeConfigs`.
    pub(crate) overrides: Reading<BTreeMap<String, String>>,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeState {
    #[default]
    Up,
    /// It responds, but does not serve clients yet.
    NotReady,
    /// The cluster lists it as alive, but it does not respond to this machine.
    UnreachableFromHere,
    /// The cluster itself has lost it.
    Down,
}

/// A log directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    pub(crate) path: String,
    /// The broker has stopped using it after an I/O error.
    pub(crate) is_offline: bool,
    pub(crate) total_bytes: Reading<u64>,
    pub(crate) available_bytes: Reading<u64>,
    /// Chronik's own figure. Like `df`, it counts reserved blocks as neither used nor free.
    pub(crate) reported_percent: Option<u64>,
}

/// The Raft group that holds the cluster's metadata. Kafka's controllers need not be brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub(crate) struct Quorum {
    pub(crate) leader: Option<NodeId>,
    pub(crate) epoch: u64,
    pub(crate) high_watermark: Option<u64>,
    pub(crate) voters: Vec<QuorumMember>,
    pub(crate) observers: Vec<QuorumMember>,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(default)]
pub(crate) struct QuorumMember {
    pub(crate) id: NodeId,
    pub(crate) end_offset: Option<u64>,
    /// How long it has been behind the leader.
    pub(crate) lag_ms: Option<u64>,
    /// It has followed the leader in the last few seconds.
    pub(crate) is_in_sync: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Topic {
    pub(crate) name: String,
    /// Changes when the topic is created again. Empty if the broker has no topic ids.
    pub(crate) id: String,
    pub(crate) is_internal: bool,
    /// By index.
    pub(crate) partitions: Vec<Partition>,
    pub(crate) config: Reading<TopicConfig>,
    /// The size of all replicas on the nodes that responded.
    pub(crate) size_bytes: Reading<u64>,
    /// The size of its objects in the bucket.
    pub(crate) remote_bytes: Reading<u64>,
    /// The mean size of a record, from which bytes per second are estimated where they are not counted.
    pub(crate) record_bytes: Reading<f64>,
    pub(crate) rates: Rates,
}

/// Per second: between the last two samples, or the mean of a past span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Rates {
    pub(crate) records_in: Reading<f64>,
    pub(crate) bytes_in: Reading<f64>,
    pub(crate) bytes_out: Reading<f64>,
}

/// A topic's overrides, and the effective values that a diagnosis needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TopicConfig {
    pub(crate) overrides: BTreeMap<String, String>,
    pub(crate) min_insync_replicas: usize,
    /// `cleanup.policy` includes `compact`.
    pub(crate) compacts: bool,
    /// `cleanup.policy` includes `delete`.
    pub(crate) deletes: bool,
    pub(crate) is_tiered: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Partition {
    pub(crate) index: i32,
    pub(crate) leader: Option<NodeId>,
    pub(crate) leader_epoch: i32,
    /// The preferred leader comes first. Observers are not included.
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) in_sync: Vec<NodeId>,
    pub(crate) observers: Vec<NodeId>,
    pub(crate) start_offset: Reading<i64>,
    /// The high watermark.
    pub(crate) end_offset: Reading<i64>,
    /// When the offsets were last requested.
    pub(crate) offsets_at_ms: u64,
    /// The size of the leader's replica.
    pub(crate) size_bytes: Reading<u64>,
    /// The growth of the end offset.
    pub(crate) records_per_second: Reading<f64>,
    /// The replicas that are behind the leader. Kafka tells this only about replicas outside the ISR.
    pub(crate) lagging: Vec<ReplicaLag>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaLag {
    pub(crate) node: NodeId,
    /// Raft entries on Chronik, and records on Kafka.
    pub(crate) entries: Reading<u64>,
    /// The age of the oldest entry that it lacks, which only Chronik's admin API offers.
    pub(crate) ms: Reading<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reassignment {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) adding: Vec<NodeId>,
    pub(crate) removing: Vec<NodeId>,
}

impl Cluster {
    /// Names the broker and the sources in use.
    pub(crate) fn describe_broker(&self) -> &'static str {
        if self.admin.is_some() {
            "Chronik"
        } else if self.is_chronik {
            "Chronik, Kafka port only"
        } else {
            "Kafka"
        }
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Fails unless a broker or a controller has this id.
    pub(crate) fn require_member(&self, id: NodeId) -> Result<(), Failure> {
        let mut voters = self
            .quorum
            .known()
            .into_iter()
            .flat_map(|quorum| &quorum.voters);
        if self.node(id).is_some() || voters.any(|voter| voter.id == id) {
            return Ok(());
        }
        Err(
            Failure::new(Code::NotFound, format!("there is no node {id}"))
                .hint("chronikctl node list"),
        )
    }

    /// What Chronik's admin API says about a node.
    pub(crate) fn node_row(&self, id: NodeId) -> Option<&NodeRow> {
        let rows = &self.admin.as_ref()?.view.nodes;
        rows.iter().find(|row| row.node_id == id)
    }

    pub(crate) fn topic(&self, name: &str) -> Option<&Topic> {
        Some(&self.topics[self.topic_position(name)?])
    }

    pub(crate) fn topic_mut(&mut self, name: &str) -> Option<&mut Topic> {
        let position = self.topic_position(name)?;
        Some(&mut self.topics[position])
    }

    pub(crate) fn partition(&self, topic: &str, index: i32) -> Option<&Partition> {
        self.topic(topic)?.partition(index)
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = (&Topic, &Partition)> + Clone {
        self.topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(move |partition| (topic, partition))
        })
    }

    /// Whether a part has been loaded, even if not completely or not at the last attempt.
    pub(crate) fn has(&self, part: Part) -> bool {
        self.loaded_at_ms.contains_key(&part)
    }

    /// Why the last attempt to load a part failed, wholly or in part.
    pub(crate) fn why_unavailable(&self, part: Part) -> Option<&Unavailable> {
        self.unavailable.iter().find(|missing| missing.part == part)
    }

    /// Fails if a part without which a command has no answer could not be loaded.
    pub(crate) fn require(&self, part: Part) -> Result<(), Failure> {
        match self.why_unavailable(part) {
            Some(gap) if !self.has(part) => Err(match gap.why {
                Why::NotOffered => Failure::not_offered(gap.message.clone()),
                Why::Denied => Failure::new(Code::PermissionDenied, &gap.message),
                Why::Unreachable | Why::NotLoaded => Failure::new(Code::Unreachable, &gap.message),
            }),
            _ => Ok(()),
        }
    }

    /// The nodes that the cluster considers alive.
    pub(super) fn listed_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes
            .iter()
            .filter(|node| node.state != NodeState::Down)
            .map(|node| node.id)
    }

    pub(super) fn partitions_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
    }

    /// Replaces the list of topics. Those that remain keep their offsets, sizes and settings.
    pub(super) fn set_topics(&mut self, mut layouts: Vec<Topic>) {
        layouts.sort_unstable_by(|first, second| first.name.cmp(&second.name));
        let mut known: BTreeMap<String, Topic> = self
            .topics
            .drain(..)
            .map(|topic| (topic.name.clone(), topic))
            .collect();
        for layout in layouts {
            match known.remove(&layout.name) {
                Some(mut topic) => {
                    topic.update_layout(layout);
                    self.topics.push(topic);
                }
                None => self.topics.push(layout),
            }
        }
    }

    pub(super) fn set_unavailable(&mut self, part: Part, why: Why, message: String) {
        self.unavailable.retain(|missing| missing.part != part);
        self.unavailable.push(Unavailable { part, why, message });
        self.unavailable.sort_by_key(|missing| missing.part);
    }

    /// Parts that lack the same right get the same message, so that it can be shown once.
    pub(super) fn record_failure(&mut self, part: Part, failure: &Failure) {
        let is_acl_missing = failure.error.code == Code::PermissionDenied
            && failure.error.message.contains("authorization failed");
        let message = if is_acl_missing {
            format!("this user lacks the right {}", part.required_right())
        } else {
            format!("cannot load {}: {}", part.describe(), failure.error.message)
        };
        self.set_unavailable(part, Why::of(failure), message);
    }

    /// Marks the values of a part as unknown, so that old ones do not pass for current ones.
    pub(super) fn forget(&mut self, part: Part, why: Why) {
        match part {
            Part::Quorum => {
                self.quorum = Reading::Unknown(why);
                // Without a quorum API, Metadata names the real controller.
                if self.admin.is_none() && why != Why::NotOffered {
                    self.controller = Reading::Unknown(why);
                }
            }
            Part::Configs => {
                for topic in &mut self.topics {
                    topic.config = Reading::Unknown(why);
                }
            }
            Part::NodeConfigs => {
                for node in &mut self.nodes {
                    node.overrides = Reading::Unknown(why);
                }
            }
            Part::Offsets => {
                for partition in self.partitions_mut() {
                    partition.record_offsets(0, Reading::Unknown(why), Reading::Unknown(why));
                }
            }
            Part::Sizes => self.forget_sizes(why),
            Part::Rates => {
                let unknown = Reading::Unknown(why);
                for topic in &mut self.topics {
                    topic.rates = Rates {
                        records_in: unknown,
                        bytes_in: unknown,
                        bytes_out: unknown,
                    };
                }
            }
            Part::Clients => self.clients = Reading::Unknown(why),
            Part::Reassignments => self.reassignments = Reading::Unknown(why),
            Part::Transactions => self.transactions = Reading::Unknown(why),
            Part::HangingTransactions => self.hanging_transactions = Reading::Unknown(why),
            Part::HiddenTopics | Part::HiddenGroups => {}
            // These are lists, which are shown with their age.
            Part::Topics | Part::Nodes | Part::Groups | Part::ReplicaLag | Part::Raft => {}
        }
    }

    fn forget_sizes(&mut self, why: Why) {
        for topic in &mut self.topics {
            topic.size_bytes = Reading::Unknown(why);
            topic.record_bytes = Reading::Unknown(why);
        }
        for partition in self.partitions_mut() {
            partition.size_bytes = Reading::Unknown(why);
        }
        for node in &mut self.nodes {
            node.size_bytes = Reading::Unknown(why);
            node.disks = Reading::Unknown(why);
        }
    }

    fn topic_position(&self, name: &str) -> Option<usize> {
        self.topics
            .binary_search_by(|topic| topic.name.as_str().cmp(name))
            .ok()
    }
}

impl Disk {
    pub(crate) fn used_percent(&self) -> Option<u64> {
        if self.reported_percent.is_some() {
            return self.reported_percent;
        }

        let total = self.total_bytes.get()?;
        let used = total.saturating_sub(self.available_bytes.get()?);
        used.saturating_mul(100).checked_div(total)
    }
}

impl Topic {
    pub(crate) fn partition(&self, index: i32) -> Option<&Partition> {
        Some(&self.partitions[self.partition_position(index)?])
    }

    pub(crate) fn partition_mut(&mut self, index: i32) -> Option<&mut Partition> {
        let position = self.partition_position(index)?;
        Some(&mut self.partitions[position])
    }

    pub(crate) fn replication_factor(&self) -> usize {
        let factors = self
            .partitions
            .iter()
            .map(|partition| partition.replicas.len());
        factors.max().unwrap_or(0)
    }

    pub(crate) fn leaderless(&self) -> usize {
        self.partitions
            .iter()
            .filter(|partition| partition.leader.is_none())
            .count()
    }

    pub(crate) fn under_replicated(&self) -> usize {
        self.partitions
            .iter()
            .filter(|partition| partition.is_under_replicated())
            .count()
    }

    /// Takes over newer leaders and replicas. A topic that was created again keeps nothing of its predecessor.
    pub(super) fn update_layout(&mut self, mut layout: Topic) {
        if self.id != layout.id {
            *self = layout;
            return;
        }

        for partition in &mut layout.partitions {
            if let Some(known) = self.partition_mut(partition.index) {
                partition.start_offset = known.start_offset;
                partition.end_offset = known.end_offset;
                partition.offsets_at_ms = known.offsets_at_ms;
                partition.size_bytes = known.size_bytes;
                partition.records_per_second = known.records_per_second;
                partition.lagging = std::mem::take(&mut known.lagging);
            }
        }
        self.partitions = layout.partitions;
        if layout.config.known().is_some() {
            self.config = layout.config;
        }
    }

    fn partition_position(&self, index: i32) -> Option<usize> {
        self.partitions
            .binary_search_by_key(&index, |partition| partition.index)
            .ok()
    }
}

impl Partition {
    pub(crate) fn is_under_replicated(&self) -> bool {
        self.in_sync.len() < self.replicas.len()
    }

    /// The lag of the replica that is farthest behind, where one of unknown lag counts as the farthest.
    pub(crate) fn slowest_replica(&self) -> Option<&ReplicaLag> {
        self.lagging
            .iter()
            .max_by_key(|lag| (lag.entries.get().unwrap_or(u64::MAX), lag.ms.get()))
    }

    /// Takes a new sample of the offsets, and derives the rate from the previous one.
    pub(super) fn record_offsets(&mut self, at_ms: u64, start: Reading<i64>, end: Reading<i64>) {
        let elapsed_ms = at_ms.saturating_sub(self.offsets_at_ms).max(1);
        self.records_per_second = match (self.end_offset.get(), end.get()) {
            (Some(before), Some(now)) if before <= now => {
                Reading::Measured(now.abs_diff(before) as f64 * 1000.0 / elapsed_ms as f64)
            }
            _ => Reading::Unknown(end.why_unknown().unwrap_or(Why::NotLoaded)),
        };
        self.start_offset = start;
        self.end_offset = end;
        self.offsets_at_ms = at_ms;
    }

    /// The number of offsets in the log. Compaction and transaction markers make it more than the number of records.
    pub(crate) fn records(&self) -> Option<i64> {
        Some(
            self.end_offset
                .get()?
                .saturating_sub(self.start_offset.get()?)
                .max(0),
        )
    }
}
