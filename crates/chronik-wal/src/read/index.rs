//! The location of every live entry: in-memory rows for unsealed segments, one span per group and segment for sealed
//! ones, and the list of cold files. It is owned by one thread and has no lock.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashMap;

use crate::error::{Damage, FileId};
use crate::event::{ColdChange, SegmentChange};
use crate::format::index_file::RowRange;
use crate::format::segment::Segment;
use crate::mover::held::HeldFile;
use crate::read::plan::{Part, Pick, Plan};
use crate::record::{GroupUid, Row, Trim, flags};
use crate::write::manifest::share;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Index {
    groups: FxHashMap<GroupUid, GroupIndex>,
    segments: FxHashMap<u32, Arc<Segment>>,
}

/// Where a plan starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum From {
    /// The first entry that ends after this offset.
    Offset(u64),
    /// The entry of this log index.
    Index(u64),
}

impl From {
    /// Whether it skips entries that end with this index and before this offset.
    pub(crate) fn is_after(self, last_index: u64, next_offset: u64) -> bool {
        match self {
            Self::Offset(offset) => next_offset <= offset,
            Self::Index(index) => last_index < index,
        }
    }
}

/// What a group's log holds: entries `first_index..=last_index`, offsets
/// `first_offset..next_offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    pub first_index: u64,
    pub last_index: u64,
    pub first_offset: u64,
    pub next_offset: u64,
}

/// The live entries of a group in one cold file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColdPiece {
    pub first_index: u64,
    pub last_index: u64,
    pub first_offset: u64,
    pub next_offset: u64,
    /// Stored bytes; an estimate once the file is partly trimmed.
    pub bytes: u64,
    /// The length of the file.
    pub file_bytes: u64,
    /// `i64::MIN` if all entries are erased.
    pub max_ts: i64,
}

/// What retention keeps; `None` keeps everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    /// Keep at least this many stored bytes.
    pub bytes: Option<u64>,
    /// Entries whose newest record is older than this may be deleted.
    pub oldest_ts: Option<i64>,
    /// Entries that end at or below this offset may be deleted.
    pub below_offset: Option<u64>,
    /// Never trim above this index (the commit index).
    pub limit_index: u64,
}

/// Minimum number of bytes that a plan covers if it includes sealed entries.
const MIN_PLANNED_BYTES: u64 = 1 << 20;

impl Index {
    /// Starts the log of a new group, or restarts it after an installed snapshot.
    pub fn reset(&mut self, group: GroupUid, trim: Trim) {
        self.groups.insert(group, GroupIndex::starting_after(trim));
    }

    /// Adds a durable entry; it supersedes rows of the same and higher indexes.
    pub fn insert(&mut self, group: GroupUid, row: Row) {
        let before = || {
            GroupIndex::starting_after(Trim {
                index: row.index - 1,
                term: 0,
                offset: row.base_offset,
            })
        };
        let group = self.groups.entry(group).or_insert_with(before);
        group.truncate_from(row.index, row.base_offset);
        group.push(row);
    }

    /// Applies a change to the set of segments.
    pub fn apply(&mut self, change: SegmentChange) {
        match change {
            SegmentChange::Opened(segment) => {
                self.segments.insert(segment.short_number(), segment);
            }
            SegmentChange::Sealed { segment, ranges } => {
                for range in ranges.iter() {
                    if let Some(group) = self.groups.get_mut(&range.group) {
                        group.seal(short(segment), range);
                    }
                }
            }
            SegmentChange::Recycled { segment } => {
                self.segments.remove(&short(segment));
            }
        }
    }

    /// Applies a change to a group's cold files.
    pub fn apply_cold(&mut self, change: ColdChange) {
        if let Some(prepend) = change.prepend
            && let Some(group) = self.groups.get_mut(&change.group)
            && group.trim.index == prepend.old_trim_index
        {
            group.trim = prepend.new_trim;
        }

        // A group is removed and reset before those records are durable, so the files may be of an earlier log of its uid.
        // The new log has no entries yet, so they either reach beyond it or count as trimmed.
        if let Some(group) = self.groups.get_mut(&change.group)
            && let Some(last) = change.files.last()
            && (group.trim.index + 1..=group.last_index()).contains(&last.file.last_index)
        {
            group.set_cold(change);
        }
    }

    /// Forgets the entries up to `trim.index`.
    pub fn trim(&mut self, group: GroupUid, trim: Trim) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.trim_through(trim);
        }
    }

    /// Moves some groups to an index of their own. From then on both need every [`SegmentChange`].
    #[must_use]
    pub fn split_off(&mut self, is_moved: impl Fn(GroupUid) -> bool) -> Index {
        Index {
            groups: self.groups.extract_if(|uid, _| is_moved(*uid)).collect(),
            segments: self.segments.clone(),
        }
    }

    /// Forgets a destroyed group.
    pub fn remove(&mut self, group: GroupUid) {
        self.groups.remove(&group);
    }

    /// What the group's log holds; `None` for an unknown group.
    pub fn extent(&self, group: GroupUid) -> Option<Extent> {
        self.groups.get(&group).map(GroupIndex::extent)
    }

    /// The trim point the group's log starts after.
    pub fn trimmed(&self, group: GroupUid) -> Option<Trim> {
        self.groups.get(&group).map(|group| group.trim)
    }

    /// Returns the row of an entry in an unsealed segment.
    pub fn row(&self, group: GroupUid, index: u64) -> Option<Row> {
        let group = self.groups.get(&group)?;
        let row = group.rows.get(group.count_rows_before(index))?;
        if row.index > index {
            return None;
        }
        Some(row.at(index))
    }

    /// Plans a read of about `max_bytes` of entries from `from` on; at least one entry if there is any.
    pub fn plan(&self, group: GroupUid, from: From, max_bytes: usize) -> Plan {
        self.plan_bytes(group, from, max_bytes, MIN_PLANNED_BYTES)
    }

    /// Plans a read of one entry in constant space. It finds none if the rest of its sealed span is erased.
    pub fn plan_first(&self, group: GroupUid, from: From) -> Plan {
        self.plan_bytes(group, from, 0, 0)
    }

    fn plan_bytes(
        &self,
        group: GroupUid,
        from: From,
        max_bytes: usize,
        min_if_sealed: u64,
    ) -> Plan {
        let Some(entries) = self.groups.get(&group) else {
            return Plan::default();
        };

        let mut plan = entries.empty_plan(group, Pick::Bytes { from, max_bytes });
        let is_before = |last_index, next_offset| from.is_after(last_index, next_offset);
        let passed = entries
            .cold
            .partition_point(|held| is_before(held.file.last_index, held.file.next_offset));
        let cold = &entries.cold[passed..];
        let skipped = entries
            .spans
            .partition_point(|span| is_before(span.last_index, span.next_offset));

        // Spans may turn out to hold almost nothing; the reader stops once it has enough.
        let mut budget = if !cold.is_empty() || skipped < entries.spans.len() {
            (max_bytes as u64).max(min_if_sealed)
        } else {
            max_bytes as u64
        };
        for (number, held) in cold.iter().enumerate() {
            if budget == 0 && number > 0 {
                return plan;
            }
            plan.cold.push(held.clone());
            if number > 0 {
                budget = budget.saturating_sub(held.file.bytes);
            }
        }

        for (number, span) in entries.spans.iter().enumerate().skip(skipped) {
            if budget == 0 && !plan.is_empty() {
                return plan;
            }
            plan.parts.extend(self.sealed_part(span));
            // The read may start near the end of the first span, so that one does not count toward the budget.
            if number > skipped {
                budget = budget.saturating_sub(span.bytes);
            }
        }

        self.add_unsealed_rows(entries, from, budget, &mut plan);
        plan
    }

    fn add_unsealed_rows(
        &self,
        entries: &GroupIndex,
        from: From,
        mut budget: u64,
        plan: &mut Plan,
    ) {
        let start = match from {
            From::Offset(offset) => entries
                .rows
                .partition_point(|row| row.next_offset() <= offset),
            From::Index(index) => entries.count_rows_before(index),
        };

        for row in entries.rows.iter().skip(start) {
            if row.flags & flags::ERASED != 0 {
                // Only a read by index sees erased entries.
                if let From::Index(index) = from {
                    plan.parts.extend(self.run_part(row, index));
                }
                continue;
            }

            let len = u64::from(row.len);
            if len > budget && (!plan.parts.is_empty() || (budget == 0 && !plan.cold.is_empty())) {
                return;
            }
            budget = budget.saturating_sub(len);
            self.push_unsealed_row(row.at(row.index), plan);
        }
    }

    fn push_unsealed_row(&self, row: Row, plan: &mut Plan) {
        if let Some(Part::Rows { segment, rows }) = plan.parts.last_mut()
            && segment.number() == row.segment
        {
            rows.push(row);
        } else if let Some(segment) = self.segments.get(&short(row.segment)) {
            plan.parts.push(Part::Rows {
                segment: Arc::clone(segment),
                rows: vec![row],
            });
        }
    }

    fn run_part(&self, run: &UnsealedRow, from_index: u64) -> Option<Part> {
        Some(Part::Run {
            segment: Arc::clone(self.segments.get(&run.segment)?),
            first: run.at(run.index.max(from_index)),
            last_index: run.last_index(),
        })
    }

    fn sealed_part(&self, span: &Span) -> Option<Part> {
        let segment = Arc::clone(self.segments.get(&span.segment)?);
        Some(Part::Sealed {
            segment,
            first_row: u64::from(span.range_row) + (span.first_index - span.range_index),
            first_index: span.first_index,
            last_index: span.last_index,
            bytes: span.bytes,
        })
    }

    /// Plans a read of the first entry that ends after `offset` and has a record at or after `ts`. Only the read shows
    /// whether there is one: the plan may turn out to be empty.
    pub fn first_at_or_after_timestamp(
        &self,
        group: GroupUid,
        offset: u64,
        ts: i64,
    ) -> Option<Plan> {
        let entries = self.groups.get(&group)?;
        let mut plan = entries.empty_plan(group, Pick::FirstAtOrAfter { offset, ts });
        for held in entries.cold.iter() {
            if held.file.next_offset > offset && held.file.max_ts >= ts {
                plan.cold.push(held.clone());
                if entries.is_whole_after(held, offset) {
                    break;
                }
            }
        }

        let newer = entries
            .spans
            .iter()
            .filter(|span| span.next_offset > offset && span.max_ts >= ts);
        plan.parts
            .extend(newer.filter_map(|span| self.sealed_part(span)));

        if let Some(row) = entries
            .rows
            .iter()
            .find(|row| row.next_offset() > offset && row.max_ts >= ts)
        {
            self.push_unsealed_row(row.at(row.index), &mut plan);
        }

        if plan.is_empty() { None } else { Some(plan) }
    }

    /// The entry with the newest record of those that end after `offset`, the earliest of them
    /// if there are several.
    pub fn max_timestamp(&self, group: GroupUid, offset: u64) -> Option<Plan> {
        let entries = self.groups.get(&group)?;
        let mut plan = entries.empty_plan(group, Pick::Newest { offset });
        let newest_row = entries
            .rows
            .iter()
            .rev()
            .filter(|row| row.next_offset() > offset)
            .max_by_key(|row| row.max_ts);

        let spans = || {
            let spans = entries.spans.iter();
            spans.filter(|span| span.next_offset > offset)
        };

        // In a span that begins before the offset, the newest record may also lie before the offset.
        let newest_whole = spans()
            .enumerate()
            .filter(|(number, span)| *number > 0 && !span.was_cut)
            .map(|(_, span)| span.max_ts)
            .max();
        let files = || {
            entries
                .cold
                .iter()
                .filter(|held| held.file.next_offset > offset)
        };
        let whole_files = files().filter(|held| entries.is_whole_after(held, offset));
        let floor = newest_whole
            .max(whole_files.map(|held| held.file.max_ts).max())
            .max(newest_row.map(|row| row.max_ts));
        let candidates = files().filter(|held| Some(held.file.max_ts) >= floor);
        plan.cold.extend(candidates.cloned());

        let candidates = spans().filter(|span| Some(span.max_ts) >= floor);
        plan.parts
            .extend(candidates.filter_map(|span| self.sealed_part(span)));
        if let Some(row) = newest_row
            && Some(row.max_ts) >= floor
        {
            self.push_unsealed_row(row.at(row.index), &mut plan);
        }

        if plan.is_empty() { None } else { Some(plan) }
    }

    /// The newest timestamp of the records from `offset` on, without reading a file. A sealed segment or a cold file
    /// that reaches beyond the offset counts as a whole.
    pub fn newest_timestamp(&self, group: GroupUid, offset: u64) -> Option<i64> {
        let entries = self.groups.get(&group)?;
        let files = entries
            .cold
            .iter()
            .map(|held| (held.file.next_offset, held.file.max_ts));
        let spans = entries
            .spans
            .iter()
            .map(|span| (span.next_offset, span.max_ts));
        let rows = entries
            .rows
            .iter()
            .map(|row| (row.next_offset(), row.max_ts));

        files
            .chain(spans)
            .chain(rows)
            .filter(|(next_offset, _)| *next_offset > offset)
            .map(|(_, max_ts)| max_ts)
            .max()
    }

    /// Stored bytes of the group's live entries; an estimate once a sealed segment is
    /// partly trimmed.
    pub fn bytes(&self, group: GroupUid) -> u64 {
        self.groups.get(&group).map_or(0, GroupIndex::total_bytes)
    }

    /// Stored bytes of the group's entries above `index`; an estimate if that is inside a sealed segment or a cold file.
    pub fn bytes_after(&self, group: GroupUid, index: u64) -> u64 {
        let Some(entries) = self.groups.get(&group) else {
            return 0;
        };

        let rows = entries
            .rows
            .iter()
            .skip(entries.count_rows_before(index + 1));
        let spans = entries.spans.iter().rev();
        let spans = spans.map(|span| (span.first_index, span.last_index, span.bytes));
        let files = entries.cold.iter().rev().map(|held| entries.piece(held));
        let files = files.map(|file| (file.first_index, file.last_index, file.bytes));
        let parts = spans.chain(files).take_while(|(_, last, _)| *last > index);
        let parts = parts.map(|(first, last, bytes)| {
            share(bytes, last + 1 - first.max(index + 1), last + 1 - first)
        });
        parts.chain(rows.map(|row| u64::from(row.len))).sum()
    }

    /// Returns the trim point that satisfies `retention`, if it is above the current one. Unsealed segments are cut at
    /// any entry, sealed ones and cold files only at their end.
    pub fn offset_to_keep(&self, group: GroupUid, retention: Retention) -> Option<Trim> {
        let entries = self.groups.get(&group)?;
        let mut left = entries.total_bytes();
        let mut keep = None;
        let files = entries.cold.iter().map(|held| Unit {
            bytes: entries.piece(held).bytes,
            max_ts: held.file.max_ts,
            end: held.end(),
            term_known: true,
        });

        let spans = entries.spans.iter().map(Span::as_unit);
        let rows = entries.rows.iter().map(UnsealedRow::as_unit);
        for unit in files.chain(spans).chain(rows) {
            let too_many = retention
                .bytes
                .is_some_and(|bytes| left.saturating_sub(unit.bytes) >= bytes);
            let too_old = retention
                .oldest_ts
                .is_some_and(|oldest| unit.max_ts < oldest);
            let passed = retention
                .below_offset
                .is_some_and(|offset| unit.end.offset <= offset);
            if unit.end.index > retention.limit_index || !(too_many || too_old || passed) {
                break;
            }

            left = left.saturating_sub(unit.bytes);
            if unit.term_known {
                keep = Some(unit.end);
            }
        }

        keep
    }

    /// The group's cold files, in the order of the log.
    pub fn cold_files(&self, group: GroupUid) -> impl Iterator<Item = ColdPiece> + '_ {
        let entries = self.groups.get(&group).into_iter();
        entries.flat_map(|entries| entries.cold.iter().map(|held| entries.piece(held)))
    }

    /// The last index in the group's cold files, or its trim index if it has none.
    pub fn cold_index(&self, group: GroupUid) -> u64 {
        self.groups.get(&group).map_or(0, GroupIndex::cold_index)
    }

    /// The clean offset that a [`crate::Replacement`] set, as of the checkpoint on disk.
    pub fn clean_offset(&self, group: GroupUid) -> u64 {
        self.groups
            .get(&group)
            .map_or(0, |group| group.clean_offset)
    }

    /// Returns the part of the damage that is still in the group's log and still read from its file, if any. Its offsets
    /// are bounded by those of its span or file.
    pub fn locate(&self, group: GroupUid, damage: &Damage) -> Option<Damage> {
        let entries = self.groups.get(&group)?;
        let (index, first_offset, next_offset) = match damage.file {
            FileId::Segment(segment) => {
                let index = damage.index.max(entries.cold_index() + 1);
                let first_offset = self.offsets_in(group, index, segment)?.0;
                let last = self.offsets_in(group, damage.last_index, segment);
                (
                    index,
                    first_offset,
                    last.map_or(entries.extent().next_offset, |(_, next)| next),
                )
            }
            FileId::Cold { .. } => {
                let held = entries.cold.iter().find(|held| held.id() == damage.file)?;
                let piece = entries.piece(held);
                (
                    damage.index.max(piece.first_index),
                    piece.first_offset,
                    piece.next_offset,
                )
            }
        };

        let last_index = damage.last_index.min(entries.last_index());
        if index > last_index {
            return None;
        }

        Some(Damage {
            index,
            last_index,
            first_offset: damage.first_offset.max(first_offset),
            next_offset: damage.next_offset.min(next_offset),
            ..damage.clone()
        })
    }

    /// Bounds of the offsets of the entry `index`, if it is part of the group's log and is read from this segment.
    pub(crate) fn offsets_in(
        &self,
        group: GroupUid,
        index: u64,
        segment: u32,
    ) -> Option<(u64, u64)> {
        if let Some(row) = self.row(group, index) {
            if row.segment != u64::from(segment) {
                return None;
            }
            return Some((row.base_offset, row.next_offset()));
        }

        let entries = self.groups.get(&group)?;
        let number = entries
            .spans
            .partition_point(|span| span.last_index < index);
        let span = entries.spans.get(number)?;
        let before = entries.spans[..number].last();
        let first_offset = before.map_or(entries.cold_offset(), |before| before.next_offset);
        if span.first_index > index || span.segment != segment {
            return None;
        }

        Some((first_offset, span.next_offset))
    }

    /// Whether the group's log is known here.
    pub fn contains(&self, group: GroupUid) -> bool {
        self.groups.contains_key(&group)
    }

    pub(crate) fn add_segment(&mut self, segment: Arc<Segment>) {
        self.segments.insert(segment.short_number(), segment);
    }

    /// During recovery, applies the start, the end and the cold files of a log as recorded in the checkpoint.
    pub(crate) fn apply_checkpoint_bounds(
        &mut self,
        cold: ColdChange,
        trim: Trim,
        last_index: u64,
        next_offset: u64,
    ) {
        if let Some(group) = self.groups.get_mut(&cold.group) {
            group.truncate_from(last_index + 1, next_offset);
            group.trim_through(trim);
            group.trim = trim;
            group.set_cold(cold);
        }
    }

    /// During recovery, adds a sealed segment's entries, in write order.
    pub(crate) fn insert_range(&mut self, segment: u32, range: &RowRange) {
        if let Some(group) = self.groups.get_mut(&range.group) {
            group.truncate_from(range.first_index, range.first_offset);
            group.bytes += range.bytes;
            group.spans.push(Span::of(segment, range));
            group.rows_first = range.last_index() + 1;
        }
    }
}

/// The in-memory row of an entry in an unsealed segment, or of a run of erased entries.
#[derive(Debug, Clone, Copy)]
struct UnsealedRow {
    index: u64,
    entries: u32,
    base_offset: u64,
    max_ts: i64,
    term: u64,
    segment: u32,
    position: u32,
    len: u32,
    record_count: u32,
    flags: u8,
    version: u8,
}

const _: () = assert!(size_of::<UnsealedRow>() == 56);

impl UnsealedRow {
    fn of(row: &Row) -> Self {
        Self {
            index: row.index,
            entries: row.entries(),
            base_offset: row.base_offset,
            max_ts: row.entry_at(row.index).max_ts,
            term: row.term,
            segment: short(row.segment),
            position: row.position,
            len: row.len,
            record_count: row.record_count,
            flags: row.flags,
            version: row.version,
        }
    }

    fn at(&self, index: u64) -> Row {
        Row {
            index,
            base_offset: self.base_offset,
            max_ts: self.max_ts,
            term: self.term,
            segment: u64::from(self.segment),
            position: self.position,
            len: self.len,
            record_count: self.record_count,
            flags: self.flags,
            version: self.version,
        }
    }

    fn next_offset(&self) -> u64 {
        self.base_offset + u64::from(self.record_count)
    }

    fn last_index(&self) -> u64 {
        self.index.saturating_add(u64::from(self.entries - 1))
    }

    /// Shortens a run to a part of itself.
    fn cut_to(&mut self, first_index: u64, last_index: u64) {
        self.index = first_index;
        self.entries = u32::try_from(last_index + 1 - first_index).expect("it only became shorter");
    }

    fn as_unit(&self) -> Unit {
        Unit {
            bytes: u64::from(self.len),
            max_ts: self.max_ts,
            end: Trim {
                index: self.last_index(),
                term: self.term,
                offset: self.next_offset(),
            },
            term_known: true,
        }
    }
}

/// Live entries of a sealed segment that are contiguous in its index file.
#[derive(Debug, Clone, Copy)]
struct Span {
    segment: u32,
    range_row: u32,
    /// Index of the entry that row `range_row` belongs to.
    range_index: u64,
    first_index: u64,
    last_index: u64,
    next_offset: u64,
    /// An upper bound once the span was cut.
    max_ts: i64,
    last_term: u64,
    bytes: u64,
    was_cut: bool,
    /// A span whose tail was truncated does not know the term of its new last entry.
    term_known: bool,
}

impl Span {
    fn of(segment: u32, range: &RowRange) -> Self {
        Self {
            segment,
            range_row: range.first_row,
            range_index: range.first_index,
            first_index: range.first_index,
            last_index: range.last_index(),
            next_offset: range.next_offset,
            max_ts: range.max_ts,
            last_term: range.last_term,
            bytes: range.bytes,
            was_cut: false,
            term_known: true,
        }
    }

    fn entries(&self) -> u64 {
        self.last_index - self.first_index + 1
    }

    /// Shortens the span and returns the number of bytes removed.
    fn cut_to(&mut self, first_index: u64, last_index: u64) -> u64 {
        let bytes = self.bytes;
        let entries = self.entries();
        self.first_index = first_index;
        self.last_index = last_index;
        self.bytes = share(bytes, self.entries(), entries);
        self.was_cut = true;
        bytes - self.bytes
    }

    fn as_unit(&self) -> Unit {
        Unit {
            bytes: self.bytes,
            max_ts: self.max_ts,
            end: Trim {
                index: self.last_index,
                term: self.last_term,
                offset: self.next_offset,
            },
            term_known: self.term_known,
        }
    }
}

/// The smallest unit that retention can delete.
struct Unit {
    bytes: u64,
    max_ts: i64,
    end: Trim,
    term_known: bool,
}

/// The log of one group: cold files, spans, then rows, without a gap.
#[derive(Debug)]
struct GroupIndex {
    trim: Trim,
    cold: Arc<[HeldFile]>,
    cold_bytes: u64,
    clean_offset: u64,
    /// Of the spans and rows.
    bytes: u64,
    spans: Vec<Span>,
    /// Index of the first row, or of the next entry if there is none.
    rows_first: u64,
    rows: VecDeque<UnsealedRow>,
}

impl GroupIndex {
    fn starting_after(trim: Trim) -> Self {
        Self {
            trim,
            cold: Arc::default(),
            cold_bytes: 0,
            clean_offset: 0,
            bytes: 0,
            spans: Vec::new(),
            rows_first: trim.index + 1,
            rows: VecDeque::new(),
        }
    }

    fn last_index(&self) -> u64 {
        self.rows
            .back()
            .map_or(self.rows_first.saturating_sub(1), UnsealedRow::last_index)
    }

    /// How many rows end before the entry `index`.
    fn count_rows_before(&self, index: u64) -> usize {
        self.rows.partition_point(|row| row.last_index() < index)
    }

    fn extent(&self) -> Extent {
        let last_row = self.rows.back().map(UnsealedRow::next_offset);
        let last_span = self.spans.last().map(|span| span.next_offset);
        Extent {
            first_index: self.trim.index + 1,
            last_index: self.last_index(),
            first_offset: self.trim.offset,
            next_offset: last_row.or(last_span).unwrap_or(self.cold_offset()),
        }
    }

    fn total_bytes(&self) -> u64 {
        self.cold_bytes + self.bytes
    }

    fn cold_index(&self) -> u64 {
        self.cold
            .last()
            .map_or(self.trim.index, |held| held.file.last_index)
    }

    fn cold_offset(&self) -> u64 {
        self.cold
            .last()
            .map_or(self.trim.offset, |held| held.file.next_offset)
    }

    fn empty_plan(&self, group: GroupUid, pick: Pick) -> Plan {
        Plan {
            group,
            trim: self.trim,
            pick,
            ..Plan::default()
        }
    }

    /// Whether the newest record of a file is neither trimmed nor before `offset`.
    fn is_whole_after(&self, held: &HeldFile, offset: u64) -> bool {
        held.file.first_index > self.trim.index
            && held.file.first_offset >= offset
            && held.file.max_ts >= 0
    }

    fn piece(&self, held: &HeldFile) -> ColdPiece {
        let file = &held.file;
        let first_index = file.first_index.max(self.trim.index + 1);
        let entries_from = |index: u64| file.last_index + 1 - index;
        ColdPiece {
            first_index,
            last_index: file.last_index,
            first_offset: file.first_offset.max(self.trim.offset),
            next_offset: file.next_offset,
            bytes: share(
                file.bytes,
                entries_from(first_index),
                entries_from(file.first_index),
            ),
            file_bytes: file.len,
            max_ts: file.max_ts,
        }
    }

    /// Reads the entries of these files from there instead of the WAL.
    fn set_cold(&mut self, change: ColdChange) {
        self.cold = change.files;
        self.clean_offset = change.clean_offset;
        self.trim_cold();
        self.drop_wal_through(self.cold_index());
    }

    fn trim_cold(&mut self) {
        let gone = self
            .cold
            .partition_point(|held| held.file.last_index <= self.trim.index);
        if gone > 0 {
            self.cold = self.cold[gone..].into();
        }
        self.cold_bytes = self.cold.iter().map(|held| self.piece(held).bytes).sum();
    }

    fn push(&mut self, row: Row) {
        if self.rows.is_empty() {
            self.rows_first = row.index;
            // An idle group has only the entry of its last election.
            self.rows.reserve_exact(1);
        }
        self.bytes += u64::from(row.len);
        self.rows.push_back(UnsealedRow::of(&row));
    }

    /// Drops `index` and everything above; what is left ends at `next_offset`.
    fn truncate_from(&mut self, index: u64, next_offset: u64) {
        while let Some(row) = self.rows.pop_back_if(|row| row.index >= index) {
            self.bytes -= u64::from(row.len);
        }
        if let Some(last) = self.rows.back_mut() {
            last.cut_to(last.index, last.last_index().min(index - 1));
            return;
        }

        while let Some(span) = self.spans.last_mut() {
            if span.last_index < index {
                break;
            }
            if span.first_index < index {
                self.bytes -= span.cut_to(span.first_index, index - 1);
                span.next_offset = next_offset;
                span.term_known = false;
                break;
            }
            self.bytes -= span.bytes;
            self.spans.pop();
        }

        self.rows_first = self.rows_first.min(index);
    }

    /// Drops everything up to the trim point.
    fn trim_through(&mut self, trim: Trim) {
        if trim.index <= self.trim.index {
            return;
        }
        self.trim = trim;
        self.trim_cold();
        self.drop_wal_through(trim.index);
    }

    fn drop_wal_through(&mut self, index: u64) {
        let gone = self.spans.partition_point(|span| span.last_index <= index);
        self.bytes -= self.spans.drain(..gone).map(|span| span.bytes).sum::<u64>();
        if let Some(span) = self.spans.first_mut()
            && span.first_index <= index
        {
            self.bytes -= span.cut_to(index + 1, span.last_index);
        }

        while let Some(row) = self.rows.pop_front_if(|row| row.last_index() <= index) {
            self.bytes -= u64::from(row.len);
            self.rows_first = row.last_index() + 1;
        }
        if let Some(first) = self.rows.front_mut() {
            first.cut_to(first.index.max(index + 1), first.last_index());
            self.rows_first = first.index;
        }

        if self.rows.is_empty() && self.spans.is_empty() {
            self.rows_first = self.rows_first.max(index + 1);
        }
        if self.spans.len() < self.spans.capacity() / 4 {
            self.spans.shrink_to(self.spans.len() * 2);
        }
        if self.rows.capacity() > 64 && self.rows.len() < self.rows.capacity() / 4 {
            self.rows.shrink_to(self.rows.len() * 2);
        }
    }

    /// Turns the rows of a segment, which are the oldest ones, into a span.
    fn seal(&mut self, segment: u32, range: &RowRange) {
        let count = self
            .rows
            .iter()
            .take_while(|row| row.segment == segment)
            .count();
        if count == 0 || self.rows_first < range.first_index {
            return;
        }

        let mut span = Span {
            first_index: self.rows_first,
            last_index: self.rows[count - 1].last_index(),
            max_ts: i64::MIN,
            bytes: 0,
            ..Span::of(segment, range)
        };

        for row in self.rows.drain(..count) {
            span.bytes += u64::from(row.len);
            span.max_ts = span.max_ts.max(row.max_ts);
            span.last_term = row.term;
            span.next_offset = row.next_offset();
        }

        self.rows_first = span.last_index + 1;
        if self.spans.is_empty() {
            // Most groups never get a second span.
            self.spans.reserve_exact(1);
        }
        self.spans.push(span);
        self.rows.shrink_to_fit();
    }
}

fn short(segment: u64) -> u32 {
    u32::try_from(segment).expect("segment numbers have 32 bits")
}

#[cfg(test)]
mod tests;
