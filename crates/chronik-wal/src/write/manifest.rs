//! The log's manifest of every group and every segment: the state that a checkpoint stores, and which segments still
//! hold live entries. The WAL thread feeds it every record it writes, and recovery every record it finds.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;

use crate::format::frame::{RecordHeader, record_bytes};
use crate::format::index_file::{RANGE_BYTES, ROW_BYTES, RowRange};
use crate::format::segment::Segment;
use crate::record::{GroupUid, Kind, Trim};

/// A group as of the newest record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupState {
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
    pub(crate) state: Option<Bytes>,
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
    pub(crate) first_index: u64,
    pub(crate) last_index: u64,
    /// Their size in the file; exact until the span is cut, then a proportional estimate.
    pub(crate) bytes: u64,
}

impl Span {
    fn entries(&self) -> u64 {
        self.last_index - self.first_index + 1
    }

    fn cut_to(&mut self, first_index: u64, last_index: u64) {
        let before = self.entries();
        self.first_index = first_index;
        self.last_index = last_index;
        self.bytes = share(self.bytes, self.entries(), before);
    }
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
    spans: VecDeque<Span>,
}

/// A segment of the log as the WAL thread sees it.
#[derive(Debug)]
pub(crate) struct SegmentUse {
    pub(crate) segment: Arc<Segment>,
    pub(crate) last_lsn: u64,
    pub(crate) sealed: bool,
    /// Bytes the segment can hold or holds, to compare the live ones with.
    pub(crate) written_bytes: u64,
    live_spans: u64,
    live_entries: u64,
    live_bytes: u64,
}

impl SegmentUse {
    /// Size of a copy of its live entries, including their part of the index file.
    fn copy_bytes(&self) -> u64 {
        let index = self.live_spans * RANGE_BYTES as u64 + self.live_entries * ROW_BYTES as u64;
        self.live_bytes + index
    }
}

/// How large one defragmentation copy may be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CopyLimit {
    pub(crate) sources: usize,
    /// For the entries alone.
    pub(crate) live_bytes: u64,
    /// For the entries and their index file.
    pub(crate) disk_bytes: u64,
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

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Manifest {
    groups: FxHashMap<GroupUid, LogState>,
    segments: BTreeMap<u32, SegmentUse>,
}

impl Manifest {
    pub(crate) fn add_group(&mut self, uid: GroupUid, state: GroupState) {
        self.groups.insert(
            uid,
            LogState {
                state,
                spans: VecDeque::new(),
            },
        );
    }

    pub(crate) fn add_segment(
        &mut self,
        segment: Arc<Segment>,
        last_lsn: u64,
        sealed: bool,
        written_bytes: u64,
    ) {
        let number = segment.short_number();
        let added = SegmentUse {
            segment,
            last_lsn,
            sealed,
            written_bytes,
            live_spans: 0,
            live_entries: 0,
            live_bytes: 0,
        };
        self.segments.insert(number, added);
    }

    pub(crate) fn segment_mut(&mut self, number: u32) -> Option<&mut SegmentUse> {
        self.segments.get_mut(&number)
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &SegmentUse> {
        self.segments.values()
    }

    pub(crate) fn remove_segment(&mut self, number: u32) -> Option<Arc<Segment>> {
        self.segments.remove(&number).map(|gone| gone.segment)
    }

    pub(crate) fn contains(&self, uid: GroupUid) -> bool {
        self.groups.contains_key(&uid)
    }

    pub(crate) fn state(&self, uid: GroupUid) -> Option<&GroupState> {
        self.groups.get(&uid).map(|group| &group.state)
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = (GroupUid, &GroupState)> {
        self.groups.iter().map(|(uid, group)| (*uid, &group.state))
    }

    pub(crate) fn set_state(&mut self, uid: GroupUid, state: Bytes) {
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
        match header.kind {
            Kind::GroupCreate => {}
            Kind::Entry => return self.append(header, segment),
            Kind::HardState => group.state.hard_state = Some(stored()),
            Kind::ConfState => group.state.conf_state = Some((header.index, stored())),
            Kind::SnapshotInstall => {
                group.state.snapshot = Some(stored());
                group.state.install_lsn = header.lsn;
                group.state.restart(trim);
                self.truncate_from(header.group, 0);
            }
            Kind::TrimPrefix => {
                if trim.index > group.state.last_index {
                    return Err(SequenceError::Gap {
                        last_index: group.state.last_index,
                        trim_index: trim.index,
                    });
                }
                if trim.index > group.state.trim.index {
                    group.state.trim = trim;
                    self.trim_through(header.group, trim.index);
                }
            }
            Kind::GroupDestroy => {
                self.truncate_from(header.group, 0);
                self.groups.remove(&header.group);
            }
        }
        Ok(())
    }

    fn append(&mut self, header: &RecordHeader, segment: u32) -> Result<(), SequenceError> {
        let state = &mut self
            .groups
            .get_mut(&header.group)
            .ok_or(SequenceError::UnknownGroup)?
            .state;
        if header.index > state.last_index + 1 || header.index <= state.trim.index {
            return Err(SequenceError::Gap {
                last_index: state.last_index,
                trim_index: state.trim.index,
            });
        }
        state.last_index = header.index;
        state.last_term = header.term;
        state.next_offset = header.base_offset + u64::from(header.record_count);
        let bytes = record_bytes(header.len as usize) as u64;
        self.add_entry(header.group, segment, header.index, bytes);
        Ok(())
    }

    /// Puts one live entry at the end of a group; it supersedes the same index and all
    /// above. Entries of unknown groups are dead already.
    pub(crate) fn add_entry(&mut self, uid: GroupUid, segment: u32, index: u64, bytes: u64) {
        self.truncate_from(uid, index);
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };
        match group.spans.back_mut() {
            Some(last) if last.segment == segment && last.last_index + 1 == index => {
                last.last_index = index;
                last.bytes += bytes;
                if let Some(used) = self.segments.get_mut(&segment) {
                    used.live_entries += 1;
                    used.live_bytes += bytes;
                }
            }
            _ => self.add_span(
                uid,
                Span {
                    segment,
                    first_index: index,
                    last_index: index,
                    bytes,
                },
            ),
        }
    }

    /// The same for entries that are contiguous in an index file. Their span is not merged, because adjacent spans may
    /// come from another part of the file.
    pub(crate) fn add_span(&mut self, uid: GroupUid, span: Span) {
        self.truncate_from(uid, span.first_index);
        let Some(group) = self.groups.get_mut(&uid) else {
            return;
        };
        let Some(used) = self.segments.get_mut(&span.segment) else {
            return;
        };
        used.live_bytes += span.bytes;
        used.live_entries += span.entries();
        used.live_spans += 1;
        group.spans.push_back(span);
    }

    /// Marks all entries from `index` on as dead.
    pub(crate) fn truncate_from(&mut self, uid: GroupUid, index: u64) {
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
                release(&mut self.segments, before, Some(*span));
                return;
            }
            release(&mut self.segments, before, None);
            group.spans.pop_back();
        }
    }

    /// Marks all entries up to `index` as dead.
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
                release(&mut self.segments, before, Some(*span));
                return;
            }
            release(&mut self.segments, before, None);
            group.spans.pop_front();
        }
    }

    /// The first entries that a group should have and no segment holds.
    pub(crate) fn missing_entries(&self) -> Option<(GroupUid, u64, u64)> {
        for (uid, group) in &self.groups {
            let mut next = group.state.trim.index + 1;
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
        let dead = |used: &&SegmentUse| used.sealed && used.live_spans == 0 && used.last_lsn <= lsn;
        self.segments
            .values()
            .filter(dead)
            .map(|used| used.segment.short_number())
            .collect()
    }

    /// Sealed segments whose live share is below `live_percent`, oldest first, as long as their live entries stay
    /// within `limit`.
    pub(crate) fn sparse_segments(
        &self,
        live_percent: u64,
        limit: CopyLimit,
        is_readable: impl Fn(u32) -> bool,
    ) -> Vec<u32> {
        let mut left = limit;
        let mut sparse = Vec::new();
        for used in self.segments.values() {
            let is_sparse = used.live_bytes * 100 < used.written_bytes * live_percent;
            let wanted = used.sealed && used.live_spans > 0 && is_sparse;
            let number = used.segment.short_number();
            let fits = sparse.len() < limit.sources
                && used.live_bytes <= left.live_bytes
                && used.copy_bytes() <= left.disk_bytes;
            if wanted && fits && is_readable(number) {
                left.live_bytes -= used.live_bytes;
                left.disk_bytes -= used.copy_bytes();
                sparse.push(number);
            }
        }
        sparse
    }

    /// The group's live spans that lie entirely within `first_index` to `last_index`, are in sealed segments that a
    /// checkpoint of `lsn` covers, and fit into `capacity` bytes.
    pub(crate) fn checkpointed_spans(
        &self,
        uid: GroupUid,
        (first_index, last_index): (u64, u64),
        lsn: u64,
        capacity: u64,
    ) -> Vec<Span> {
        let Some(group) = self.groups.get(&uid) else {
            return Vec::new();
        };
        let mut taken = 0;
        let fits = |span: &&Span| {
            let used = self.segments.get(&span.segment);
            let is_covered = used.is_some_and(|used| used.sealed && used.last_lsn <= lsn);
            // The first one came from a segment, so it fits into one.
            let fits = taken == 0 || taken + span.bytes <= capacity;
            taken += span.bytes;
            is_covered && span.last_index <= last_index && fits
        };
        let spans = group.spans.iter();
        let later = spans.skip_while(|span| span.first_index < first_index);
        later.take_while(fits).copied().collect()
    }

    /// Live spans of these segments, by group and index.
    pub(crate) fn live_spans(&self, segments: &[u32]) -> Vec<(GroupUid, Span)> {
        let mut live: Vec<(GroupUid, Span)> = Vec::new();
        for (uid, group) in &self.groups {
            let inside = group
                .spans
                .iter()
                .filter(|span| segments.contains(&span.segment));
            live.extend(inside.map(|span| (*uid, *span)));
        }
        live.sort_by_key(|(uid, span)| (*uid, span.first_index));
        live
    }

    /// Records that the entries of `ranges` are now in `target`; entries that died during the copy stay dead.
    pub(crate) fn move_ranges(&mut self, target: u32, sources: &[u32], ranges: &[RowRange]) {
        for range in ranges {
            let Some(group) = self.groups.get_mut(&range.group) else {
                continue;
            };
            for span in &mut group.spans {
                let inside =
                    span.first_index >= range.first_index && span.last_index <= range.last_index();
                if inside && sources.contains(&span.segment) {
                    release(&mut self.segments, *span, None);
                    span.segment = target;
                    if range.rewritten.is_some() {
                        let rows = u64::from(range.rows);
                        span.bytes = share(range.file_bytes(), span.entries(), rows);
                    }
                    if let Some(used) = self.segments.get_mut(&target) {
                        used.live_spans += 1;
                        used.live_entries += span.entries();
                        used.live_bytes += span.bytes;
                    }
                }
            }
        }
    }
}

fn release(segments: &mut BTreeMap<u32, SegmentUse>, before: Span, after: Option<Span>) {
    let Some(segment) = segments.get_mut(&before.segment) else {
        return;
    };
    segment.live_bytes -= before.bytes - after.map_or(0, |span| span.bytes);
    segment.live_entries -= before.entries() - after.map_or(0, |span| span.entries());
    if after.is_none() {
        segment.live_spans -= 1;
    }
}

#[cfg(test)]
mod tests;
