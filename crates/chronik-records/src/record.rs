//! The encoding of one record, and the parser for it.
//!
//! The parser runs over a slice, where it borrows keys, values and headers, or over a decompressing stream, where it
//! checks and skips them so that memory stays bounded.

use std::io::{self, BufRead};

use crate::batch::{BatchError, BatchHeader};

/// The longest encodings of a 32-bit and a 64-bit varint.
const VARINT_BYTES: usize = 5;
const VARLONG_BYTES: usize = 10;
/// The length of an absent key or value.
const NULL: i32 = -1;
const BAD_LENGTH: RecordsError = RecordsError::Malformed("length");

/// One record of a batch. `F` is a field's content: `&[u8]`, or `()` where contents are skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<F> {
    pub offset_delta: i32,
    /// As the producer wrote it. In a batch with LogAppendTime, the header's `max_timestamp` applies instead.
    pub timestamp_ms: i64,
    pub key: Option<F>,
    pub value: Option<F>,
    pub(crate) attributes: u8,
    pub(crate) header_count: usize,
    pub(crate) encoded_headers: F,
}

/// The name and the value of a record header.
pub type Header<'a> = (&'a [u8], Option<&'a [u8]>);

/// Why the records of a batch cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordsError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("cannot decompress the record batch: {0}")]
    Decompress(#[source] io::Error),
    #[error("a record's {0} is malformed")]
    Malformed(&'static str),
    #[error("the record count in the batch header does not match the records")]
    Count,
    #[error("decompressing the record batch takes more than {0} bytes; send smaller batches")]
    TooLarge(usize),
}

impl From<io::Error> for RecordsError {
    /// Decoders can only return I/O errors, so they wrap ours in one.
    #[cold]
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(RecordsError::Decompress)
    }
}

/// Iterates over the records of a batch without copying; `bytes` is the uncompressed data after its header. Ends after
/// the first error.
pub fn records<'a>(
    header: &BatchHeader,
    bytes: &'a [u8],
) -> impl Iterator<Item = Result<Record<&'a [u8]>, RecordsError>> + use<'a> {
    let mut reader = Some(RecordReader::new(header, bytes));
    std::iter::from_fn(move || {
        let record = reader.as_mut()?.next_record().transpose()?;
        Some(record.inspect_err(|_| reader = None))
    })
}

impl<F> Record<F> {
    pub fn offset(&self, header: &BatchHeader) -> i64 {
        header.base_offset.wrapping_add(self.offset_delta.into())
    }
}

impl<'a> Record<&'a [u8]> {
    pub fn headers(&self) -> impl Iterator<Item = Header<'a>> + use<'a> {
        let mut reader = RecordReader {
            source: self.encoded_headers,
            base_timestamp: 0,
            records_left: 0,
            bytes_left: self.encoded_headers.len(),
        };
        (0..self.header_count).map_while(move |_| reader.read_header().ok())
    }

    /// Appends the record to the uncompressed data of a batch with this base timestamp.
    pub fn write(&self, base_timestamp: i64, out: &mut Vec<u8>) {
        let start = out.len();
        out.push(self.attributes);
        put_varint(out, self.timestamp_ms.wrapping_sub(base_timestamp));
        put_varint(out, self.offset_delta.into());
        put_nullable(out, self.key);
        put_nullable(out, self.value);
        put_varint(out, self.header_count as i64);
        out.extend_from_slice(self.encoded_headers);

        // The length goes in front, and is known only now.
        let len = out.len() - start;
        put_varint(out, len as i64);
        let prefix_len = out.len() - start - len;
        out[start..].rotate_right(prefix_len);
    }
}

pub(crate) fn put_nullable(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_varint(out, field.map_or(NULL.into(), |field| field.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}

/// Writes a zigzag varint, seven bits per byte.
pub(crate) fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// The uncompressed data of a batch.
pub(crate) trait Source: BufRead {
    type Field;

    /// The next `len` bytes, without consuming them; fewer at the end of the data.
    fn peek_field(&self, len: usize) -> Self::Field;
}

impl<'a> Source for &'a [u8] {
    type Field = &'a [u8];

    #[inline]
    fn peek_field(&self, len: usize) -> &'a [u8] {
        &self[..len.min(self.len())]
    }
}

impl<R: io::Read> Source for io::BufReader<R> {
    type Field = ();

    fn peek_field(&self, _len: usize) {}
}

/// Reads as many records as the batch header announces.
pub(crate) struct RecordReader<S> {
    source: S,
    base_timestamp: i64,
    records_left: i32,
    /// Unread bytes of the current record.
    bytes_left: usize,
}

impl<S: Source> RecordReader<S> {
    pub(crate) fn new(header: &BatchHeader, source: S) -> Self {
        RecordReader {
            source,
            base_timestamp: header.base_timestamp,
            records_left: header.record_count,
            bytes_left: 0,
        }
    }

    /// The next record, or `None` after the last one if the data ends there too.
    #[inline]
    pub(crate) fn next_record(&mut self) -> Result<Option<Record<S::Field>>, RecordsError> {
        let is_at_end = self.source.fill_buf()?.is_empty();
        match (self.records_left > 0, is_at_end) {
            (true, false) => self.records_left -= 1,
            (false, true) => return Ok(None),
            (true, true) | (false, false) => return Err(RecordsError::Count),
        }

        self.bytes_left = VARINT_BYTES;
        self.bytes_left = self.read_length("length")?;
        let attributes = self.read_byte()?;
        let timestamp_delta = self.read_zigzag(VARLONG_BYTES)?;
        let record = Record {
            attributes,
            timestamp_ms: self.base_timestamp.wrapping_add(timestamp_delta),
            offset_delta: self.read_varint()?,
            key: self.read_nullable("key length")?,
            value: self.read_nullable("value length")?,
            header_count: self.read_length("header count")?,
            encoded_headers: self.source.peek_field(self.bytes_left),
        };

        for _ in 0..record.header_count {
            self.read_header()?;
        }
        match self.bytes_left {
            0 => Ok(Some(record)),
            _ => Err(BAD_LENGTH),
        }
    }

    fn read_header(&mut self) -> Result<(S::Field, Option<S::Field>), RecordsError> {
        let key_len = self.read_length("header key length")?;
        let key = self.read_field(key_len)?;
        Ok((key, self.read_nullable("header value length")?))
    }

    #[inline]
    fn read_nullable(&mut self, name: &'static str) -> Result<Option<S::Field>, RecordsError> {
        match self.read_varint()? {
            NULL => Ok(None),
            ..NULL => Err(RecordsError::Malformed(name)),
            len => self.read_field(len as usize).map(Some),
        }
    }

    fn read_length(&mut self, name: &'static str) -> Result<usize, RecordsError> {
        usize::try_from(self.read_varint()?).map_err(|_| RecordsError::Malformed(name))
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
            _ => Err(BAD_LENGTH),
        }
    }

    #[inline]
    fn read_field(&mut self, mut len: usize) -> Result<S::Field, RecordsError> {
        if len > self.bytes_left {
            return Err(BAD_LENGTH);
        }

        self.bytes_left -= len;
        let field = self.source.peek_field(len);
        while len > 0 {
            let step = self.source.fill_buf()?.len().min(len);
            if step == 0 {
                return Err(BAD_LENGTH);
            }
            self.source.consume(step);
            len -= step;
        }

        Ok(field)
    }
}
