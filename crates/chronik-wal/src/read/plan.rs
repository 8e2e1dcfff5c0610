//! A read plan lists where the wanted entries may be: durable ones only, in files that it pins against reuse. The
//! exact entries are chosen later, on a thread that may read index files.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::cold::Item;

use crate::error::ReadError;
use crate::format::segment::Segment;
use crate::mover::held::HeldFile;
use crate::read::cursor::RowCursor;
use crate::read::index::From;
use crate::read::reader::StoredEntry;
use crate::record::{GroupUid, Row, Trim};

/// How much an erased entry counts toward a byte limit.
const ERASED_COST_BYTES: u64 = 64;

/// What to read; pins the files that contain it.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub(crate) group: GroupUid,
    /// They come before the parts. The first may begin with entries up to `trim`, which are not read.
    pub(crate) cold: Vec<HeldFile>,
    pub(crate) trim: Trim,
    pub(crate) parts: Vec<Part>,
    pub(crate) pick: Pick,
}

/// Entries in one segment.
#[derive(Debug, Clone)]
pub(crate) enum Part {
    Rows {
        segment: Arc<Segment>,
        rows: Vec<Row>,
    },
    /// Erased entries of an unsealed segment, from `first` on.
    Run {
        segment: Arc<Segment>,
        first: Row,
        last_index: u64,
    },
    /// To be found in the index file, from row `first_row` on.
    Sealed {
        segment: Arc<Segment>,
        first_row: u64,
        first_index: u64,
        last_index: u64,
        /// Approximate total size of the entries.
        bytes: u64,
    },
}

/// Which entries of a plan's parts are wanted.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Pick {
    Bytes {
        from: From,
        max_bytes: usize,
    },
    /// Of the entries that end after `offset`.
    FirstAtOrAfter {
        offset: u64,
        ts: i64,
    },
    /// Also among the entries that end after `offset`.
    Newest {
        offset: u64,
    },
}

impl Default for Pick {
    fn default() -> Self {
        Self::Bytes {
            from: From::Index(0),
            max_bytes: 0,
        }
    }
}

/// The rows of one segment that are to be read.
#[derive(Debug)]
pub(crate) struct Chosen<'a> {
    pub(crate) segment: &'a Arc<Segment>,
    pub(crate) rows: Vec<Row>,
}

impl Plan {
    /// Whether there is nothing to read.
    pub fn is_empty(&self) -> bool {
        self.cold.is_empty() && self.parts.is_empty()
    }

    /// Lowers the limit of a plan from [`crate::Index::plan`] to at most `limit`, and returns it.
    pub fn limit_bytes(&mut self, limit: usize) -> usize {
        let Pick::Bytes { max_bytes, .. } = &mut self.pick else {
            return 0;
        };
        *max_bytes = limit.min(*max_bytes);
        *max_bytes
    }

    /// Lets a plan from [`crate::Index::plan`] begin at a later entry. A reader may still be given some earlier ones.
    pub fn skip_to(&mut self, index: u64) {
        if let Pick::Bytes { from, .. } = &mut self.pick {
            *from = From::Index(index);
        }

        self.parts.retain(|part| match part {
            Part::Rows { rows, .. } => rows.last().is_some_and(|row| row.index >= index),
            Part::Run { last_index, .. } | Part::Sealed { last_index, .. } => *last_index >= index,
        });
    }

    /// Returns the newest record timestamp of the first entry that a read would return, without reading an entry of the
    /// WAL. It may read other files, so call it where blocking is allowed.
    pub fn first_timestamp(&self) -> Option<i64> {
        let mut cold = Vec::new();
        let chosen = self.choose(None, &|_| 1, &mut cold, &mut Vec::new());
        let first = cold.first().map(|entry| &entry.row);
        let first = first.or_else(|| chosen.first()?.rows.first())?;
        Some(first.max_ts).filter(|ms| *ms >= 0)
    }

    /// The first row, if the plan begins in the WAL.
    pub(crate) fn first_row(&self) -> Option<Row> {
        let Pick::Bytes { from, .. } = self.pick else {
            return None;
        };
        if !self.cold.is_empty() {
            return None;
        }

        let first = self.parts.first()?;
        let mut rows = RowCursor::for_bytes(first, 0);
        rows.seek(from, None).ok()?;
        rows.next()?.ok()?.first().copied()
    }

    /// Chooses the rows to read. They begin near `likely_index` if a client continues where it left off, and
    /// `count_near` returns how many of the given rows it may read now. They end before the first unreadable row, whose
    /// error is added to `errors`. The entries before them, from cold files, are read at once and added to `cold`.
    pub(crate) fn choose(
        &self,
        likely_index: Option<u64>,
        count_near: &dyn Fn(&[Row]) -> usize,
        cold: &mut Vec<StoredEntry>,
        errors: &mut Vec<ReadError>,
    ) -> Vec<Chosen<'_>> {
        let one = match self.pick {
            Pick::Bytes { from, max_bytes } => {
                let mut left_bytes = max_bytes as u64;
                let read = self.read_cold(from, &mut left_bytes, cold);
                if read.map_err(|error| errors.push(error)) != Ok(ControlFlow::Continue(())) {
                    return Vec::new();
                }
                let wanted = (from, left_bytes, usize::from(cold.is_empty()));
                return self.fill(wanted, likely_index, count_near, errors);
            }
            Pick::FirstAtOrAfter { offset, ts } => self.first_at_or_after(offset, ts, cold),
            Pick::Newest { offset } => self.newest(offset, cold),
        };
        let one = one.map_err(|error| errors.push(error)).unwrap_or_default();
        let chosen = one.map(|(segment, row)| Chosen {
            segment,
            rows: vec![row],
        });
        chosen.into_iter().collect()
    }

    /// Whether the caller can make progress with these entries, if the ones after them cannot be read.
    pub(crate) fn is_progress<'a>(&self, mut rows: impl Iterator<Item = &'a Row>) -> bool {
        let wants_all = matches!(
            self.pick,
            Pick::Bytes {
                from: From::Index(_),
                ..
            }
        );
        rows.any(|row| wants_all || row.record_count > 0)
    }

    fn read_cold(
        &self,
        from: From,
        left_bytes: &mut u64,
        entries: &mut Vec<StoredEntry>,
    ) -> Result<ControlFlow<()>, ReadError> {
        for held in &self.cold {
            let read = held
                .reader()
                .read(self.untrimmed(from), left_bytes, entries);
            if read.map_err(|error| held.read_error(error))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Passes the entries and gaps of the cold files to `visit_item`.
    pub(crate) fn visit_cold(
        &self,
        from: From,
        visit_item: &mut dyn FnMut(Item) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, ReadError> {
        for held in &self.cold {
            let visited = held.reader().visit(self.untrimmed(from), visit_item);
            if visited.map_err(|error| held.read_error(error))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn untrimmed(&self, from: From) -> From {
        match from {
            From::Index(index) => From::Index(index.max(self.trim.index + 1)),
            From::Offset(offset) => From::Offset(offset.max(self.trim.offset)),
        }
    }

    /// Chooses rows within `left_bytes`, but at least `min_rows`.
    fn fill(
        &self,
        (from, mut left_bytes, min_rows): (From, u64, usize),
        likely_index: Option<u64>,
        count_near: &dyn Fn(&[Row]) -> usize,
        errors: &mut Vec<ReadError>,
    ) -> Vec<Chosen<'_>> {
        let mut chosen = Vec::new();
        for part in &self.parts {
            let mut cursor = RowCursor::for_bytes(part, left_bytes);
            if matches!(from, From::Offset(_)) {
                cursor = cursor.skipping_runs();
            }
            if chosen.is_empty()
                && let Err(error) = cursor.seek(from, likely_index)
            {
                errors.push(error);
                if !matches!(from, From::Offset(offset) if cursor.seek_past_damage(offset).is_ok())
                {
                    break;
                }
            }

            let mut rows = Vec::new();
            let mut is_full = false;
            while !is_full && let Some(chunk) = cursor.next() {
                let Ok(mut chunk) = chunk.map_err(|error| errors.push(error)) else {
                    is_full = true;
                    break;
                };

                // A read by offset skips erased entries; a read by index copies the log and must see them.
                if matches!(from, From::Offset(_)) {
                    chunk.retain(|row| !row.is_erased());
                }

                // Progress takes precedence over the limit: the first entry always fits.
                let least = min_rows * usize::from(chosen.is_empty() && rows.is_empty());
                let fits = count_within(&chunk, left_bytes)
                    .min(count_near(&chunk))
                    .max(least);
                is_full = fits < chunk.len();
                chunk.truncate(fits);
                left_bytes = left_bytes.saturating_sub(chunk.iter().map(cost_of).sum());
                if rows.is_empty() {
                    rows = chunk;
                } else {
                    rows.append(&mut chunk)
                }
            }

            if !rows.is_empty() {
                let segment = part.segment();
                chosen.push(Chosen { segment, rows });
            }

            if is_full {
                break;
            }
        }

        chosen
    }

    fn first_at_or_after(
        &self,
        offset: u64,
        ts: i64,
        cold: &mut Vec<StoredEntry>,
    ) -> Result<Option<(&Arc<Segment>, Row)>, ReadError> {
        for held in &self.cold {
            let found = held
                .reader()
                .first_at_or_after(offset.max(self.trim.offset), ts);
            if let Some(entry) = found.map_err(|error| held.read_error(error))? {
                cold.push(entry);
                return Ok(None);
            }
        }

        let has_it = |row: &Row| has_records_after(row, offset) && row.max_ts >= ts;
        for part in &self.parts {
            for chunk in RowCursor::for_all(part).skipping_runs() {
                if let Some(row) = chunk?.into_iter().find(has_it) {
                    return Ok(Some((part.segment(), row)));
                }
            }
        }

        Ok(None)
    }

    fn newest(
        &self,
        offset: u64,
        cold: &mut Vec<StoredEntry>,
    ) -> Result<Option<(&Arc<Segment>, Row)>, ReadError> {
        let mut newest_cold: Option<StoredEntry> = None;
        for held in &self.cold {
            if newest_cold
                .as_ref()
                .is_none_or(|best| held.file.max_ts > best.row.max_ts)
            {
                let found = held.reader().newest(offset.max(self.trim.offset));
                let found = found.map_err(|error| held.read_error(error))?;
                // Of equal ones, the last is the maximum.
                let both = found.into_iter().chain(newest_cold);
                newest_cold = both.max_by_key(|entry| entry.row.max_ts);
            }
        }

        let mut newest: Option<(&Arc<Segment>, Row)> = None;
        for part in &self.parts {
            for chunk in RowCursor::for_all(part).skipping_runs() {
                for row in chunk? {
                    let is_newer = newest.is_none_or(|(_, best)| row.max_ts > best.max_ts);
                    if is_newer && has_records_after(&row, offset) {
                        newest = Some((part.segment(), row));
                    }
                }
            }
        }

        cold.extend(
            newest_cold
                .filter(|entry| newest.is_none_or(|(_, row)| entry.row.max_ts >= row.max_ts)),
        );
        if cold.is_empty() {
            Ok(newest)
        } else {
            Ok(None)
        }
    }
}

impl Part {
    pub(crate) fn segment(&self) -> &Arc<Segment> {
        match self {
            Part::Rows { segment, .. }
            | Part::Run { segment, .. }
            | Part::Sealed { segment, .. } => segment,
        }
    }
}

/// How many of the first rows stay within a limit.
pub(crate) fn count_within(rows: &[Row], max_bytes: u64) -> usize {
    let mut sum = 0;
    let fits = |row: &&Row| {
        sum += cost_of(row);
        sum <= max_bytes
    };
    rows.iter().take_while(fits).count()
}

/// How much an entry counts toward a byte limit; erased entries take memory too.
pub(crate) fn cost_of(row: &Row) -> u64 {
    if row.is_erased() {
        ERASED_COST_BYTES
    } else {
        u64::from(row.len)
    }
}

fn has_records_after(row: &Row, offset: u64) -> bool {
    !row.is_erased() && row.next_offset() > offset
}
