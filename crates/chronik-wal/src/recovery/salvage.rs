//! What a replay does about damage that it cannot repair.
//!
//! The start of a node fails, because Raft is not safe on a log that has lost acknowledged records. A read-only replay, which
//! an operator runs to inspect or rescue such a log, notes the damage and goes on.

use std::collections::BTreeMap;

use rustix::io::Errno;

use crate::error::OpenError;
use crate::format::frame::RecordHeader;
use crate::read::index::Index;
use crate::record::{GroupUid, Kind, Row, Trim};

/// The longest gap that is filled with one row per entry. The largest frame holds this many records.
pub(super) const MAX_GAP_ENTRIES: u64 = 1 << 20;

/// The damage that a replay has passed over. The default tolerates none.
#[derive(Debug, Default)]
pub(super) struct Salvage {
    is_read_only: bool,
    /// The newest frame that was replayed, or that the checkpoint covers.
    replayed_lsn: u64,
    /// Damage that a read-only replay went past.
    pub(super) problems: Vec<OpenError>,
    /// Damage that cost no entry.
    pub(super) healed: Vec<OpenError>,
    /// For each group, the offset after its last entry that could not be replayed.
    pub(super) unreplayed: BTreeMap<GroupUid, u64>,
}

impl Salvage {
    pub(super) fn read_only() -> Self {
        Self {
            is_read_only: true,
            ..Self::default()
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub(super) fn start_after(&mut self, checkpoint_lsn: u64) {
        self.replayed_lsn = checkpoint_lsn;
    }

    /// Returns the error, which fails the start of a node. A read-only replay instead notes it in `problems` and goes on,
    /// unless the error is not damage.
    pub(super) fn fail_unless_read_only(&mut self, error: OpenError) -> Result<(), OpenError> {
        let is_damage = match &error {
            OpenError::Corrupt { .. }
            | OpenError::ForeignNode { .. }
            | OpenError::MissingEntries { .. } => true,
            // Missing permissions or resources say nothing about the files.
            OpenError::Io { source, .. } => !matches!(
                Errno::from_io_error(source),
                Some(Errno::ACCESS | Errno::PERM | Errno::MFILE | Errno::NFILE | Errno::NOMEM)
            ),
            _ => false,
        };

        if !(self.is_read_only && is_damage) {
            return Err(error);
        }
        self.problems.push(error);
        Ok(())
    }

    /// Whether a record after the checkpoint follows a lost frame. That frame may have truncated any group's log, so
    /// nothing after it can be replayed.
    pub(super) fn skips_record(&mut self, record: &RecordHeader) -> bool {
        let is_in_sequence = record.lsn == self.replayed_lsn || record.lsn == self.replayed_lsn + 1;
        if !self.is_read_only || is_in_sequence {
            self.replayed_lsn = record.lsn;
            return false;
        }

        if record.kind == Kind::Entry {
            let next_offset = record
                .base_offset
                .saturating_add(record.record_count.into());
            self.unreplayed.insert(record.group, next_offset);
        }
        true
    }
}

/// Prepares the index of a read-only replay for the row `next`. The index allows no gap between the rows of unsealed
/// segments, so lost entries before it get erased rows of term 0.
pub(super) fn fill_gap_with_erased_rows(index: &mut Index, group: GroupUid, next: &Row) {
    let Some(last) = index.extent(group).map(|extent| extent.last_index) else {
        return;
    };
    if index.row(group, last).is_none() {
        return;
    }
    if next.index.saturating_sub(last) > MAX_GAP_ENTRIES {
        index.reset(group, Trim::default());
        return;
    }

    for lost in last + 1..next.index {
        let row = Row {
            index: lost,
            term: 0,
            record_count: 0,
            ..next.erased()
        };
        index.insert(group, row);
    }
}
