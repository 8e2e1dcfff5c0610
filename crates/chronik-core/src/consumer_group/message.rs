//! The coordinator's requests and responses: Kafka's fields without its encodings.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::error::GroupError;
use crate::ids::TopicId;
use crate::pool::Tenant;
use crate::transaction::{End, Grant, ProducerEpoch};

pub type TopicPartition = (TopicId, i32);
pub type Partitions = BTreeSet<TopicPartition>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Join(JoinRequest),
    Sync(SyncRequest),
    Heartbeat(HeartbeatRequest),
    Leave(LeaveRequest),
    ConsumerHeartbeat(Box<ConsumerHeartbeatRequest>),
    CommitOffsets(CommitRequest),
    /// The offsets stay pending until the transaction ends. The reply is that of `CommitOffsets`.
    CommitTransactionalOffsets(CommitRequest, Enlistment),
    /// Commits the offsets of a backup, also while the group has members. The reply is that of `CommitOffsets`.
    RestoreOffsets(CommitRequest),
    EndTransaction(End),
    FetchOffsets(FetchRequest),
    DeleteOffsets(DeleteOffsetsRequest),
    DeleteGroup {
        group: String,
    },
    Describe {
        group: String,
    },
    List,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Join(Result<Joined, JoinError>),
    Sync(Result<Synced, GroupError>),
    Heartbeat(Result<(), GroupError>),
    Leave(Result<Vec<LeftMember>, GroupError>),
    ConsumerHeartbeat(Result<ConsumerHeartbeatResponse, GroupError>),
    CommitOffsets(Result<Vec<TopicOutcome>, GroupError>),
    EndTransaction(Result<(), GroupError>),
    FetchOffsets(Result<Vec<FetchedTopic>, GroupError>),
    DeleteOffsets(Result<Vec<TopicOutcome>, GroupError>),
    DeleteGroup(Result<(), GroupError>),
    Describe(Option<GroupDescription>),
    List(Vec<GroupListing>),
}

/// An assignment protocol and the member's metadata for it. The coordinator treats the metadata as opaque.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    pub name: String,
    pub metadata: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    pub group: String,
    /// Becomes the owner of a group that has none.
    pub tenant: Tenant,
    /// Empty on the first join.
    pub member_id: String,
    /// The group instance id of a static member (KIP-345).
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: i32,
    /// Before version 1 clients send none: callers pass the session timeout.
    pub rebalance_timeout_ms: i32,
    pub protocol_type: String,
    /// In the member's order of preference.
    pub protocols: Vec<Protocol>,
    pub first_join: FirstJoin,
    pub stable_leader: StableLeader,
    /// The random part of the member id, in case one is generated.
    pub fresh_id: u128,
}

/// How a member without an id gets one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstJoin {
    /// It joins immediately; a client that loses the response leaves an orphaned member behind (before version 4).
    Admit,
    /// It receives its id and joins again with it (KIP-394).
    RequireMemberId,
}

/// The response for a static group leader that rejoins a stable group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StableLeader {
    /// It learns that it is the leader and must skip the assignment (version 9, KIP-814).
    SkipsAssignment,
    /// The leader field holds its previous id, so that it does not act as the leader.
    NotAnnounced,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub leader: String,
    pub member_id: String,
    pub skip_assignment: bool,
    /// Only for the leader, which assigns.
    pub members: Vec<JoinedMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub metadata: Bytes,
}

/// A rejected join; `member_id` is the id to rejoin with, if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinError {
    pub error: GroupError,
    pub member_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncRequest {
    pub group: String,
    pub member: MemberRef,
    pub generation: i32,
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    /// Sent by the group leader: each member's assignment.
    pub assignments: Vec<(String, Bytes)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    pub assignment: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatRequest {
    pub group: String,
    pub member: MemberRef,
    pub generation: i32,
}

/// The one request of the consumer protocol. A field that is `None` has not changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHeartbeatRequest {
    pub group: String,
    /// Becomes the owner of a group that has none.
    pub tenant: Tenant,
    pub member: MemberRef,
    /// 0 joins, -1 leaves, and -2 says that a static member will return.
    pub epoch: i32,
    pub client_id: String,
    pub client_host: String,
    pub rack_id: Option<String>,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<BTreeSet<String>>,
    pub pattern: Option<String>,
    pub assignor: Option<String>,
    pub owned: Option<Partitions>,
    pub may_describe: TopicFilter,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerHeartbeatResponse {
    pub epoch: i32,
    pub interval_ms: i32,
    /// `None` if it has not changed.
    pub assignment: Option<Partitions>,
}

type Predicate = dyn Fn(&str) -> bool + Send + Sync;

/// The topics that a client's pattern may match; by default all.
#[derive(Clone, Default)]
pub struct TopicFilter(Option<Arc<Predicate>>);

/// Identifies a member; a static one adds its instance id, which survives restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRef {
    pub member_id: String,
    pub instance_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaveRequest {
    pub group: String,
    pub members: Vec<MemberRef>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftMember {
    pub member: MemberRef,
    pub error: Option<GroupError>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitRequest {
    pub group: String,
    /// Becomes the owner of a group that has none.
    pub tenant: Tenant,
    pub member: MemberRef,
    /// Negative for a client that is not a member of the group.
    pub generation: i32,
    /// Retention time of the offsets, for clients that still send it (versions 2 to 4).
    pub retention_ms: Option<u64>,
    pub topics: Vec<CommittedTopic>,
}

/// A transaction in which the group's partition of `__consumer_offsets` takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enlistment {
    pub producer: ProducerEpoch,
    pub grant: Grant,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedTopic {
    pub topic: String,
    pub partitions: Vec<CommittedPartition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedPartition {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
}

/// The error for each partition of a topic; none on success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOutcome {
    pub topic: String,
    pub partitions: Vec<(i32, Option<GroupError>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    pub group: String,
    /// None asks for everything the group ever committed.
    pub topics: Option<Vec<(String, Vec<i32>)>>,
    pub stability: Stability,
    /// The id and the epoch of a member with the consumer protocol.
    pub member: Option<(String, i32)>,
}

/// Whether an offset may be returned while a newer one is being written, or pending in a transaction (KIP-447).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stability {
    Any,
    Required,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedTopic {
    pub topic: String,
    pub partitions: Vec<FetchedPartition>,
}

/// An offset of -1 says that none was committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedPartition {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
    pub error: Option<GroupError>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteOffsetsRequest {
    pub group: String,
    pub topics: Vec<(String, Vec<i32>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupState {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    /// The consumer protocol: the targets are older than the group epoch.
    Assigning,
    /// The consumer protocol: a member has not reached its target.
    Reconciling,
    Stable,
    Dead,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupListing {
    pub group: String,
    pub protocol_type: String,
    pub state: GroupState,
    pub kind: GroupKind,
    /// The tenant that the group is charged to.
    pub owner: Tenant,
}

/// The protocol of a group, which Kafka calls its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    Classic,
    Consumer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    pub group: String,
    pub state: GroupState,
    pub protocol_type: String,
    /// The assignor; empty while a classic group is not stable.
    pub protocol_name: String,
    pub members: Vec<MemberDescription>,
    /// Set for a group with the consumer protocol.
    pub epochs: Option<GroupEpochs>,
    /// The subscribed topics of a group that is rebalancing. Some of their partitions have no owner until it is stable.
    pub rebalancing_topics: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupEpochs {
    pub group: i32,
    pub assignment: i32,
}

/// Metadata and assignment are empty unless the group is classic and stable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberDescription {
    pub member: MemberRef,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Bytes,
    pub assignment: Bytes,
    /// Set in a group with the consumer protocol.
    pub details: Option<MemberDetails>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberDetails {
    pub epoch: i32,
    pub is_classic: bool,
    pub rack_id: Option<String>,
    pub topics: BTreeSet<String>,
    pub pattern: Option<String>,
    pub assigned: Vec<AssignedTopic>,
    pub target: Vec<AssignedTopic>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedTopic {
    pub id: TopicId,
    pub name: String,
    pub partitions: Vec<i32>,
}

/// Groups sorted partitions by their topic.
pub fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> Vec<(TopicId, Vec<i32>)> {
    let mut topics: Vec<(TopicId, Vec<i32>)> = Vec::new();
    for (topic, index) in partitions {
        match topics.last_mut() {
            Some((last, indexes)) if last == topic => indexes.push(*index),
            _ => topics.push((*topic, vec![*index])),
        }
    }
    topics
}

impl TopicFilter {
    pub fn new(allows: impl Fn(&str) -> bool + Send + Sync + 'static) -> TopicFilter {
        TopicFilter(Some(Arc::new(allows)))
    }

    pub(super) fn allows(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|allows| allows(topic))
    }
}

impl fmt::Debug for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TopicFilter")
    }
}

/// Requests are compared by what the client sent.
impl PartialEq for TopicFilter {
    fn eq(&self, _: &TopicFilter) -> bool {
        true
    }
}

impl Eq for TopicFilter {}

impl GroupDescription {
    pub fn kind(&self) -> GroupKind {
        match self.epochs {
            Some(_) => GroupKind::Consumer,
            None => GroupKind::Classic,
        }
    }
}

impl GroupKind {
    pub fn name(self) -> &'static str {
        match self {
            GroupKind::Classic => "classic",
            GroupKind::Consumer => "consumer",
        }
    }
}

impl GroupState {
    /// The name that Kafka's tools show and filter by.
    pub fn name(self) -> &'static str {
        match self {
            GroupState::Empty => "Empty",
            GroupState::PreparingRebalance => "PreparingRebalance",
            GroupState::CompletingRebalance => "CompletingRebalance",
            GroupState::Assigning => "Assigning",
            GroupState::Reconciling => "Reconciling",
            GroupState::Stable => "Stable",
            GroupState::Dead => "Dead",
        }
    }
}

impl From<GroupError> for JoinError {
    fn from(error: GroupError) -> Self {
        JoinError {
            error,
            member_id: String::new(),
        }
    }
}
