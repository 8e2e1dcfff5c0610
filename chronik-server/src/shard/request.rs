//! The parts of produce and fetch requests that a replica itself handles, and the errors that it responds with.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::partition::producers::SequenceError;
use chronik_core::partition::{Acks, Admission, TransactionError};
use chronik_core::pool::Tenant;
use chronik_core::transaction::End;
use chronik_records::BatchHeader;
use tokio::sync::oneshot;

use crate::telemetry::produce_times::ProduceTimes;
use crate::telemetry::traces::PhaseStart;

/// Keeps a produce request charged to its user. A batch holds it until the batch is rejected or durable on this node,
/// even if the request has timed out or its connection has closed. So the budget for requests bounds the write queue.
pub(crate) type FrameGuard = Arc<dyn Debug + Send + Sync>;

/// One batch for one partition.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) group: GroupUid,
    pub(crate) payload: Payload,
    /// The batch is rejected in any other leader epoch.
    pub(crate) expected_epoch: Option<i32>,
    /// The authenticated user that sent the batch. A new producer is charged to it.
    pub(crate) user: Option<Tenant>,
    /// For a traced request: when the shard took the batch from its inbox.
    pub(crate) dequeued: PhaseStart,
    /// Set on the first batch of a produce request.
    pub(crate) times: Option<Arc<ProduceTimes>>,
    pub(crate) frame: Option<FrameGuard>,
    pub(crate) reply: oneshot::Sender<Result<Appended, AppendError>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// A record batch whose header has been validated. The leader patches the base offset and the leader epoch into
    /// `bytes` in place. Only a transactional batch has an `admission`, with what the leader needs to verify its
    /// transaction.
    Batch {
        header: BatchHeader,
        bytes: BytesMut,
        acks: Acks,
        admission: Option<Box<Admission>>,
    },
    /// The end of a transaction. The partition writes a commit or abort marker, unless it has written it already.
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

/// Says where the outcome of a proposal goes. The partition keeps the ticket while the proposal is in flight, and
/// returns it together with the outcome.
#[derive(Debug)]
pub(crate) enum Ticket {
    Append {
        reply: oneshot::Sender<Result<Appended, AppendError>>,
        /// The replica takes it once the batch has its place in the log.
        frame: Option<FrameGuard>,
    },
    Trim(oneshot::Sender<Result<i64, TrimError>>),
    /// The proposal changes the manifest of a tiered partition. The shard itself takes the outcome.
    Manifest,
    /// No caller waits for the outcome.
    Unawaited,
}

/// What a fetch requests of one partition.
#[derive(Clone, Copy, Debug)]
pub struct ReadPartition {
    pub group: GroupUid,
    pub offset: i64,
    pub max_bytes: usize,
    /// The client's current leader epoch, if it sent one.
    pub expected_epoch: Option<i32>,
}

/// The offset bounds of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start_offset: i64,
    /// The first offset on this node's disk. The records between `start_offset` and this one are only in the bucket.
    pub local_start_offset: i64,
    /// The last offset that has been uploaded to the bucket, if any.
    pub last_remote_offset: Option<i64>,
    /// All transactions with records below it have a committed marker.
    pub last_stable_offset: i64,
    pub high_watermark: i64,
    /// The log end offset, which includes records that are not committed yet.
    pub end_offset: i64,
    /// The current leader epoch, which is the Raft term.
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

/// The leader that this node knows of, so that a client that is turned away can go there.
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
    #[error(
        "no room for another idempotent producer; reuse producers, or raise `limits.producers`"
    )]
    TooManyProducers,
    #[error("the node is overloaded; retry later")]
    Overloaded,
    #[error("the disk is full, on the leader or on too many followers")]
    DiskFull,
    #[error("the leader changed; the batch may or may not have been appended")]
    Unknown,
    #[error("the batch has {bytes} bytes, and the limit is {max_bytes}")]
    TooLarge { bytes: usize, max_bytes: u32 },
    #[error("the node is shutting down")]
    Stopping,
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
