//! The commands that change the catalog, and their encoding in the metadata log.

use bytes::Bytes;

use super::group_config::{self, GroupChanges};
use super::zones::Zoning;
use super::{BucketChange, Listeners, Node, NodeVersion, PartitionRecovery};
use crate::feature::{Feature, FeatureLevel};
use crate::ids::{NodeId, ReplicaId, TopicId};
use crate::security::{Founding, SecurityChange};
use crate::wire::{Reader, WireError, Writer, read_all};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Bootstraps the cluster: sets its id, once.
    Bootstrap {
        cluster_id: String,
        /// The voters of the metadata group.
        voters: Vec<NodeId>,
        /// The voters whose empty data directories were seen. They may start late and still count as bootstrap voters.
        seen: Vec<(NodeId, [u8; 16])>,
        feature_level: FeatureLevel,
        /// Dropped below the level of [`Feature::Security`].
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
        topics: Vec<NewTopic>,
        max_partitions: u32,
    },
    DeleteTopics(Vec<TopicId>),
    /// Grows a topic to `total` partitions; `replicas` is the assignment of the new ones.
    AddPartitions {
        topic: TopicId,
        total: u32,
        replicas: Vec<Vec<NodeId>>,
        max_partitions: u32,
    },
    /// A value sets a key; none restores its default.
    SetConfigs {
        topic: TopicId,
        changes: Vec<(String, Option<String>)>,
    },
    /// Like `SetConfigs`, for the cluster's defaults.
    SetTopicDefaults(Vec<(String, Option<String>)>),
    SetGroupConfigs {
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
    /// Removes the node permanently.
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
}

/// Reassignments that start together. Those planned for a specific assignment start only if all their preconditions
/// hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReassignmentPlan {
    pub moves: Vec<Reassignment>,
    /// A drain mark that is set or cleared together with the reassignments.
    pub mark: Option<DrainMark>,
    /// The new throttle, if it changes.
    pub throttle: Option<Option<u64>>,
    /// Set for log entries that predate `Partition::stable_replicas`: they record none, so that all nodes keep the same state.
    pub is_legacy: bool,
}

/// The reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub topic: TopicId,
    pub partition: u32,
    pub to: Destination,
    pub expected: Precondition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The target replicas; the first is the preferred leader.
    Nodes(Vec<NodeId>),
    /// The last stable assignment, before the reassignment in progress.
    Cancel,
    /// The same, even if the latest reassignment has finished.
    Rollback,
}

/// The precondition for a reassignment to start.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainMark {
    pub node: NodeId,
    pub is_drained: bool,
}

/// A topic as requested by its creator. The catalog assigns its Raft group uids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    pub name: String,
    pub id: TopicId,
    pub internal: bool,
    pub partitions: Vec<Vec<NodeId>>,
    pub configs: Vec<(String, String)>,
}

/// Identifies a proposal, so that its proposer recognizes it across leader changes and retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// Identifies one run of a process.
    pub boot: u64,
    pub number: u64,
}

/// An entry of the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub origin: Origin,
    pub command: Command,
}

const VERSION: u8 = 2;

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
        match self {
            Command::RegisterVersion(_) => Some(Feature::NodeVersions),
            Command::RecoverPartitions { .. } => Some(Feature::Recovery),
            Command::RebuildReplica { .. } => Some(Feature::Repair),
            Command::SetGroupConfigs { .. } => Some(Feature::ConsumerProtocol),
            Command::ChangeSecurity { .. } => Some(Feature::Security),
            Command::ChangeBucket(_) => Some(Feature::ObjectStore),
            Command::SetZoning { .. } => Some(Feature::Zones),
            Command::SetTopicDefaults(_) => Some(Feature::TopicDefaults),
            Command::RegisterNode(node) if node.listeners != Listeners::default() => {
                Some(Feature::NamedListeners)
            }
            Command::Bootstrap { .. }
            | Command::FinalizeUpgrade { .. }
            | Command::Admit { .. }
            | Command::RegisterNode(_)
            | Command::CreateTopics { .. }
            | Command::DeleteTopics(_)
            | Command::AddPartitions { .. }
            | Command::SetConfigs { .. }
            | Command::TakeProducerIds { .. }
            | Command::Reassign(_)
            | Command::FinishReassignment { .. }
            | Command::RemoveNode(_)
            | Command::SetThrottle { .. }
            | Command::PauseReassignments { .. }
            | Command::SetMetaVoters { .. } => None,
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION);
        match self {
            Command::Bootstrap {
                cluster_id,
                voters,
                seen,
                feature_level,
                security,
            } => {
                match *feature_level {
                    FeatureLevel::V1 => out.u8(17),
                    level => out.u8(64).u16(level.0),
                };
                write_replicas(out.text(cluster_id), voters);
                out.count(seen.len());
                for (node, directory) in seen {
                    out.u64(node.0).raw(directory);
                }
                if *feature_level >= FeatureLevel::V3 {
                    security.write(&mut out);
                }
            }
            Command::Admit { node, directory } => {
                out.u8(8).u64(node.0).raw(directory);
            }
            Command::RegisterNode(node) if node.listeners == Listeners::default() => {
                write_node(out.u8(2), node);
            }
            Command::RegisterNode(node) => {
                write_node(out.u8(96), node);
                node.listeners.write(&mut out);
            }
            Command::RegisterVersion(version) => version.write(out.u8(66)),
            Command::FinalizeUpgrade { level, nodes } => {
                out.u8(65).u16(level.0).count(nodes.len());
                nodes.iter().for_each(|version| version.write(&mut out));
            }
            Command::CreateTopics {
                topics,
                max_partitions,
            } => {
                out.u8(3).u32(*max_partitions).count(topics.len());
                topics
                    .iter()
                    .for_each(|topic| write_new_topic(&mut out, topic));
            }
            Command::DeleteTopics(ids) => {
                out.u8(4).count(ids.len());
                ids.iter().for_each(|id| _ = out.raw(&id.0));
            }
            Command::AddPartitions {
                topic,
                total,
                replicas,
                max_partitions,
            } => {
                out.u8(5).raw(&topic.0).u32(*total).u32(*max_partitions);
                write_placement(&mut out, replicas);
            }
            Command::SetConfigs { topic, changes } => {
                write_config_changes(out.u8(6).raw(&topic.0), changes);
            }
            Command::SetZoning { topic, changes } => {
                Zoning::write_all(changes, out.u8(170).raw(&topic.0));
            }
            Command::SetTopicDefaults(changes) => write_config_changes(out.u8(148), changes),
            Command::SetGroupConfigs { group, changes } => {
                group_config::write_changes(out.u8(144).text(group), changes);
            }
            Command::TakeProducerIds { count } => {
                out.u8(7).u32(*count);
            }
            Command::Reassign(plan) => {
                assert!(!plan.is_legacy, "legacy plans are only decoded");
                write_plan(out.u8(13), plan);
            }
            Command::FinishReassignment {
                topic,
                partition,
                reassigned_at,
            } => {
                out.u8(10).raw(&topic.0).u32(*partition).u64(*reassigned_at);
            }
            Command::RecoverPartitions { at_ms, partitions } => {
                out.u8(88).i64(*at_ms).count(partitions.len());
                partitions.iter().for_each(|one| one.encode(&mut out));
            }
            Command::RebuildReplica {
                topic,
                partition,
                replica,
            } => {
                out.u8(112).raw(&topic.0).u32(*partition).u64(replica.0);
            }
            Command::RemoveNode(node) => {
                out.u8(11).u64(node.0);
            }
            Command::SetThrottle { limit, expected } => {
                write_limit(out.u8(14), *limit);
                write_optional_limit(&mut out, *expected);
            }
            Command::PauseReassignments {
                operation,
                is_paused,
            } => {
                out.u8(15).u64(*operation).u8((*is_paused).into());
            }
            Command::SetMetaVoters { present, wanted } => {
                write_replicas(out.u8(16), present);
                write_replicas(&mut out, wanted);
            }
            Command::ChangeSecurity { id, change } => change.write(out.u8(97).u64(*id)),
            Command::ChangeBucket(change) => change.encode(out.u8(128)),
        }

        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Command, WireError> {
        let mut input = Reader::new(bytes);
        match input.u8()? {
            VERSION => {}
            other => return Err(input.unknown("command version", other.into())),
        }

        let command = match input.u8()? {
            // Legacy format from before late bootstrap voters.
            1 => Command::Bootstrap {
                cluster_id: input.text()?,
                voters: read_replicas(&mut input)?,
                seen: Vec::new(),
                feature_level: FeatureLevel::V1,
                security: Founding::default(),
            },
            8 => Command::Admit {
                node: NodeId(input.u64()?),
                directory: input.array()?,
            },
            2 => Command::RegisterNode(read_node(&mut input)?),
            96 => {
                let node = read_node(&mut input)?;
                let listeners = Listeners::read(&mut input)?;
                Command::RegisterNode(Node { listeners, ..node })
            }
            97 => Command::ChangeSecurity {
                id: input.u64()?,
                change: SecurityChange::read(&mut input)?,
            },
            65 => Command::FinalizeUpgrade {
                level: FeatureLevel::read(&mut input)?,
                nodes: NodeVersion::read_all(&mut input)?,
            },
            66 => Command::RegisterVersion(NodeVersion::read(&mut input)?),
            3 => Command::CreateTopics {
                max_partitions: input.u32()?,
                topics: read_all(&mut input, 26, read_new_topic)?,
            },
            4 => Command::DeleteTopics(read_all(&mut input, 16, |input| {
                Ok(TopicId(input.array()?))
            })?),
            5 => Command::AddPartitions {
                topic: TopicId(input.array()?),
                total: input.u32()?,
                max_partitions: input.u32()?,
                replicas: read_all(&mut input, 4, read_replicas)?,
            },
            6 => Command::SetConfigs {
                topic: TopicId(input.array()?),
                changes: read_all(&mut input, 5, read_config_change)?,
            },
            170 => Command::SetZoning {
                topic: TopicId(input.array()?),
                changes: Zoning::read_all(&mut input)?,
            },
            148 => Command::SetTopicDefaults(read_all(&mut input, 5, read_config_change)?),
            144 => Command::SetGroupConfigs {
                group: input.text()?,
                changes: group_config::read_changes(&mut input)?,
            },
            7 => Command::TakeProducerIds {
                count: input.u32()?,
            },
            // Legacy format from before reassignment preconditions.
            9 => Command::Reassign(ReassignmentPlan {
                moves: read_all(&mut input, 21, read_bare_reassignment)?,
                is_legacy: true,
                ..ReassignmentPlan::default()
            }),
            10 => Command::FinishReassignment {
                topic: TopicId(input.array()?),
                partition: input.u32()?,
                reassigned_at: input.u64()?,
            },
            88 => Command::RecoverPartitions {
                at_ms: input.i64()?,
                partitions: read_all(&mut input, 37, PartitionRecovery::decode)?,
            },
            112 => Command::RebuildReplica {
                topic: TopicId(input.array()?),
                partition: input.u32()?,
                replica: ReplicaId(input.u64()?),
            },
            128 => Command::ChangeBucket(BucketChange::decode(&mut input)?),
            11 => Command::RemoveNode(NodeId(input.u64()?)),
            // Legacy format from before stable replicas were recorded.
            12 => Command::Reassign(ReassignmentPlan {
                moves: read_all(&mut input, 22, read_reassignment)?,
                mark: read_mark(&mut input)?,
                is_legacy: true,
                ..ReassignmentPlan::default()
            }),
            13 => Command::Reassign(read_plan(&mut input)?),
            14 => Command::SetThrottle {
                limit: read_limit(&mut input)?,
                expected: read_optional_limit(&mut input)?,
            },
            15 => Command::PauseReassignments {
                operation: input.u64()?,
                is_paused: input.u8()? != 0,
            },
            16 => Command::SetMetaVoters {
                present: read_replicas(&mut input)?,
                wanted: read_replicas(&mut input)?,
            },
            tag @ (17 | 64) => {
                let feature_level = match tag {
                    17 => FeatureLevel::V1,
                    _ => FeatureLevel::read(&mut input)?,
                };
                Command::Bootstrap {
                    feature_level,
                    cluster_id: input.text()?,
                    voters: read_replicas(&mut input)?,
                    seen: read_all(&mut input, 24, |input| {
                        Ok((NodeId(input.u64()?), input.array()?))
                    })?,
                    security: if feature_level >= FeatureLevel::V3 {
                        Founding::read(&mut input)?
                    } else {
                        Founding::default()
                    },
                }
            }
            other => return Err(input.unknown("command", other.into())),
        };

        // True only for a test's stand-in for an older program.
        if command
            .feature()
            .is_some_and(|feature| feature.level() > FeatureLevel::newest())
        {
            return Err(input.unknown("command", bytes[1].into()));
        }
        input.end()?;
        Ok(command)
    }
}

/// Writes the fields of feature level 1: all but the listeners.
pub(super) fn write_node(out: &mut Writer, node: &Node) {
    out.u64(node.id.0)
        .u64(node.incarnation)
        .text(&node.peer_address)
        .text(&node.kafka_host)
        .u16(node.kafka_port);
    out.option(node.rack.as_deref(), Writer::text);
}

pub(super) fn read_node(input: &mut Reader<'_>) -> Result<Node, WireError> {
    Ok(Node {
        id: NodeId(input.u64()?),
        incarnation: input.u64()?,
        peer_address: input.text()?,
        kafka_host: input.text()?,
        kafka_port: input.u16()?,
        listeners: Listeners::default(),
        rack: input.option(Reader::text)?,
    })
}

pub(super) fn write_replicas(out: &mut Writer, replicas: &[NodeId]) {
    out.count(replicas.len());
    replicas.iter().for_each(|node| _ = out.u64(node.0));
}

pub(super) fn read_replicas(input: &mut Reader<'_>) -> Result<Vec<NodeId>, WireError> {
    read_all(input, 8, |input| Ok(NodeId(input.u64()?)))
}

fn write_new_topic(out: &mut Writer, topic: &NewTopic) {
    out.text(&topic.name)
        .raw(&topic.id.0)
        .u8(topic.internal.into());
    write_placement(out, &topic.partitions);
    out.count(topic.configs.len());
    for (key, value) in &topic.configs {
        out.text(key).text(value);
    }
}

fn read_new_topic(input: &mut Reader<'_>) -> Result<NewTopic, WireError> {
    Ok(NewTopic {
        name: input.text()?,
        id: TopicId(input.array()?),
        internal: input.u8()? != 0,
        partitions: read_all(input, 4, read_replicas)?,
        configs: read_all(input, 8, |input| Ok((input.text()?, input.text()?)))?,
    })
}

fn write_config_changes(out: &mut Writer, changes: &[(String, Option<String>)]) {
    out.count(changes.len());
    for (key, value) in changes {
        out.text(key).option(value.as_deref(), Writer::text);
    }
}

fn read_config_change(input: &mut Reader<'_>) -> Result<(String, Option<String>), WireError> {
    Ok((input.text()?, input.option(Reader::text)?))
}

fn write_plan(out: &mut Writer, plan: &ReassignmentPlan) {
    out.count(plan.moves.len());
    plan.moves
        .iter()
        .for_each(|wanted| write_reassignment(out, wanted));
    match plan.mark {
        Some(mark) => _ = out.u8(1).u64(mark.node.0).u8(mark.is_drained.into()),
        None => _ = out.u8(0),
    }
    write_optional_limit(out, plan.throttle);
}

fn read_plan(input: &mut Reader<'_>) -> Result<ReassignmentPlan, WireError> {
    Ok(ReassignmentPlan {
        moves: read_all(input, 22, read_reassignment)?,
        mark: read_mark(input)?,
        throttle: read_optional_limit(input)?,
        is_legacy: false,
    })
}

pub(super) fn write_limit(out: &mut Writer, limit: Option<u64>) {
    match limit {
        Some(bytes_per_second) => _ = out.u8(1).u64(bytes_per_second),
        None => _ = out.u8(0),
    }
}

pub(super) fn read_limit(input: &mut Reader<'_>) -> Result<Option<u64>, WireError> {
    match input.u8()? {
        0 => Ok(None),
        1 => Ok(Some(input.u64()?)),
        other => Err(input.unknown("option", other.into())),
    }
}

fn write_optional_limit(out: &mut Writer, limit: Option<Option<u64>>) {
    match limit {
        Some(limit) => write_limit(out.u8(1), limit),
        None => _ = out.u8(0),
    }
}

fn read_optional_limit(input: &mut Reader<'_>) -> Result<Option<Option<u64>>, WireError> {
    match input.u8()? {
        0 => Ok(None),
        1 => Ok(Some(read_limit(input)?)),
        other => Err(input.unknown("option", other.into())),
    }
}

fn write_reassignment(out: &mut Writer, wanted: &Reassignment) {
    out.raw(&wanted.topic.0).u32(wanted.partition);
    match &wanted.to {
        Destination::Cancel => _ = out.u8(0),
        Destination::Nodes(nodes) => write_replicas(out.u8(1), nodes),
        Destination::Rollback => _ = out.u8(2),
    }

    match &wanted.expected {
        Precondition::Anything => _ = out.u8(0),
        Precondition::At(nodes) => write_replicas(out.u8(1), nodes),
        Precondition::Reassigning { since } => _ = out.u8(2).u64(*since),
    }
}

fn read_reassignment(input: &mut Reader<'_>) -> Result<Reassignment, WireError> {
    let bare = read_bare_reassignment(input)?;
    let expected = match input.u8()? {
        0 => Precondition::Anything,
        1 => Precondition::At(read_replicas(input)?),
        2 => Precondition::Reassigning {
            since: input.u64()?,
        },
        other => return Err(input.unknown("expectation", other.into())),
    };
    Ok(Reassignment { expected, ..bare })
}

fn read_mark(input: &mut Reader<'_>) -> Result<Option<DrainMark>, WireError> {
    match input.u8()? {
        0 => Ok(None),
        1 => Ok(Some(DrainMark {
            node: NodeId(input.u64()?),
            is_drained: input.u8()? != 0,
        })),
        other => Err(input.unknown("option", other.into())),
    }
}

fn read_bare_reassignment(input: &mut Reader<'_>) -> Result<Reassignment, WireError> {
    Ok(Reassignment {
        topic: TopicId(input.array()?),
        partition: input.u32()?,
        to: match input.u8()? {
            0 => Destination::Cancel,
            1 => Destination::Nodes(read_replicas(input)?),
            2 => Destination::Rollback,
            other => return Err(input.unknown("destination", other.into())),
        },
        expected: Precondition::Anything,
    })
}

fn write_placement(out: &mut Writer, placement: &[Vec<NodeId>]) {
    out.count(placement.len());
    placement
        .iter()
        .for_each(|replicas| write_replicas(out, replicas));
}
