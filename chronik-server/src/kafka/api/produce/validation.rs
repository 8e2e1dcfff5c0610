//! Validates the records of one produce request: inline if that is cheap, otherwise on the decompression threads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::GroupUid;
use chronik_core::transaction::Enlist;
use chronik_records::batch::{BatchHeader, Compression};
use chronik_records::{InvalidBatch, RecordRules, RecordsError};

use super::response::PartitionResponse;
use crate::broker::Acks;
use crate::kafka::decompression::Lane;
use crate::kafka::request_context::RequestContext;
use crate::limits::SMALL_BATCH_BYTES;
use crate::metadata::GroupStatus;

/// A job starts no further batch after this long, so that a request with many batches takes turns with other requests.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// An I/O thread decompresses the batches of a request itself within the following three limits. That takes about as long
/// as passing them to another thread and back.
const INLINE_COMPRESSED_BATCHES: usize = 8;
const INLINE_COMPRESSED_BYTES: usize = 8 << 10;
const INLINE_DECOMPRESSED_BYTES: usize = 64 << 10;

/// A batch with a valid header, addressed to a partition that exists.
pub(super) struct Batch {
    pub(super) index: i32,
    pub(super) group: GroupUid,
    /// Counts the batch once it is accepted.
    pub(super) status: Option<Arc<GroupStatus>>,
    pub(super) acks: Acks,
    pub(super) config: LogConfig,
    pub(super) header: BatchHeader,
    pub(super) bytes: BytesMut,
    /// Only for a transactional batch.
    pub(super) enlist: Option<Box<Enlist>>,
}

/// One partition of a request: its batch, or why it is rejected.
pub(super) type Row = Result<Batch, PartitionResponse>;

/// Validates the batches on the calling I/O thread if that is cheap. If it returns false, the caller must pass all rows
/// to [`validate_off_thread`].
pub(super) fn try_validate_inline(rows: &mut [Row], now_ms: i64) -> bool {
    let batches = rows
        .iter()
        .flatten()
        .map(|batch| (&batch.header, &batch.bytes[..]));
    let Some(limit_bytes) = inline_limit(batches) else {
        return false;
    };

    for row in rows {
        let Ok(batch) = row else {
            continue;
        };

        let rules = record_rules(&batch.config, now_ms);
        match chronik_records::validate(&mut batch.header, &mut batch.bytes, &rules, limit_bytes) {
            Ok(()) => {}
            // The low limit may be the only reason why the decoder has failed.
            Err(InvalidBatch::Records(_)) if is_compressed(&batch.header) => return false,
            Err(invalid) => *row = Err(rejection(batch.index, invalid)),
        }
    }
    true
}

/// Returns what each batch may decompress to on an I/O thread, or `None` if the request is too expensive for one.
fn inline_limit<'a>(batches: impl Iterator<Item = (&'a BatchHeader, &'a [u8])>) -> Option<usize> {
    let mut bytes = 0;
    let mut compressed_bytes = 0;
    let mut compressed_batches = 0_usize;
    for (header, batch) in batches {
        bytes += batch.len();
        if is_compressed(header) {
            if chronik_records::has_large_blocks(header, batch) {
                return None;
            }
            compressed_bytes += batch.len();
            compressed_batches += 1;
        }
    }

    if bytes > SMALL_BATCH_BYTES
        || compressed_bytes > INLINE_COMPRESSED_BYTES
        || compressed_batches > INLINE_COMPRESSED_BATCHES
    {
        return None;
    }
    // The decoders need a limit that is a power of two.
    Some(INLINE_DECOMPRESSED_BYTES / compressed_batches.next_power_of_two())
}

fn is_compressed(header: &BatchHeader) -> bool {
    header.compression() != Ok(Compression::None)
}

pub(super) async fn validate_off_thread(
    context: &RequestContext,
    mut rows: Vec<Row>,
    now_ms: i64,
) -> Vec<Row> {
    let decompression = context.charge().user().produce_decompression();
    let mut next = 0;
    let mut lane = Lane::Small;
    while next < rows.len() {
        let job = move || {
            let (done, lane) = validate_for_time_slice(&mut rows[next..], lane, now_ms);
            (rows, next + done, lane)
        };
        let job = context.throttle().measure_job(job);
        (rows, next, lane) = decompression.run(lane, context.meter(), job).await;
    }

    rows
}

/// Returns how many rows are done, and the lane for the next one.
fn validate_for_time_slice(rows: &mut [Row], lane: Lane, now_ms: i64) -> (usize, Lane) {
    let started = Instant::now();
    for (done, row) in rows.iter_mut().enumerate() {
        if done > 0 && started.elapsed() > TIME_SLICE {
            return (done, Lane::Small);
        }
        if !validate_row(row, lane, now_ms) {
            return (done, Lane::Large);
        }
    }
    (rows.len(), Lane::Small)
}

/// Replaces an invalid batch with its error response. Returns false if the batch is too large for the small lane.
fn validate_row(row: &mut Row, lane: Lane, now_ms: i64) -> bool {
    let Ok(batch) = row else {
        return true;
    };
    if lane == Lane::Small && Lane::for_size(batch.bytes.len()) == Lane::Large {
        return false;
    }

    let rules = record_rules(&batch.config, now_ms);
    let limit_bytes = lane.limit_bytes();
    match chronik_records::validate(&mut batch.header, &mut batch.bytes, &rules, limit_bytes) {
        Ok(()) => {}
        Err(InvalidBatch::Records(RecordsError::TooLarge(_))) if lane == Lane::Small => {
            return false;
        }
        Err(invalid) => *row = Err(rejection(batch.index, invalid)),
    }

    true
}

fn record_rules(config: &LogConfig, now_ms: i64) -> RecordRules {
    RecordRules {
        requires_key: config.compaction.is_some(),
        log_append_time: config.log_append_time,
        earliest_timestamp_ms: now_ms.saturating_sub(config.timestamp_before_max_ms),
        latest_timestamp_ms: now_ms.saturating_add(config.timestamp_after_max_ms),
        now_ms,
    }
}

fn rejection(index: i32, invalid: InvalidBatch) -> PartitionResponse {
    let response = PartitionResponse::failed(index, (&invalid).into(), Some(invalid.to_string()));
    match invalid {
        InvalidBatch::MissingKey(bad_records) | InvalidBatch::Timestamp(bad_records) => {
            PartitionResponse {
                bad_records,
                ..response
            }
        }
        InvalidBatch::Records(_) | InvalidBatch::TimestampType => response,
    }
}

#[cfg(test)]
mod tests {
    use chronik_records::BatchBuilder;

    use super::*;

    fn limit_for(
        compression: Compression,
        value_bytes: usize,
        batch_count: usize,
    ) -> Option<usize> {
        let mut builder = BatchBuilder::idempotent(1, 0, 0);
        builder.push(0, None, Some(&vec![0; value_bytes]), &[]);
        let batch = builder.build_compressed(compression);
        let header = BatchHeader::read(&batch).unwrap();
        inline_limit(std::iter::repeat_n((&header, &batch[..]), batch_count))
    }

    #[test]
    fn a_few_small_compressed_batches_share_one_inline_limit() {
        for compression in [
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ] {
            assert_eq!(limit_for(compression, 100, 1), Some(64 << 10));
            assert_eq!(limit_for(compression, 100, 3), Some(16 << 10));
            assert_eq!(limit_for(compression, 100, 9), None);
        }

        assert!(limit_for(Compression::None, 100, 1000).is_some());
        // The first has large blocks, and the second is too long.
        assert_eq!(limit_for(Compression::Lz4, 300_000, 1), None);
        assert_eq!(limit_for(Compression::Snappy, 300_000, 1), None);
    }
}
