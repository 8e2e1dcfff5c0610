//! Adds the records that a replay finds to the logs of their groups.
//!
//! This happens in three phases:
//!
//! 1. Covered entries are added in write order, so that a later entry replaces an earlier one of the same index. Some of
//!    them are dead, because the record that trimmed or replaced them may be in a segment that is recycled.
//! 2. The checkpoint says where each log begins and ends, which cuts those off.
//! 3. Newer records are applied as the WAL thread applied them, and passed to the visitor.

use bytes::Bytes;

use super::{Replay, row_at, seal_event};
use crate::format::frame::RecordView;
use crate::format::index_file::{RowRange, SealEvent};
use crate::record::{GroupUid, Kind, Row, Trim};
use crate::recovery::lost::{CheckpointedLog, Gap, NextEntry};
use crate::recovery::salvage::{MAX_GAP_ENTRIES, fill_gap_with_erased_rows};
use crate::write::manifest::NO_SEGMENT;

/// Where the checkpoint says that the log of a group begins and ends.
struct LogBounds {
    group: GroupUid,
    trim: Trim,
    last_index: u64,
    last_term: u64,
    next_offset: u64,
}

impl Replay<'_> {
    /// Adds consecutive entries of one group that an index file lists.
    pub(super) fn add_indexed_range(&mut self, segment: u32, range: &RowRange) {
        // The entries are dead if their group has been destroyed, or has installed a snapshot since.
        let Some(state) = self.manifest.state(range.group) else {
            return;
        };
        if range.last_lsn < state.install_lsn {
            return;
        }

        // An entry after the checkpoint counts only if the visitor has seen it, and an index file lacks its bytes.
        if self.salvage.is_read_only() && range.last_lsn > self.checkpoint_lsn {
            return;
        }

        let next = NextEntry {
            index: range.first_index,
            base_offset: range.first_offset,
            max_ts: range.max_ts,
            term: range.last_term,
        };
        self.add_placeholders_before(range.group, next);
        self.insert_range(segment, range);
    }

    /// Replays a record, and notes it for the index file that its segment gets when it is sealed.
    pub(super) fn replay_and_note_record(
        &mut self,
        segment: u32,
        position: u64,
        view: &RecordView<'_>,
    ) -> Result<(), String> {
        let row = row_at(&view.header, segment, position);
        self.replay_record(segment, &row, view)?;
        self.seal_events.extend(seal_event(&row, view));
        Ok(())
    }

    pub(super) fn replay_record(
        &mut self,
        segment: u32,
        row: &Row,
        view: &RecordView<'_>,
    ) -> Result<(), String> {
        if view.header.lsn <= self.checkpoint_lsn {
            self.add_covered_record(segment, row, view);
            return Ok(());
        }

        self.apply_checkpoint_bounds();
        if self.salvage.skips_record(&view.header) {
            return Ok(());
        }
        self.apply_new_record(segment, row, view)
    }

    /// The checkpoint has all effects of a covered record except the location of an entry.
    fn add_covered_record(&mut self, segment: u32, row: &Row, view: &RecordView<'_>) {
        // A group that the checkpoint lacks was destroyed before it.
        let group = view.header.group;
        if !self.manifest.contains(group) {
            return;
        }

        match view.header.kind {
            Kind::Entry => {
                let next = NextEntry {
                    index: row.index,
                    base_offset: row.base_offset,
                    // A run tells nothing about the age of lost entries before it, so retention must keep them.
                    max_ts: if row.is_erased() {
                        i64::MAX
                    } else {
                        row.max_ts
                    },
                    term: row.term,
                };
                self.add_placeholders_before(group, next);
                self.manifest.add_entry(group, segment, row);
                self.insert_row(group, row);
            }
            Kind::SnapshotInstall | Kind::GroupCreate => self.discard_found_entries(group),
            _ => {}
        }
    }

    /// Applies a record after the checkpoint to the manifest, the index and the visitor.
    fn apply_new_record(
        &mut self,
        segment: u32,
        row: &Row,
        view: &RecordView<'_>,
    ) -> Result<(), String> {
        debug_assert!(
            self.has_applied_checkpoint_bounds,
            "a new record continues the logs as the checkpoint describes them"
        );

        let group = view.header.group;
        let did_group_exist = self.manifest.contains(group);
        self.manifest
            .apply(&view.header, segment, &|| {
                Bytes::copy_from_slice(view.stored)
            })
            .map_err(|error| {
                format!("the record is out of sequence in its Raft group: {error:?}")
            })?;

        let trim = Trim {
            index: view.header.index,
            term: view.header.term,
            offset: view.header.base_offset,
        };
        match view.header.kind {
            Kind::Entry => {
                self.insert_row(group, row);
                self.visitor
                    .entry(group, &row.entry_at(row.index), view.stored)?;
                if row.entries() > 1 {
                    self.visitor
                        .entry(group, &row.entry_at(row.last_index()), &[])?;
                }
            }
            Kind::GroupCreate if !did_group_exist => self.index.reset(group, trim),
            Kind::SnapshotInstall => {
                self.index.reset(group, trim);
                self.visitor.installed(group, trim, view.stored);
            }
            Kind::TrimPrefix => self.index.trim(group, trim),
            Kind::GroupDestroy => {
                self.index.remove(group);
                self.visitor.destroyed(group);
            }
            Kind::GroupCreate | Kind::HardState | Kind::ConfState => {}
        }

        Ok(())
    }

    /// Cuts every log to what the checkpoint says. The first call must come after all covered frames, and later calls do
    /// nothing.
    pub(super) fn apply_checkpoint_bounds(&mut self) {
        if self.has_applied_checkpoint_bounds {
            return;
        }
        self.has_applied_checkpoint_bounds = true;

        let all_bounds: Vec<LogBounds> = self
            .manifest
            .states()
            .map(|(group, state)| LogBounds {
                group,
                trim: state.trim,
                last_index: state.last_index,
                last_term: state.last_term,
                next_offset: state.next_offset,
            })
            .collect();
        for bounds in all_bounds {
            self.apply_log_bounds(bounds);
        }
    }

    fn apply_log_bounds(&mut self, bounds: LogBounds) {
        let LogBounds {
            group,
            trim,
            last_index,
            last_term,
            next_offset,
        } = bounds;

        // Nothing tells the age of lost entries at the end, so retention by time must keep them.
        let end = NextEntry {
            index: last_index + 1,
            base_offset: next_offset,
            max_ts: i64::MAX,
            term: last_term,
        };
        self.add_placeholders_before(group, end);
        self.manifest
            .truncate_from(group, last_index + 1, next_offset);

        // A segment that other groups keep alive still holds entries that are trimmed or were moved to cold files.
        let wal_start = self.manifest.wal_start(group).unwrap_or(trim);
        self.manifest.trim_through(group, wal_start.index);

        if let Some(cold) = self.manifest.cold_change(group) {
            self.index
                .apply_checkpoint_bounds(cold, trim, last_index, next_offset);
        }
    }

    /// Gives placeholders to the live entries before `next` that no file has located. Usually there are none.
    fn add_placeholders_before(&mut self, group: GroupUid, next: NextEntry) {
        let Some(gap) = self.find_gap_before(group, next) else {
            return;
        };

        // Entries of an invalid frame belong to the segment that is being replayed. Others had a segment that is gone.
        let segment = if self.losses.invalid_frame.is_some() {
            self.scanned_segment
        } else {
            NO_SEGMENT
        };

        // Everything found so far is dead. The segment's index file must say so too, as it would for a snapshot.
        if gap.starts_log {
            self.discard_found_entries(group);
            if segment != NO_SEGMENT {
                self.seal_events.push((group, SealEvent::Install));
            }
        }

        let last_term = self.visitor.term(group, next.index.saturating_sub(1));
        let Some(range) = gap.to_range(group, last_term.unwrap_or(0)) else {
            return;
        };

        if segment == NO_SEGMENT {
            self.insert_range(NO_SEGMENT, &range);
            self.note_lost_range(NO_SEGMENT, &range, last_term.is_some());
        } else if gap.entry_count() <= MAX_GAP_ENTRIES {
            self.insert_placeholder_rows(group, segment, &gap);
            self.note_lost_range(segment, &range, last_term.is_some());
        } else {
            // There are too many for a row each. The start fails, unless later records trim or replace them.
            self.insert_range(NO_SEGMENT, &range);
            self.note_lost_range(NO_SEGMENT, &range, false);
        }
    }

    fn find_gap_before(&self, group: GroupUid, next: NextEntry) -> Option<Gap> {
        // A read-only replay reports damage instead of preparing its repair.
        if self.salvage.is_read_only() {
            return None;
        }

        let log = CheckpointedLog {
            group,
            wal_start: self.manifest.wal_start(group)?,
            last_index: self.manifest.state(group)?.last_index,
        };
        let has_lost_frames = self.losses.invalid_frame.is_some();
        Gap::find_before(next, log, &self.index, &*self.visitor, has_lost_frames)
    }

    /// Adds placeholders as rows of the segment that is being replayed, so that its index file will have them.
    fn insert_placeholder_rows(&mut self, group: GroupUid, segment: u32, gap: &Gap) {
        for index in gap.first_index..gap.next.index {
            let term = self.visitor.term(group, index).unwrap_or(0);
            let row = gap.placeholder_row(segment, index, term);
            self.manifest.add_entry(group, segment, &row);
            self.index.insert(group, row);
            self.seal_events.push((group, SealEvent::Entry(row)));
        }
    }

    /// Notes entries that cannot be read. Without their terms, Raft could not work with them as placeholders.
    pub(super) fn note_lost_range(&mut self, segment: u32, range: &RowRange, has_terms: bool) {
        if let Some(used) = self.manifest.segment_mut(segment) {
            self.losses.add_range(range, &used.segment, has_terms);
        }
    }

    /// Forgets the entries of a group that were found in segments so far.
    fn discard_found_entries(&mut self, group: GroupUid) {
        self.manifest.truncate_from(group, 0, 0);
        self.index.reset(group, Trim::default());
    }

    fn insert_range(&mut self, segment: u32, range: &RowRange) {
        self.manifest.add_range(segment, range);
        self.index.insert_range(segment, range);
    }

    fn insert_row(&mut self, group: GroupUid, row: &Row) {
        if self.salvage.is_read_only() {
            fill_gap_with_erased_rows(&mut self.index, group, row);
        }
        self.index.insert(group, *row);
    }
}
