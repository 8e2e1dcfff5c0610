//! Finds a record in a batch by its timestamp, for ListOffsets.

use crate::batch::BatchHeader;
use crate::compression::read_compressed;
use crate::record::RecordsError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    pub offset: i64,
    pub timestamp_ms: i64,
}

/// The first record of a batch, from `start` on, that is not older than `target_ms`. If no record of the batch has a
/// timestamp, all count as written at the append time, which [`crate::validate`] put into the header.
pub fn first_at_or_after(
    batch: &[u8],
    start: i64,
    target_ms: i64,
    limit_bytes: usize,
) -> Result<Option<OffsetAndTimestamp>, RecordsError> {
    let header = BatchHeader::read(batch)?;
    let by_append_time = (header.max_timestamp >= target_ms).then_some(OffsetAndTimestamp {
        offset: header.base_offset.max(start),
        timestamp_ms: header.max_timestamp,
    });
    if header.is_log_append_time() {
        return Ok(by_append_time);
    }

    let mut records = read_compressed(&header, batch, limit_bytes)?;
    let mut has_timestamps = false;
    while let Some(record) = records.next_record()? {
        let offset = record.offset(&header);
        let timestamp_ms = record.timestamp_ms;
        if offset >= start && timestamp_ms >= target_ms {
            return Ok(Some(OffsetAndTimestamp {
                offset,
                timestamp_ms,
            }));
        }
        has_timestamps |= timestamp_ms >= 0;
    }

    if has_timestamps {
        return Ok(None);
    }
    Ok(by_append_time)
}
