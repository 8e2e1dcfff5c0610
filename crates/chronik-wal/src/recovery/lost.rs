//! Placeholders for lost entries: those that the checkpoint covers and that no intact file locates.
//!
//! The checkpoint proves that these entries were durable, so this replica may have acknowledged them and must not forget
//! them. A placeholder has the index and the term of its entry, so Raft sees a log without a gap. Every read of it fails,
//! and the owner then repairs it from another replica like any other damage.

use std::path::{Path, PathBuf};

use super::Visitor;
use crate::error::{Damage, FileId, OpenError};
use crate::format::index_file::RowRange;
use crate::format::segment::Segment;
use crate::read::index::{From, Index};
use crate::record::{GroupUid, Row, Trim};

/// Entries of one group that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostEntries {
    pub group: GroupUid,
    pub damage: Damage,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FilePosition {
    pub(super) path: PathBuf,
    pub(super) position: u64,
}

impl FilePosition {
    pub(super) fn new(path: &Path, position: u64) -> FilePosition {
        FilePosition {
            path: path.to_owned(),
            position,
        }
    }
}

/// The entry that the replay is about to add to a group's log, or the end of that log. A gap may come before it.
#[derive(Debug, Clone, Copy)]
pub(super) struct NextEntry {
    pub(super) index: u64,
    pub(super) base_offset: u64,
    pub(super) max_ts: i64,
    /// A term that the log has at or after `index - 1`.
    pub(super) term: u64,
}

/// The part of a group's log that the checkpoint expects in the segments.
#[derive(Debug, Clone, Copy)]
pub(super) struct CheckpointedLog {
    pub(super) group: GroupUid,
    /// The last entry that is trimmed or in a cold file.
    pub(super) wal_start: Trim,
    pub(super) last_index: u64,
}

/// The entries from `first_index` up to a [`NextEntry`], which need placeholders.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gap {
    pub(super) first_index: u64,
    pub(super) next: NextEntry,
    /// No live entry comes before the gap in the segments.
    pub(super) starts_log: bool,
    first_offset: u64,
}

impl Gap {
    /// Returns the gap between the last live entry that was found so far and `next`, if there is one.
    ///
    /// Not every entry that was found is live. A new leader may have replaced it with an entry of a later term, and that
    /// entry may be among the lost ones. So the search goes backwards until it meets an entry with the right term.
    pub(super) fn find_before(
        next: NextEntry,
        log: CheckpointedLog,
        index: &Index,
        visitor: &dyn Visitor,
        has_lost_frames: bool,
    ) -> Option<Gap> {
        let group = log.group;
        let extent = index.extent(group)?;
        let previous_index = next.index.saturating_sub(1);
        if extent.last_index >= previous_index && !has_lost_frames {
            return None;
        }

        let mut last_live = extent.last_index.min(previous_index);
        let mut first_offset = log.wal_start.offset;
        while last_live > log.wal_start.index {
            let plan = index.plan_first(group, From::Index(last_live));
            let Some(row) = plan.first_row().filter(|row| row.index == last_live) else {
                // This entry is a placeholder or damaged already, so the gap begins after it.
                first_offset = extent.next_offset;
                break;
            };

            let is_live = match visitor.term(group, last_live) {
                Some(term) => term == row.term,
                // A gap alone proves no loss: a segment with only replaced entries may have been recycled.
                None => last_live <= log.last_index && !has_lost_frames,
            };
            // A leader never replaces its own entries, so one of the same term as a later entry is live too.
            if is_live || row.term == next.term {
                first_offset = row.next_offset();
                break;
            }
            last_live -= 1;
        }

        // An empty gap at the start still matters: a lost frame may have held the snapshot that ended the older entries.
        let first_index = last_live.max(log.wal_start.index) + 1;
        let starts_log = last_live <= log.wal_start.index;
        let may_have_lost_snapshot = starts_log && has_lost_frames;
        if first_index >= next.index && !may_have_lost_snapshot {
            return None;
        }

        Some(Gap {
            first_index,
            next,
            starts_log,
            first_offset: first_offset.min(next.base_offset),
        })
    }

    pub(super) fn entry_count(&self) -> u64 {
        self.next.index.saturating_sub(self.first_index)
    }

    /// Returns the placeholder for one entry of the gap. It has position 0, where no record can be.
    pub(super) fn placeholder_row(&self, segment: u32, index: u64, term: u64) -> Row {
        debug_assert!((self.first_index..self.next.index).contains(&index));

        // Which entry had which offsets is unknown. The last one gets them all, so that trimming an earlier one deletes
        // no record.
        let is_last = index + 1 == self.next.index;
        let record_count = if is_last {
            self.next.base_offset - self.first_offset
        } else {
            0
        };

        Row {
            index,
            base_offset: self.first_offset,
            max_ts: self.next.max_ts,
            term,
            segment: segment.into(),
            position: 0,
            len: 0,
            record_count: u32::try_from(record_count).unwrap_or(u32::MAX),
            flags: 0,
            version: 0,
        }
    }

    /// Describes the whole gap as an index file would. Returns `None` if it is empty or too long for that.
    pub(super) fn to_range(self, group: GroupUid, last_term: u64) -> Option<RowRange> {
        let rows = u32::try_from(self.entry_count()).ok()?;
        if rows == 0 {
            return None;
        }

        Some(RowRange {
            group,
            first_row: 0,
            rows,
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

/// What a replay has found to be lost so far. Later records may still replace or trim those entries.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The last invalid frame that the replay went past.
    pub(super) invalid_frame: Option<FilePosition>,
    found: Vec<Loss>,
}

#[derive(Debug)]
struct Loss {
    entries: LostEntries,
    segment: u32,
    /// Whether the placeholders have the terms of the entries.
    has_terms: bool,
}

impl Losses {
    pub(super) fn add_range(&mut self, range: &RowRange, segment: &Segment, has_terms: bool) {
        let number = segment.short_number();
        let (place, reason) = match &self.invalid_frame {
            Some(frame) => (frame.clone(), "a frame is invalid"),
            None => (
                FilePosition::new(segment.path(), 0),
                "a segment file is missing",
            ),
        };
        let damage = Damage {
            index: range.first_index,
            last_index: range.last_index(),
            first_offset: 0,
            next_offset: u64::MAX,
            file: FileId::Segment(number),
            path: place.path,
            position: place.position,
            reason: reason.to_owned(),
        };

        self.found.push(Loss {
            entries: LostEntries {
                group: range.group,
                damage,
            },
            segment: number,
            has_terms,
        });
    }

    /// Returns the lost entries that are still part of their logs at the end of the replay. Fails if the terms of some
    /// are unknown.
    pub(super) fn take_live(&mut self, index: &Index) -> Result<Vec<LostEntries>, OpenError> {
        let mut live = Vec::new();
        for loss in self.found.drain(..) {
            let LostEntries { group, mut damage } = loss.entries;
            let Some(log) = index.extent(group) else {
                continue;
            };

            // The index has single rows only for unsealed segments. For the others it knows the segment of an entry.
            let is_still_lost = |entry: &u64| match index.row(group, *entry) {
                Some(row) => row.position == 0,
                None => index.offsets_in(group, *entry, loss.segment).is_some(),
            };
            let mut indexes =
                damage.index.max(log.first_index)..=damage.last_index.min(log.last_index);
            let Some(first) = indexes.find(is_still_lost) else {
                continue;
            };
            let last = indexes.rfind(is_still_lost).unwrap_or(first);

            if !loss.has_terms {
                return Err(OpenError::MissingEntries { group, first, last });
            }
            damage.index = first;
            damage.last_index = last;
            live.push(LostEntries { group, damage });
        }

        Ok(live)
    }
}
