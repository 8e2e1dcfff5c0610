//! Scans the frames of one segment and determines where they end.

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

/// Why a scan stopped.
#[derive(Debug)]
pub(crate) enum ScanError {
    Io(io::Error),
    /// Something valid follows an invalid frame, or the owner rejected an entry.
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
    /// Length of an invalid frame at that position, according to its header.
    pub(crate) torn_bytes: u64,
}

/// A segment that is being scanned.
pub(crate) struct Scan<'a> {
    read: &'a mut ReadBlocks<'a>,
    salt: u32,
    segment_bytes: u64,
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

    /// Passes every valid frame, from the first on, to `each`, with its position.
    pub(crate) fn frames(
        &mut self,
        first_lsn: u64,
        each: &mut dyn FnMut(u64, &RecordView<'_>) -> Result<(), String>,
    ) -> Result<ScanEnd, ScanError> {
        self.frames_from(BLOCK_BYTES as u64, first_lsn, each)
    }

    /// Continues with the next frame after the invalid one at `end`, if there is any.
    pub(crate) fn frames_after(
        &mut self,
        end: &ScanEnd,
        each: &mut dyn FnMut(u64, &RecordView<'_>) -> Result<(), String>,
    ) -> Result<Option<ScanEnd>, ScanError> {
        let Some(position) = self.valid_header_after(end.position, end.next_lsn)? else {
            return Ok(None);
        };
        let header = self.header_at(position)?;
        let resumed = header.map(|header| self.frames_from(position, header.lsn, each));
        resumed.transpose()
    }

    /// Continues after the invalid frame at `end` if the frames that are lost with it are at most `covered_lsn`. Their
    /// intact records are passed to `each` too.
    pub(crate) fn frames_after_covered(
        &mut self,
        end: &ScanEnd,
        covered_lsn: u64,
        each: &mut dyn FnMut(u64, &RecordView<'_>) -> Result<(), String>,
    ) -> Result<Option<ScanEnd>, ScanError> {
        let after = end.position + end.torn_bytes.max(BLOCK_BYTES as u64);
        if end.next_lsn > covered_lsn || after > self.segment_bytes {
            return Ok(None);
        }

        let found = self.valid_header_after(after - BLOCK_BYTES as u64, end.next_lsn + 1)?;
        let next_lsn = match found {
            Some(position) => self
                .header_at(position)?
                .map_or(u64::MAX, |header| header.lsn),
            None => end.next_lsn + 1,
        };

        // More than one frame lost at the end of a file says nothing about how many followed.
        if next_lsn > covered_lsn + 1 || (found.is_none() && end.next_lsn < covered_lsn) {
            return Ok(None);
        }

        let bytes = end.position..found.unwrap_or(self.segment_bytes);
        let records_end = self.intact_records(bytes, end.next_lsn..=next_lsn - 1, each)?;
        let position = found.unwrap_or(after.max(records_end.next_multiple_of(BLOCK_BYTES as u64)));
        self.frames_from(position, next_lsn, each).map(Some)
    }

    /// Finds records without the help of their frame, and returns where the last one ends. The salt in the checksum
    /// keeps a payload from passing for one.
    fn intact_records(
        &mut self,
        Range {
            start: mut position,
            end,
        }: Range<u64>,
        lsns: RangeInclusive<u64>,
        each: &mut dyn FnMut(u64, &RecordView<'_>) -> Result<(), String>,
    ) -> Result<u64, ScanError> {
        let salt = self.salt;
        let mut records_end = position;
        while position + RECORD_HEADER_BYTES as u64 <= end {
            let raw = self.bytes(position, RECORD_HEADER_BYTES)?.first_chunk();
            let header = raw.and_then(RecordHeader::parse);
            let len = header
                .filter(|header| lsns.contains(&header.lsn))
                .map(|header| record_bytes(header.len as usize));
            if let Some(len) = len.filter(|len| position + *len as u64 <= end)
                && let Ok((header, stored)) = read_record(self.bytes(position, len)?, salt)
            {
                let view = RecordView {
                    header,
                    position: 0,
                    stored,
                };
                each(position, &view).map_err(|reason| ScanError::Corrupt { position, reason })?;
                position += len as u64;
                records_end = position;
            } else {
                position += 8;
            }
        }

        Ok(records_end)
    }

    /// Whether the invalid frame at `end` has a block that cannot be read, so that it may have been complete.
    pub(crate) fn is_unreadable(&self, end: &ScanEnd) -> bool {
        let frame = end.position..end.position + end.torn_bytes.max(1);
        self.unreadable.range(frame).next().is_some()
    }

    fn frames_from(
        &mut self,
        mut position: u64,
        mut next_lsn: u64,
        each: &mut dyn FnMut(u64, &RecordView<'_>) -> Result<(), String>,
    ) -> Result<ScanEnd, ScanError> {
        loop {
            let end = |torn_bytes| ScanEnd {
                position,
                next_lsn,
                torn_bytes,
            };
            let Some(header) = self.header_at(position)? else {
                return Ok(end(0));
            };
            let frame_bytes = header.frame_bytes() as u64;
            if header.lsn != next_lsn || position + frame_bytes > self.segment_bytes {
                return Ok(end(0));
            }

            let salt = self.salt;
            let frame = self.blocks(position, header.frame_bytes())?;
            let Ok(records) = read_frame(frame, &header, salt) else {
                return Ok(end(frame_bytes));
            };
            if records.iter().any(|record| record.header.lsn != header.lsn) {
                return Ok(end(frame_bytes));
            }

            for record in &records {
                let at = position + u64::from(record.position);
                each(at, record).map_err(|reason| ScanError::Corrupt {
                    position: at,
                    reason,
                })?;
            }

            position += frame_bytes;
            next_lsn += 1;
        }
    }

    /// Whether a frame of this use of the segment, not older than `lsn`, starts after `position`; if so, the invalid
    /// data there is not a torn tail.
    pub(crate) fn valid_header_after(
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
        let block = self.blocks(position, BLOCK_BYTES)?;
        let header = FrameHeader::parse(&block[..FRAME_HEADER_BYTES], salt);
        Ok(header.filter(|header| header.records > 0))
    }

    fn bytes(&mut self, position: u64, len: usize) -> Result<&[u8], ScanError> {
        let skipped = usize_of(position % BLOCK_BYTES as u64);
        let blocks = self.blocks(position - skipped as u64, blocks_up(skipped + len))?;
        Ok(&blocks[skipped..][..len])
    }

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

    /// Returns a range of the file; the caller checks that it lies within the file.
    fn blocks(&mut self, position: u64, bytes: usize) -> Result<&[u8], ScanError> {
        let inside = position >= self.window_start
            && position + bytes as u64 <= self.window_start + self.window_filled as u64;
        if !inside {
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
        let end = scan.frames(1, &mut |_, _| Ok(())).unwrap();
        assert!(end.next_lsn == 2 && scan.is_unreadable(&end));

        for (covered_lsn, next_lsn) in [(1, None), (2, Some(4))] {
            let resumed = scan.frames_after_covered(&end, covered_lsn, &mut |_, _| Ok(()));
            assert_eq!(resumed.unwrap().map(|end| end.next_lsn), next_lsn);
        }
    }
}
