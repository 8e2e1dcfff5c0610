//! Validates the records of a produced batch in one pass, by the rules of Kafka's `LogValidator`.

use crate::batch::{self, BatchHeader, Compression, HEADER_LEN, NO_TIMESTAMP};
use crate::compression::read_compressed;
use crate::record::{RecordReader, RecordsError, Source};

/// An error names at most this many records: librdkafka's default batch size.
const MAX_NAMED_RECORDS: usize = 10_000;

/// What a topic requires of produced records.
#[derive(Clone, Copy, Debug)]
pub struct RecordRules {
    pub requires_key: bool,
    /// Record timestamps are overwritten later, so they are neither checked nor used.
    pub log_append_time: bool,
    pub earliest_timestamp_ms: i64,
    pub latest_timestamp_ms: i64,
    pub now_ms: i64,
}

/// Why a batch is rejected. The lists hold the positions of all offending records, so that a client can resend the
/// others.
#[derive(Debug, thiserror::Error)]
pub enum InvalidBatch {
    #[error(transparent)]
    Records(#[from] RecordsError),
    #[error("a compacted topic does not accept records without a key")]
    MissingKey(Vec<i32>),
    #[error(
        "a record timestamp is out of range; see message.timestamp.before.max.ms and message.timestamp.after.max.ms"
    )]
    Timestamp(Vec<i32>),
    #[error("a producer must not set the timestamp type to LogAppendTime")]
    TimestampType,
}

impl RecordRules {
    fn allows_timestamp(&self, timestamp_ms: i64) -> bool {
        self.log_append_time
            || timestamp_ms == NO_TIMESTAMP
            || (self.earliest_timestamp_ms..=self.latest_timestamp_ms).contains(&timestamp_ms)
    }
}

/// Validates a batch that passed [`BatchHeader::check`], decompressing at most `limit_bytes`.
///
/// Retention, compaction and lookups by time rely on the header's `max_timestamp`, so the producer's value is replaced,
/// in `header` and in `batch`, with the largest record timestamp, or with the append time if no record has one.
pub fn validate(
    header: &mut BatchHeader,
    batch: &mut [u8],
    rules: &RecordRules,
    limit_bytes: usize,
) -> Result<(), InvalidBatch> {
    if header.is_log_append_time()
        && (rules.log_append_time || header.max_timestamp == NO_TIMESTAMP)
    {
        return Err(InvalidBatch::TimestampType);
    }

    let largest = match header.compression() {
        Ok(Compression::None) => {
            check_records(RecordReader::new(header, &batch[HEADER_LEN..]), rules)?
        }
        _ => check_records(read_compressed(header, batch, limit_bytes)?, rules)?,
    };
    let max_timestamp = if largest < 0 { rules.now_ms } else { largest };
    let is_correct = header.max_timestamp == max_timestamp && !header.is_log_append_time();
    if !is_correct && !rules.log_append_time {
        batch::set_max_create_time(batch, max_timestamp);
        *header = BatchHeader::read(batch).map_err(RecordsError::from)?;
    }

    Ok(())
}

/// Returns the largest timestamp.
fn check_records(
    mut records: RecordReader<impl Source>,
    rules: &RecordRules,
) -> Result<i64, InvalidBatch> {
    let mut largest = NO_TIMESTAMP;
    let mut invalid = Vec::new();
    let mut has_invalid_timestamp = false;
    let mut position = 0;
    while let Some(record) = records.next_record()? {
        if record.offset_delta != position {
            return Err(RecordsError::Malformed("offset delta").into());
        }
        let is_key_missing = rules.requires_key && record.key.is_none();
        if is_key_missing || !rules.allows_timestamp(record.timestamp_ms) {
            has_invalid_timestamp |= !is_key_missing;
            if invalid.len() < MAX_NAMED_RECORDS {
                invalid.push(position);
            }
        }
        largest = largest.max(record.timestamp_ms);
        position += 1;
    }

    match (invalid.is_empty(), has_invalid_timestamp) {
        (true, _) => Ok(largest),
        (false, true) => Err(InvalidBatch::Timestamp(invalid)),
        (false, false) => Err(InvalidBatch::MissingKey(invalid)),
    }
}
