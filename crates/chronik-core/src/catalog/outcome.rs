//! What applying a command returns, and why a command is rejected.

use std::sync::Arc;

use super::{InvalidTiering, Topic, UpgradeError};
use crate::feature::FeatureDisabled;
use crate::ids::NodeId;
use crate::security::{Principal, SecurityError, SecurityOutcome};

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
    #[error(
        "{user} has created {held} partitions, and {added} more would exceed its limit of {limit}; delete topics, or raise the limit with `chronikctl quota set max_partitions=COUNT`"
    )]
    TooManyUserPartitions {
        user: Principal,
        held: usize,
        added: usize,
        limit: usize,
    },
    #[error(
        "the cluster's topics and configs would take more than {max} bytes of metadata; delete unused topics or configs"
    )]
    Full { max: usize },
    #[error(
        "the topics and configs of {user} would exceed its share of the cluster's metadata, which is {share} bytes; delete unused topics or configs"
    )]
    ShareExceeded { user: Principal, share: usize },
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
    #[error("node {0} has become a voter of the metadata log meanwhile; repeat the command")]
    NodeIsVoter(NodeId),
    #[error(
        "without node {node}, the metadata log would have {live} of the {needed} reachable voters that a quorum needs; start, decommission or replace the unreachable nodes first"
    )]
    NoMajorityWithout {
        node: NodeId,
        live: usize,
        needed: usize,
    },
    #[error("the voters of the metadata log were changed concurrently")]
    VotersChanged,
    #[error("incarnation {got} of node {node} is stale; the latest is {newest}")]
    StaleIncarnation { node: NodeId, got: u64, newest: u64 },
    #[error(
        "node {0} runs without a data directory that some partitions need, and a new replica would be lost when that comes back; restart the node with its volume, or recover those partitions"
    )]
    VolumeMissing(NodeId),
}
