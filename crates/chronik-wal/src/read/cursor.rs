//! Iterates over the rows of one part of a read plan in chunks, without holding all of them in memory.

use crate::error::ReadError;
use crate::io::usize_of;
use crate::read::index::From;
use crate::read::plan::Part;
use crate::record::Row;

/// Number of rows read at once from an index file. Reading fewer than the minimum costs just as much.
const CHUNK_ROWS_MIN: u64 = 16;
const CHUNK_ROWS_MAX: u64 = 1024;

/// Yields non-empty chunks of rows.
pub(crate) struct RowCursor<'a> {
    part: &'a Part,
    chunk_rows: u64,
    /// How many rows of the part were read or skipped.
    done: u64,
    /// The last of those rows, already read by the search and not yet returned.
    buffered: Vec<Row>,
    skips_runs: bool,
}

impl<'a> RowCursor<'a> {
    pub(crate) fn for_all(part: &'a Part) -> Self {
        Self {
            part,
            chunk_rows: CHUNK_ROWS_MAX,
            done: 0,
            buffered: Vec::new(),
            skips_runs: false,
        }
    }

    /// Sizes the first chunk to a few more rows than `wanted_bytes` of entries usually take.
    pub(crate) fn for_bytes(part: &'a Part, wanted_bytes: u64) -> Self {
        let mut cursor = Self::for_all(part);
        if let Part::Sealed { bytes, .. } = part {
            let usual = wanted_bytes / (bytes / cursor.len()).max(1);
            cursor.chunk_rows = usual.saturating_add(CHUNK_ROWS_MIN).min(CHUNK_ROWS_MAX);
        }
        cursor
    }

    /// Lets it leave out entries without records, so that a long run of erased ones costs only a search for its end.
    pub(crate) fn skipping_runs(self) -> Self {
        Self {
            skips_runs: true,
            ..self
        }
    }

    /// Skips the rows before `from`, without a search if the wanted rows begin soon after `likely_index`.
    pub(crate) fn seek(&mut self, from: From, likely_index: Option<u64>) -> Result<(), ReadError> {
        let Part::Sealed { first_index, .. } = *self.part else {
            return Ok(());
        };

        let offset = match from {
            From::Offset(offset) => offset,
            From::Index(index) => {
                self.done = index.saturating_sub(first_index);
                return Ok(());
            }
        };

        if let Some(index) = likely_index {
            self.fill_buffer(index.saturating_sub(first_index), offset)?;
            if self
                .buffered
                .first()
                .is_some_and(|row| row.base_offset <= offset)
            {
                return Ok(());
            }
        }

        self.search(0, offset)
    }

    /// Goes to the first row that ends after `offset`, and is not among the first `before` rows.
    fn search(&mut self, mut before: u64, offset: u64) -> Result<(), ReadError> {
        // Binary search, one row at a time, until the remainder fits in one read.
        let mut after = self.len();
        while after - before > self.chunk_rows {
            let middle = before + (after - before) / 2;
            if self.rows(middle, 1)?[0].next_offset() <= offset {
                before = middle + 1;
            } else {
                after = middle;
            }
        }

        self.fill_buffer(before, offset)?;
        // The chunk may have ended early, at a damaged row.
        while self.buffered.is_empty() && self.done < self.len() {
            self.fill_buffer(self.done, offset)?;
        }
        Ok(())
    }

    /// A linear search for when [`Self::seek`] has met a damaged row. Such a row is skipped only if an intact one after it
    /// shows that it ends at or before `offset`.
    pub(crate) fn seek_past_damage(&mut self, offset: u64) -> Result<(), ReadError> {
        let Part::Sealed {
            segment,
            first_row,
            first_index,
            ..
        } = self.part
        else {
            return Ok(());
        };

        self.buffered.clear();
        self.done = 0;
        for skipped in (0..self.len()).step_by(usize_of(CHUNK_ROWS_MAX)) {
            let count = usize_of(CHUNK_ROWS_MAX.min(self.len() - skipped));
            let rows = segment.read_rows(first_row + skipped, first_index + skipped, count)?;
            for row in rows.flatten() {
                if row.base_offset > offset {
                    return Ok(());
                }
                self.done = row.index - first_index;
                if row.next_offset() > offset {
                    return Ok(());
                }
                self.done += 1;
            }
        }

        Ok(())
    }

    /// Reads the chunk after the first `skipped` rows, and keeps the rows that end after `offset`.
    fn fill_buffer(&mut self, skipped: u64, offset: u64) -> Result<(), ReadError> {
        self.done = skipped;
        self.buffered = self.read_chunk()?;
        let passed = self
            .buffered
            .partition_point(|row| row.next_offset() <= offset);
        self.buffered.drain(..passed);
        Ok(())
    }

    fn read_chunk(&mut self) -> Result<Vec<Row>, ReadError> {
        let count = self.len().saturating_sub(self.done).min(self.chunk_rows);
        if count == 0 {
            return Ok(Vec::new());
        }
        let rows = self.rows(self.done, usize_of(count))?;
        self.done += rows.len() as u64;
        // If the caller asks for more, the entries are smaller than usual.
        self.chunk_rows = (2 * self.chunk_rows).min(CHUNK_ROWS_MAX);
        Ok(rows)
    }

    fn len(&self) -> u64 {
        match self.part {
            Part::Rows { rows, .. } => rows.len() as u64,
            Part::Run {
                first, last_index, ..
            } => last_index - first.index + 1,
            Part::Sealed {
                first_index,
                last_index,
                ..
            } => last_index - first_index + 1,
        }
    }

    /// Returns `count` rows, or those before the first damaged one; an error if there are none.
    fn rows(&self, skipped: u64, count: usize) -> Result<Vec<Row>, ReadError> {
        match self.part {
            Part::Rows { rows, .. } => Ok(rows[usize_of(skipped)..][..count].to_vec()),
            Part::Run { first, .. } => {
                let indexes = (first.index + skipped..).take(count);
                Ok(indexes.map(|index| first.entry_at(index)).collect())
            }
            Part::Sealed {
                segment,
                first_row,
                first_index,
                ..
            } => {
                let mut rows = Vec::with_capacity(count);
                for row in segment.read_rows(first_row + skipped, first_index + skipped, count)? {
                    match row {
                        Ok(row) => rows.push(row),
                        Err(error) if rows.is_empty() => return Err(error),
                        Err(_) => break,
                    }
                }
                Ok(rows)
            }
        }
    }
}

impl Iterator for RowCursor<'_> {
    type Item = Result<Vec<Row>, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if !self.buffered.is_empty() {
            return Some(Ok(std::mem::take(&mut self.buffered)));
        }
        if self.done >= self.len() {
            return None;
        }

        let chunk = self.read_chunk();
        if self.skips_runs
            && let Ok(rows) = &chunk
            && rows.iter().all(Row::is_erased)
            && let Some(last) = rows.last()
            && self.search(self.done, last.next_offset()).is_err()
        {
            // The search has met a damaged row, which a read in order reports when it gets there.
            self.skips_runs = false;
        }
        Some(chunk)
    }
}
