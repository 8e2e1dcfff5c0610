//! Reads and verifies live entries of one sealed segment in the order of the file, for the mover and the scrubber.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::error::{Damage, ReadError};
use crate::format::frame::RECORD_HEADER_BYTES;
use crate::format::segment::Segment;
use crate::io::{AlignedBuffer, blocks_up, usize_of};
use crate::limits::{
    BLOCK_BYTES, LIVE_CHUNK_ROWS, LIVE_READ_BYTES, LIVE_RUN_BYTES, LIVE_SPARSE_RATIO,
    READ_GAP_BYTES,
};
use crate::record::{GroupUid, Row};
use crate::write::manifest::Span;

/// How many rows are merged before their entries are read, so that a read knows where the live bytes end.
const LOOKAHEAD_ROWS: usize = 4096;

/// Spans of one sealed segment.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file_bytes: u64,
    pub(crate) spans: Vec<(GroupUid, Span)>,
}

/// Merges the spans of a [`Source`] by position. A span ends at its first run of damaged entries.
#[derive(Debug)]
pub(crate) struct LiveEntries {
    cursors: Vec<SpanCursor>,
    /// The position of each unfinished cursor's next record, and the cursor's number.
    next: BinaryHeap<Reverse<(u32, usize)>>,
    /// The next rows in the order of the file.
    merged: VecDeque<MergedRow>,
    records: Records,
}

#[derive(Debug)]
struct MergedRow {
    cursor: usize,
    row: Result<Row, Box<Damage>>,
}

impl LiveEntries {
    pub(crate) fn new(source: Source, direct: bool) -> Self {
        let bytes: u64 = source.spans.iter().map(|(_, span)| span.bytes).sum();
        let is_sparse = bytes * LIVE_SPARSE_RATIO < source.file_bytes;
        let cursors = source.spans.into_iter().map(|(group, span)| SpanCursor {
            group,
            span,
            unread_index: span.first_index,
            rows: VecDeque::new(),
            next_offset: 0,
            damage: None,
            has_ended: false,
        });
        let cursors = Vec::from_iter(cursors);

        Self {
            next: (0..cursors.len()).map(|nth| Reverse((0, nth))).collect(),
            cursors,
            merged: VecDeque::new(),
            records: Records {
                segment: source.segment,
                direct,
                is_sparse,
                // A round may take a few bytes from each of thousands of segments.
                buffer: AlignedBuffer::new(blocks_up(usize_of(bytes).min(LIVE_READ_BYTES) + 1)),
                start: 0,
                filled: 0,
                read_bytes: 0,
            },
        }
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.records.read_bytes
    }

    /// Passes at most one intact entry to `visit_entry`. Returns `false` at the end, and an error only if the process
    /// lacks resources.
    pub(crate) fn step(
        &mut self,
        visit_entry: impl FnOnce(GroupUid, &Row, &[u8]),
    ) -> Result<bool, ReadError> {
        self.merge_rows()?;
        let Some(merged) = self.merged.pop_front() else {
            return Ok(false);
        };

        let cursor = &mut self.cursors[merged.cursor];
        if cursor.has_ended {
            return Ok(true);
        }
        let row = match merged.row {
            Ok(row) => row,
            Err(damage) => {
                cursor.add_damage(*damage);
                return Ok(true);
            }
        };

        let later = self
            .merged
            .iter()
            .filter_map(|later| later.row.as_ref().ok());
        match self.records.read(cursor.group, &row, later) {
            Err(ReadError::Damaged(damage)) => cursor.add_damage(damage.of_row(&row)),
            Err(error) => return Err(error),
            Ok(stored) => {
                if let Some(damage) = &mut cursor.damage {
                    damage.next_offset = damage.next_offset.min(row.base_offset);
                    cursor.has_ended = true;
                } else {
                    cursor.next_offset = row.next_offset();
                    visit_entry(cursor.group, &row, stored);
                }
            }
        }
        Ok(true)
    }

    fn merge_rows(&mut self) -> Result<(), ReadError> {
        while self.merged.len() < LOOKAHEAD_ROWS
            && let Some(Reverse((_, nth))) = self.next.pop()
        {
            let cursor = &mut self.cursors[nth];
            if cursor.has_ended {
                continue;
            }

            match cursor.rows.pop_front() {
                None => cursor.read_rows(&self.records.segment)?,
                Some(row) => self.merged.push_back(MergedRow { cursor: nth, row }),
            }

            // A cursor that does not know its next position goes first.
            match cursor.rows.front() {
                Some(Ok(row)) => self.next.push(Reverse((row.position, nth))),
                None if cursor.unread_index > cursor.span.last_index => {}
                _ => self.next.push(Reverse((0, nth))),
            }
        }
        Ok(())
    }

    /// Takes the damage that was found; call it at the end.
    pub(crate) fn take_damage(&mut self) -> Vec<(GroupUid, Damage)> {
        let cursors = self.cursors.iter_mut();
        let found = cursors.filter_map(|cursor| Some((cursor.group, *cursor.damage.take()?)));
        found.collect()
    }
}

#[derive(Debug)]
struct SpanCursor {
    group: GroupUid,
    span: Span,
    /// The first entry whose row has not been read.
    unread_index: u64,
    rows: VecDeque<Result<Row, Box<Damage>>>,
    /// Where the last intact entry ended.
    next_offset: u64,
    damage: Option<Box<Damage>>,
    /// An intact entry has followed the damage, so the rest of the span is skipped.
    has_ended: bool,
}

impl SpanCursor {
    fn read_rows(&mut self, segment: &Segment) -> Result<(), ReadError> {
        let first_index = self.unread_index;
        let count = LIVE_CHUNK_ROWS.min(self.span.last_index + 1 - first_index);
        self.unread_index += count;
        let first_row = u64::from(self.span.first_row) + (first_index - self.span.first_index);
        match segment.read_rows(first_row, first_index, usize_of(count)) {
            Ok(rows) => {
                for row in rows {
                    self.rows.push_back(match row {
                        Ok(row) => Ok(row),
                        Err(error) => Err(Box::new(error.into_damage()?)),
                    });
                }
            }
            Err(error) => self.rows.push_back(Err(Box::new(Damage {
                last_index: self.unread_index - 1,
                ..error.into_damage()?
            }))),
        }

        Ok(())
    }

    fn add_damage(&mut self, mut damage: Damage) {
        damage.first_offset = damage.first_offset.max(self.next_offset);
        damage.next_offset = damage.next_offset.min(self.span.next_offset);
        match &mut self.damage {
            Some(run) => {
                run.last_index = damage.last_index;
                run.next_offset = damage.next_offset;
            }
            None => self.damage = Some(Box::new(damage)),
        }
    }
}

/// The part of the segment file that was read last.
#[derive(Debug)]
struct Records {
    segment: Arc<Segment>,
    direct: bool,
    is_sparse: bool,
    buffer: AlignedBuffer,
    start: u64,
    filled: usize,
    read_bytes: u64,
}

impl Records {
    /// Returns the stored bytes of a verified entry, so that damage never gets a new checksum. The `later` rows
    /// will be asked for next.
    fn read<'a>(
        &mut self,
        group: GroupUid,
        row: &Row,
        later: impl Iterator<Item = &'a Row>,
    ) -> Result<&[u8], ReadError> {
        if row.is_erased() {
            return Ok(&[]);
        }

        let start = u64::from(row.position);
        let len = RECORD_HEADER_BYTES + row.len as usize;
        if start < self.start || usize_of(start - self.start) + len > self.filled {
            let later = later.filter(|row| !row.is_erased()).map(record_range);
            let end = read_end(record_range(row), later, self.is_sparse);

            // A bad sector may belong to a later entry.
            let read = self.fill(start, len, usize_of(end - start) - len);
            read.or_else(|_| self.fill(start, len, 0))
                .map_err(|error| {
                    let path = self.segment.path().to_owned();
                    self.segment.read_error(path, row.index, start, error)
                })?;
        }

        let record = &self.buffer.bytes()[usize_of(start - self.start)..][..len];
        self.segment.verify_entry(group, row, record)?;
        Ok(&record[RECORD_HEADER_BYTES..])
    }

    fn fill(&mut self, start: u64, len: usize, read_ahead: usize) -> io::Result<()> {
        self.start = start - start % BLOCK_BYTES as u64;
        self.filled = 0;
        let needed = usize_of(start - self.start) + len;
        let wanted = blocks_up(needed + read_ahead);
        self.buffer.grow(wanted.next_power_of_two());

        let file = self.segment.window_file(self.direct)?;
        while self.filled < needed {
            let out = &mut self.buffer.bytes_mut()[self.filled..wanted];
            match file.read_at(out, self.start + self.filled as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => self.filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        self.read_bytes += self.filled as u64;
        Ok(())
    }
}

fn record_range(row: &Row) -> Range<u64> {
    let start = u64::from(row.position);
    start..start + RECORD_HEADER_BYTES as u64 + u64::from(row.len)
}

/// Returns where a read of the record `first` ends. It includes later records, and the dead bytes between them only
/// where skipping those would take many small reads.
fn read_end(first: Range<u64>, later: impl Iterator<Item = Range<u64>>, is_sparse: bool) -> u64 {
    let limit = first.end + LIVE_READ_BYTES as u64;
    let mut run = first;

    for record in later {
        if record.end > limit {
            break;
        }

        let dead_bytes = record.start.saturating_sub(run.end);
        if dead_bytes > 2 * READ_GAP_BYTES {
            let live_bytes = run.end - run.start;
            if is_sparse || dead_bytes.max(live_bytes) >= LIVE_RUN_BYTES {
                break;
            }
            run.start = record.start;
        }
        run.end = run.end.max(record.end);
    }
    run.end
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the KiB of the first read of a segment in which live and dead runs of these KiB alternate.
    fn first_read(live: u64, dead: u64, is_sparse: bool) -> u64 {
        let starts = (1..).map(|nth| (nth * (live + dead)) << 10);
        let later = starts.map(|start| start..start + (live << 10));
        read_end(0..live << 10, later, is_sparse) >> 10
    }

    #[test]
    fn dead_bytes_are_read_only_between_short_runs() {
        assert_eq!(first_read(64, 0, false), 1088);
        assert_eq!(first_read(64, 16, false), 64);
        assert_eq!(first_read(16, 64, false), 16);
        assert_eq!(first_read(16, 16, false), 1040);
        assert_eq!(first_read(1, 16, true), 1);
    }
}
