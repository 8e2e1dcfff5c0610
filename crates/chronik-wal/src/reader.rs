//! Executes plans with blocking reads on the caller's thread. A plan names durable entries
//! only and keeps their segments from being used again; every record is checked against
//! what was asked for.

use std::hint::black_box;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use chronik_fault::{Fault, Planted};

use crate::convoy::{Convoy, Reach};
use crate::error::ReadError;
use crate::frame::{RECORD_HEADER_BYTES, read_record};
use crate::index::From;
use crate::limits::{READ_GAP_BYTES, READ_MAX_BYTES};
use crate::options::Options;
use crate::record::{GroupUid, Kind, Row, SELF_CHECKED_PREFIX_BYTES};
use crate::segment::Segment;
use crate::window::{Visit, Windows};

/// Rows that are read at once from an index file.
const ROWS_AT_ONCE: u64 = 256;

/// What an erased entry takes of a limit.
const ERASED_COST_BYTES: u64 = 64;

/// What a processor takes from memory at once.
const CACHE_LINE_BYTES: usize = 64;

/// What to read, and a hold on the segments that contain it.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub(crate) group: GroupUid,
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
    /// To be found in the index file, from row `first_row` on.
    Sealed {
        segment: Arc<Segment>,
        first_row: u64,
        first_index: u64,
        last_index: u64,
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
    /// The same.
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

impl Plan {
    /// There is nothing to read.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    fn first_row(&self) -> Option<Row> {
        let Pick::Bytes { from, .. } = self.pick else {
            return None;
        };
        let mut rows = RowCursor::entering(self.parts.first()?, from).ok()?;
        rows.next_chunk().ok()?.first().copied()
    }
}

/// An entry as it was stored.
#[derive(Debug, Clone)]
pub struct StoredEntry {
    pub row: Row,
    pub bytes: Bytes,
}

/// Reads plans; clone it freely.
#[derive(Debug, Clone)]
pub struct Reader {
    windows: Arc<Windows>,
    reach: Reach,
    planted: Planted,
}

impl Reader {
    pub(crate) fn new(direct: bool, options: &Options) -> Self {
        Self {
            windows: Arc::new(Windows::new(direct, options.read_bytes)),
            reach: Reach {
                segment_bytes: options.segment_bytes,
                window_bytes: options.read_bytes as u64,
            },
            planted: options.planted,
        }
    }

    pub(crate) fn windows(&self) -> Arc<Windows> {
        Arc::clone(&self.windows)
    }

    /// Reads a plan. Call it where blocking is allowed.
    pub fn read(&self, plan: &Plan) -> Result<Vec<StoredEntry>, ReadError> {
        self.read_near(plan, &Convoy::default())
    }

    /// Reads what one request of a client is answered with. Groups that are ahead of the client's others may get less than
    /// their plans allow, but never nothing. Call it where blocking is allowed.
    pub fn read_together(
        &self,
        plans: &[Plan],
        convoy: &mut Convoy,
    ) -> Vec<Result<Vec<StoredEntry>, ReadError>> {
        if plans.len() > 1 {
            self.admit(plans, convoy);
        }
        convoy.next_turn();
        let read = |plan: &Plan| {
            let entries = self.read_near(plan, convoy)?;
            if let Some(newest) = entries.last() {
                convoy.note(plan.group, &newest.row, self.reach);
            }
            Ok(entries)
        };
        plans.iter().map(read).collect()
    }

    /// Who is new stands where its plan begins: a first request would take as much of each group as it may otherwise.
    fn admit(&self, plans: &[Plan], convoy: &mut Convoy) {
        for plan in plans {
            // What cannot be read is told when it is.
            if !convoy.knows(plan.group)
                && let Some(first) = plan.first_row()
            {
                convoy.note(plan.group, &first, self.reach);
            }
        }
    }

    fn read_near(&self, plan: &Plan, convoy: &Convoy) -> Result<Vec<StoredEntry>, ReadError> {
        let windows = &mut self.windows.visit();
        match plan.pick {
            Pick::Bytes { from, max_bytes } => {
                let skips = self.planted.is(Fault::BatchSkippedAtRoll);
                let near = |rows: &[Row]| convoy.count_near(plan.group, rows, self.reach);
                read_bytes(windows, plan, from, max_bytes as u64, &near, skips)
            }
            Pick::FirstAtOrAfter { offset, ts } => read_first(windows, plan, offset, ts),
            Pick::Newest { offset } => read_newest(windows, plan, offset),
        }
    }
}

/// Entries of a plan that are handed on together.
const EACH_BYTES: u64 = 4 << 20;

impl Reader {
    /// Shows every entry of a plan, however much that is. Call it where blocking is allowed.
    pub fn each(
        &self,
        plan: &Plan,
        show: &mut dyn FnMut(StoredEntry) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let Pick::Bytes { from, .. } = plan.pick else {
            return Ok(());
        };
        let mut windows = self.windows.visit();
        for part in &plan.parts {
            let mut rows = RowCursor::entering(part, from)?;
            loop {
                let chunk = rows.next_chunk()?;
                if chunk.is_empty() {
                    break;
                }
                let mut rest = &chunk[..];
                while !rest.is_empty() {
                    let mut sum = 0;
                    let fits = |row: &&Row| {
                        sum += u64::from(row.len);
                        sum <= EACH_BYTES
                    };
                    let count = rest.iter().take_while(fits).count().max(1);
                    let (now, later) = rest.split_at(count);
                    let mut entries = Vec::with_capacity(count);
                    read_entries(&mut windows, plan.group, part.segment(), now, &mut entries)?;
                    for entry in entries {
                        if show(entry).is_break() {
                            return Ok(());
                        }
                    }
                    rest = later;
                }
            }
        }
        Ok(())
    }
}

fn read_bytes(
    windows: &mut Visit<'_>,
    plan: &Plan,
    from: From,
    max_bytes: u64,
    count_near: &dyn Fn(&[Row]) -> usize,
    skips_at_roll: bool,
) -> Result<Vec<StoredEntry>, ReadError> {
    let mut entries: Vec<StoredEntry> = Vec::new();
    let mut taken = 0;
    for part in &plan.parts {
        let mut rows = RowCursor::entering(part, from)?;
        let mut skips = skips_at_roll && !entries.is_empty();
        // All rows before any bytes: a long run in two halves would be two short pieces, each with a window around it.
        let mut wanted = Vec::new();
        let mut is_full = false;
        while !is_full {
            let mut chunk = rows.next_chunk()?;
            if chunk.is_empty() {
                break;
            }
            if std::mem::take(&mut skips) {
                chunk.remove(0);
            }
            // Who looks for records passes over what was erased; who copies the log needs to know that it was.
            if matches!(from, From::Offset(_)) {
                chunk.retain(|row| !row.is_erased());
            }
            let offered = chunk.len();
            let fits = chunk
                .iter()
                .scan(taken, |sum, row| {
                    *sum += cost_of(row);
                    Some(*sum)
                })
                .take_while(|sum| *sum <= max_bytes)
                .count()
                .min(count_near(&chunk));
            // Progress is worth more than the limit: the first entry always fits.
            let fits = if entries.is_empty() && wanted.is_empty() {
                fits.max(1).min(offered)
            } else {
                fits
            };
            chunk.truncate(fits);
            taken += chunk.iter().map(cost_of).sum::<u64>();
            wanted.append(&mut chunk);
            is_full = fits < offered;
        }
        entries.reserve(wanted.len());
        read_entries(windows, plan.group, part.segment(), &wanted, &mut entries)?;
        if is_full {
            break;
        }
    }
    Ok(entries)
}

/// What an entry takes of a limit: those without bytes take memory, too.
fn cost_of(row: &Row) -> u64 {
    match row.is_erased() {
        true => ERASED_COST_BYTES,
        false => u64::from(row.len),
    }
}

fn read_first(
    windows: &mut Visit<'_>,
    plan: &Plan,
    offset: u64,
    ts: i64,
) -> Result<Vec<StoredEntry>, ReadError> {
    for part in &plan.parts {
        let mut rows = RowCursor::at_start(part);
        loop {
            let chunk = rows.next_chunk()?;
            let has_it =
                |row: &&Row| !row.is_erased() && row.next_offset() > offset && row.max_ts >= ts;
            if let Some(row) = chunk.iter().find(has_it) {
                return read_one(windows, plan.group, part.segment(), row);
            }
            if chunk.is_empty() {
                break;
            }
        }
    }
    Ok(Vec::new())
}

fn read_newest(
    windows: &mut Visit<'_>,
    plan: &Plan,
    offset: u64,
) -> Result<Vec<StoredEntry>, ReadError> {
    let counts = |row: &&Row| !row.is_erased() && row.next_offset() > offset;
    let mut newest: Option<(&Arc<Segment>, Row)> = None;
    for part in &plan.parts {
        let mut rows = RowCursor::at_start(part);
        loop {
            let chunk = rows.next_chunk()?;
            for row in chunk.iter().filter(counts) {
                if newest
                    .as_ref()
                    .is_none_or(|(_, best)| row.max_ts > best.max_ts)
                {
                    newest = Some((part.segment(), *row));
                }
            }
            if chunk.is_empty() {
                break;
            }
        }
    }
    newest.map_or(Ok(Vec::new()), |(segment, row)| {
        read_one(windows, plan.group, segment, &row)
    })
}

fn read_one(
    windows: &mut Visit<'_>,
    group: GroupUid,
    segment: &Segment,
    row: &Row,
) -> Result<Vec<StoredEntry>, ReadError> {
    let mut entries = Vec::new();
    let rows = std::slice::from_ref(row);
    read_entries(windows, group, segment, rows, &mut entries)?;
    Ok(entries)
}

impl Part {
    fn segment(&self) -> &Arc<Segment> {
        match self {
            Part::Rows { segment, .. } | Part::Sealed { segment, .. } => segment,
        }
    }
}

/// Walks over the rows of a part without having all of them in memory.
struct RowCursor<'a> {
    part: &'a Part,
    /// How many rows of the part were handed out or skipped.
    done: u64,
    /// Rows after those, which the search brought along.
    ahead: Vec<Row>,
}

impl<'a> RowCursor<'a> {
    fn at_start(part: &'a Part) -> Self {
        Self {
            part,
            done: 0,
            ahead: Vec::new(),
        }
    }

    fn entering(part: &'a Part, from: From) -> Result<Self, ReadError> {
        let mut cursor = Self::at_start(part);
        let Part::Sealed { first_index, .. } = part else {
            return Ok(cursor);
        };
        match from {
            From::Index(index) => cursor.done = index.saturating_sub(*first_index),
            From::Offset(offset) => cursor.seek(offset)?,
        }
        Ok(cursor)
    }

    /// Skips the rows that end at or before `offset`.
    fn seek(&mut self, offset: u64) -> Result<(), ReadError> {
        let mut after = self.len();
        // One row at a time, until what is left is read at once.
        while after - self.done > ROWS_AT_ONCE {
            let middle = self.done + (after - self.done) / 2;
            if self.sealed_rows(middle, 1)?[0].next_offset() <= offset {
                self.done = middle + 1;
            } else {
                after = middle;
            }
        }
        let mut rows = self.next_chunk()?;
        let skipped = rows.partition_point(|row| row.next_offset() <= offset);
        self.ahead = rows.split_off(skipped);
        self.done -= self.ahead.len() as u64;
        Ok(())
    }

    fn len(&self) -> u64 {
        match self.part {
            Part::Rows { rows, .. } => rows.len() as u64,
            Part::Sealed {
                first_index,
                last_index,
                ..
            } => last_index - first_index + 1,
        }
    }

    /// The next rows; none at the end.
    fn next_chunk(&mut self) -> Result<Vec<Row>, ReadError> {
        if !self.ahead.is_empty() {
            self.done += self.ahead.len() as u64;
            return Ok(std::mem::take(&mut self.ahead));
        }
        let count = self.len().saturating_sub(self.done).min(ROWS_AT_ONCE);
        let rows = match self.part {
            Part::Rows { rows, .. } => rows
                .iter()
                .skip(usize_of(self.done))
                .take(usize_of(count))
                .copied()
                .collect(),
            Part::Sealed { .. } if count == 0 => Vec::new(),
            Part::Sealed { .. } => self.sealed_rows(self.done, count)?,
        };
        self.done += count;
        Ok(rows)
    }

    fn sealed_rows(&self, skipped: u64, count: u64) -> Result<Vec<Row>, ReadError> {
        let Part::Sealed {
            segment,
            first_row,
            first_index,
            ..
        } = self.part
        else {
            return Ok(Vec::new());
        };
        let failed = |source| ReadError::Io {
            path: segment.rows_path(),
            position: first_row + skipped,
            source,
        };
        let file = segment.rows_file().map_err(failed)?;
        file.rows(
            segment.short_number(),
            first_row + skipped,
            first_index + skipped,
            usize_of(count),
        )
        .map_err(failed)
    }
}

/// Reads entries of one segment; of those that were erased nothing is there to be read.
fn read_entries(
    windows: &mut Visit<'_>,
    group: GroupUid,
    segment: &Segment,
    rows: &[Row],
    entries: &mut Vec<StoredEntry>,
) -> Result<(), ReadError> {
    for rows in rows.chunk_by(|left, right| left.is_erased() == right.is_erased()) {
        if rows[0].is_erased() {
            entries.extend(rows.iter().map(|row| StoredEntry {
                row: *row,
                bytes: Bytes::new(),
            }));
        } else {
            read_stored(windows, group, segment, rows, entries)?;
        }
    }
    Ok(())
}

/// Reads neighbours with one system call.
fn read_stored(
    windows: &mut Visit<'_>,
    group: GroupUid,
    segment: &Segment,
    rows: &[Row],
    entries: &mut Vec<StoredEntry>,
) -> Result<(), ReadError> {
    let near = |left: &Row, right: &Row| {
        let end = end_of(left);
        u64::from(right.position) >= end && u64::from(right.position) - end <= READ_GAP_BYTES
    };
    let mut records = Vec::with_capacity(rows.len());
    for neighbours in rows.chunk_by(near) {
        let mut rest = neighbours;
        while let Some(first) = rest.first() {
            let start = u64::from(first.position);
            let together = rest
                .iter()
                .take_while(|row| end_of(row) - start <= READ_MAX_BYTES)
                .count()
                .max(1);
            let (now, later) = rest.split_at(together);
            read_run(windows, segment, now, &mut records)?;
            rest = later;
        }
    }
    warm_headers(&records);
    for (row, record) in rows.iter().zip(records) {
        entries.push(checked(group, segment, row, record)?);
    }
    Ok(())
}

/// Adds one record for each row, with its header.
fn read_run(
    windows: &mut Visit<'_>,
    segment: &Segment,
    rows: &[Row],
    records: &mut Vec<Bytes>,
) -> Result<(), ReadError> {
    let Some((last, others)) = rows.split_last() else {
        return Ok(());
    };
    let (start, end) = (u64::from(rows[0].position), end_of(last));
    let failed = |source| ReadError::Io {
        path: segment.path().to_owned(),
        position: start,
        source,
    };
    let mut run = match windows.piece(segment, start, end).map_err(failed)? {
        Some(run) => run,
        None => read_alone(segment, start, end).map_err(failed)?,
    };
    let place =
        |row: &Row| usize_of(u64::from(row.position) - start)..usize_of(end_of(row) - start);
    records.extend(others.iter().map(|row| run.slice(place(row))));
    run.advance(place(last).start);
    records.push(run);
    Ok(())
}

/// What comes from the disk is in no processor's cache. A loop that does nothing else waits for the memory of many
/// headers at once; the checks would wait for one after the other.
fn warm_headers(records: &[Bytes]) {
    let mut sum = 0;
    for record in records {
        for at in (0..=RECORD_HEADER_BYTES + SELF_CHECKED_PREFIX_BYTES).step_by(CACHE_LINE_BYTES) {
            sum ^= record.get(at).unwrap_or(&0);
        }
    }
    black_box(sum);
}

/// The entry in a record, if it is sound and the one that the row stands for.
fn checked(
    group: GroupUid,
    segment: &Segment,
    row: &Row,
    mut record: Bytes,
) -> Result<StoredEntry, ReadError> {
    let corrupt = |reason| ReadError::Corrupt {
        path: segment.path().to_owned(),
        position: u64::from(row.position),
        reason,
    };
    let (header, _) = read_record(&record, segment.salt()).map_err(corrupt)?;
    let found = (
        header.kind,
        header.group,
        header.index,
        header.term,
        header.len,
    );
    if found != (Kind::Entry, group, row.index, row.term, row.len) {
        return Err(corrupt("another record than the index says"));
    }
    record.advance(RECORD_HEADER_BYTES);
    Ok(StoredEntry {
        row: *row,
        bytes: record,
    })
}

/// Reads through the page cache, which others may have filled.
fn read_alone(segment: &Segment, start: u64, end: u64) -> io::Result<Bytes> {
    read_exact(segment.file()?, start, usize_of(end - start))
}

fn end_of(row: &Row) -> u64 {
    u64::from(row.position) + RECORD_HEADER_BYTES as u64 + u64::from(row.len)
}

fn read_exact(file: &std::fs::File, start: u64, len: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let position = start + bytes.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut bytes), position) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    // The allocator may have given more than was asked for, and the read used it.
    bytes.truncate(len);
    Ok(Bytes::from(bytes))
}

fn usize_of(number: u64) -> usize {
    usize::try_from(number).expect("positions in memory have 64 bits")
}
