//! ListOffsets: the earliest and latest offsets of a partition, and the first record at or after a timestamp.

use std::collections::HashMap;

use bytes::Bytes;
use chronik_core::catalog::Topic;
use chronik_core::ids::GroupUid;
use chronik_records::{BatchHeader, batch};
use chronik_records::{OffsetAndTimestamp, RecordsError};
use futures_util::stream::{self, StreamExt};
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::convert::{DEBUGGING_REPLICA, group_of, timeout};
use crate::broker::{Bounds, Offsets, ReadError};
use crate::kafka::authorization::Access;
use crate::kafka::decompression::Lane;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::limits::CONCURRENT_PARTITIONS;
use crate::telemetry::metrics::Limit;

/// Sentinel timestamps that select a position instead of a time.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
/// The isolation level that sees only offsets below the last stable offset.
const READ_COMMITTED: i8 = 1;
/// Earlier responses carry no leader epoch.
const EPOCH_FROM: i16 = 4;
/// Before this version a leader without a committed entry of its own is "not available".
const NOT_AVAILABLE_FROM: i16 = 5;

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    offset: i64,
    timestamp_ms: i64,
    epoch: i32,
}

/// No record matches: not an error.
const NOT_FOUND: Position = Position {
    offset: -1,
    timestamp_ms: -1,
    epoch: -1,
};

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let access = Access::of(context);
    let read_committed = request.isolation_level == READ_COMMITTED;

    // A stale answer needs no round of heartbeats, so it does not wake a hibernating partition either.
    let offsets = if request.replica_id.0 == DEBUGGING_REPLICA {
        &context.broker().offsets().allow_stale()
    } else {
        context.broker().offsets()
    };

    // From version 10 on, the client limits the wait for the bucket.
    let limit = if request.timeout_ms > 0 {
        Some(timeout(request.timeout_ms))
    } else {
        None
    };
    let deadline = limit.map(|limit| context.arrived_at() + limit);
    let mentions = count_mentions(&request);
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut mentions_by_position = Vec::with_capacity(request.topics.len());
    let mut lookups = Vec::new();
    for (position, requested) in request.topics.iter().enumerate() {
        topics.push(access.find_topic(&requested.name));
        mentions_by_position.push(&mentions[&requested.name]);
        for partition in &requested.partitions {
            lookups.push((position, partition.clone()));
        }
    }

    // The partitions of all topics are looked up together, so that their ReadIndex rounds take one round trip.
    let rows = stream::iter(lookups)
        .map(|(position, partition)| {
            let mentions = mentions_by_position[position];
            // As in Kafka. A search may decompress a large batch, which a few bytes must not repeat.
            let topic = match topics[position] {
                Ok(_) if mentions[&partition.partition_index] > 1 => Err(ErrorCode::InvalidRequest),
                topic => topic,
            };
            with_deadline(
                context,
                deadline,
                partition.partition_index,
                find(context, offsets, topic, partition, read_committed),
            )
        })
        .buffered(CONCURRENT_PARTITIONS);
    let rows: Vec<ListOffsetsPartitionResponse> = rows.collect().await;
    for row in &rows {
        context.meter().count_error(row.error_code);
    }

    let mut rows = rows.into_iter();
    let responses = request.topics.iter().map(|requested| {
        ListOffsetsTopicResponse::default()
            .with_name(requested.name.clone())
            .with_partitions(rows.by_ref().take(requested.partitions.len()).collect())
    });
    ListOffsetsResponse::default().with_topics(responses.collect())
}

/// How often the request names each partition of each topic.
fn count_mentions(request: &ListOffsetsRequest) -> HashMap<TopicName, HashMap<i32, u32>> {
    let mut mentions: HashMap<TopicName, HashMap<i32, u32>> = HashMap::new();
    for topic in &request.topics {
        let counts = mentions.entry(topic.name.clone()).or_default();
        for partition in &topic.partitions {
            *counts.entry(partition.partition_index).or_default() += 1;
        }
    }
    mentions
}

async fn with_deadline(
    context: &RequestContext,
    deadline: Option<Instant>,
    index: i32,
    lookup: impl Future<Output = ListOffsetsPartitionResponse>,
) -> ListOffsetsPartitionResponse {
    let Some(deadline) = deadline else {
        return lookup.await;
    };
    let found = timeout_at(deadline, lookup).await;
    found.unwrap_or_else(|_| row(context.version(), index, Err(ErrorCode::RequestTimedOut)))
}

async fn find(
    context: &RequestContext,
    offsets: &Offsets,
    topic: Result<&Topic, ErrorCode>,
    requested: ListOffsetsPartition,
    read_committed: bool,
) -> ListOffsetsPartitionResponse {
    let index = requested.partition_index;
    let position = match topic.and_then(|topic| group_of(topic, index)) {
        Ok(group) => locate(context, offsets, group, &requested, read_committed).await,
        Err(error) => Err(error),
    };
    row(context.version(), index, position)
}

async fn locate(
    context: &RequestContext,
    offsets: &Offsets,
    group: GroupUid,
    requested: &ListOffsetsPartition,
    read_committed: bool,
) -> Result<Position, ErrorCode> {
    let expected_epoch = if requested.current_leader_epoch >= 0 {
        Some(requested.current_leader_epoch)
    } else {
        None
    };
    let error = |error: ReadError| match ErrorCode::from(&error) {
        ErrorCode::OffsetNotAvailable if context.version() < NOT_AVAILABLE_FROM => {
            ErrorCode::LeaderNotAvailable
        }
        code => code,
    };

    if context.version() < first_version(requested.timestamp) {
        return Err(ErrorCode::UnsupportedVersion);
    }

    match requested.timestamp {
        LATEST => {
            let bounds = offsets
                .log_end(group, expected_epoch)
                .await
                .map_err(error)?;
            Ok(Position {
                offset: bounds.visible_end(read_committed),
                timestamp_ms: -1,
                epoch: bounds.epoch,
            })
        }
        EARLIEST | EARLIEST_LOCAL | LATEST_TIERED => {
            let bounds = offsets.bounds(group, expected_epoch).await.map_err(error)?;
            let offset = match (requested.timestamp, bounds.last_remote_offset) {
                (EARLIEST, _) => bounds.start_offset,
                (EARLIEST_LOCAL, _) => bounds.local_start_offset,
                (_, Some(last)) => last,
                (_, None) => return Ok(NOT_FOUND),
            };
            let epoch = offsets.epoch_at(group, offset).await.map_err(error)?;
            Ok(Position {
                offset,
                timestamp_ms: -1,
                epoch: epoch.unwrap_or(bounds.epoch),
            })
        }
        MAX_TIMESTAMP => at_time(
            context,
            offsets,
            group,
            expected_epoch,
            None,
            read_committed,
        )
        .await
        .map_err(error),
        timestamp @ 0.. => at_time(
            context,
            offsets,
            group,
            expected_epoch,
            Some(timestamp),
            read_committed,
        )
        .await
        .map_err(error),
        _ => Err(ErrorCode::UnsupportedVersion),
    }
}

/// The version that introduced a special timestamp.
fn first_version(timestamp: i64) -> i16 {
    match timestamp {
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        _ => 0,
    }
}

/// Returns the first record at or after a timestamp, or the first with the maximum timestamp.
async fn at_time(
    context: &RequestContext,
    offsets: &Offsets,
    group: GroupUid,
    expected_epoch: Option<i32>,
    timestamp_ms: Option<i64>,
    read_committed: bool,
) -> Result<Position, ReadError> {
    let turn = context.charge().user().await_search_turn();
    let _turn = context
        .meter()
        .await_limit(Limit::TimestampSearches, turn)
        .await;

    let mut from = 0;
    loop {
        let found = offsets
            .batch_at(group, expected_epoch, from, timestamp_ms)
            .await?;
        let Some(bytes) = found.batch else {
            return Ok(NOT_FOUND);
        };

        let headers = batch::each(&bytes).flatten().map(|(header, _)| header);
        let end = headers.last().map(|header| header.next_offset());
        let first = batch::each(&bytes).flatten().next();
        let was_cut =
            first.is_some_and(|(header, _)| header.base_offset < found.bounds.start_offset);
        if let Some(position) = search_batch(context, found.bounds, bytes, timestamp_ms).await {
            let is_visible = position.offset < found.bounds.visible_end(read_committed);
            return Ok(if is_visible { position } else { NOT_FOUND });
        }

        match end {
            // The matching record may have been deleted from the first batch of the log; then search on after that
            // batch.
            Some(end) if was_cut && end > from => from = end,
            _ => return Ok(NOT_FOUND),
        }
    }
}

/// Finds the record itself, on the decompression threads.
async fn search_batch(
    context: &RequestContext,
    bounds: Bounds,
    bytes: Bytes,
    timestamp_ms: Option<i64>,
) -> Option<Position> {
    let newest = || {
        readable(&bytes, bounds)
            .map(|(header, _)| header.max_timestamp)
            .max()
    };
    let timestamp_ms = timestamp_ms.or_else(newest)?;
    let mut lane = Lane::for_size(bytes.len());
    loop {
        let bytes = bytes.clone();
        let search = move || first_record(&bytes, timestamp_ms, bounds, lane);
        match context
            .charge()
            .user()
            .lookup_decompression()
            .run(
                lane,
                context.meter(),
                context.throttle().measure_job(search),
            )
            .await
        {
            Ok(position) => return position,
            Err(larger) => lane = larger,
        }
    }
}

/// What a client may read of these batches.
fn readable(bytes: &[u8], bounds: Bounds) -> impl Iterator<Item = (BatchHeader, &[u8])> {
    let batches = batch::each(bytes).flatten();
    batches.filter(move |(header, _)| {
        header.next_offset() > bounds.start_offset && header.next_offset() <= bounds.high_watermark
    })
}

/// Fails with the lane that a batch needs if it is too large for this one.
fn first_record(
    bytes: &[u8],
    timestamp_ms: i64,
    bounds: Bounds,
    lane: Lane,
) -> Result<Option<Position>, Lane> {
    for (header, batch) in
        readable(bytes, bounds).filter(|(header, _)| header.max_timestamp >= timestamp_ms)
    {
        let found = match chronik_records::first_at_or_after(
            batch,
            bounds.start_offset,
            timestamp_ms,
            lane.limit_bytes(),
        ) {
            Ok(found) => found,
            Err(RecordsError::TooLarge(_)) if lane == Lane::Small => return Err(Lane::Large),
            Err(error) => {
                // The checksum is valid, so the producer wrote it this way. The start of the batch is early enough in
                // any case.
                debug!(%error, base_offset = header.base_offset, "cannot read the records of a batch; returning its base offset");
                Some(OffsetAndTimestamp {
                    offset: header.base_offset.max(bounds.start_offset),
                    timestamp_ms: header.base_timestamp,
                })
            }
        };
        if let Some(OffsetAndTimestamp {
            offset,
            timestamp_ms,
        }) = found
        {
            return Ok(Some(Position {
                offset,
                timestamp_ms,
                epoch: header.leader_epoch,
            }));
        }
    }
    Ok(None)
}

fn row(
    version: i16,
    index: i32,
    position: Result<Position, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let (position, error) = match position {
        Ok(position) => (position, ErrorCode::None),
        Err(error) => (NOT_FOUND, error),
    };
    ListOffsetsPartitionResponse::default()
        .with_partition_index(index)
        .with_error_code(error.number())
        .with_offset(position.offset)
        .with_timestamp(position.timestamp_ms)
        .with_leader_epoch(if version >= EPOCH_FROM {
            position.epoch
        } else {
            -1
        })
}
