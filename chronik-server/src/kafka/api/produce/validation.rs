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

/// Whether an I/O thread may validate these batches itself.
pub(super) fn is_cheap(rows: &[Row]) -> bool {
    let batches = || rows.iter().flatten();
    batches().all(|batch| batch.header.compression() == Ok(Compression::None))
        && batches().map(|batch| batch.bytes.len()).sum::<usize>() <= SMALL_BATCH_BYTES
}

pub(super) fn validate_inline(rows: &mut [Row], now_ms: i64) {
    for row in rows {
        // Without compression the lane makes no difference.
        validate_row(row, Lane::Large, now_ms);
    }
}

pub(super) async fn validate_off_thread(
    context: &RequestContext,
    mut rows: Vec<Row>,
    now_ms: i64,
) -> Vec<Row> {
    let decompression = context.kafka().produce_decompression();
    let mut next = 0;
    let mut lane = Lane::Small;
    while next < rows.len() {
        let job = move || {
            let (done, lane) = validate_for_time_slice(&mut rows[next..], lane, now_ms);
            (rows, next + done, lane)
        };
        let job = context.throttle().measure_job(job);
        (rows, next, lane) = decompression.run(lane, job).await;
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
