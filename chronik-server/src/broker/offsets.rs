//! Offset queries on a partition (bounds, timestamps, epochs), and log trimming.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_wal::SearchTarget;
use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::remote_reads::RemoteReads;
use super::{
    Bounds, Cuts, Description, Fetcher, GroupError, KeptState, OffsetQuery, ProducerState,
    ReadError, Source, TrimError,
};
use crate::shard::ShardRouter;
use crate::shard::event::{DataEvent, Find, Position, Query};

/// No further index file is searched for timestamps after this time; a search that hangs is abandoned after twice as long.
const TIMESTAMP_SEARCH_TIME: Duration = Duration::from_millis(500);
/// Clients give up a request after 30 seconds.
const REMOTE_SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of a timestamp lookup: the batch with the matching record.
#[derive(Debug)]
pub struct BatchFound {
    pub bounds: Bounds,
    /// Whole batches, the first matching one among them; none if no record matches.
    pub batch: Option<Bytes>,
}

/// An epoch and the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    pub epoch: i32,
    pub end_offset: i64,
}

/// Queries on the offsets and the state of partitions hosted on this node.
#[derive(Clone)]
pub struct Offsets {
    shard: ShardRouter,
    fetcher: Fetcher,
    remote: RemoteReads,
    cuts: Cuts,
    /// Which replica answers the queries for an offset.
    source: Source,
}

impl Offsets {
    pub(super) fn new(
        shard: ShardRouter,
        fetcher: Fetcher,
        remote: RemoteReads,
        cuts: Cuts,
    ) -> Self {
        Offsets {
            shard,
            fetcher,
            remote,
            cuts,
            source: Source::Leader,
        }
    }

    /// Returns a handle whose queries the local replica answers from what it knows to be committed, even without a leader.
    pub fn allow_stale(&self) -> Offsets {
        Offsets {
            source: Source::Stale,
            ..self.clone()
        }
    }

    pub async fn bounds(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
    ) -> Result<Bounds, ReadError> {
        self.find_bounds(group, expected_epoch, OffsetQuery::Bounds)
            .await
    }

    /// Returns the end of the log. Unless stale answers are allowed, it covers every record acknowledged before this call.
    pub async fn log_end(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
    ) -> Result<Bounds, ReadError> {
        self.find_bounds(group, expected_epoch, OffsetQuery::End)
            .await
    }

    /// Among the batches that end after `from`, returns the one with the first record at or after `timestamp`, or the
    /// one with the maximum timestamp.
    pub async fn batch_at(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
        from: i64,
        timestamp: Option<i64>,
    ) -> Result<BatchFound, ReadError> {
        let query = match timestamp {
            Some(timestamp) => OffsetQuery::Timestamp { from, timestamp },
            None => OffsetQuery::MaxTimestamp { from },
        };
        let (bounds, plan, remote) = match self.find(group, expected_epoch, query).await? {
            Position::Batch(bounds, plan, remote) => (bounds, plan, remote),
            other => unreachable!("unexpected result for batch: {other:?}"),
        };
        let mut entry = match plan {
            Some(plan) => self.fetcher.read_one(plan).await?,
            None => None,
        };

        if let Some(log) = remote {
            let (target, min_ts) = match timestamp {
                Some(timestamp) => (SearchTarget::AtOrAfter(timestamp), timestamp),
                None => {
                    let local_ts = entry.as_ref().map_or(0, |entry| entry.row.max_ts);
                    (SearchTarget::Newest, local_ts.max(0))
                }
            };
            let from = from.max(bounds.start_offset);
            let search = self.remote.search(&log, from, target, min_ts);
            let found = tokio::time::timeout(REMOTE_SEARCH_TIMEOUT, search).await;
            entry = found
                .map_err(|_| ReadError::Storage("the bucket did not respond".to_owned()))??
                .or(entry);
        }

        let batch = entry.map(|entry| entry.bytes);
        Ok(BatchFound { bounds, batch })
    }

    /// The largest epoch at or below `epoch` and its end; none beyond the newest.
    pub async fn epoch_end(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
        epoch: i32,
    ) -> Result<Option<EpochEnd>, ReadError> {
        match self
            .find(group, expected_epoch, OffsetQuery::EpochEnd(epoch))
            .await?
        {
            Position::EpochEnd(end) => {
                Ok(end.map(|(epoch, end_offset)| EpochEnd { epoch, end_offset }))
            }
            other => unreachable!("unexpected result for epoch: {other:?}"),
        }
    }

    /// The leader epoch that the record at `offset` was written in.
    pub async fn epoch_at(&self, group: GroupUid, offset: i64) -> Result<Option<i32>, ReadError> {
        match self.find(group, None, OffsetQuery::EpochAt(offset)).await? {
            Position::Epoch(epoch) => Ok(epoch),
            other => unreachable!("unexpected result for epoch: {other:?}"),
        }
    }

    /// Drops records below `offset` (-1: all that are committed) and returns the new start of the log.
    pub async fn trim(&self, group: GroupUid, offset: i64) -> Result<i64, TrimError> {
        // Kafka Streams deletes what it has processed. A backup whose cut is earlier still needs those records.
        if let Some(cut) = self.cuts.current() {
            self.cuts.prepare_deletion(&cut, group).boxed().await;
        }

        let (reply, response) = oneshot::channel();
        self.shard.send(DataEvent::DeleteRecords {
            group,
            offset,
            reply,
        });
        response.await.unwrap_or(Err(GroupError::Stopping.into()))
    }

    /// Describes each group, in order; `None` for groups that this node does not host.
    pub async fn describe(&self, groups: Vec<GroupUid>) -> Vec<Option<Description>> {
        let count = groups.len();
        let descriptions = self.shard.describe(groups).await;
        descriptions.unwrap_or_else(|| vec![None; count])
    }

    /// Returns, in order, the newest record timestamp in the log entry at each offset, where there is one. It reads only
    /// the log's index, never records, and gives up on a slow disk.
    pub async fn timestamps_at(&self, positions: Vec<(GroupUid, u64)>) -> Vec<Option<i64>> {
        let count = positions.len();
        if count == 0 {
            return Vec::new();
        }
        let Some(plans) = self.shard.locate(positions).await else {
            return vec![None; count];
        };

        let deadline = Instant::now() + TIMESTAMP_SEARCH_TIME;
        let read = tokio::task::spawn_blocking(move || {
            let in_time = plans.iter().take_while(|_| Instant::now() < deadline);
            in_time.map(chronik_wal::Plan::first_timestamp).collect()
        });
        let read = tokio::time::timeout(2 * TIMESTAMP_SEARCH_TIME, read).await;
        let mut timestamps: Vec<_> = read.ok().and_then(Result::ok).unwrap_or_default();
        timestamps.resize(count, None);
        timestamps
    }

    pub async fn producers(
        &self,
        group: GroupUid,
        source: Source,
    ) -> Result<Vec<ProducerState>, GroupError> {
        let (reply, response) = oneshot::channel();
        self.shard.send(Query::Producers {
            group,
            source,
            reply,
        });
        response.await.unwrap_or(Err(GroupError::Stopping))
    }

    /// Stores a state that replaces all records below `offset`: it is included in the next checkpoint, after which the
    /// records are trimmed. For internal topics, whose coordinator can load from it. It is dropped unless this node
    /// still leads the partition in `epoch`, and also while a backup needs the records to read the state as of its cut.
    pub fn save_snapshot(&self, group: GroupUid, epoch: i32, offset: i64, state: Bytes) {
        if self.cuts.current().is_some_and(|cut| cut.awaits_offsets()) {
            return;
        }

        self.shard.send(DataEvent::KeepState {
            group,
            epoch,
            offset,
            state,
        });
    }

    /// Returns the last stored state; records must be replayed from its offset.
    pub async fn load_snapshot(
        &self,
        group: GroupUid,
        source: Source,
    ) -> Result<KeptState, GroupError> {
        let (reply, response) = oneshot::channel();
        self.shard.send(Query::KeptState {
            group,
            source,
            reply,
        });
        response.await.unwrap_or(Err(GroupError::Stopping))
    }

    async fn find_bounds(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
        query: OffsetQuery,
    ) -> Result<Bounds, ReadError> {
        match self.find(group, expected_epoch, query).await? {
            Position::Bounds(bounds) => Ok(bounds),
            other => unreachable!("unexpected result for bounds: {other:?}"),
        }
    }

    async fn find(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
        query: OffsetQuery,
    ) -> Result<Position, ReadError> {
        let (reply, response) = oneshot::channel();
        self.shard.send(DataEvent::FindOffset(Find {
            group,
            expected_epoch,
            source: self.source,
            query,
            reply,
        }));
        response.await.unwrap_or(Err(ReadError::Stopping))
    }
}
