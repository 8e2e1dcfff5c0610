//! Entries that the checkpoint covers and no intact file locates. They get placeholders with the right index and term,
//! which fail every read, so that the log has no gap and the owner can repair them like any other damage.

use std::path::{Path, PathBuf};

use super::Visitor;
use crate::error::{Damage, FileId, OpenError};
use crate::format::index_file::RowRange;
use crate::read::index::{From, Index};
use crate::record::{GroupUid, Row, Trim};

/// The segment of placeholders between sealed segments. It has no files.
pub(super) const NO_SEGMENT: u32 = 0;

/// Entries of one group that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostEntries {
    pub group: GroupUid,
    pub damage: Damage,
}

/// The entry that follows a possible gap, or the end of the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Next {
    pub(super) index: u64,
    pub(super) base_offset: u64,
    pub(super) max_ts: i64,
    /// A term that the log has at or after `index - 1`.
    pub(super) term: u64,
}

/// The entries before a [`Next`] that need placeholders.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gap {
    pub(super) first_index: u64,
    pub(super) next: Next,
    /// No live entry comes before it.
    pub(super) starts_log: bool,
    first_offset: u64,
}

impl Gap {
    /// A lost frame may have replaced entries that are still found in older frames; their terms give them away.
    /// `last_index` is the end of the log in the checkpoint.
    pub(super) fn before(
        next: Next,
        (group, wal_start, last_index): (GroupUid, Trim, u64),
        index: &Index,
        visitor: &dyn Visitor,
        has_lost_frames: bool,
    ) -> Option<Gap> {
        let dead_index = wal_start.index;
        let extent = index.extent(group)?;
        let before_next = next.index.saturating_sub(1);
        let mut last = extent.last_index.min(before_next);
        if last == before_next && !has_lost_frames {
            return None;
        }

        let mut first_offset = wal_start.offset;
        while last > dead_index {
            let plan = index.plan_first(group, From::Index(last));
            let Some(row) = plan.first_row().filter(|row| row.index == last) else {
                // Damaged already.
                first_offset = extent.next_offset;
                break;
            };

            let is_live = match visitor.term(group, last) {
                Some(term) => term == row.term,
                // A gap alone proves no loss: a segment with only replaced entries may have been recycled.
                None => last <= last_index && !has_lost_frames,
            };
            if is_live || row.term == next.term {
                first_offset = row.next_offset();
                break;
            }
            last -= 1;
        }

        let gap = Gap {
            first_index: last.max(dead_index) + 1,
            next,
            starts_log: last <= dead_index,
            first_offset: first_offset.min(next.base_offset),
        };
        (gap.first_index < next.index || (gap.starts_log && has_lost_frames)).then_some(gap)
    }

    pub(super) fn entries(&self) -> u64 {
        self.next.index.saturating_sub(self.first_index)
    }

    /// The last placeholder has all the offsets, so that trimming an earlier one deletes no record.
    pub(super) fn row(&self, segment: u32, index: u64, term: u64) -> Row {
        let offsets = self.next.base_offset - self.first_offset;
        let is_last = index + 1 == self.next.index;
        Row {
            index,
            base_offset: self.first_offset,
            max_ts: self.next.max_ts,
            term,
            segment: segment.into(),
            position: 0,
            len: 0,
            record_count: u32::try_from(offsets * u64::from(is_last)).unwrap_or(u32::MAX),
            flags: 0,
            version: 0,
        }
    }

    /// `None` if it is empty or too long.
    pub(super) fn range(&self, group: GroupUid, last_term: u64) -> Option<RowRange> {
        Some(RowRange {
            group,
            first_row: 0,
            rows: u32::try_from(self.entries())
                .ok()
                .filter(|rows| *rows > 0)?,
            first_index: self.first_index,
            first_offset: self.first_offset,
            next_offset: self.next.base_offset,
            max_ts: self.next.max_ts,
            last_term,
            bytes: 0,
            last_lsn: u64::MAX,
        })
    }
}

/// What a replay has found lost so far. Later records may still replace or trim those entries.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The file and position of the last invalid frame that was passed over.
    pub(super) frame: Option<(PathBuf, u64)>,
    /// Each with whether the owner knows its terms.
    found: Vec<(LostEntries, bool)>,
}

impl Losses {
    pub(super) fn add(
        &mut self,
        group: GroupUid,
        (index, last_index): (u64, u64),
        (segment, path): (u32, &Path),
        has_terms: bool,
    ) {
        let (path, position, reason) = match &self.frame {
            Some((path, position)) => (path.as_path(), *position, "a frame is invalid"),
            None => (path, 0, "a segment file is missing"),
        };
        let damage = Damage {
            index,
            last_index,
            first_offset: 0,
            next_offset: u64::MAX,
            file: FileId::Segment(segment),
            path: path.to_owned(),
            position,
            reason: reason.to_owned(),
        };
        let lost = LostEntries { group, damage };
        self.found.push((lost, has_terms));
    }

    /// Returns those that are still part of their logs.
    pub(super) fn take_live(&mut self, index: &Index) -> Result<Vec<LostEntries>, OpenError> {
        let mut live = Vec::new();
        for (mut lost, has_terms) in self.found.drain(..) {
            let (group, FileId::Segment(segment)) = (lost.group, lost.damage.file) else {
                continue;
            };

            let is_lost = |at: &u64| match index.row(group, *at) {
                Some(row) => row.position == 0,
                None => index.offsets_in(group, *at, segment).is_some(),
            };
            let Some(log) = index.extent(group) else {
                continue;
            };

            let mut indexes =
                lost.damage.index.max(log.first_index)..=lost.damage.last_index.min(log.last_index);
            let Some(first) = indexes.find(is_lost) else {
                continue;
            };
            let last = indexes.rfind(is_lost).unwrap_or(first);
            if !has_terms {
                return Err(OpenError::MissingEntries { group, first, last });
            }
            (lost.damage.index, lost.damage.last_index) = (first, last);
            live.push(lost);
        }

        Ok(live)
    }
}
