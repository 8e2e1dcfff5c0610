//! The compressed body of a block: its original length (u32), then one zstd frame.

use crate::limits::ZSTD_BODY_MAX_BYTES;

const LEVEL: i32 = 1;

/// Returns `None` unless compression saves an eighth.
///
/// An object may become the only copy of its records, so the result is decompressed once.
pub(super) fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() > ZSTD_BODY_MAX_BYTES {
        return None;
    }
    let mut stored = vec![0; body.len() - body.len() / 8];
    let (len, frame) = stored.split_first_chunk_mut()?;
    *len = u32::try_from(body.len()).ok()?.to_le_bytes();
    let stored_len = len.len() + zstd_safe::compress(frame, body, LEVEL).ok()?;
    stored.truncate(stored_len);
    if decompress(&stored)? != body {
        return None;
    }

    Some(stored)
}

/// Returns `None` unless the frame has exactly the stated length. Memory is bounded whatever the bytes are.
pub(super) fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    let (len, frame) = stored.split_first_chunk()?;
    let len = u32::from_le_bytes(*len) as usize;
    if len > ZSTD_BODY_MAX_BYTES {
        return None;
    }
    let mut body = vec![0; len];
    let written = zstd_safe::decompress(&mut body[..], frame).ok()?;
    if written == len { Some(body) } else { None }
}
