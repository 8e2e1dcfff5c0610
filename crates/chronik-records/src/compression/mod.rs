//! Compression, and decompression in bounded memory.
//!
//! Zstd is encoded with libzstd and decoded with `ruzstd`, so that no C code parses the bytes that clients send.

mod frames;

use std::io::{self, BufReader, Read, Write};

use crate::batch::{BatchHeader, Compression, HEADER_LEN};
use crate::record::{RecordReader, RecordsError};
use frames::{Lz4, Zstd};

/// The most that a decoder holds at once: one snappy block, or one zstd window.
const DECODER_BUFFER_BYTES: usize = 64 << 20;
const READ_BUFFER_BYTES: usize = 8 << 10;
/// Precedes length-prefixed blocks; without it, snappy data is a single block.
pub(crate) const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The magic and two version numbers.
const XERIAL_HEADER_BYTES: usize = 16;

/// The records of a batch in any codec.
pub(crate) fn read_compressed<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
    limit_bytes: usize,
) -> Result<RecordReader<BufReader<impl Read + use<'a>>>, RecordsError> {
    let compressed = &batch[HEADER_LEN..header.len()];
    let source = decompress(header.compression()?, compressed, limit_bytes)?;
    let source = BufReader::with_capacity(READ_BUFFER_BYTES, source);
    Ok(RecordReader::new(header, source))
}

/// Returns the uncompressed data of a batch, for [`crate::records`], unless it exceeds `limit_bytes`, a power of two.
pub fn decompress_records(batch: &[u8], limit_bytes: usize) -> Result<Vec<u8>, RecordsError> {
    let header = BatchHeader::read(batch)?;
    let compressed = &batch[HEADER_LEN..header.len()];
    let mut records = Vec::new();
    decompress(header.compression()?, compressed, limit_bytes)?.read_to_end(&mut records)?;
    Ok(records)
}

/// Whether a batch is an LZ4 frame that declares blocks of more than 64 KiB. The decoder fills a whole block, of up to
/// 4 MiB, before any limit applies.
pub fn has_large_blocks(header: &BatchHeader, batch: &[u8]) -> bool {
    /// The block descriptor follows the magic number and the flags.
    const DESCRIPTOR_POSITION: usize = HEADER_LEN + 5;
    const BLOCKS_OF_64_KIB: u8 = 0x40;

    header.compression() == Ok(Compression::Lz4)
        && batch.get(DESCRIPTOR_POSITION) != Some(&BLOCKS_OF_64_KIB)
}

/// Compresses data in the framing that Kafka's Java client writes.
pub fn compress(compression: Compression, data: &[u8]) -> Vec<u8> {
    let infallible = "writing to a Vec cannot fail";
    match compression {
        Compression::None => data.to_vec(),
        Compression::Gzip => {
            let level = flate2::Compression::default();
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
            encoder.write_all(data).expect(infallible);
            encoder.finish().expect(infallible)
        }
        Compression::Snappy => compress_snappy(data),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(data).expect(infallible);
            encoder.finish().expect(infallible)
        }
        Compression::Zstd => compress_zstd(data),
    }
}

/// Returns one frame that declares its content size.
fn compress_zstd(data: &[u8]) -> Vec<u8> {
    /// The default of Kafka's `compression.zstd.level`.
    const LEVEL: i32 = 3;

    let mut frame = vec![0; zstd_safe::compress_bound(data.len())];
    let len = zstd_safe::compress(&mut frame[..], data, LEVEL)
        .expect("the buffer holds the largest possible frame");
    frame.truncate(len);
    frame
}

/// Blocks with their lengths in front, as the Java library writes them.
fn compress_snappy(records: &[u8]) -> Vec<u8> {
    const BLOCK_BYTES: usize = 32 << 10;

    let mut out = XERIAL_MAGIC.to_vec();
    out.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 1]);
    let mut encoder = snap::raw::Encoder::new();
    for block in records.chunks(BLOCK_BYTES) {
        let compressed = encoder.compress_vec(block).expect("a block is small");
        let len = u32::try_from(compressed.len()).expect("a block is small");
        out.extend_from_slice(&len.to_be_bytes());
        out.extend_from_slice(&compressed);
    }

    out
}

/// Returns the decompressed data as a stream that fails with [`RecordsError::TooLarge`] beyond `limit_bytes`, a power of
/// two.
pub fn decompress(
    compression: Compression,
    compressed: &[u8],
    limit_bytes: usize,
) -> Result<impl Read, RecordsError> {
    let buffer_bytes = limit_bytes.min(DECODER_BUFFER_BYTES);
    let decoder: Box<dyn Read> = match compression {
        Compression::None => Box::new(compressed),
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(compressed)),
        Compression::Snappy => Box::new(Snappy::new(compressed, buffer_bytes)),
        Compression::Lz4 => Box::new(Lz4::new(compressed)?),
        Compression::Zstd => Box::new(Zstd::new(compressed, buffer_bytes)?),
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
            return Err(io::Error::other(RecordsError::TooLarge(self.limit_bytes)));
        }
        Ok(len)
    }
}

/// Snappy blocks, either framed as the Java library does it or one alone.
struct Snappy<'a> {
    compressed: &'a [u8],
    framed: bool,
    max_block_bytes: usize,
    block: io::Cursor<Vec<u8>>,
}

impl<'a> Snappy<'a> {
    fn new(compressed: &'a [u8], max_block_bytes: usize) -> Self {
        let framed =
            compressed.len() >= XERIAL_HEADER_BYTES && compressed.starts_with(XERIAL_MAGIC);
        let compressed = if framed {
            &compressed[XERIAL_HEADER_BYTES..]
        } else {
            compressed
        };

        Snappy {
            compressed,
            framed,
            max_block_bytes,
            block: io::Cursor::default(),
        }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let end = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let compressed = if self.framed {
            let (len, rest) = self.compressed.split_first_chunk().ok_or_else(end)?;
            let (block, rest) = rest
                .split_at_checked(u32::from_be_bytes(*len) as usize)
                .ok_or_else(end)?;
            self.compressed = rest;
            block
        } else {
            std::mem::take(&mut self.compressed)
        };
        let len = snap::raw::decompress_len(compressed).map_err(io::Error::other)?;
        if len > self.max_block_bytes {
            return Err(io::Error::other(RecordsError::TooLarge(
                self.max_block_bytes,
            )));
        }

        let block = snap::raw::Decoder::new()
            .decompress_vec(compressed)
            .map_err(io::Error::other)?;
        self.block = io::Cursor::new(block);
        Ok(())
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.block.read(target)?;
            if read > 0 || target.is_empty() || self.compressed.is_empty() {
                return Ok(read);
            }
            self.next_block()?;
        }
    }
}
