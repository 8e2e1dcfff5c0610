//! Parses the records of a batch from a stream. Keys, values and headers are checked and skipped, never copied.

use std::io::BufRead;

use chronik_core::partition::BatchHeader;

use super::RecordsError;

/// The fields of a record that the broker looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) offset_delta: i32,
    pub(super) timestamp_ms: i64,
    pub(super) has_key: bool,
}

/// Reads as many records as the batch header announces from their uncompressed bytes.
pub(super) struct RecordReader<R> {
    source: R,
    base_timestamp: i64,
    records_left: i32,
    /// Unread bytes of the current record.
    bytes_left: usize,
}

/// The longest encodings of a 32-bit and a 64-bit varint.
const VARINT_BYTES: usize = 5;
const VARLONG_BYTES: usize = 10;
/// The length of an absent key or value.
const NULL: i32 = -1;

impl<R: BufRead> RecordReader<R> {
    pub(super) fn new(header: &BatchHeader, source: R) -> Self {
        RecordReader {
            source,
            base_timestamp: header.base_timestamp,
            records_left: header.record_count,
            bytes_left: 0,
        }
    }

    /// The next record, or `None` after the last one if the data ends there too.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, RecordsError> {
        let is_at_end = self.source.fill_buf()?.is_empty();
        match (self.records_left > 0, is_at_end) {
            (true, false) => self.records_left -= 1,
            (false, true) => return Ok(None),
            (true, true) | (false, false) => return Err(RecordsError::Count),
        }
        self.bytes_left = VARINT_BYTES;
        self.bytes_left = self.read_length("length")?;
        let _attributes = self.read_byte()?;
        let timestamp_delta = self.read_zigzag(VARLONG_BYTES)?;
        let offset_delta = self.read_varint()?;
        let has_key = self.skip_nullable("key length")?;
        self.skip_nullable("value length")?;
        for _ in 0..self.read_length("header count")? {
            let key_len = self.read_length("header key length")?;
            self.skip_bytes(key_len)?;
            self.skip_nullable("header value length")?;
        }
        if self.bytes_left != 0 {
            return Err(RecordsError::Malformed("length"));
        }
        Ok(Some(Record {
            offset_delta,
            timestamp_ms: self.base_timestamp.wrapping_add(timestamp_delta),
            has_key,
        }))
    }

    /// Skips a length-prefixed field; returns false if it is null.
    fn skip_nullable(&mut self, field: &'static str) -> Result<bool, RecordsError> {
        let len = self.read_varint()?;
        if len != NULL {
            self.skip_bytes(usize::try_from(len).map_err(|_| RecordsError::Malformed(field))?)?;
        }
        Ok(len != NULL)
    }

    fn read_length(&mut self, field: &'static str) -> Result<usize, RecordsError> {
        usize::try_from(self.read_varint()?).map_err(|_| RecordsError::Malformed(field))
    }

    fn read_varint(&mut self) -> Result<i32, RecordsError> {
        let value = self.read_zigzag(VARINT_BYTES)?;
        i32::try_from(value).map_err(|_| RecordsError::Malformed("varint"))
    }

    fn read_zigzag(&mut self, max_bytes: usize) -> Result<i64, RecordsError> {
        let mut value = 0u64;
        for position in 0..max_bytes {
            let byte = self.read_byte()?;
            value |= u64::from(byte & 0x7f) << (7 * position);
            if byte & 0x80 == 0 {
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        Err(RecordsError::Malformed("varint"))
    }

    fn read_byte(&mut self) -> Result<u8, RecordsError> {
        match self.source.fill_buf()? {
            &[byte, ..] if self.bytes_left > 0 => {
                self.source.consume(1);
                self.bytes_left -= 1;
                Ok(byte)
            }
            _ => Err(RecordsError::Malformed("length")),
        }
    }

    fn skip_bytes(&mut self, mut len: usize) -> Result<(), RecordsError> {
        if len > self.bytes_left {
            return Err(RecordsError::Malformed("length"));
        }
        self.bytes_left -= len;
        while len > 0 {
            let step = self.source.fill_buf()?.len().min(len);
            if step == 0 {
                return Err(RecordsError::Malformed("length"));
            }
            self.source.consume(step);
            len -= step;
        }
        Ok(())
    }
}
