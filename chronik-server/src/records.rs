//! Looks inside a record batch, in bounded memory: to validate it, to find a record by its timestamp, and for compaction.

mod frames;
mod reader;
mod validate;

use std::io::{self, BufRead, BufReader, Read, Write};

use chronik_core::partition::batch::{BatchError, BatchHeader, Compression, HEADER_LEN};

use crate::limits::LARGE_BATCH_BYTES;
use frames::{Lz4, Zstd};
use reader::RecordReader;
pub use validate::{InvalidBatch, RecordRules, validate};

/// The most that a decoder holds at once: one snappy block, or one zstd window.
const DECODER_BUFFER_BYTES: usize = 64 << 20;
const READ_BUFFER_BYTES: usize = 8 << 10;
/// Precedes length-prefixed blocks; without it, snappy data is a single block.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The magic and two version numbers.
const XERIAL_HEADER_BYTES: usize = 16;

/// Why the records of a batch cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum RecordsError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("cannot decompress the record batch: {0}")]
    Unfold(#[source] io::Error),
    #[error("a record's {0} is malformed")]
    Malformed(&'static str),
    #[error("the record count in the batch header does not match the records")]
    Count,
    #[error("decompressing the record batch takes more than {0} bytes; send smaller batches")]
    Greedy(usize),
}

impl From<io::Error> for RecordsError {
    /// Decoders can only return I/O errors, so they wrap ours in one.
    #[cold]
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(RecordsError::Unfold)
    }
}

/// What ListOffsets needs of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHead {
    pub offset: i64,
    pub timestamp_ms: i64,
}

/// The first record of a batch, from `start` on, that is not older than `target_ms`. If no record of the batch has a
/// timestamp, all count as written at the append time, which [`validate`] put into the header.
pub fn first_at_or_after(
    batch: &[u8],
    start: i64,
    target_ms: i64,
    limit_bytes: usize,
) -> Result<Option<RecordHead>, RecordsError> {
    let header = BatchHeader::read(batch)?;
    let by_append_time = (header.max_timestamp >= target_ms).then_some(RecordHead {
        offset: header.base_offset.max(start),
        timestamp_ms: header.max_timestamp,
    });
    if header.is_log_append_time() {
        return Ok(by_append_time);
    }
    let mut records = read_compressed(&header, batch, limit_bytes)?;
    let mut has_timestamps = false;
    while let Some(record) = records.next_record()? {
        let offset = header.base_offset.wrapping_add(record.offset_delta.into());
        let timestamp_ms = record.timestamp_ms;
        if offset >= start && timestamp_ms >= target_ms {
            return Ok(Some(RecordHead {
                offset,
                timestamp_ms,
            }));
        }
        has_timestamps |= timestamp_ms >= 0;
    }
    Ok(by_append_time.filter(|_| !has_timestamps))
}

/// The records of a batch in any codec.
fn read_compressed<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
    limit_bytes: usize,
) -> Result<RecordReader<impl BufRead + use<'a>>, RecordsError> {
    let compressed = &batch[HEADER_LEN..header.len()];
    let source = unfold(header.compression()?, compressed, limit_bytes)?;
    let source = BufReader::with_capacity(READ_BUFFER_BYTES, source);
    Ok(RecordReader::new(header, source))
}

/// Returns the decompressed records of a batch, unless they exceed the size limit.
pub fn unfolded(batch: &[u8]) -> Result<Vec<u8>, RecordsError> {
    let header = BatchHeader::read(batch)?;
    let folded = &batch[HEADER_LEN..header.len()];
    let mut records = Vec::new();
    unfold(header.compression()?, folded, LARGE_BATCH_BYTES)?.read_to_end(&mut records)?;
    Ok(records)
}

/// Recompresses records. For zstd only a decoder is available: returns `None`, and the records stay as they are.
pub fn fold(compression: Compression, records: &[u8]) -> Option<Vec<u8>> {
    let written = "memory takes every write";
    match compression {
        Compression::None | Compression::Zstd => None,
        Compression::Gzip => {
            let level = flate2::Compression::default();
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
            encoder.write_all(records).expect(written);
            Some(encoder.finish().expect(written))
        }
        Compression::Snappy => Some(fold_snappy(records)),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(records).expect(written);
            Some(encoder.finish().expect(written))
        }
    }
}

/// Blocks with their lengths in front, as the Java library writes them.
fn fold_snappy(records: &[u8]) -> Vec<u8> {
    const BLOCK_BYTES: usize = 32 << 10;
    let mut out = XERIAL_MAGIC.to_vec();
    out.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
    let mut encoder = snap::raw::Encoder::new();
    for block in records.chunks(BLOCK_BYTES) {
        let folded = encoder.compress_vec(block).expect("a block is small");
        let len = u32::try_from(folded.len()).expect("a block is small");
        out.extend_from_slice(&len.to_be_bytes());
        out.extend_from_slice(&folded);
    }
    out
}

/// Returns the decompressed data as a stream that fails with [`RecordsError::Greedy`] beyond `limit_bytes`, a power of
/// two.
pub(crate) fn unfold(
    compression: Compression,
    folded: &[u8],
    limit_bytes: usize,
) -> Result<impl Read, RecordsError> {
    let buffer_bytes = limit_bytes.min(DECODER_BUFFER_BYTES);
    let decoder: Box<dyn Read> = match compression {
        Compression::None => Box::new(folded),
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(folded)),
        Compression::Snappy => Box::new(Snappy::new(folded, buffer_bytes)),
        Compression::Lz4 => Box::new(Lz4::new(folded)?),
        Compression::Zstd => Box::new(Zstd::new(folded, buffer_bytes)?),
    };
    Ok(Limited {
        decoder,
        limit_bytes,
        read_bytes: 0,
    })
}

/// Unlike `Read::take`, it distinguishes reaching the limit from the end of the data.
struct Limited<R> {
    decoder: R,
    limit_bytes: usize,
    read_bytes: usize,
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        let len = self.decoder.read(target)?;
        self.read_bytes += len;
        if self.read_bytes > self.limit_bytes {
            return Err(io::Error::other(RecordsError::Greedy(self.limit_bytes)));
        }
        Ok(len)
    }
}

/// Snappy blocks, either framed as the Java library does it or one alone.
struct Snappy<'a> {
    folded: &'a [u8],
    framed: bool,
    max_block_bytes: usize,
    block: io::Cursor<Vec<u8>>,
}

impl<'a> Snappy<'a> {
    fn new(folded: &'a [u8], max_block_bytes: usize) -> Self {
        let framed = folded.len() >= XERIAL_HEADER_BYTES && folded.starts_with(XERIAL_MAGIC);
        let folded = if framed {
            &folded[XERIAL_HEADER_BYTES..]
        } else {
            folded
        };
        Snappy {
            folded,
            framed,
            max_block_bytes,
            block: io::Cursor::default(),
        }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let end = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let folded = if self.framed {
            let (len, rest) = self.folded.split_first_chunk().ok_or_else(end)?;
            let (block, rest) = rest
                .split_at_checked(u32::from_be_bytes(*len) as usize)
                .ok_or_else(end)?;
            self.folded = rest;
            block
        } else {
            std::mem::take(&mut self.folded)
        };
        let len = snap::raw::decompress_len(folded).map_err(io::Error::other)?;
        if len > self.max_block_bytes {
            return Err(io::Error::other(RecordsError::Greedy(self.max_block_bytes)));
        }
        let block = snap::raw::Decoder::new()
            .decompress_vec(folded)
            .map_err(io::Error::other)?;
        self.block = io::Cursor::new(block);
        Ok(())
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.block.read(target)?;
            if read > 0 || target.is_empty() || self.folded.is_empty() {
                return Ok(read);
            }
            self.next_block()?;
        }
    }
}

#[cfg(test)]
mod tests;
