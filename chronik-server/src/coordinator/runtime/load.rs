//! Loads a partition: the snapshot, then every record after it, up to the high watermark.

use std::time::Duration;

use bytes::Bytes;
use chronik_core::coordinator::StateMachine;
use chronik_core::ids::GroupUid;
use chronik_core::transaction::Outcome;
use chronik_records::{BatchHeader, Marker};
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::pieces::{self, Assembly};
use super::{batch, topic};
use crate::broker::{
    Broker, FetchLimits, Fetched, GroupError, ReadError, ReadPartition, ReadSession, Source,
};
use crate::telemetry::traces::Span;

const READ_BYTES: usize = 4 << 20;
/// Retry interval for a partition whose leader is not ready; there is no notification when it is.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of attempts when the records after a snapshot are deleted before they are read.
const ATTEMPTS: usize = 3;

/// A partition's state as replayed from the log, up to `next_offset`.
pub(super) struct Loaded<M: StateMachine> {
    pub(super) image: M::Image,
    pub(super) next_offset: i64,
    pub(super) snapshot_bytes: u64,
    pub(super) bytes_since_snapshot: u64,
    /// Some keys are only in the snapshot: it was restored from a backup.
    pub(super) lacks_records: bool,
}

/// Where the replay ends that gives the state as of a backup's cut.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayEnd {
    /// For the batches and markers of transactions.
    pub(crate) transactional: i64,
    /// For all other batches. It is not beyond `transactional`.
    pub(crate) plain: i64,
}

/// Why a partition cannot serve yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("cannot decode the state snapshot: {0}")]
    Snapshot(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("no batch was read at offset {0}, which is below the high watermark")]
    Stuck(i64),
    #[error("loading made no progress for {0:?}")]
    TimedOut(Duration),
    #[error("a snapshot has replaced the records from offset {0} on")]
    Superseded(i64),
}

impl ReplayEnd {
    fn includes(self, batch: &BatchHeader) -> bool {
        if batch.is_transactional() || batch.is_control() {
            batch.base_offset < self.transactional
        } else {
            batch.base_offset < self.plain
        }
    }
}

impl LoadError {
    fn is_transient(&self) -> bool {
        use GroupError as Group;
        use ReadError as Read;

        matches!(
            self,
            LoadError::Group(Group::NotLeader(_) | Group::Unknown)
                | LoadError::Read(
                    Read::NotLeader(_)
                        | Read::NotReady
                        | Read::UnknownGroup
                        | Read::UnknownEpoch(_)
                )
        )
    }
}

/// Reads a partition's state from the local replica, whether or not it is the leader.
pub(crate) async fn read_local_image<M: StateMachine>(
    broker: &Broker,
    topic: &str,
    group: GroupUid,
    end: Option<ReplayEnd>,
) -> Result<M::Image, LoadError> {
    let loader = Loader {
        broker,
        topic,
        group,
        source: Source::Own,
        epoch: None,
        end,
        timeout: Duration::MAX,
    };

    let mut attempts = 1;
    loop {
        match loader.read_all::<M>().await {
            // A newer snapshot was taken meanwhile, and the records to be read were deleted.
            Err(LoadError::Read(ReadError::OutOfRange(_))) if attempts < ATTEMPTS => attempts += 1,
            loaded => return Ok(loaded?.image),
        }
    }
}

/// Loads a partition that this node leads in `epoch`.
pub(super) async fn load<M: StateMachine>(
    broker: &Broker,
    topic: &str,
    group: GroupUid,
    epoch: i32,
    timeout: Duration,
) -> Result<Loaded<M>, LoadError> {
    let loader = Loader {
        broker,
        topic,
        group,
        source: Source::Leader,
        epoch: Some(epoch),
        end: None,
        timeout,
    };
    loader.read_when_ready().await
}

/// Reads one partition from a given replica, in a given epoch.
struct Loader<'a> {
    broker: &'a Broker,
    topic: &'a str,
    group: GroupUid,
    source: Source,
    epoch: Option<i32>,
    /// By default the high watermark.
    end: Option<ReplayEnd>,
    /// For each read. A limit on the whole load would keep a large state from ever being served.
    timeout: Duration,
}

impl Loader<'_> {
    /// A new leader becomes visible before it has committed an entry in its term, and its log may be read only after
    /// that.
    async fn read_when_ready<M: StateMachine>(&self) -> Result<Loaded<M>, LoadError> {
        let started = Instant::now();
        loop {
            match self.read_all().await {
                Err(error) if error.is_transient() && started.elapsed() < self.timeout => {
                    tokio::time::sleep(RETRY_INTERVAL).await
                }
                result => return result,
            }
        }
    }

    async fn read_all<M: StateMachine>(&self) -> Result<Loaded<M>, LoadError> {
        let offsets = self.broker.offsets();
        let stalled = |_| LoadError::TimedOut(self.timeout);
        let snapshot = timeout(self.timeout, offsets.load_snapshot(self.group, self.source));
        let mut snapshot = snapshot.await.map_err(stalled)??;
        if let Some(end) = self.end
            && snapshot.offset > end.plain
        {
            return Err(LoadError::Superseded(end.plain));
        }
        if let Some(kept) = &snapshot.state
            && let Some(assembly) = Assembly::from_reference(snapshot.offset, kept)
        {
            snapshot.state = self.read_pieces(snapshot.offset, assembly).await?;
        }

        let image = match snapshot.state.as_deref() {
            Some(state) => M::restore(state).map_err(|error| LoadError::Snapshot(error.into()))?,
            None => M::Image::default(),
        };
        let mut loaded = Loaded {
            image,
            next_offset: snapshot.offset,
            snapshot_bytes: snapshot
                .state
                .as_ref()
                .map_or(0, |state| state.len() as u64),
            bytes_since_snapshot: 0,
            lacks_records: false,
        };

        // After an empty snapshot, the image itself is what the records give.
        let mut from_records = if loaded.image == M::Image::default() {
            None
        } else {
            Some(M::Image::default())
        };
        loop {
            let offset = loaded.next_offset;
            let fetched = timeout(self.timeout, self.fetch(offset));
            let fetched = fetched.await.map_err(stalled)??;
            if offset >= fetched.bounds.high_watermark {
                loaded.lacks_records = from_records.is_some_and(|image| image != loaded.image);
                return Ok(loaded);
            }
            for bytes in &fetched.batches {
                self.replay(&mut loaded, &mut from_records, bytes);
            }
            if loaded.next_offset == offset {
                return Err(LoadError::Stuck(offset));
            }
        }
    }

    /// Reads a large snapshot from the records that follow its offset. They are missing only if a recovery has cut off the
    /// log.
    async fn read_pieces(
        &self,
        mut offset: i64,
        mut assembly: Assembly,
    ) -> Result<Option<Bytes>, LoadError> {
        while !assembly.is_complete() {
            let fetched = timeout(self.timeout, self.fetch(offset)).await;
            let fetched = fetched.map_err(|_| LoadError::TimedOut(self.timeout))??;
            if offset >= fetched.bounds.high_watermark {
                let partition = topic::partition_name(self.broker, self.topic, self.group);
                warn!(
                    partition,
                    "the log lacks a part of the coordinator's snapshot; loading the state from the remaining records"
                );
                return Ok(None);
            }

            let fetched_from = offset;
            for bytes in &fetched.batches {
                for (header, batch) in chronik_records::batch::each(bytes).map_while(Result::ok) {
                    offset = offset.max(header.next_offset());
                    for (key, value) in batch::decode(&header, batch).unwrap_or_default() {
                        assembly.offer(key, value.unwrap_or_default());
                    }
                }
            }
            if offset == fetched_from {
                return Err(LoadError::Stuck(offset));
            }
        }

        Ok(Some(assembly.into_state()))
    }

    async fn fetch(&self, offset: i64) -> Result<Fetched, ReadError> {
        let partition = ReadPartition {
            group: self.group,
            offset,
            max_bytes: READ_BYTES,
            expected_epoch: self.epoch,
        };

        let limits = FetchLimits {
            source: self.source,
            read_committed: false,
            min_bytes: 0,
            max_bytes: READ_BYTES,
            max_wait: Duration::ZERO,
        };

        let session = &mut ReadSession::default();
        let mut results = self
            .broker
            .fetcher()
            .fetch(vec![partition], limits, session, &Span::default())
            .await;
        results.pop().expect("one result for one partition")
    }

    /// What cannot be decoded was not written by the coordinator, and is skipped.
    fn replay<M: StateMachine>(
        &self,
        loaded: &mut Loaded<M>,
        from_records: &mut Option<M::Image>,
        bytes: &[u8],
    ) {
        let name = || topic::partition_name(self.broker, self.topic, self.group);
        for (header, batch) in chronik_records::batch::each(bytes).map_while(Result::ok) {
            if header.next_offset() <= loaded.next_offset {
                continue;
            }

            loaded.next_offset = header.next_offset();
            loaded.bytes_since_snapshot += batch.len() as u64;
            if self.end.is_some_and(|end| !end.includes(&header)) {
                continue;
            }

            let offset = header.base_offset;
            if let Some(marker) = Marker::read(&header, batch) {
                let outcome = if marker.is_commit {
                    Outcome::Commit
                } else {
                    Outcome::Abort
                };
                for image in from_records.iter_mut().chain([&mut loaded.image]) {
                    M::replay_marker(image, header.producer_id, outcome);
                }
            }

            let records = batch::decode(&header, batch).inspect_err(|error| {
                warn!(partition = name(), offset, %error, "cannot decode a batch of coordinator state; skipping it");
            });
            for (key, value) in records.unwrap_or_default() {
                if pieces::is_piece(key) {
                    continue;
                }
                if let Some(image) = from_records {
                    _ = replay_record::<M>(image, &header, key, value);
                }
                if let Err(error) = replay_record::<M>(&mut loaded.image, &header, key, value) {
                    warn!(partition = name(), offset, %error, "cannot decode a record of coordinator state; skipping it");
                }
            }
        }
    }
}

fn replay_record<M: StateMachine>(
    image: &mut M::Image,
    batch: &BatchHeader,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), String> {
    if batch.is_transactional() {
        M::replay_transactional(image, batch.producer_id, key, value)
            .map_err(|error| error.to_string())
    } else {
        M::replay(image, key, value).map_err(|error| error.to_string())
    }
}
