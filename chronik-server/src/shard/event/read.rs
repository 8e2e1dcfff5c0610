//! Fetches and offset queries as a shard receives them, and its responses.

use std::sync::Arc;

use bytes::Bytes;
use chronik_core::fetch_session::ReadNumber;
use chronik_core::ids::GroupUid;
use chronik_core::partition::producers::Producer;
use chronik_core::partition::{AbortedList, Open};
use tokio::sync::oneshot;

use super::RemoteLog;
use crate::shard::request::{Bounds, Hint, ReadPartition};
use crate::shard::session_marks::SessionMarks;
use crate::shard::waiter::Waiter;

/// A fetch from several partitions at once.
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
    /// The fetch session (KIP-227) of the request. It is registered with the partitions, which mark it when they
    /// change.
    pub(crate) session: Option<Arc<SessionMarks>>,
    /// The number of this read within its session. It is `None` until [`Read::record_in_session`] has assigned it.
    pub(crate) read_number: Option<ReadNumber>,
}

impl Read {
    /// Tells the session of this read. That must happen once, even if several shards serve parts of the read, and before
    /// any of them registers the session with a partition.
    pub(crate) fn record_in_session(&mut self) {
        if self.read_number.is_none()
            && let Some(session) = &self.session
        {
            self.read_number = Some(session.record_read(&self.partitions, self.waiter.as_ref()));
        }
    }
}

pub(crate) type ReadReply = oneshot::Sender<Vec<Result<Found, ReadError>>>;

/// Which replicas may answer a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Only the leader.
    Leader,
    /// Any replica, once it exposes everything that was acknowledged before the read arrived.
    AnyReplica,
    /// Any replica, without a further ReadIndex round: this read has been through one as [`Source::AnyReplica`].
    Confirmed,
    /// The local replica, up to the commit index it knows, regardless of which node leads.
    Own,
    /// Like [`Source::Own`], for a client that has asked for a stale read. A node that is cut off from the metadata log
    /// refuses it, because the client's rights may have been revoked.
    Stale,
}

/// The data of a partition from an offset onward.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) bounds: Bounds,
    pub(crate) data: Data,
    /// The aborted transactions, as of the same moment as the bounds. It is set only for a `read_committed` fetch that
    /// may return records.
    pub(crate) aborted: Option<AbortedList>,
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
    /// [`Source::Leader`] or [`Source::Stale`].
    pub(crate) source: Source,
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
    /// The batch, of those that end after `from`, with the highest timestamp.
    MaxTimestamp { from: i64 },
    /// The end of the largest epoch at or below this one.
    EpochEnd(i32),
    /// The epoch of the record at this offset.
    EpochAt(i64),
}

/// The response to an [`OffsetQuery`].
#[derive(Debug)]
pub(crate) enum Position {
    Bounds(Bounds),
    /// The response to a timestamp query. The caller searches the records itself: first in the objects that precede the
    /// local log, if there are any, then in the local batch that the plan locates, if there is one.
    Batch(Bounds, Option<chronik_wal::Plan>, Option<Box<RemoteLog>>),
    /// The epoch that was found, and its end offset.
    EpochEnd(Option<(i32, i64)>),
    Epoch(Option<i32>),
}

/// A summary of a group for operators.
#[derive(Clone, Copy, Debug)]
pub struct Description {
    pub bounds: Bounds,
    pub bytes: u64,
    pub leads: bool,
    /// The number of transaction markers with which the log ends.
    pub trailing_markers: u32,
    /// If the log ends in aborted transactions, the first offset of those.
    pub aborted_tail_start: Option<i64>,
}

/// What a partition knows of a producer.
#[derive(Clone, Debug)]
pub struct ProducerState {
    pub id: i64,
    pub producer: Producer,
    pub open: Option<Open>,
}

/// A coordinator's snapshot of its state, and the first offset that the snapshot does not cover.
#[derive(Clone, Debug, Default)]
pub struct KeptState {
    pub offset: i64,
    pub state: Option<Bytes>,
    pub bounds: Option<Bounds>,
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
