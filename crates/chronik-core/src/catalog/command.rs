//! The commands that change the catalog, and their encoding in the metadata log.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::group_config::GroupChanges;
use super::zones::Zoning;
use super::{BucketChange, Node, NodeVersion, Owner, PartitionRecovery, RestoreChange};
use crate::feature::{Feature, FeatureLevel, LevelRange};
use crate::ids::{HistoryId, NodeId, ReplicaId, TopicId};
use crate::security::{Founding, SecurityChange};
use crate::wire::{ANY_SIZE, Reader, WireError, Writer};

/// One change of the catalog. A variant is encoded as its position, so a new one goes at the end.
///
/// The `owner` of a command is charged for what the command adds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Bootstraps the cluster: sets its ids, once.
    Bootstrap {
        cluster_id: String,
        history_id: HistoryId,
        /// The voters of the metadata group.
        voters: Vec<NodeId>,
        /// The voters whose empty data directories were seen. They may start late and still count as bootstrap voters.
        seen: Vec<(NodeId, [u8; 16])>,
        feature_level: FeatureLevel,
        security: Founding,
    },
    /// A node with an empty data directory asks to join.
    Admit {
        node: NodeId,
        directory: [u8; 16],
    },
    /// Registers a node's addresses; repeated whenever they change.
    RegisterNode(Node),
    /// Registers the program that a node runs; repeated whenever it changes.
    RegisterVersion(NodeVersion),
    /// Raises the feature level, provided that `nodes` shows that every member supports it. An older program cannot
    /// decode this command, so its proposer checks first.
    FinalizeUpgrade {
        level: FeatureLevel,
        nodes: Vec<NodeVersion>,
    },
    /// `max_partitions` is the proposing node's cap on the cluster's partitions. It is part of the command so that all
    /// nodes reach the same result, regardless of their own configuration.
    CreateTopics {
        owner: Owner,
        topics: Vec<NewTopic>,
        max_partitions: u32,
    },
    DeleteTopics(Vec<TopicId>),
    /// Grows a topic to `total` partitions; `replicas` is the assignment of the new ones.
    AddPartitions {
        owner: Owner,
        topic: TopicId,
        total: u32,
        replicas: Vec<Vec<NodeId>>,
        max_partitions: u32,
    },
    /// A value sets a key; none restores its default.
    SetConfigs {
        owner: Owner,
        topic: TopicId,
        changes: Vec<(String, Option<String>)>,
    },
    /// Like `SetConfigs`, for the cluster's defaults.
    SetTopicDefaults(Vec<(String, Option<String>)>),
    SetGroupConfigs {
        owner: Owner,
        group: String,
        changes: GroupChanges,
    },
    TakeProducerIds {
        count: u32,
    },
    Reassign(ReassignmentPlan),
    /// Proposed by the leader of the metadata group when partitions differ from their topic's zone configs.
    SetZoning {
        topic: TopicId,
        changes: Vec<Zoning>,
    },
    /// Proposed by the leader of the metadata group once the partition's leader has completed the membership change.
    FinishReassignment {
        topic: TopicId,
        partition: u32,
        reassigned_at: u64,
    },
    /// Continues partitions that have lost their majority, each from one replica: all of them, or none.
    RecoverPartitions {
        at_ms: i64,
        partitions: Vec<PartitionRecovery>,
    },
    /// Replaces a replica with a new one on the same node: a reassignment without it, then one back.
    RebuildReplica {
        topic: TopicId,
        partition: u32,
        replica: ReplicaId,
    },
    /// Removes a node permanently. It must have neither a replica nor a vote in the metadata group.
    RemoveNode(NodeId),
    /// Sets the bytes per second that each node may send to replicas being reassigned; none means no limit.
    SetThrottle {
        limit: Option<u64>,
        /// The command is rejected if the current limit differs from this one.
        expected: Option<Option<u64>>,
    },
    /// Pauses or resumes the reassignments of an operation.
    PauseReassignments {
        operation: u64,
        is_paused: bool,
    },
    /// Replaces the voters of the metadata group, provided that the current voters are `present`.
    SetMetaVoters {
        present: Vec<NodeId>,
        wanted: Vec<NodeId>,
    },
    ChangeSecurity {
        /// Random, so that only the first copy of a resent proposal takes effect.
        id: u64,
        change: SecurityChange,
    },
    ChangeBucket(BucketChange),
    /// Changes nothing. It stands in for a command of a later version, so that tests can upgrade a cluster.
    TestUpgrade,
    /// Makes a replaced incarnation the current one again, provided that the current one is `replaces`.
    Reinstate {
        node: NodeId,
        incarnation: u64,
        replaces: u64,
    },
    ChangeRestore(RestoreChange),
    /// Starts a node's maintenance at this time, or ends it.
    SetMaintenance {
        node: NodeId,
        since_ms: Option<i64>,
    },
}

/// Reassignments that start together. Those planned for a specific assignment start only if all their preconditions
/// hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReassignmentPlan {
    pub moves: Vec<Reassignment>,
    /// A drain mark that is set or cleared together with the reassignments.
    pub mark: Option<DrainMark>,
    /// The new throttle, if it changes.
    pub throttle: Option<Option<u64>>,
}

/// The reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassignment {
    pub topic: TopicId,
    pub partition: u32,
    pub to: Destination,
    pub expected: Precondition,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// The target replicas; the first is the preferred leader.
    Nodes(Vec<NodeId>),
    /// The last stable assignment, before the reassignment in progress.
    Cancel,
    /// The same, even if the latest reassignment has finished.
    Rollback,
}

/// The precondition for a reassignment to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    Anything,
    /// The partition is on these nodes, in this order, and is not being reassigned.
    At(Vec<NodeId>),
    /// Its latest reassignment is the one that started at this catalog version.
    Reassigning {
        since: u64,
    },
}

/// Whether a node is marked to be drained of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainMark {
    pub node: NodeId,
    pub is_drained: bool,
}

/// A topic as requested by its creator. The catalog assigns its Raft group uids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTopic {
    pub name: String,
    pub id: TopicId,
    pub internal: bool,
    pub partitions: Vec<Vec<NodeId>>,
    pub configs: Vec<(String, String)>,
}

/// Identifies a proposal, so that its proposer recognizes it across leader changes and retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Origin {
    /// Identifies one run of a process.
    pub boot: u64,
    pub number: u64,
}

/// An entry of the metadata log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub origin: Origin,
    pub command: Command,
}

/// The first byte of an encoded command.
const VERSION: u8 = 3;

impl Proposal {
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u64(self.origin.boot)
            .u64(self.origin.number)
            .raw(&self.command.encode());
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Proposal, WireError> {
        let mut input = Reader::new(bytes);
        let origin = Origin {
            boot: input.u64()?,
            number: input.u64()?,
        };
        let command = Command::decode(&bytes[input.position()..])?;
        Ok(Proposal { origin, command })
    }
}

impl Command {
    /// The feature that the cluster's level must allow before the command is proposed; none if every level does.
    pub fn feature(&self) -> Option<Feature> {
        // The commands are listed so that a new one does not compile until its level has been decided.
        match self {
            Command::Bootstrap { .. }
            | Command::Admit { .. }
            | Command::Reinstate { .. }
            | Command::RegisterNode(_)
            | Command::RegisterVersion(_)
            | Command::FinalizeUpgrade { .. }
            | Command::CreateTopics { .. }
            | Command::DeleteTopics(_)
            | Command::AddPartitions { .. }
            | Command::SetConfigs { .. }
            | Command::SetTopicDefaults(_)
            | Command::SetGroupConfigs { .. }
            | Command::TakeProducerIds { .. }
            | Command::Reassign(_)
            | Command::SetZoning { .. }
            | Command::FinishReassignment { .. }
            | Command::RecoverPartitions { .. }
            | Command::RebuildReplica { .. }
            | Command::RemoveNode(_)
            | Command::SetThrottle { .. }
            | Command::PauseReassignments { .. }
            | Command::SetMetaVoters { .. }
            | Command::SetMaintenance { .. }
            | Command::ChangeRestore(_)
            | Command::ChangeSecurity { .. }
            | Command::ChangeBucket(_) => None,
            Command::TestUpgrade => Some(Feature::TestCommand),
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION).value(self);
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Command, WireError> {
        let mut input = Reader::new(bytes);
        let version = input.u8()?;
        if version != VERSION {
            return Err(input.unknown("command version", version.into()));
        }

        let command: Command = input.value(ANY_SIZE)?;
        if let Some(level) = command.unsupported_level() {
            return Err(input.unknown("feature level", level.0.into()));
        }
        input.end()?;
        Ok(command)
    }

    /// Returns the feature level that the command sets or needs, if this program does not support that level.
    /// A decoder must reject such a command, because applying it would make the node act at that level.
    pub fn unsupported_level(&self) -> Option<FeatureLevel> {
        let level = match self {
            Command::Bootstrap { feature_level, .. } => *feature_level,
            Command::FinalizeUpgrade { level, .. } => *level,
            other => other.feature()?.level(),
        };

        if LevelRange::supported().contains(level) {
            None
        } else {
            Some(level)
        }
    }
}
