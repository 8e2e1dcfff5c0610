//! Strict LZ4 and zstd frame decoders. The libraries tolerate frames that Kafka's consumers cannot read.

use std::io::{self, Read};

use ruzstd::decoding::errors::FrameDecoderError;
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::record::RecordsError;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const LZ4_INDEPENDENT_BLOCKS: u8 = 0x20;
const ZSTD_SINGLE_SEGMENT: u8 = 0x20;
/// The largest window that libzstd, and hence a consumer, accepts.
const ZSTD_MAX_WINDOW_BYTES: usize = 128 << 20;

/// Exactly one complete LZ4 frame of independent blocks, as the Java client requires.
pub(super) struct Lz4<'a> {
    decoder: lz4_flex::frame::FrameDecoder<NoEof<'a>>,
    is_finished: bool,
}

/// Fails at the end of its bytes: `lz4_flex` would take that for the frame's end mark.
struct NoEof<'a>(&'a [u8]);

impl<'a> Lz4<'a> {
    pub(super) fn new(compressed: &'a [u8]) -> io::Result<Self> {
        match compressed.strip_prefix(&LZ4_MAGIC) {
            Some([flags, ..]) if flags & LZ4_INDEPENDENT_BLOCKS != 0 => Ok(Lz4 {
                decoder: lz4_flex::frame::FrameDecoder::new(NoEof(compressed)),
                is_finished: false,
            }),
            _ => Err(io::Error::other("not an LZ4 frame of independent blocks")),
        }
    }
}

impl Read for Lz4<'_> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        if self.is_finished || target.is_empty() {
            return Ok(0);
        }
        let len = self.decoder.read(target)?;
        self.is_finished = len == 0;
        if self.is_finished && !self.decoder.get_ref().0.is_empty() {
            return Err(io::Error::other("bytes follow the LZ4 frame"));
        }
        Ok(len)
    }
}

impl Read for NoEof<'_> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() && !target.is_empty() {
            return Err(io::Error::other("the LZ4 frame is truncated"));
        }
        self.0.read(target)
    }
}

/// One or more zstd frames, with their content sizes and checksums verified.
pub(super) struct Zstd<'a> {
    compressed: &'a [u8],
    decoder: FrameDecoder,
    max_window_bytes: usize,
    /// Decompressed so far from the current frame.
    frame_bytes: u64,
}

impl<'a> Zstd<'a> {
    /// `max_window_bytes` is a power of two.
    pub(super) fn new(compressed: &'a [u8], max_window_bytes: usize) -> io::Result<Self> {
        let mut zstd = Zstd {
            compressed,
            decoder: FrameDecoder::new(),
            max_window_bytes,
            frame_bytes: 0,
        };
        zstd.decoder.set_max_window_size(max_window_bytes as u64);
        zstd.start_frame()?;
        Ok(zstd)
    }

    /// The decoder fills its window before it returns a byte, and streaming encoders declare windows far larger than
    /// their data. So the declared window (RFC 8878, section 3.1.1.1.2) is lowered to the limit, which changes nothing
    /// for data that fits into it.
    fn start_frame(&mut self) -> io::Result<()> {
        let header = self.compressed.split_first_chunk::<6>();
        let (&(mut header), rest) = header.ok_or(io::ErrorKind::UnexpectedEof)?;
        let [.., descriptor, window] = &mut header;
        if *descriptor & ZSTD_SINGLE_SEGMENT == 0
            && *window <= window_descriptor(ZSTD_MAX_WINDOW_BYTES)
        {
            *window = window_descriptor(self.max_window_bytes).min(*window);
        }

        let mut source = header.chain(rest);
        self.decoder
            .reset(&mut source)
            .map_err(|error| match error {
                FrameDecoderError::WindowSizeTooBig { .. } => {
                    io::Error::other(RecordsError::TooLarge(self.max_window_bytes))
                }
                other => io::Error::other(other),
            })?;
        self.compressed = source.into_inner().1;
        self.frame_bytes = 0;
        Ok(())
    }

    fn verify_frame(&self) -> io::Result<()> {
        // Zero stands for an undeclared size.
        if ![0, self.frame_bytes].contains(&self.decoder.content_size()) {
            return Err(io::Error::other("the zstd content size is wrong"));
        }
        let checksum = self.decoder.get_checksum_from_data();
        if checksum.is_some() && checksum != self.decoder.get_calculated_checksum() {
            return Err(io::Error::other("the zstd checksum is wrong"));
        }
        Ok(())
    }
}

impl Read for Zstd<'_> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        loop {
            while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
                self.decoder
                    .decode_blocks(&mut self.compressed, BlockDecodingStrategy::UptoBlocks(1))
                    .map_err(io::Error::other)?;
            }
            let len = self.decoder.read(target)?;
            self.frame_bytes += len as u64;
            if len > 0 || target.is_empty() {
                return Ok(len);
            }
            self.verify_frame()?;
            if self.compressed.is_empty() {
                return Ok(0);
            }
            self.start_frame()?;
        }
    }
}

fn window_descriptor(window_bytes: usize) -> u8 {
    (window_bytes.ilog2() as u8 - 10) << 3
}
