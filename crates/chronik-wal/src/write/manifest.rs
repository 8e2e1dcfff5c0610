//! The log's manifest of every group and every segment: the state that a checkpoint stores, and which segments still
//! hold live entries. The WAL thread feeds it every record it writes, and recovery every record it finds.

mod cold;
pub(crate) mod deletions;
pub(crate) mod reserve;
pub(crate) mod rounds;
pub(crate) mod rules;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chronik_fault::injected;
use rustc_hash::{FxHashMap, FxHashSet};

use crate::error::FileId;
use crate::format::frame::{RecordHeader, record_bytes};
use crate::format::index_file::RowRange;
use crate::format::segment::Segment;
use crate::mover::held::HeldFile;
use crate::record::{GroupUid, Kind, Row, StateParts, Trim, flags};
use crate::stats::MoveRule;

use self::cold::GroupCold;
use self::deletions::Deletions;
use self::rules::DueEntries;

/// The segment of the placeholders between sealed segments. It has no files.
pub(crate) const NO_SEGMENT: u32 = 0;

/// A group as of the newest record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupState {
    /// The body of its `GroupCreate` record.
    pub(crate) create: Bytes,
    pub(crate) hard_state: Option<Bytes>,
    pub(crate) conf_state: Option<(u64, Bytes)>,
    pub(crate) snapshot: Option<Bytes>,
    /// Entries of frames before this one are dead.
    pub(crate) install_lsn: u64,
    pub(crate) trim: Trim,
    pub(crate) last_index: u64,
    pub(crate) last_term: u64,
    pub(crate) next_offset: u64,
    /// The owner's state as of the last checkpoint.
    pub(crate) state: Option<StateParts>,
}

impl GroupState {
    fn restart(&mut self, trim: Trim) {
        self.trim = trim;
        self.last_index = trim.index;
        self.last_term = trim.term;
        self.next_offset = trim.offset;
    }
}

/// Live entries of one group in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) segment: u32,
    /// The row of `first_index` in the index file, once the segment is sealed.
    pub(crate) first_row: u32,
    pub(crate) first_index: u64,
    pub(crate) last_index: u64,
    pub(crate) next_offset: u64,
    /// Their size in the file; exact until the span is cut, then a proportional estimate.
    pub(crate) bytes: u64,
}

impl Span {
    fn entries(&self) -> u64 {
        self.last_index - self.first_index + 1
    }

    fn cut_to(&mut self, first_index: u64, last_index: u64) {
        debug_assert!(
            self.first_index <= first_index
                && first_index <= last_index
                && last_index <= self.last_index,
            "a span is cut to a part of itself"
        );

        let before = self.entries();
        self.first_row += rows_between(self.first_index, first_index);
        self.first_index = first_index;
        self.last_index = last_index;
        self.bytes = share(self.bytes, self.entries(), before);
    }
}

fn rows_between(first_index: u64, index: u64) -> u32 {
    u32::try_from(index - first_index).expect("a segment has fewer than 2^32 rows")
}

/// `bytes * part / whole` without overflow.
pub(crate) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(share).expect("a part is not longer than the whole")
}

/// One group's state and the locations of its live entries.
#[derive(Debug, Default)]
struct LogState {
    state: GroupState,
    cold: GroupCold,
    /// The entries after the cold files.
    spans: VecDeque<Span>,
    /// The sum of their bytes.
    span_bytes: u64,
}

/// A segment of the log as the WAL thread sees it.
#[derive(Debug)]
pub(crate) struct SegmentUse {
    pub(crate) segment: Arc<Segment>,
    pub(crate) last_lsn: u64,
    pub(crate) sealed: bool,
    pub(crate) file_bytes: u64,
    /// Why all its live entries are to be moved to cold files.
    due: Option<MoveRule>,
    pub(crate) live_spans: u64,
    live_entries: u64,
    live_bytes: u64,
}

impl SegmentUse {
    /// The bytes of a sealed segment that are deleted, moved, or padding.
    pub(crate) fn dead_bytes(&self) -> u64 {
        self.file_bytes.saturating_sub(self.live_bytes)
    }

    /// Whether it is sealed, and either is empty or has yet to be marked for the mover.
    pub(crate) fn needs_checkpoint_to_leave(&self) -> bool {
        self.sealed && (self.live_spans == 0 || self.due.is_none())
    }

    /// Whether it takes a move to free it. One without live entries needs only a checkpoint.
    fn is_movable(&self) -> bool {
        self.sealed && self.live_spans > 0
    }
}

/// The number and the total length of the cold files of all groups.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ColdTotals {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

/// Why a record cannot follow the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceError {
    UnknownGroup,
    Gap { last_index: u64, trim_index: u64 },
    OutOfRange,
}

/// Indexes and offsets stay below this, so that sums of them cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The state of every group, and the live entries of every segment. It is unrelated to the manifest of a tiered partition.
#[derive(Debug, Default)]
pub(crate) struct LogManifest {
    /// The values are boxed, because up to half of a hash table's slots are empty.
    groups: FxHashMap<GroupUid, Box<LogState>>,
    segments: BTreeMap<u32, SegmentUse>,
    /// Cold files that the checkpoint on disk may still list.
    dropped: Vec<HeldFile>,
    /// Segments and cold files that have left the log, until the maintenance thread has recycled or unlinked them.
    departed: FxHashSet<FileId>,
    deletions: Deletions,
    cold_totals: ColdTotals,
    /// The owner may be waiting for entries to be moved.
    has_wanted: bool,
    /// Whether those entries went ahead of the backlog in the last plan.
    is_turn_of_wanted: bool,
    /// What the rules want moved besides whole segments.
    due_groups: FxHashMap<GroupUid, DueEntries>,
}

impl LogManifest {
    pub(crate) fn add_group(&mut self, uid: GroupUid, state: GroupState) {
        self.groups.insert(
            uid,
            Box::new(LogState {
                state,
                ..LogState::default()
            }),
        );
    }

    pub(crate) fn add_segment(
        &mut self,
        segment: Arc<Segment>,
        last_lsn: u64,
        sealed: bool,
        file_bytes: u64,
    ) {
        let number = segment.short_number();
        let added = SegmentUse {
            segment,
            last_lsn,
            sealed,
            file_bytes,
            due: None,
            live_spans: 0,
            live_entries: 0,
            live_bytes: 0,
        };
        self.segments.insert(number, added);
    }

    pub(crate) fn segment_mut(&mut self, number: u32) -> Option<&mut SegmentUse> {
        self.segments.get_mut(&number)
    }

    /// Notes where the segment's spans are in its new index file.
    pub(crate) fn set_sealed(&mut self, number: u32, ranges: &[RowRange]) {
        for range in ranges {
            let spans = self.groups.get_mut(&range.group);
            let spans = spans
                .into_iter()
                .flat_map(|group| group.spans.iter_mut().rev());
            for span in spans.take_while(|span| span.first_index >= range.first_index) {
                if span.segment == number && span.last_index <= range.last_index() {
                    span.first_row =
                        range.first_row + rows_between(range.first_index, span.first_index);
                }
            }
        }
        if let Some(used) = self.segments.get_mut(&number) {
            used.sealed = true;
        }
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &SegmentUse> {
        self.segments.values()
    }

    pub(crate) fn remove_segment(&mut self, number: u32) -> Option<Arc<Segment>> {
        let removed = self.segments.remove(&number)?;

        // Every start removes the segment of the placeholders. It has no file, so an erasure would wait for ever for the
        // report that it was recycled.
        if number != NO_SEGMENT {
            self.departed.insert(FileId::Segment(number));
        }
        Some(removed.segment)
    }

    pub(crate) fn departed_files(&self) -> impl Iterator<Item = FileId> {
        self.departed.iter().copied()
    }

    pub(crate) fn is_departing(&self, file: FileId) -> bool {
        self.departed.contains(&file)
    }

    /// A file that had left the log was recycled or unlinked.
    pub(crate) fn forget_file(&mut self, file: FileId) {
        self.departed.remove(&file);
    }

    pub(crate) fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    pub(crate) fn deletions_mut(&mut self) -> &mut Deletions {
        &mut self.deletions
    }

    pub(crate) fn contains(&self, uid: GroupUid) -> bool {
        self.groups.contains_key(&uid)
    }

    pub(crate) fn state(&self, uid: GroupUid) -> Option<&GroupState> {
        self.groups.get(&uid).map(|group| &group.state)
    }

    /// The last entry that is not in the WAL: the end of the cold files, or the trim point.
    pub(crate) fn wal_start(&self, uid: GroupUid) -> Option<Trim> {
        let group = self.groups.get(&uid)?;
        let last = group.cold.files.last();
        Some(last.map_or(group.state.trim, HeldFile::end))
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = (GroupUid, &GroupState)> {
        self.groups.iter().map(|(uid, group)| (*uid, &group.state))
    }

    pub(crate) fn set_state(&mut self, uid: GroupUid, state: StateParts) {
        if let Some(group) = self.groups.get_mut(&uid) {
            group.state.state = Some(state);
            group.state.snapshot = None;
        }
    }

    /// Applies one record. `stored` is copied only if the manifest keeps it.
    pub(crate) fn apply(
        &mut self,
        header: &RecordHeader,
        segment: u32,
        stored: &dyn Fn() -> Bytes,
    ) -> Result<(), SequenceError> {
        if header.index > NUMBER_MAX || header.base_offset > NUMBER_MAX {
            return Err(SequenceError::OutOfRange);
        }

        let trim = Trim {
            index: header.index,
            term: header.term,
            offset: header.base_offset,
        };
        if header.kind == Kind::GroupCreate {
            if !self.contains(header.group) {
                let mut state = GroupState {
                    create: stored(),
                    // A recreated replica has the same group uid, so its earlier entries are dead.
                    install_lsn: header.lsn,
                    ..GroupState::default()
                };
                state.restart(trim);
                self.add_group(header.group, state);
            }
            return Ok(());
        }

        let group = self
            .groups
            .get_mut(&header.group)
            .ok_or(SequenceError::UnknownGroup)?;
        let discards_log = matches!(header.kind, Kind::SnapshotInstall | Kind::GroupDestroy);
        if discards_log {
            self.deletions.forget_group(header.group);
            // A log that has used no offset has never had a record.
            if group.state.next_offset > 0 {
                self.deletions.note_deletion();
            }
        }

        match header.kind {
            Kind::GroupCreate => {}
            Kind::Entry => return self.append(header, segment),
            Kind::HardState => group.state.hard_state = Some(stored()),
            Kind::ConfState => group.state.conf_state = Some((header.index, stored())),
            Kind::SnapshotInstall => {
                group.state.snapshot = Some(stored());
                group.state.install_lsn = header.lsn;
                group.state.restart(trim);
                self.truncate_from(header.group, 0, 0);
                if !injected!(ColdSurvivesInstall) {
                    self.reset_cold(header.group);
                }
            }
            Kind::TrimPrefix => {
                if header.flags & flags::ERASURE != 0 {
                    self.deletions.note_offset(header.group, trim.offset);
                }
                if trim.index > group.state.last_index {
                    return Err(SequenceError::Gap {
                        last_index: group.state.last_index,
                        trim_index: trim.index,
                    });
                }
                if trim.index > group.state.trim.index {
                    group.state.trim = trim;
                    self.trim_through(header.group, trim.index);
                    self.trim_cold(header.group);
                }
            }
            Kind::GroupDestroy => {
                self.truncate_from(header.group, 0, 0);
                self.reset_cold(header.group);
                self.groups.remove(&header.group);
            }
        }

        Ok(())
    }

    fn append(&mut self, header: &RecordHeader, segment: u32) -> Result<(), SequenceError> {
        let group = self.groups.get_mut(&header.group);
        let group = group.ok_or(SequenceError::UnknownGroup)?;
        let moved_index = group.moved_index();
        let state = &mut group.state;
        if header.index > state.last_index + 1 || header.index <= moved_index {
            return Err(SequenceError::Gap {
                last_index: state.last_index,
                trim_index: moved_index,
            });
        }

        let row = header.row(segment, 0);
        state.last_index = row.last_index();
        state.last_term = header.term;
        state.next_offset = header.base_offset + u64::from(header.record_count);
        self.add_entry(header.group, segment, &row);
        Ok(())
    }

    /// Puts one live entry or run at the end of a group; it supersedes the same index and all
    /// above. Entries of unknown groups are dead already.
    pub(crate) fn add_entry(&mut self, uid: GroupUid, segment: u32, row: &Row) {
        let index = row.index;
        let bytes = record_bytes(row.len as usize) as u64;
        self.truncate_from(uid, index, row.base_offset);
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };

        match group.spans.back_mut() {
            Some(last) if last.segment == segment && last.last_index + 1 == index => {
                last.last_index = row.last_index();
                last.next_offset = row.next_offset();
                last.bytes += bytes;
                group.span_bytes += bytes;
                if let Some(used) = self.segments.get_mut(&segment) {
                    used.live_entries += u64::from(row.entries());
                    used.live_bytes += bytes;
                }
            }
            _ => self.push_span(
                uid,
                Span {
                    segment,
                    first_row: 0,
                    next_offset: row.next_offset(),
                    first_index: index,
                    last_index: row.last_index(),
                    bytes,
                },
            ),
        }
    }

    /// The same for entries that are contiguous in an index file. Their span is not merged, because adjacent spans may
    /// come from another part of the file.
    pub(crate) fn add_range(&mut self, segment: u32, range: &RowRange) {
        self.truncate_from(range.group, range.first_index, range.first_offset);

        // An upper bound is good enough here. It counts a header for each entry of a run, and so may exceed the file.
        let mut bytes = range.file_bytes();
        if let Some(used) = self.segments.get(&segment)
            && used.file_bytes > 0
        {
            bytes = bytes.min(used.file_bytes);
        }

        let span = Span {
            segment,
            first_row: range.first_row,
            first_index: range.first_index,
            last_index: range.last_index(),
            next_offset: range.next_offset,
            bytes,
        };
        self.push_span(range.group, span);
    }

    fn push_span(&mut self, uid: GroupUid, span: Span) {
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };
        let Some(used) = self.segments.get_mut(&span.segment) else {
            return;
        };
        used.live_bytes += span.bytes;
        used.live_entries += span.entries();
        used.live_spans += 1;
        group.span_bytes += span.bytes;
        if group.spans.is_empty() {
            // Most groups never get a second span.
            group.spans.reserve_exact(1);
        }
        group.spans.push_back(span);
    }

    /// Marks all entries from `index` on as dead; what is left ends at `next_offset`.
    pub(crate) fn truncate_from(&mut self, uid: GroupUid, index: u64, next_offset: u64) {
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };
        while let Some(span) = group.spans.back_mut() {
            if span.last_index < index {
                return;
            }
            let before = *span;
            if span.first_index < index {
                span.cut_to(span.first_index, index - 1);
                span.next_offset = next_offset;
                group.span_bytes -= release(&mut self.segments, before, Some(*span));
                return;
            }
            group.span_bytes -= release(&mut self.segments, before, None);
            group.spans.pop_back();
        }
    }

    /// Marks all entries of the WAL up to `index` as dead.
    pub(crate) fn trim_through(&mut self, uid: GroupUid, index: u64) {
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };
        while let Some(span) = group.spans.front_mut() {
            if span.first_index > index {
                return;
            }
            let before = *span;
            if span.last_index > index {
                span.cut_to(index + 1, span.last_index);
                group.span_bytes -= release(&mut self.segments, before, Some(*span));
                return;
            }
            group.span_bytes -= release(&mut self.segments, before, None);
            group.spans.pop_front();
            if group.spans.len() < group.spans.capacity() / 4 {
                group.spans.shrink_to(2 * group.spans.len());
            }
        }
    }

    /// The first entries that a group should have and no file holds.
    pub(crate) fn missing_entries(&self) -> Option<(GroupUid, u64, u64)> {
        for (uid, group) in &self.groups {
            let mut next = group.state.trim.index + 1;
            if let Some(first) = group.cold.files.first()
                && first.file.first_index > next
            {
                return Some((*uid, next, first.file.first_index - 1));
            }

            next = group.moved_index() + 1;
            for span in &group.spans {
                if span.first_index != next {
                    return Some((*uid, next, span.first_index.saturating_sub(1)));
                }
                next = span.last_index + 1;
            }

            if next != group.state.last_index + 1 {
                return Some((*uid, next, group.state.last_index));
            }
        }
        None
    }

    /// Sealed segments without live entries whose last frame is covered by a checkpoint of `lsn`.
    pub(crate) fn dead_segments(&self, lsn: u64) -> Vec<u32> {
        self.segments
            .values()
            .filter(|used| used.sealed && used.live_spans == 0 && used.last_lsn <= lsn)
            .map(|used| used.segment.short_number())
            .collect()
    }

    /// Whether a checkpoint would free space at once.
    pub(crate) fn has_reclaimable(&self) -> bool {
        let mut segments = self.segments.values();
        !self.dropped.is_empty() || segments.any(|used| used.sealed && used.live_spans == 0)
    }

    /// Has all entries moved out of a segment.
    pub(crate) fn drain_segment(&mut self, number: u32) {
        if let Some(used) = self.segments.get_mut(&number) {
            used.due = Some(MoveRule::Requested);
        }
    }

    /// Whether compaction or a repair may be waiting for the mover.
    pub(crate) fn has_requested_moves(&self) -> bool {
        self.has_wanted
            || self
                .segments()
                .any(|used| used.due == Some(MoveRule::Requested))
    }

    /// Whether all entries of a range are trimmed or in cold files, or their group is destroyed.
    pub(crate) fn is_range_dead(&self, range: &RowRange) -> bool {
        let group = self.groups.get(&range.group);
        group.is_none_or(|group| range.last_index() <= group.moved_index())
    }

    /// The bytes that a group has in segments before the one with the entry `index`.
    pub(crate) fn span_bytes_before(&self, uid: GroupUid, index: u64) -> u64 {
        let Some(group) = self.groups.get(&uid) else {
            return 0;
        };
        let older = group
            .spans
            .iter()
            .take_while(|span| span.last_index < index);
        older.map(|span| span.bytes).sum()
    }

    /// The live entries of a segment.
    fn spans_in(&self, number: u32) -> Vec<(GroupUid, Span)> {
        // A group's spans are in the order of their segments, except for the placeholders of lost entries.
        let is_ordered = !self.segments.contains_key(&NO_SEGMENT);
        let mut found = Vec::new();
        for (uid, group) in &self.groups {
            let spans = &group.spans;
            let candidates = if is_ordered {
                let from = spans.partition_point(|span| span.segment < number);
                from..spans.partition_point(|span| span.segment <= number)
            } else {
                0..spans.len()
            };
            let inside = spans
                .range(candidates)
                .filter(|span| span.segment == number);
            found.extend(inside.map(|span| (*uid, *span)));
        }
        found
    }
}

/// Updates the counts of a span's segment after the span was cut, or removed if `after` is `None`. Returns the bytes that
/// have died.
fn release(segments: &mut BTreeMap<u32, SegmentUse>, before: Span, after: Option<Span>) -> u64 {
    let dead_bytes = before.bytes - after.map_or(0, |span| span.bytes);
    let Some(segment) = segments.get_mut(&before.segment) else {
        return dead_bytes;
    };
    segment.live_bytes -= dead_bytes;
    segment.live_entries -= before.entries() - after.map_or(0, |span| span.entries());
    if after.is_none() {
        segment.live_spans -= 1;
    }

    debug_assert!(
        segment.live_spans > 0 || (segment.live_entries == 0 && segment.live_bytes == 0),
        "a segment without spans, which may be recycled, has no live entries"
    );
    dead_bytes
}
