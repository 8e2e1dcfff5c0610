//! What a replay does about damage: a node's start fails unless another file makes up for it, and a read-only replay
//! notes it and goes on.

use std::collections::BTreeMap;

use rustix::io::Errno;

use crate::error::OpenError;
use crate::format::frame::RecordHeader;
use crate::read::index::Index;
use crate::record::{GroupUid, Kind, Row, Trim};

/// The longest gap that is filled with placeholder rows; as many records fit into the largest frame.
pub(super) const MAX_GAP_ENTRIES: u64 = 1 << 20;

/// The damage that a replay has passed over. The default tolerates none.
#[derive(Debug, Default)]
pub(super) struct Salvage {
    is_read_only: bool,
    /// The newest frame that was replayed, or that the checkpoint covers.
    replayed_lsn: u64,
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

    /// Notes damage, or returns it if the replay must not go on.
    pub(super) fn tolerate(&mut self, error: OpenError) -> Result<(), OpenError> {
        let is_damage = match &error {
            OpenError::Corrupt { .. }
            | OpenError::ForeignNode { .. }
            | OpenError::MissingEntries { .. } => true,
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
        if !self.is_read_only || (self.replayed_lsn..=self.replayed_lsn + 1).contains(&record.lsn) {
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

/// The index has no gaps among unsealed rows, so the entries lost before `next` get erased rows of term 0.
pub(super) fn fill_gap(index: &mut Index, group: GroupUid, next: &Row) {
    let last = index.extent(group).map(|extent| extent.last_index);
    let Some(last) = last.filter(|last| index.row(group, *last).is_some()) else {
        return;
    };
    if next.index.saturating_sub(last) > MAX_GAP_ENTRIES {
        return index.reset(group, Trim::default());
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
