//! Replaces a damaged segment header with what the index file or the frames say.

use std::os::unix::fs::FileExt;
use std::path::Path;

use super::files::SegmentFile;
use crate::format::frame::FrameHeader;
use crate::format::segment::SegmentHeader;
use crate::io::{AlignedBuffer, open_read, open_write, random_salt};
use crate::limits::BLOCK_BYTES;

/// Sets the salt and the first lsn of a segment that has neither a header nor an index file; `false` if its frames do
/// not tell them.
///
/// A recycled file may hold frames of its earlier use. They are all below `min_lsn`, which the last frame of this use
/// has reached. A segment without frames gets `next_lsn`.
pub(super) fn derive_from_frames(found: &mut SegmentFile, min_lsn: u64, next_lsn: u64) -> bool {
    let Ok(file) = open_read(&found.path, false) else {
        return false;
    };

    let frame_at = |position: u64| {
        let mut bytes = [0; 32];
        file.read_exact_at(&mut bytes, position).ok()?;
        Some(FrameHeader::parse_with_any_salt(&bytes))
    };
    let Some(first) = frame_at(BLOCK_BYTES as u64) else {
        return false;
    };

    let positions = (BLOCK_BYTES as u64..found.header.segment_bytes).step_by(BLOCK_BYTES);
    let mut has_new_frames = false;
    // Only the first block is sure not to be the inside of a record, so a later one never supplies the salt.
    for (salt, frame) in positions.filter_map(frame_at).flatten() {
        if let Some((first_salt, first)) = first
            && salt == first_salt
            && frame.lsn >= min_lsn
        {
            (found.header.salt, found.header.first_lsn) = (salt, first.lsn);
            return true;
        }
        has_new_frames |= frame.lsn >= min_lsn;
    }

    found.header.first_lsn = next_lsn;
    let salt = random_salt().map(|salt| found.header.salt = salt);
    salt.is_ok() && !has_new_frames
}

/// Writes the header again. If the sector cannot be written, the next start derives the header again.
pub(super) fn rewrite(path: &Path, header: &SegmentHeader) {
    let mut page = AlignedBuffer::new(BLOCK_BYTES);
    header.write(page.bytes_mut());
    let _ = open_write(path, false).and_then(|file| {
        file.write_all_at(page.bytes(), 0)?;
        file.sync_data()
    });
}
