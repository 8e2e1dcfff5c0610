//! Rebuilds the damaged index file of a sealed segment while the log runs.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::replay::{row_at, seal_event};
use super::scan::Scan;
use crate::format::index_file::SealedRows;
use crate::format::segment::Segment;
use crate::limits::BLOCK_BYTES;

/// Returns the bytes that the index file had when the segment was sealed, if all of its frames are intact.
pub(crate) fn rebuild_index_file(
    segment: &Segment,
    file: &File,
    first_lsn: u64,
    last_lsn: u64,
) -> Option<Vec<u8>> {
    let number = segment.short_number();
    let salt = segment.salt();
    let file_bytes = file.metadata().ok()?.len();
    let mut read = |position: u64, out: &mut [u8]| file.read_exact_at(out, position);
    let mut scan = Scan::new(
        &mut read,
        salt,
        file_bytes - file_bytes % BLOCK_BYTES as u64,
    );

    let mut events = Vec::new();
    let end = scan.read_frames(first_lsn, &mut |position, view| {
        events.extend(seal_event(&row_at(&view.header, number, position), view));
        Ok(())
    });
    if end.ok()?.next_lsn != last_lsn + 1 {
        return None;
    }

    let rows = SealedRows::from_events(last_lsn, &mut events);
    Some(rows.encode(number, salt, first_lsn, last_lsn))
}
