//! Executes plans with blocking reads on the caller's thread: all rows first, then the cache windows that contain them,
//! then the records. Every record is verified against its checksum and its row.

use std::fmt;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use chronik_fault::injected;

use crate::cold::Item;
use crate::error::{Damage, ReadError};
use crate::format::frame::RECORD_HEADER_BYTES;
use crate::format::segment::Segment;
use crate::io::{read_exact, usize_of};
use crate::limits::{READ_GAP_BYTES, READ_MAX_BYTES};
use crate::options::Options;
use crate::read::block_cache::{self, BlockCache, CacheCursor};
use crate::read::cursor::RowCursor;
use crate::read::plan::{Chosen, Pick, Plan, cost_of, count_within};
use crate::read::session::{CacheReach, ReadSession};
use crate::record::{GroupUid, Row};

/// Maximum bytes of a plan's entries that are read and passed on in one batch.
const EACH_BYTES: u64 = 4 << 20;

/// An entry as it was stored.
#[derive(Debug, Clone)]
pub struct StoredEntry {
    pub row: Row,
    pub bytes: Bytes,
}

/// Reads plans; clone it freely.
#[derive(Clone)]
pub struct Reader {
    on_damage: Arc<dyn Fn(GroupUid, Damage) + Send + Sync>,
    cache: Arc<BlockCache>,
    reach: CacheReach,
}

impl fmt::Debug for Reader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Reader").finish_non_exhaustive()
    }
}

impl Reader {
    pub(crate) fn new(direct: bool, options: &Options) -> Self {
        Self {
            on_damage: Arc::new(|_, _| ()),
            cache: Arc::new(BlockCache::new(direct, options.read_bytes)),
            reach: CacheReach {
                segment_bytes: options.segment_bytes,
                window_bytes: options.read_bytes as u64,
            },
        }
    }

    pub(crate) fn cache(&self) -> Arc<BlockCache> {
        Arc::clone(&self.cache)
    }

    /// Sets the function that is called for all damage that a read finds, before that read returns.
    #[must_use]
    pub fn on_damage(mut self, report: impl Fn(GroupUid, Damage) + Send + Sync + 'static) -> Self {
        self.on_damage = Arc::new(report);
        self
    }

    /// Reads a plan up to its first damaged entry, and fails if nothing comes before that. Call it where blocking is
    /// allowed.
    pub fn read(&self, plan: &Plan) -> Result<Vec<StoredEntry>, ReadError> {
        let choice = self.choose(plan, &mut ReadSession::default());
        let mut cache_cursor = self.cache.cursor_for(choice.pieces());
        self.read_chosen(&mut cache_cursor, plan, choice)
    }

    /// Reads the entries for one client request. Groups that are ahead of the client's other groups may get less than
    /// their plans allow. A plan's first entry may exceed its limit, so the plans that come after `max_bytes` in total
    /// get nothing. Call it where blocking is allowed.
    pub fn read_together(
        &self,
        plans: &[Plan],
        max_bytes: usize,
        read_session: &mut ReadSession,
    ) -> Vec<Result<Vec<StoredEntry>, ReadError>> {
        if plans.len() > 1 {
            self.add_to_session(plans, read_session);
        }
        read_session.start_request();

        let mut left_bytes = max_bytes.max(1) as u64;
        let mut choices = Vec::with_capacity(plans.len());
        for plan in plans {
            let choice = match left_bytes {
                0 => Choice::default(),
                _ => self.choose(plan, read_session),
            };
            left_bytes = left_bytes.saturating_sub(choice.cost_bytes());
            choices.push(choice);
        }

        let pieces = choices.iter().flat_map(Choice::pieces);
        let mut cache_cursor = self.cache.cursor_for(pieces);
        let stops = choices.iter().filter_map(|choice| {
            let Chosen { segment, rows } = choice.chosen.last()?;
            Some((*segment, end_of(rows.last()?)))
        });
        read_session.prefetch = read_session
            .prefetch_state
            .step(&self.cache, &cache_cursor, stops);

        let both = plans.iter().zip(choices);
        both.map(|(plan, choice)| self.read_chosen(&mut cache_cursor, plan, choice))
            .collect()
    }

    /// Passes every entry of a plan to `visit_entry`, without a size limit and without the gaps of cold files. Call it
    /// where blocking is allowed.
    pub fn each(
        &self,
        plan: &Plan,
        visit_entry: &mut dyn FnMut(StoredEntry) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        self.each_item(plan, &mut |item| match item {
            Item::Entry(entry) => visit_entry(entry),
            Item::Gap(_) => ControlFlow::Continue(()),
        })
    }

    /// The same with the gaps.
    pub(crate) fn each_item(
        &self,
        plan: &Plan,
        visit_item: &mut dyn FnMut(Item) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        self.visit_items(plan, visit_item)
            .inspect_err(|error| self.report_damage(plan.group, error))
    }

    fn visit_items(
        &self,
        plan: &Plan,
        visit_item: &mut dyn FnMut(Item) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let Pick::Bytes { from, .. } = plan.pick else {
            return Ok(());
        };
        if plan.visit_cold(from, visit_item)?.is_break() {
            return Ok(());
        }

        for part in &plan.parts {
            let mut cursor = RowCursor::for_all(part);
            cursor.seek(from, None)?;
            for chunk in cursor {
                for rows in split(&chunk?, |rows| count_within(rows, EACH_BYTES)) {
                    let mut entries = Vec::with_capacity(rows.len());
                    read_entries(
                        &mut self.cache.cursor_for(pieces(part.segment(), rows)),
                        plan.group,
                        part.segment(),
                        rows,
                        &mut entries,
                    )?;

                    if entries
                        .into_iter()
                        .map(Item::Entry)
                        .try_for_each(&mut *visit_item)
                        .is_break()
                    {
                        return Ok(());
                    }
                }
            }
        }

        Ok(())
    }

    /// Adds new groups to the session at the position where their plans begin; otherwise a first request would read the
    /// maximum from each group.
    fn add_to_session(&self, plans: &[Plan], read_session: &mut ReadSession) {
        for plan in plans {
            // A read error is reported later, by the actual read.
            if read_session.index_of(plan.group).is_none()
                && let Some(first) = plan.first_row()
            {
                read_session.record_position(plan.group, &first, self.reach);
            }
        }
    }

    fn choose<'a>(&self, plan: &'a Plan, read_session: &mut ReadSession) -> Choice<'a> {
        let near = |rows: &[Row]| read_session.count_near(plan.group, rows, self.reach);
        let mut cold = Vec::new();
        let mut errors = Vec::new();
        let likely_index = read_session.index_of(plan.group);
        let mut chosen = plan.choose(likely_index, &near, &mut cold, &mut errors);
        if injected!(BatchSkippedAtRoll) {
            for later in chosen.iter_mut().skip(1) {
                later.rows.remove(0);
            }
        }

        if let Some(newest) = chosen.last().and_then(|chosen| chosen.rows.last()) {
            read_session.record_position(plan.group, newest, self.reach);
        }
        Choice {
            cold,
            chosen,
            errors,
        }
    }

    fn read_chosen(
        &self,
        cache_cursor: &mut CacheCursor<'_>,
        plan: &Plan,
        Choice {
            cold: mut entries,
            chosen,
            mut errors,
        }: Choice<'_>,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        entries.reserve(chosen.iter().map(|chosen| chosen.rows.len()).sum());
        let read = chosen.iter().try_for_each(|Chosen { segment, rows }| {
            read_entries(cache_cursor, plan.group, segment, rows, &mut entries)
        });
        errors.extend(read.err());
        for error in &errors {
            self.report_damage(plan.group, error);
        }

        match errors.pop() {
            Some(error) if !plan.is_progress(entries.iter().map(|entry| &entry.row)) => Err(error),
            _ => Ok(entries),
        }
    }

    fn report_damage(&self, group: GroupUid, error: &ReadError) {
        if let ReadError::Damaged(damage) = error {
            (self.on_damage)(group, damage.clone());
        }
    }
}

/// The rows of a plan that are to be read, and the errors encountered while finding them.
#[derive(Default)]
struct Choice<'a> {
    /// The entries before those rows, which are read already.
    cold: Vec<StoredEntry>,
    chosen: Vec<Chosen<'a>>,
    errors: Vec<ReadError>,
}

impl Choice<'_> {
    fn cost_bytes(&self) -> u64 {
        let cold = self.cold.iter().map(|entry| &entry.row);
        let rows = self.chosen.iter().flat_map(|chosen| &chosen.rows);
        cold.chain(rows).map(cost_of).sum()
    }

    fn pieces(&self) -> impl Iterator<Item = (&Segment, Range<u64>)> {
        let chosen = self.chosen.iter();
        chosen.flat_map(|chosen| pieces(chosen.segment, &chosen.rows))
    }
}

/// Returns the byte ranges in which these rows are read.
fn pieces<'a>(
    segment: &'a Segment,
    rows: &[Row],
) -> impl Iterator<Item = (&'a Segment, Range<u64>)> {
    runs(rows).map(move |run| (segment, byte_range(run)))
}

/// Adds entries of one segment, up to the first that cannot be read. Erased entries have no bytes.
fn read_entries(
    cache_cursor: &mut CacheCursor<'_>,
    group: GroupUid,
    segment: &Segment,
    rows: &[Row],
    entries: &mut Vec<StoredEntry>,
) -> Result<(), ReadError> {
    let mut records = Vec::with_capacity(rows.len());
    let read = runs(rows).try_for_each(|run| read_run(cache_cursor, segment, run, &mut records));
    let mut records = records.into_iter();
    for &row in rows {
        let bytes = if row.is_erased() {
            Bytes::new()
        } else {
            let Some(mut record) = records.next() else {
                break;
            };
            if let Err(error) = segment.verify_entry(group, &row, &record) {
                return Err(ReadError::Damaged(error.into_damage()?.of_row(&row)));
            }
            record.advance(RECORD_HEADER_BYTES);
            record
        };
        entries.push(StoredEntry { row, bytes });
    }

    read
}

/// Splits rows into runs of nearby entries that are read as one piece.
fn runs(rows: &[Row]) -> impl Iterator<Item = &[Row]> {
    let are_near = |left: &Row, right: &Row| {
        let gap = start_of(right).checked_sub(end_of(left));
        !left.is_erased() && !right.is_erased() && gap.is_some_and(|gap| gap <= READ_GAP_BYTES)
    };
    let count = |rows: &[Row]| {
        let start = start_of(&rows[0]);
        let count_until = |end| rows.partition_point(|row| end_of(row) <= end);
        let longest = &rows[..count_until(start + READ_MAX_BYTES).max(1)];
        count_until(block_cache::uncopied_end(byte_range(longest)))
    };
    rows.chunk_by(are_near)
        .filter(|adjacent| !adjacent[0].is_erased())
        .flat_map(move |adjacent| split(adjacent, count))
}

/// Splits rows into consecutive slices of the length that `count` returns, but at least one row each.
fn split(mut rows: &[Row], count: impl Fn(&[Row]) -> usize) -> impl Iterator<Item = &[Row]> {
    std::iter::from_fn(move || {
        let taken = if rows.len() > 1 { count(rows) } else { 1 };
        rows.split_off(..taken.max(1))
    })
}

/// Adds one record for each row, with its header.
fn read_run(
    cache_cursor: &mut CacheCursor<'_>,
    segment: &Segment,
    rows: &[Row],
    records: &mut Vec<Bytes>,
) -> Result<(), ReadError> {
    let Some((last, others)) = rows.split_last() else {
        return Ok(());
    };

    let Range { start, end } = byte_range(rows);
    // A window or a run may fail because of a bad sector that belongs to another entry: retry with less.
    let piece = cache_cursor.piece(segment, start, end).ok().flatten();
    let mut run = match piece.map_or_else(|| read_uncached(segment, start, end), Ok) {
        Ok(run) => run,
        Err(error) if others.is_empty() => {
            return Err(segment.read_error(segment.path().to_owned(), last.index, start, error));
        }
        Err(_) => {
            let mut single_rows = rows.chunks(1);
            return single_rows.try_for_each(|row| read_run(cache_cursor, segment, row, records));
        }
    };

    let range_of = |row: &Row| usize_of(start_of(row) - start)..usize_of(end_of(row) - start);
    records.extend(others.iter().map(|row| run.slice(range_of(row))));
    run.advance(range_of(last).start);
    records.push(run);
    Ok(())
}

/// Reads through the page cache, which other reads may have filled.
fn read_uncached(segment: &Segment, start: u64, end: u64) -> io::Result<Bytes> {
    let file = segment.file()?;
    read_exact(&file, start, usize_of(end - start))
}

fn byte_range(run: &[Row]) -> Range<u64> {
    start_of(&run[0])..end_of(&run[run.len() - 1])
}

fn start_of(row: &Row) -> u64 {
    u64::from(row.position)
}

fn end_of(row: &Row) -> u64 {
    start_of(row) + RECORD_HEADER_BYTES as u64 + u64::from(row.len)
}
