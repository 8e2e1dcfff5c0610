//! The index file of a sealed segment: a directory with one row range per group, then all rows
//! of a group next to each other, by index.
//!
//! Header, 64 bytes: magic, version (u32), segment number (u32), salt (u32), row ranges (u32),
//! first lsn, last lsn (u64), rows (u32), checksum of header and directory (u32), runs (u32), zeros.
//! Row range, 72 bytes. Row, 44 bytes:
//! 40 of columns and their checksum, which includes the segment's salt and the row's number, so that a row of another
//! file or position is not accepted.
//!
//! A run of erased entries has one stored row, but each of its entries has a row number. So after the first run, a row's
//! *slot* in the file is below its number. The file ends with 12 bytes for each run: row number, slot, entries (u32). These
//! need no checksum, because a wrong slot holds a row with another number.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::format::frame::{RECORD_HEADER_BYTES, u32_at, u64_at};
use crate::format::segment::FORMAT_VERSION;
use crate::record::{GroupUid, Row};

const MAGIC: [u8; 8] = *b"CHRONIDX";
const HEADER_BYTES: usize = 64;
pub(crate) const RANGE_BYTES: usize = 72;
const ROW_COLUMNS_BYTES: usize = 40;
pub(crate) const ROW_BYTES: usize = ROW_COLUMNS_BYTES + 4;
const RUN_BYTES: usize = 12;

/// Where a group's rows are in an index file, and their totals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowRange {
    pub(crate) group: GroupUid,
    pub(crate) first_row: u32,
    pub(crate) rows: u32,
    pub(crate) first_index: u64,
    pub(crate) first_offset: u64,
    pub(crate) next_offset: u64,
    pub(crate) max_ts: i64,
    pub(crate) last_term: u64,
    pub(crate) bytes: u64,
    /// The last frame of the segment: a snapshot installed after it invalidates the row range.
    pub(crate) last_lsn: u64,
}

impl RowRange {
    pub(crate) fn last_index(&self) -> u64 {
        self.first_index + u64::from(self.rows) - 1
    }

    /// Upper bound of its records' size in a file: they are padded to eight bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.bytes + u64::from(self.rows) * (RECORD_HEADER_BYTES as u64 + 7)
    }
}

/// An event in a segment that its index file must reflect.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SealEvent {
    Entry(Row),
    /// Discards the group's earlier entries.
    Install,
}

impl SealEvent {
    /// How many row numbers it takes without a slot.
    pub(crate) fn omitted_entries(&self) -> u64 {
        match self {
            Self::Entry(row) => u64::from(row.entries() - 1),
            Self::Install => 0,
        }
    }
}

/// The content of an index file before it is written.
#[derive(Debug, Default)]
pub(crate) struct SealedRows {
    pub(crate) ranges: Vec<RowRange>,
    pub(crate) rows: Vec<Row>,
}

impl SealedRows {
    /// Keeps the entries that survive within the segment: the last write of an index wins, and truncates everything
    /// above it.
    pub(crate) fn from_events(last_lsn: u64, events: &mut [(GroupUid, SealEvent)]) -> Self {
        events.sort_by_key(|(group, _)| *group);
        let mut sealed = Self::default();
        let mut kept: Vec<Row> = Vec::new();
        for of_group in events.chunk_by(|left, right| left.0 == right.0) {
            kept.clear();
            for (_, event) in of_group {
                match event {
                    SealEvent::Install => kept.clear(),
                    SealEvent::Entry(row) => {
                        kept.truncate(kept.partition_point(|kept| kept.index < row.index));
                        if let Some(last) = kept.last_mut() {
                            last.end_before(row.index);
                        }
                        kept.push(*row);
                    }
                }
            }

            // Only a segment with a damaged frame has gaps.
            for run in kept.chunk_by(|left, right| left.last_index() + 1 == right.index) {
                sealed.rows.extend_from_slice(run);
                sealed.add_range(of_group[0].0, last_lsn, run);
            }
        }

        sealed
    }

    /// Adds the row range of these rows, if there are any.
    fn add_range(&mut self, group: GroupUid, last_lsn: u64, rows: &[Row]) {
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
            return;
        };

        let first_row = self
            .ranges
            .last()
            .map_or(0, |range| range.first_row + range.rows);
        self.ranges.push(RowRange {
            group,
            first_row,
            rows: rows.iter().map(Row::entries).sum(),
            first_index: first.index,
            first_offset: first.base_offset,
            next_offset: last.next_offset(),
            max_ts: rows
                .iter()
                .map(|row| row.entry_at(row.index).max_ts)
                .max()
                .expect("there is a first row"),
            last_term: last.term,
            bytes: rows.iter().map(|row| u64::from(row.len)).sum(),
            last_lsn,
        });
    }

    /// Encodes the whole file.
    pub(crate) fn encode(&self, number: u32, salt: u32, first_lsn: u64, last_lsn: u64) -> Vec<u8> {
        let directory_end = HEADER_BYTES + self.ranges.len() * RANGE_BYTES;
        let mut out = vec![0; HEADER_BYTES];
        out.reserve(directory_end + self.rows.len() * ROW_BYTES - HEADER_BYTES);
        out[0..8].copy_from_slice(&MAGIC);
        out[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[12..16].copy_from_slice(&number.to_le_bytes());
        out[16..20].copy_from_slice(&salt.to_le_bytes());
        out[20..24].copy_from_slice(&count(self.ranges.len()).to_le_bytes());
        out[24..32].copy_from_slice(&first_lsn.to_le_bytes());
        out[32..40].copy_from_slice(&last_lsn.to_le_bytes());
        out[40..44].copy_from_slice(&count(self.rows.len()).to_le_bytes());
        let runs = self.rows.iter().filter(|row| row.entries() > 1).count();
        out[48..52].copy_from_slice(&count(runs).to_le_bytes());
        for range in &self.ranges {
            encode_range(range, &mut out);
        }

        let checksum = crc32c::crc32c(&out);
        out[44..48].copy_from_slice(&checksum.to_le_bytes());

        let mut run_table = Vec::with_capacity(runs * RUN_BYTES);
        let mut row_number: u32 = 0;
        for (slot, row) in self.rows.iter().enumerate() {
            encode_row(row, salt, row_number.into(), &mut out);
            if row.entries() > 1 {
                for field in [row_number, count(slot), row.entries()] {
                    run_table.extend_from_slice(&field.to_le_bytes());
                }
            }
            row_number += row.entries();
        }

        out.append(&mut run_table);
        out
    }
}

/// The directory of an index file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) number: u32,
    pub(crate) salt: u32,
    pub(crate) first_lsn: u64,
    pub(crate) last_lsn: u64,
    pub(crate) ranges: Vec<RowRange>,
}

impl Directory {
    /// Reads the directory; `None` if the file is not a whole index file of this version.
    pub(crate) fn read(file: &File) -> io::Result<Option<Self>> {
        let file_bytes = file.metadata()?.len();
        let mut header = vec![0; HEADER_BYTES];
        if file_bytes < HEADER_BYTES as u64 {
            return Ok(None);
        }

        file.read_exact_at(&mut header, 0)?;
        let ranges = u32_at(&header, 20) as usize;
        let layout = IndexLayout::of(&header);
        let expected = layout.position_of_run(layout.runs);
        if header[0..8] != MAGIC || u32_at(&header, 8) != FORMAT_VERSION || expected != file_bytes {
            return Ok(None);
        }

        header.resize(HEADER_BYTES + ranges * RANGE_BYTES, 0);
        file.read_exact_at(&mut header[HEADER_BYTES..], HEADER_BYTES as u64)?;
        let checksum = u32_at(&header, 44);
        header[44..48].fill(0);
        if checksum != crc32c::crc32c(&header) {
            return Ok(None);
        }

        Ok(Some(Self {
            number: u32_at(&header, 12),
            salt: u32_at(&header, 16),
            first_lsn: u64_at(&header, 24),
            last_lsn: u64_at(&header, 32),
            ranges: header[HEADER_BYTES..]
                .chunks_exact(RANGE_BYTES)
                .map(decode_range)
                .collect(),
        }))
    }
}

/// Where the rows and the runs of an index file are. It is not verified: damaged counts give positions at which no row
/// matches its checksum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexLayout {
    rows_start: u64,
    pub(crate) slots: u64,
    runs: u64,
}

/// Where a stored row is, and the row number of its first entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowPlace {
    pub(crate) number: u64,
    pub(crate) slot: u64,
}

impl IndexLayout {
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, 0)?;
        Ok(Self::of(&header))
    }

    pub(crate) fn position_of_slot(&self, slot: u64) -> u64 {
        self.rows_start + slot * ROW_BYTES as u64
    }

    /// Finds the stored row that has a row number, by a binary search for the last run that begins at or before it.
    pub(crate) fn find_row(&self, file: &File, number: u64) -> io::Result<RowPlace> {
        let mut slot = number;
        let mut low: u64 = 0;
        let mut high = self.runs;
        while low < high {
            let middle = low.midpoint(high);
            let mut bytes = [0; RUN_BYTES];
            file.read_exact_at(&mut bytes, self.position_of_run(middle))?;
            let run = RowPlace {
                number: u32_at(&bytes, 0).into(),
                slot: u32_at(&bytes, 4).into(),
            };
            let run_end = run.number + u64::from(u32_at(&bytes, 8));

            if number < run.number {
                high = middle;
            } else if number < run_end {
                return Ok(run);
            } else {
                slot = run.slot + 1 + (number - run_end);
                low = middle + 1;
            }
        }

        Ok(RowPlace { number, slot })
    }

    fn of(header: &[u8]) -> Self {
        Self {
            rows_start: HEADER_BYTES as u64 + u64::from(u32_at(header, 20)) * RANGE_BYTES as u64,
            slots: u32_at(header, 40).into(),
            runs: u32_at(header, 48).into(),
        }
    }

    fn position_of_run(&self, run: u64) -> u64 {
        self.position_of_slot(self.slots) + run * RUN_BYTES as u64
    }
}

fn count(items: usize) -> u32 {
    u32::try_from(items).expect("a segment has fewer than 2^26 records")
}

fn encode_range(range: &RowRange, out: &mut Vec<u8>) {
    out.extend_from_slice(&range.group.to_le_bytes());
    out.extend_from_slice(&range.first_row.to_le_bytes());
    out.extend_from_slice(&range.rows.to_le_bytes());

    out.extend_from_slice(&range.first_index.to_le_bytes());
    out.extend_from_slice(&range.first_offset.to_le_bytes());
    out.extend_from_slice(&range.next_offset.to_le_bytes());
    out.extend_from_slice(&range.max_ts.to_le_bytes());
    out.extend_from_slice(&range.last_term.to_le_bytes());
    out.extend_from_slice(&range.bytes.to_le_bytes());
    out.extend_from_slice(&range.last_lsn.to_le_bytes());
}

fn decode_range(bytes: &[u8]) -> RowRange {
    RowRange {
        group: u64_at(bytes, 0),
        first_row: u32_at(bytes, 8),
        rows: u32_at(bytes, 12),
        first_index: u64_at(bytes, 16),
        first_offset: u64_at(bytes, 24),
        next_offset: u64_at(bytes, 32),
        max_ts: u64_at(bytes, 40).cast_signed(),
        last_term: u64_at(bytes, 48),
        bytes: u64_at(bytes, 56),
        last_lsn: u64_at(bytes, 64),
    }
}

fn encode_row(row: &Row, salt: u32, number: u64, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&row.base_offset.to_le_bytes());
    out.extend_from_slice(&row.max_ts.to_le_bytes());
    out.extend_from_slice(&row.term.to_le_bytes());
    out.extend_from_slice(&row.position.to_le_bytes());
    out.extend_from_slice(&row.len.to_le_bytes());
    out.extend_from_slice(&row.record_count.to_le_bytes());
    out.extend_from_slice(&[row.flags, row.version, 0, 0]);
    let checksum = row_checksum(&out[start..], salt, number);
    out.extend_from_slice(&checksum.to_le_bytes());
}

fn row_checksum(columns: &[u8], salt: u32, number: u64) -> u32 {
    let number = u32::try_from(number).expect("a segment has fewer than 2^32 rows");
    crc32c::crc32c_append(salt ^ number, columns)
}

/// Row `number` of a segment's index file, which belongs to the entry `index`; `None` if it is damaged.
pub(crate) fn decode_row(
    bytes: &[u8],
    segment: u32,
    salt: u32,
    number: u64,
    index: u64,
) -> Option<Row> {
    let checksum = row_checksum(&bytes[..ROW_COLUMNS_BYTES], salt, number);
    if checksum != u32_at(bytes, ROW_COLUMNS_BYTES) {
        return None;
    }

    Some(Row {
        index,
        base_offset: u64_at(bytes, 0),
        max_ts: u64_at(bytes, 8).cast_signed(),
        term: u64_at(bytes, 16),
        segment: u64::from(segment),
        position: u32_at(bytes, 24),
        len: u32_at(bytes, 28),
        record_count: u32_at(bytes, 32),
        flags: bytes[36],
        version: bytes[37],
    })
}

#[cfg(test)]
mod tests;
