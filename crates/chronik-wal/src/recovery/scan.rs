//! Reads the frames of one segment in order, and finds out where they end.
//!
//! A segment has no end mark, and a recycled file still holds the frames of its earlier use. A frame counts only if its
//! checksums match with the segment's *salt*, a random number that is new for each use of the file, and if it has the
//! next LSN. The scan stops at the first position without such a frame. The caller decides whether that is the end, a torn
//! write or damage, and may resume the scan after it.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Range, RangeInclusive};

use crate::format::frame::{
    FRAME_HEADER_BYTES, FrameHeader, RECORD_HEADER_BYTES, RecordHeader, RecordView, read_frame,
    read_record, record_bytes,
};
use crate::io::{AlignedBuffer, blocks_up, is_unreadable, usize_of};
use crate::limits::BLOCK_BYTES;

/// Bytes that are read at once.
const WINDOW_BYTES: usize = 1 << 20;

/// Reads whole blocks at a block's position.
pub(crate) type ReadBlocks<'a> = dyn FnMut(u64, &mut [u8]) -> io::Result<()> + 'a;

/// Takes a record and its position in the segment. An error ends the scan.
pub(crate) type OnRecord<'a> = dyn FnMut(u64, &RecordView<'_>) -> Result<(), String> + 'a;

/// Records start at multiples of this within a frame.
const RECORD_ALIGNMENT: u64 = 8;

/// Why a scan failed.
#[derive(Debug)]
pub(crate) enum ScanError {
    Io(io::Error),
    /// The caller has rejected a record that is intact.
    Corrupt {
        position: u64,
        reason: String,
    },
}

/// Where the frames of a segment end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScanEnd {
    /// Where the next frame would start.
    pub(crate) position: u64,
    /// The lsn the next frame would have.
    pub(crate) next_lsn: u64,
    /// The length of the frame at that position if its header is valid and its records are not; otherwise 0.
    pub(crate) torn_bytes: u64,
}

/// A segment that is being scanned.
pub(crate) struct Scan<'a> {
    read: &'a mut ReadBlocks<'a>,
    salt: u32,
    segment_bytes: u64,
    /// Buffers `window_filled` bytes of the file from `window_start` on.
    window: AlignedBuffer,
    window_start: u64,
    window_filled: usize,
    /// The blocks that could not be read; they are scanned as zeros.
    unreadable: BTreeSet<u64>,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(read: &'a mut ReadBlocks<'a>, salt: u32, segment_bytes: u64) -> Self {
        let window = AlignedBuffer::new(WINDOW_BYTES);
        Self {
            read,
            salt,
            segment_bytes,
            window,
            window_start: 0,
            window_filled: 0,
            unreadable: BTreeSet::new(),
        }
    }

    /// Passes the records of all valid frames from the start of the segment to `on_record`.
    pub(crate) fn read_frames(
        &mut self,
        first_lsn: u64,
        on_record: &mut OnRecord<'_>,
    ) -> Result<ScanEnd, ScanError> {
        // The first block is the segment's header.
        self.read_frames_from(BLOCK_BYTES as u64, first_lsn, on_record)
    }

    /// Continues with the next frame after the invalid one at `end`. Returns `None` if there is no such frame.
    pub(crate) fn resume_after_damage(
        &mut self,
        end: &ScanEnd,
        on_record: &mut OnRecord<'_>,
    ) -> Result<Option<ScanEnd>, ScanError> {
        let Some(position) = self.find_frame_after(end.position, end.next_lsn)? else {
            return Ok(None);
        };
        let Some(header) = self.header_at(position)? else {
            return Ok(None);
        };
        self.read_frames_from(position, header.lsn, on_record)
            .map(Some)
    }

    /// Continues after the invalid frame at `end`, but only if no frame after `covered_lsn` would be skipped. The records
    /// of the skipped frames that are still intact are passed to `on_record` too.
    pub(crate) fn resume_after_covered_damage(
        &mut self,
        end: &ScanEnd,
        covered_lsn: u64,
        on_record: &mut OnRecord<'_>,
    ) -> Result<Option<ScanEnd>, ScanError> {
        // A frame whose header is damaged has an unknown length of at least one block.
        let block_bytes = BLOCK_BYTES as u64;
        let invalid_lsn = end.next_lsn;
        let invalid_end = end.position + end.torn_bytes.max(block_bytes);
        if invalid_lsn > covered_lsn || invalid_end > self.segment_bytes {
            return Ok(None);
        }

        let next_frame = self.find_frame_after(invalid_end - block_bytes, invalid_lsn + 1)?;
        let resume_lsn = match next_frame {
            Some(position) => match self.header_at(position)? {
                Some(header) => header.lsn,
                None => return Ok(None),
            },
            // Nothing follows, so the file does not tell how many frames are lost. The number is known only if the
            // invalid frame is the last covered one.
            None if invalid_lsn == covered_lsn => invalid_lsn + 1,
            None => return Ok(None),
        };
        if resume_lsn > covered_lsn + 1 {
            return Ok(None);
        }

        let damaged_bytes = end.position..next_frame.unwrap_or(self.segment_bytes);
        let lost_lsns = invalid_lsn..=resume_lsn - 1;
        let records_end = self.salvage_records(damaged_bytes, lost_lsns, on_record)?;

        // At the end of the log, new frames must not overwrite the records that were just found.
        let resume_position = match next_frame {
            Some(position) => position,
            None => invalid_end.max(records_end.next_multiple_of(block_bytes)),
        };
        self.read_frames_from(resume_position, resume_lsn, on_record)
            .map(Some)
    }

    /// Searches damaged frames for intact records, and returns where the last one ends.
    ///
    /// Every aligned position is tried. A client cannot make its payload pass for a record, because a record's checksum
    /// includes the salt.
    fn salvage_records(
        &mut self,
        bytes: Range<u64>,
        lsns: RangeInclusive<u64>,
        on_record: &mut OnRecord<'_>,
    ) -> Result<u64, ScanError> {
        let salt = self.salt;
        let mut position = bytes.start;
        let mut records_end = bytes.start;
        while position + RECORD_HEADER_BYTES as u64 <= bytes.end {
            if let Some(len) = self.claimed_record_len(position, &lsns)?
                && position + len as u64 <= bytes.end
                && let Ok((header, stored)) = read_record(self.read_bytes(position, len)?, salt)
            {
                let view = RecordView {
                    header,
                    position: 0,
                    stored,
                };
                on_record(position, &view)
                    .map_err(|reason| ScanError::Corrupt { position, reason })?;
                position += len as u64;
                records_end = position;
            } else {
                position += RECORD_ALIGNMENT;
            }
        }

        Ok(records_end)
    }

    /// If the bytes at `position` look like the header of a record with one of these LSNs, returns its unverified length.
    fn claimed_record_len(
        &mut self,
        position: u64,
        lsns: &RangeInclusive<u64>,
    ) -> Result<Option<usize>, ScanError> {
        let raw = self
            .read_bytes(position, RECORD_HEADER_BYTES)?
            .first_chunk();
        match raw.and_then(RecordHeader::parse) {
            Some(header) if lsns.contains(&header.lsn) => {
                Ok(Some(record_bytes(header.len as usize)))
            }
            _ => Ok(None),
        }
    }

    /// Whether the invalid frame at `end` has a block that cannot be read, so that it may have been complete.
    pub(crate) fn has_unreadable_block(&self, end: &ScanEnd) -> bool {
        let frame = end.position..end.position + end.torn_bytes.max(1);
        self.unreadable.range(frame).next().is_some()
    }

    fn read_frames_from(
        &mut self,
        mut position: u64,
        mut next_lsn: u64,
        on_record: &mut OnRecord<'_>,
    ) -> Result<ScanEnd, ScanError> {
        loop {
            let end_here = ScanEnd {
                position,
                next_lsn,
                torn_bytes: 0,
            };
            let Some(header) = self.header_at(position)? else {
                return Ok(end_here);
            };
            let frame_bytes = header.frame_bytes() as u64;
            if header.lsn != next_lsn || position + frame_bytes > self.segment_bytes {
                return Ok(end_here);
            }

            // A frame counts as a whole or not at all. A record with another LSN is left over from a torn write that
            // this frame was to overwrite.
            let salt = self.salt;
            let frame = self.read_blocks(position, header.frame_bytes())?;
            let records = match read_frame(frame, &header, salt) {
                Ok(records) if records.iter().all(|record| record.header.lsn == header.lsn) => {
                    records
                }
                _ => {
                    return Ok(ScanEnd {
                        torn_bytes: frame_bytes,
                        ..end_here
                    });
                }
            };

            for record in &records {
                let record_position = position + u64::from(record.position);
                on_record(record_position, record).map_err(|reason| ScanError::Corrupt {
                    position: record_position,
                    reason,
                })?;
            }

            position += frame_bytes;
            next_lsn += 1;
        }
    }

    /// Returns the first block after the one at `position` that has a valid frame header with at least this LSN.
    pub(crate) fn find_frame_after(
        &mut self,
        position: u64,
        lsn: u64,
    ) -> Result<Option<u64>, ScanError> {
        let mut candidate = position + BLOCK_BYTES as u64;
        while candidate + BLOCK_BYTES as u64 <= self.segment_bytes {
            if self
                .header_at(candidate)?
                .is_some_and(|header| header.lsn >= lsn)
            {
                return Ok(Some(candidate));
            }
            candidate += BLOCK_BYTES as u64;
        }

        Ok(None)
    }

    fn header_at(&mut self, position: u64) -> Result<Option<FrameHeader>, ScanError> {
        if position + BLOCK_BYTES as u64 > self.segment_bytes {
            return Ok(None);
        }
        let salt = self.salt;
        let block = self.read_blocks(position, BLOCK_BYTES)?;
        let header = FrameHeader::parse(&block[..FRAME_HEADER_BYTES], salt);
        Ok(header.filter(|header| header.records > 0))
    }

    fn read_bytes(&mut self, position: u64, len: usize) -> Result<&[u8], ScanError> {
        let skipped = usize_of(position % BLOCK_BYTES as u64);
        let blocks = self.read_blocks(position - skipped as u64, blocks_up(skipped + len))?;
        Ok(&blocks[skipped..][..len])
    }

    /// Reads into the window. After a bad sector it tries again block by block, so that only the bad blocks are lost.
    fn fill_window(&mut self, position: u64, bytes: usize) -> io::Result<()> {
        let window = &mut self.window.bytes_mut()[..bytes];
        match (self.read)(position, window) {
            Err(error) if is_unreadable(&error) => {}
            read => return read,
        }

        let positions = (position..).step_by(BLOCK_BYTES);
        for (position, block) in positions.zip(window.chunks_mut(BLOCK_BYTES)) {
            match (self.read)(position, block) {
                Err(error) if is_unreadable(&error) => {
                    block.fill(0);
                    self.unreadable.insert(position);
                }
                read => read?,
            }
        }

        Ok(())
    }

    /// Returns whole blocks of the file. The caller checks that they lie within the file.
    fn read_blocks(&mut self, position: u64, bytes: usize) -> Result<&[u8], ScanError> {
        debug_assert!(
            position.is_multiple_of(BLOCK_BYTES as u64) && bytes.is_multiple_of(BLOCK_BYTES),
            "direct I/O reads whole blocks"
        );

        let is_buffered = position >= self.window_start
            && position + bytes as u64 <= self.window_start + self.window_filled as u64;
        if !is_buffered {
            let left =
                usize::try_from(self.segment_bytes - position).expect("a segment is below 2 GiB");
            let wanted = bytes.max(WINDOW_BYTES).min(left);
            self.window.grow(wanted);
            self.window_filled = 0;
            self.fill_window(position, wanted).map_err(ScanError::Io)?;
            self.window_start = position;
            self.window_filled = wanted;
        }

        let start = usize::try_from(position - self.window_start).expect("the window is in memory");
        Ok(&self.window.bytes()[start..start + bytes])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Kind, Record};
    use crate::recovery::fuzz::segment_of;

    #[test]
    fn an_unreadable_block_costs_its_frame_and_is_no_torn_write() {
        let frame = vec![Record::new(Kind::HardState, 1, "vote".into())];
        let bytes = segment_of(1, &vec![frame; 3]);
        let mut read = |position: u64, out: &mut [u8]| {
            let range = usize_of(position)..usize_of(position) + out.len();
            if range.contains(&(2 * BLOCK_BYTES)) {
                return Err(rustix::io::Errno::IO.into());
            }
            out.copy_from_slice(&bytes[range]);
            Ok(())
        };
        let mut scan = Scan::new(&mut read, 7, bytes.len() as u64);
        let end = scan.read_frames(1, &mut |_, _| Ok(())).unwrap();
        assert!(end.next_lsn == 2 && scan.has_unreadable_block(&end));

        for (covered_lsn, next_lsn) in [(1, None), (2, Some(4))] {
            let resumed = scan.resume_after_covered_damage(&end, covered_lsn, &mut |_, _| Ok(()));
            assert_eq!(resumed.unwrap().map(|end| end.next_lsn), next_lsn);
        }
    }
}
