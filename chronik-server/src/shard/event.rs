//! The closed list of events that a shard handles.
//!
//! An event is the only way to reach a shard: other threads put it into the shard's inbox, usually through the router,
//! and the event loop dispatches it. An event that expects a response carries a `reply` channel. If that channel is
//! dropped, the shard was overloaded or is stopping.
//!
//! The submodules define the payloads. They are plain data, so that the parts of a shard can exchange events without
//! importing each other.

mod catalog;
mod inspection;
mod log;
mod read;
mod repair;
mod tier;
mod transaction;

use std::ops::Range;

use bytes::Bytes;
use chronik_core::catalog::{Outcome, Proposal};
use chronik_core::hibernation::Digest;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::membership::CompletionReport;
use chronik_core::raft::Fetch;
use chronik_core::raft::eraftpb::Entry;
use tokio::sync::oneshot;

use super::history::Change;
use super::request::{Append, GroupError, TrimError};
use crate::peer::{GroupMessage, Liveness};
use crate::rpc::{CleanLog, LeaderAndIsr, Quorum};
use crate::telemetry::metrics::EventKind;
pub use catalog::ProposeError;
pub(crate) use catalog::{
    Caller, CatalogCopy, CatalogUpdate, Membership, MetaBootstrap, TopicCreation,
};
pub(crate) use inspection::{
    Captured, CatchUp, GroupView, Inspection, LogEnd, NodeLiveness, Progress, Role, TierFailure,
    TierStatus, Transfer, TransferError, Transferring,
};
pub(crate) use log::{CopiedChunk, FinishedPass, Installed, PassError, Token};
pub(crate) use read::{Data, Find, Found, Position, Read, ReadReply};
pub use read::{Description, KeptState, OffsetQuery, ProducerState, ReadError, Source};
pub(crate) use repair::{DamagedFile, RepairEvent, RepairJob, RepairReport, StoredLog};
pub use tier::UploadState;
pub(crate) use tier::{BackfillState, BackfillTask, ReplicaJob, ReplicaOutcome, ReplicaWork};
pub(crate) use tier::{
    BucketCondition, Location, RemoteLog, ReplicaRestore, TierEvent, TierJob, TierOptions,
    describe_object,
};
pub(crate) use tier::{CaptureState, CaptureTarget, PartitionCapture};
pub(crate) use tier::{FrozenPartition, PlannedEntries, Tail};
pub(crate) use transaction::{Enlisted, Question, Questions};

/// The closed list of events that a shard handles.
#[derive(Debug)]
pub(crate) enum Event {
    Data(DataEvent),
    Peer(PeerEvent),
    Log(LogEvent),
    Control(ControlEvent),
    Query(Query),
}

/// A request that writes or reads the records of partitions.
#[derive(Debug)]
pub(crate) enum DataEvent {
    /// All batches of one produce request.
    Append(Vec<Append>),
    Read(Box<Read>, ReadReply),
    FindOffset(Find),
    /// Deletes the records below `offset`; -1 means the high watermark.
    DeleteRecords {
        group: GroupUid,
        offset: i64,
        reply: oneshot::Sender<Result<i64, TrimError>>,
    },
    /// A coordinator's snapshot of its state, which replaces all records below `offset` in its internal topic. Once the
    /// snapshot is committed, those records are trimmed.
    KeepState {
        group: GroupUid,
        /// The leader epoch in which the state was built; in any other it is dropped.
        epoch: i32,
        offset: i64,
        state: Bytes,
    },
}

/// Input from another node, or from the failure detector about one.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// Raft messages from another node's replicas.
    Messages {
        from: NodeId,
        messages: Vec<GroupMessage>,
    },
    /// A node became alive or suspected, or messages to it were lost.
    Liveness(Liveness),
    Update {
        from: NodeId,
        update: NodeUpdate,
    },
}

/// An update that one node broadcasts to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeUpdate {
    LeaderAndIsr(Vec<LeaderAndIsr>),
    /// The clean offsets of the sender's compacted logs.
    CleanOffsets(Vec<CleanLog>),
    /// Whether the sender is ineligible to lead: its disk is full, or it is shutting down.
    LeaderIneligible {
        is_ineligible: bool,
        is_disk_full: bool,
    },
    Impaired(Impaired),
    /// A hash of the partitions that the sender believes the receiver to lead. If the receiver disagrees, it repeats
    /// its leader and ISR updates.
    Digest(Digest),
    /// The sender is not ready yet, and needs to hear which partitions have a leader.
    Starting,
}

/// All groups whose replica on one node should not lead while another can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Impaired {
    pub(crate) damaged: Vec<GroupUid>,
    /// These replicas have yet to backfill older records.
    pub(crate) incomplete: Vec<GroupUid>,
}

/// The result of disk I/O.
#[derive(Debug)]
pub(crate) enum LogEvent {
    Wal(chronik_wal::WalEvent<Token>),
    /// Entries that were read from disk for a lagging follower.
    EntriesRead {
        group: GroupUid,
        fetch: Fetch,
        entries: Vec<Entry>,
    },
    /// The result of a compaction pass.
    PassFinished(Box<FinishedPass>),
    /// The result of copying a part of a discarded replica.
    ChunkCopied(Box<std::io::Result<CopiedChunk>>),
}

/// A change of the cluster's metadata, of leadership, or of the node's lifecycle.
#[derive(Debug)]
pub(crate) enum ControlEvent {
    /// This node is now a member of a cluster.
    SetMembership(Box<Membership>),
    /// Changes of the catalog, which the first shard passes on to the others.
    Catalog(Vec<CatalogUpdate>),
    /// These groups have reached the members that their reassignment aims for. The other shards send this to the first,
    /// because only that one can propose to the metadata group.
    FinishReassignments(Vec<CompletionReport>),
    /// Registers the caller waiting for a proposal of this node, before the proposal is sent anywhere.
    AwaitProposal {
        number: u64,
        reply: oneshot::Sender<Outcome>,
    },
    /// A proposal of any node, for the leader of the metadata group.
    Propose {
        proposal: Box<Proposal>,
        reply: oneshot::Sender<Result<(), ProposeError>>,
    },
    /// Requests a producer id from this node's block; `None` if the block is exhausted.
    NextProducerId {
        reply: oneshot::Sender<Option<i64>>,
    },
    /// A new block of producer ids.
    AddProducerIds(Range<i64>),
    /// An operator is moving the leadership of a group to this node. Pinning keeps the leader balancer from moving it
    /// straight back.
    PinLeader(GroupUid),
    /// An operator requests a leadership transfer.
    TransferLeadership(Transfer),
    /// Transfers these groups to these nodes, if they are led here and can be transferred immediately.
    TransferToNodes(Vec<(GroupUid, NodeId)>),
    /// Clients wait for these groups to have leaders, so their elections come first.
    WantLeaders(Vec<GroupUid>),
    /// Transfers leadership away; responds once this node leads no group that another node could lead.
    HandOffLeadership {
        reply: oneshot::Sender<()>,
    },
    /// Lets the replicas that are the only voters of their groups elect themselves; see [`chronik_core::membership::witness`].
    ReleaseSoleVoters {
        reply: oneshot::Sender<()>,
    },
    Repair(RepairEvent),
    Tier(TierEvent),
    /// The answers of transaction coordinators to partitions that asked to take part in a transaction.
    Enlisted(Vec<Enlisted>),
    /// Flushes pending writes, takes a final checkpoint and stops.
    Stop {
        reply: oneshot::Sender<()>,
    },
}

/// A request that changes nothing and is served from memory.
#[derive(Debug)]
pub(crate) enum Query {
    Describe {
        groups: Vec<GroupUid>,
        reply: oneshot::Sender<Vec<Option<Description>>>,
    },
    /// Asks where on disk the entry at each of these offsets is. The response is one read plan per offset.
    Locate {
        positions: Vec<(GroupUid, u64)>,
        reply: oneshot::Sender<Vec<chronik_wal::Plan>>,
    },
    /// A read plan for the local log of a group; `None` if this node has no replica.
    StoredLog {
        group: GroupUid,
        first_index: u64,
        max_bytes: usize,
        reply: oneshot::Sender<Option<StoredLog>>,
    },
    /// All state that is visible to operators.
    Inspect { reply: oneshot::Sender<Inspection> },
    /// Asks for the current state of these groups, for a snapshot. One response covers only the first few of them.
    Capture {
        groups: Vec<GroupUid>,
        reply: oneshot::Sender<Captured>,
    },
    /// This node's view of the liveness of the other nodes.
    Liveness {
        reply: oneshot::Sender<Vec<NodeLiveness>>,
    },
    /// Where the log of each replica ends.
    LogEnds { reply: oneshot::Sender<Vec<LogEnd>> },
    /// The history of leader changes.
    History { reply: oneshot::Sender<Vec<Change>> },
    /// Asks what a partition knows of its idempotent and transactional producers.
    Producers {
        group: GroupUid,
        source: Source,
        reply: oneshot::Sender<Result<Vec<ProducerState>, GroupError>>,
    },
    /// Asks for the latest state that was stored with [`DataEvent::KeepState`].
    KeptState {
        group: GroupUid,
        source: Source,
        reply: oneshot::Sender<Result<KeptState, GroupError>>,
    },
    /// The leader's view of the metadata quorum; `None` if another node leads it.
    Quorum {
        reply: oneshot::Sender<Option<Quorum>>,
    },
}

impl From<DataEvent> for Event {
    fn from(event: DataEvent) -> Event {
        Event::Data(event)
    }
}

impl From<PeerEvent> for Event {
    fn from(event: PeerEvent) -> Event {
        Event::Peer(event)
    }
}

impl From<LogEvent> for Event {
    fn from(event: LogEvent) -> Event {
        Event::Log(event)
    }
}

impl From<ControlEvent> for Event {
    fn from(event: ControlEvent) -> Event {
        Event::Control(event)
    }
}

impl From<Query> for Event {
    fn from(event: Query) -> Event {
        Event::Query(event)
    }
}

impl Event {
    /// Returns the Raft group whose shard handles the event, or `None` if the event alone does not determine a shard.
    /// An event that lists several groups must already have been split by shard.
    pub(super) fn group(&self) -> Option<GroupUid> {
        match self {
            Event::Data(
                DataEvent::FindOffset(Find { group, .. })
                | DataEvent::DeleteRecords { group, .. }
                | DataEvent::KeepState { group, .. },
            )
            | Event::Control(
                ControlEvent::PinLeader(group)
                | ControlEvent::TransferLeadership(Transfer { group, .. })
                | ControlEvent::Repair(
                    RepairEvent::Finished(group, _) | RepairEvent::Skip { group, .. },
                )
                | ControlEvent::Tier(
                    TierEvent::DamagedObject { group, .. } | TierEvent::ReuploadEnded { group, .. },
                ),
            )
            | Event::Query(
                Query::StoredLog { group, .. }
                | Query::Producers { group, .. }
                | Query::KeptState { group, .. },
            ) => Some(*group),
            Event::Log(LogEvent::Wal(chronik_wal::WalEvent::Damaged { group, .. })) => {
                Some(GroupUid(*group))
            }
            Event::Control(ControlEvent::Tier(
                TierEvent::Finished { replica, .. } | TierEvent::ReplicaJobFinished { replica, .. },
            )) => Some(replica.group),
            Event::Control(ControlEvent::Tier(TierEvent::Restored { group, .. })) => Some(*group),
            Event::Control(ControlEvent::Enlisted(answers)) => Some(answers.first()?.replica.group),
            Event::Query(Query::Capture { groups, .. }) => groups.first().copied(),
            // The router's own methods choose the inboxes of these.
            Event::Data(DataEvent::Append(_) | DataEvent::Read(..))
            | Event::Peer(_)
            | Event::Log(_)
            | Event::Control(
                ControlEvent::TransferToNodes(_)
                | ControlEvent::WantLeaders(_)
                | ControlEvent::HandOffLeadership { .. }
                | ControlEvent::ReleaseSoleVoters { .. }
                | ControlEvent::Tier(_)
                | ControlEvent::Catalog(_),
            )
            | Event::Query(
                Query::Describe { .. }
                | Query::Locate { .. }
                | Query::Inspect { .. }
                | Query::LogEnds { .. }
                | Query::History { .. },
            ) => None,
            Event::Control(
                ControlEvent::SetMembership(_)
                | ControlEvent::AwaitProposal { .. }
                | ControlEvent::Propose { .. }
                | ControlEvent::FinishReassignments(_)
                | ControlEvent::NextProducerId { .. }
                | ControlEvent::AddProducerIds(_)
                | ControlEvent::Repair(RepairEvent::AwaitCheckpoint(_))
                | ControlEvent::Stop { .. },
            )
            | Event::Query(Query::Liveness { .. } | Query::Quorum { .. }) => Some(GroupUid::META),
        }
    }

    /// Returns the kind under which the event is counted in metrics.
    pub(crate) fn kind(&self) -> EventKind {
        match self {
            Event::Data(event) => match event {
                DataEvent::Append(_) => EventKind::Append,
                DataEvent::Read(..) => EventKind::Read,
                DataEvent::FindOffset(_) => EventKind::Find,
                DataEvent::DeleteRecords { .. } => EventKind::Trim,
                DataEvent::KeepState { .. } => EventKind::KeepState,
            },
            Event::Peer(PeerEvent::Messages { .. }) => EventKind::Peer,
            Event::Peer(PeerEvent::Liveness(_)) => EventKind::Liveness,
            Event::Peer(PeerEvent::Update { update, .. }) => match update {
                NodeUpdate::LeaderAndIsr(_) | NodeUpdate::Digest(_) | NodeUpdate::Starting => {
                    EventKind::LeaderAndIsr
                }
                NodeUpdate::CleanOffsets(_) => EventKind::Clean,
                NodeUpdate::LeaderIneligible { .. } | NodeUpdate::Impaired(_) => {
                    EventKind::Liveness
                }
            },
            Event::Log(LogEvent::Wal(_)) => EventKind::Log,
            Event::Log(LogEvent::EntriesRead { .. } | LogEvent::ChunkCopied(_)) => {
                EventKind::Fetched
            }
            Event::Log(LogEvent::PassFinished(_)) => EventKind::CompactionPass,
            Event::Control(event) => match event {
                ControlEvent::SetMembership(_) | ControlEvent::Catalog(_) => EventKind::Membership,
                ControlEvent::AwaitProposal { .. }
                | ControlEvent::Propose { .. }
                | ControlEvent::FinishReassignments(_) => EventKind::Propose,
                ControlEvent::NextProducerId { .. } | ControlEvent::AddProducerIds(_) => {
                    EventKind::ProducerId
                }
                ControlEvent::TransferLeadership(_) | ControlEvent::PinLeader(_) => {
                    EventKind::Transfer
                }
                ControlEvent::HandOffLeadership { .. }
                | ControlEvent::ReleaseSoleVoters { .. }
                | ControlEvent::TransferToNodes(_)
                | ControlEvent::WantLeaders(_) => EventKind::LeaderHandoff,
                ControlEvent::Repair(_) => EventKind::Repair,
                ControlEvent::Tier(_) => EventKind::Tier,
                ControlEvent::Enlisted(_) => EventKind::Enlisted,
                ControlEvent::Stop { .. } => EventKind::Stop,
            },
            Event::Query(query) => match query {
                Query::Describe { .. } | Query::Locate { .. } | Query::Quorum { .. } => {
                    EventKind::Describe
                }
                Query::Inspect { .. }
                | Query::Capture { .. }
                | Query::Liveness { .. }
                | Query::LogEnds { .. }
                | Query::History { .. } => EventKind::Inspect,
                Query::StoredLog { .. } => EventKind::Repair,
                Query::Producers { .. } => EventKind::Producers,
                Query::KeptState { .. } => EventKind::KeptState,
            },
        }
    }
}
