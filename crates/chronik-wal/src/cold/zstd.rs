//! The compressed body of a block: its original length (u32), then one zstd frame.

use std::panic::catch_unwind;

use ruzstd::decoding::FrameDecoder;
use ruzstd::encoding::{self, CompressionLevel};

use crate::limits::ZSTD_BODY_MAX_BYTES;

/// Returns `None` unless compression saves an eighth.
///
/// An object may become the only copy of its records, so the result is decompressed once. The encoder also panics on some
/// unusual inputs, which producers can choose; such a body is stored as it is.
pub(super) fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() > ZSTD_BODY_MAX_BYTES {
        return None;
    }
    let len = u32::try_from(body.len()).ok()?;
    let compressed = catch_unwind(|| {
        let mut stored = len.to_le_bytes().to_vec();
        encoding::compress(body, &mut stored, CompressionLevel::Fastest);
        stored
    });
    let is_smaller = |stored: &Vec<u8>| stored.len() <= body.len() - body.len() / 8;
    let stored = compressed.ok().filter(is_smaller)?;
    (decompress(&stored)? == body).then_some(stored)
}

/// Returns `None` unless the frame has exactly the stated length. Memory is bounded whatever the bytes are.
pub(super) fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    let (len, frame) = stored.split_first_chunk()?;
    let len = u32::from_le_bytes(*len) as usize;
    if len > ZSTD_BODY_MAX_BYTES {
        return None;
    }
    let mut decoder = FrameDecoder::new();
    decoder.set_max_window_size(ZSTD_BODY_MAX_BYTES as u64);
    let mut body = vec![0; len];
    (decoder.decode_all(frame, &mut body).ok()? == len).then_some(body)
}
