//! Replaces a damaged segment header with what the index file or the frames say.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::files::SegmentFile;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::format::segment::SegmentHeader;
use crate::io::{AlignedBuffer, open_read, open_write, random_salt};
use crate::limits::BLOCK_BYTES;

/// Sets the salt and the first LSN of a segment that has neither a header nor an index file. Returns `false` if its frames
/// do not tell them.
///
/// A recycled file may hold frames of its earlier use, with another salt. Their LSNs are all below `min_lsn`, which the
/// last frame of the current use has reached. A segment without frames of its own begins at `first_lsn_if_empty`.
pub(super) fn derive_from_frames(
    segment: &mut SegmentFile,
    min_lsn: u64,
    first_lsn_if_empty: u64,
) -> bool {
    let Ok(file) = open_read(&segment.path, false) else {
        return false;
    };

    // The salt is taken only from the first frame. Any later block may be the inside of a record, whose bytes a client
    // has chosen and which can look like a frame header.
    let first_position = BLOCK_BYTES as u64;
    let Some(first_bytes) = read_frame_header(&file, first_position) else {
        return false;
    };
    let first_frame = FrameHeader::parse_with_any_salt(&first_bytes);

    let mut has_recent_frame = false;
    for position in (first_position..segment.header.segment_bytes).step_by(BLOCK_BYTES) {
        let Some(bytes) = read_frame_header(&file, position) else {
            continue;
        };
        let Some((salt, frame)) = FrameHeader::parse_with_any_salt(&bytes) else {
            continue;
        };
        if frame.lsn < min_lsn {
            continue;
        }

        // A recent frame with the same salt proves that the first frame belongs to the current use.
        if let Some((first_salt, first)) = first_frame
            && salt == first_salt
        {
            segment.header.salt = salt;
            segment.header.first_lsn = first.lsn;
            return true;
        }
        has_recent_frame = true;
    }

    // If there are recent frames, the first one is damaged too, and the segment must not be taken for empty.
    segment.header.first_lsn = first_lsn_if_empty;
    let Ok(salt) = random_salt() else {
        return false;
    };
    segment.header.salt = salt;
    !has_recent_frame
}

fn read_frame_header(file: &File, position: u64) -> Option<[u8; FRAME_HEADER_BYTES]> {
    let mut bytes = [0; FRAME_HEADER_BYTES];
    file.read_exact_at(&mut bytes, position).ok()?;
    Some(bytes)
}

/// Writes the header again. A failure is ignored: the next start then derives the header again.
pub(super) fn rewrite_header(path: &Path, header: &SegmentHeader) {
    let mut page = AlignedBuffer::new(BLOCK_BYTES);
    header.write(page.bytes_mut());
    let _ = open_write(path, false).and_then(|file| {
        file.write_all_at(page.bytes(), 0)?;
        file.sync_data()
    });
}
