//! The events that a shard handles, and its response types.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use chronik_core::catalog::{Outcome, Proposal};
use chronik_core::feature::FeatureDisabled;
use chronik_core::fetch_session::ReadNumber;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::partition::producers::{Producer, SequenceError};
use chronik_core::partition::{AbortedList, Acks, Admission, Open, TransactionError};
use chronik_core::raft::Fetch;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::transaction::End;
use chronik_records::BatchHeader;
use tokio::sync::{Notify, oneshot};

use super::catalog_publisher::CatalogUpdate;
use super::history::Change;
use super::inspect::{Inspection, NodeLiveness, Transfer};
use super::leader_updates::NodeUpdate;
use super::maintenance::FinishedPass;
use super::metadata_service::Membership;
use super::repairs::{RepairEvent, StoredLog};
use super::session_marks::SessionMarks;
use super::snapshot_source::Captured;
use super::tiering::{RemoteLog, TierEvent};
use super::transactions::Enlisted;
use crate::peer::{GroupMessage, Liveness};
use crate::rpc::{LeaderAndIsr, Quorum};
use crate::telemetry::metrics::EventKind;
use crate::telemetry::traces::PhaseStart;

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
    /// The state that replaces all records below `offset`, which may then be trimmed.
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

/// The result of disk I/O.
#[derive(Debug)]
pub(crate) enum LogEvent {
    Wal(chronik_wal::WalEvent<super::log_io::Token>),
    /// Entries that were read from disk for a lagging follower.
    EntriesRead {
        group: GroupUid,
        fetch: Fetch,
        entries: Vec<Entry>,
    },
    /// The result of a compaction pass.
    PassFinished(Box<FinishedPass>),
}

/// A change of the cluster's metadata, of leadership, or of the node's lifecycle.
#[derive(Debug)]
pub(crate) enum ControlEvent {
    /// This node is now a member of a cluster.
    SetMembership(Box<Membership>),
    /// From the first shard to the others.
    Catalog(Vec<CatalogUpdate>),
    /// From another shard to the first: groups that have the members that their reassignment is to give them.
    FinishReassignments(Vec<LeaderAndIsr>),
    /// The data directory durably names a feature level that allows cold files.
    EnableColdFiles,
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
    /// This node is about to lead a group at an operator's request.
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
    Repair(RepairEvent),
    Tier(TierEvent),
    /// Responses of transaction coordinators.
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
    /// A read plan for the entry at each of these offsets.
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
    /// The current state of the first few of these groups, for a snapshot.
    Capture {
        groups: Vec<GroupUid>,
        reply: oneshot::Sender<Captured>,
    },
    /// This node's view of the liveness of the other nodes.
    Liveness {
        reply: oneshot::Sender<Vec<NodeLiveness>>,
    },
    /// The history of leader changes.
    History { reply: oneshot::Sender<Vec<Change>> },
    Producers {
        group: GroupUid,
        source: Source,
        reply: oneshot::Sender<Result<Vec<ProducerState>, GroupError>>,
    },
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
    /// Returns the Raft group whose shard handles the event; `None` means the first shard. A list must have been split by
    /// shard.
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
                | ControlEvent::Tier(TierEvent::DamagedObject { group, .. }),
            )
            | Event::Query(
                Query::StoredLog { group, .. }
                | Query::Producers { group, .. }
                | Query::KeptState { group, .. },
            ) => Some(*group),
            Event::Log(LogEvent::Wal(chronik_wal::WalEvent::Damaged { group, .. })) => {
                Some(GroupUid(*group))
            }
            Event::Control(ControlEvent::Tier(TierEvent::Finished { replica, .. })) => {
                Some(replica.group)
            }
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
                | ControlEvent::Tier(_)
                | ControlEvent::Catalog(_),
            )
            | Event::Query(
                Query::Describe { .. }
                | Query::Locate { .. }
                | Query::Inspect { .. }
                | Query::History { .. },
            ) => None,
            Event::Control(
                ControlEvent::SetMembership(_)
                | ControlEvent::EnableColdFiles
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
                NodeUpdate::LeaderIneligible(_) | NodeUpdate::Damaged(_) => EventKind::Liveness,
            },
            Event::Log(LogEvent::Wal(_)) => EventKind::Log,
            Event::Log(LogEvent::EntriesRead { .. }) => EventKind::Fetched,
            Event::Log(LogEvent::PassFinished(_)) => EventKind::CompactionPass,
            Event::Control(event) => match event {
                ControlEvent::SetMembership(_)
                | ControlEvent::Catalog(_)
                | ControlEvent::EnableColdFiles => EventKind::Membership,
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
                | Query::History { .. } => EventKind::Inspect,
                Query::StoredLog { .. } => EventKind::Repair,
                Query::Producers { .. } => EventKind::Producers,
                Query::KeptState { .. } => EventKind::KeptState,
            },
        }
    }
}

/// One batch for one partition.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) group: GroupUid,
    pub(crate) payload: Payload,
    /// The batch is rejected in any other leader epoch.
    pub(crate) expected_epoch: Option<i32>,
    /// For a traced request: when the shard took the batch from its inbox.
    pub(crate) dequeued: PhaseStart,
    pub(crate) reply: oneshot::Sender<Result<Appended, AppendError>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// Its header was checked; its bytes are patched in place. A transactional batch has an admission.
    Batch {
        header: BatchHeader,
        bytes: BytesMut,
        acks: Acks,
        admission: Option<Box<Admission>>,
    },
    /// The end of a transaction, for which the partition writes a marker unless it has one.
    Marker { end: End, now_ms: i64 },
}

/// The base offset in the response to a marker request for which nothing was appended.
pub const NO_MARKER: i64 = -1;

/// The response to an append, sent once it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub base_offset: i64,
    pub log_start_offset: i64,
}

/// A read from several partitions at once.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) partitions: Vec<ReadPartition>,
    pub(crate) source: Source,
    /// Reads end at the last stable offset instead of the high watermark.
    pub(crate) read_committed: bool,
    /// Limit across all partitions; the first batch is returned even if it is larger (KIP-74).
    pub(crate) max_bytes: usize,
    /// If fewer than its minimum bytes are available, the waiter is notified when more arrive.
    pub(crate) waiter: Option<Arc<Waiter>>,
    /// The fetch session to register with the partitions.
    pub(crate) session: Option<Arc<SessionMarks>>,
    /// Set once the session knows of this read.
    pub(crate) read_number: Option<ReadNumber>,
}

pub(crate) type ReadReply = oneshot::Sender<Vec<Result<Found, ReadError>>>;

impl Read {
    /// Tells the session of this read, once for all the shards that serve it, and before any of them does.
    pub(super) fn record_in_session(&mut self) {
        if let Some(session) = self.session.as_ref().filter(|_| self.read_number.is_none()) {
            self.read_number = Some(session.record_read(&self.partitions, self.waiter.as_ref()));
        }
    }
}

/// Which replicas may answer a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Leader,
    /// Any replica, once it exposes everything that was acknowledged before the read arrived.
    AnyReplica,
    /// Any replica: that has already been confirmed for this read attempt.
    Confirmed,
    /// The local replica, up to the commit index it knows, regardless of which node leads.
    Own,
}

#[derive(Clone, Copy, Debug)]
pub struct ReadPartition {
    pub group: GroupUid,
    pub offset: i64,
    pub max_bytes: usize,
    /// The client's current leader epoch, if it sent one.
    pub expected_epoch: Option<i32>,
}

/// The data of a partition from an offset onward.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) bounds: Bounds,
    pub(crate) data: Data,
    /// As of the same moment as the bounds; only for `read_committed`, and if there may be records.
    pub(crate) aborted: Option<AbortedList>,
}

/// The offset bounds of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start_offset: i64,
    /// The records before it are only in the bucket.
    pub local_start_offset: i64,
    pub last_remote_offset: Option<i64>,
    /// All transactions with records below it have a committed marker.
    pub last_stable_offset: i64,
    pub high_watermark: i64,
    pub end_offset: i64,
    pub epoch: i32,
}

impl Bounds {
    /// A consumer sees the records below this offset.
    pub fn visible_end(&self, read_committed: bool) -> i64 {
        if read_committed {
            self.last_stable_offset
        } else {
            self.high_watermark
        }
    }
}

#[derive(Debug)]
pub(crate) enum Data {
    /// Whole batches from memory.
    Cached(Vec<Bytes>),
    /// Whole batches on disk, to be read by the caller.
    Stored(chronik_wal::Plan),
    /// Objects in the bucket, to be downloaded by the caller.
    Remote(Box<RemoteLog>),
}

/// An offset query for one partition.
#[derive(Debug)]
pub(crate) struct Find {
    pub(crate) group: GroupUid,
    pub(crate) expected_epoch: Option<i32>,
    pub(crate) query: OffsetQuery,
    pub(crate) reply: oneshot::Sender<Result<Position, ReadError>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// The offset bounds as this node knows them.
    Bounds,
    /// The bounds, with the end confirmed by a majority: no previously acknowledged record lies beyond it.
    End,
    /// The first batch, of those that end after `from`, with a record at or after this time.
    Timestamp { from: i64, timestamp: i64 },
    /// The same, for the record with the highest timestamp.
    MaxTimestamp { from: i64 },
    /// The end of the largest epoch at or below this one.
    EpochEnd(i32),
    /// The epoch of the record at this offset.
    EpochAt(i64),
}

#[derive(Debug)]
pub(crate) enum Position {
    Bounds(Bounds),
    /// The local batch to search, `None` if there is no such record; and the objects before the local log, if any.
    Batch(Bounds, Option<chronik_wal::Plan>, Option<Box<RemoteLog>>),
    EpochEnd(Option<(i32, i64)>),
    Epoch(Option<i32>),
}

/// A summary of a group for operators.
#[derive(Clone, Copy, Debug)]
pub struct Description {
    pub bounds: Bounds,
    pub bytes: u64,
    pub leads: bool,
}

/// What a partition knows of a producer.
#[derive(Clone, Debug)]
pub struct ProducerState {
    pub id: i64,
    pub producer: Producer,
    pub open: Option<Open>,
}

/// A state that replaces records, and the first offset that it does not cover.
#[derive(Clone, Debug, Default)]
pub struct KeptState {
    pub offset: i64,
    pub state: Option<Bytes>,
    pub bounds: Option<Bounds>,
}

/// The leader that the client should use instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hint {
    pub leader: Option<NodeId>,
    pub epoch: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this node does not lead the partition")]
    NotLeader(Hint),
    #[error("this node does not know the partition")]
    UnknownGroup,
    #[error(transparent)]
    Sequence(#[from] SequenceError),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    #[error("fewer replicas are in sync than min.insync.replicas requires")]
    NotEnoughReplicas,
    #[error("the node is overloaded; retry later")]
    Overloaded,
    #[error("the disk is full")]
    DiskFull,
    #[error("the leader changed; the batch may or may not have been appended")]
    Unknown,
    #[error("the batch has {bytes} bytes, and the limit is {max_bytes}")]
    TooLarge { bytes: usize, max_bytes: u32 },
    #[error("the node is shutting down")]
    Stopping,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this node does not lead the partition")]
    NotLeader(Hint),
    #[error("no majority has confirmed the leader yet")]
    NotReady,
    #[error("this node does not know the partition")]
    UnknownGroup,
    #[error("the client's epoch is older than {0}")]
    FencedEpoch(i32),
    #[error("the client's epoch is newer than {0}")]
    UnknownEpoch(i32),
    #[error("the offset is out of range")]
    OutOfRange(Bounds),
    #[error("the records could not be read: {0}")]
    Storage(String),
    #[error("the node is shutting down")]
    Stopping,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this node does not lead the metadata log")]
    NotLeader(Option<NodeId>),
    #[error("the change was not committed in time")]
    TimedOut,
    #[error("the node is shutting down")]
    Stopping,
    #[error("the disk is full")]
    DiskFull,
    #[error(transparent)]
    FeatureDisabled(#[from] FeatureDisabled),
    /// Why the metadata leader does not raise the feature level.
    #[error("{0}")]
    UpgradeBlocked(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrimError {
    #[error("the offset is above the high watermark {0}")]
    AboveHighWatermark(i64),
    #[error(transparent)]
    Group(#[from] GroupError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    #[error("this node does not lead the partition")]
    NotLeader(Hint),
    #[error("this node does not know the partition")]
    Unknown,
    #[error("the node is shutting down")]
    Stopping,
}

/// A fetch that waits for bytes. The shards count what becomes visible and wake it once there is enough.
#[derive(Debug)]
pub(crate) struct Waiter {
    read_committed: bool,
    min_bytes: u64,
    /// In the responses to the initial read.
    present_bytes: AtomicU64,
    /// Those, and the bytes that have become visible since.
    counted_bytes: AtomicU64,
    /// The response to the initial read had enough bytes, so the fetch does not wait.
    satisfied: AtomicBool,
    done: AtomicBool,
    woken: Notify,
}

impl Waiter {
    pub(crate) fn new(min_bytes: u64, read_committed: bool) -> Arc<Waiter> {
        Arc::new(Waiter {
            read_committed,
            min_bytes,
            present_bytes: AtomicU64::new(0),
            counted_bytes: AtomicU64::new(0),
            satisfied: AtomicBool::new(false),
            done: AtomicBool::new(false),
            woken: Notify::new(),
        })
    }

    pub(crate) fn is_read_committed(&self) -> bool {
        self.read_committed
    }

    /// Marks the fetch as satisfied without waiting.
    pub(crate) fn mark_satisfied(&self) {
        self.satisfied.store(true, Ordering::Release);
    }

    /// Whether the response already satisfies the fetch. A fetch that was woken since must read again, because its
    /// response is stale.
    pub(crate) fn is_satisfied(&self) -> bool {
        self.satisfied.load(Ordering::Acquire)
    }

    /// Counts the bytes of one shard's response, and returns whether the responses so far satisfy the fetch.
    pub(crate) fn has_enough(&self, present: u64) -> bool {
        let has_enough =
            self.present_bytes.fetch_add(present, Ordering::Relaxed) + present >= self.min_bytes;
        if !has_enough {
            self.add(present);
        }
        has_enough
    }

    /// Counts newly visible bytes.
    pub(crate) fn add(&self, bytes: u64) {
        if self.counted_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= self.min_bytes {
            self.wake();
        }
    }

    /// Wakes the fetch for a change that it must see immediately.
    pub(crate) fn wake(&self) {
        self.done.store(true, Ordering::Release);
        self.woken.notify_one();
    }

    /// Whether the shard may drop this waiter.
    pub(crate) fn is_done(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }

    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
    }
}
