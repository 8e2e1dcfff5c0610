//! Writes the first cold files of a group again, without the records below a deleted offset.
//!
//! A trim removes whole entries, and frees only whole files. The deleted records next to the first live one stay in its
//! file, or even in its entry, until they are cut out.

use std::ops::RangeInclusive;

use super::pace::Pace;
use super::replacement::Rewritten;
use super::store::ColdStore;
use crate::error::ReplaceError;
use crate::limits::MOVE_BYTES_PER_S;
use crate::record::GroupUid;

/// The files of one group that hold deleted records.
#[derive(Debug)]
pub(crate) struct Cut {
    pub(crate) group: GroupUid,
    /// Tells this log of the group from a later one, in which the same offsets may be live.
    pub(crate) install_lsn: u64,
    /// The records below this offset are deleted.
    pub(crate) offset: u64,
    /// The entries of those files.
    pub(crate) indexes: RangeInclusive<u64>,
}

/// Replaces one file at a time, so that no files are merged between two steps of a compaction pass.
pub(super) fn cut_files(store: &ColdStore, cut: &Cut) -> Result<(), ReplaceError> {
    let cut_entry = store.context.cut_entry;
    let mut pace = Pace::new(&store.context.counters, MOVE_BYTES_PER_S);

    let mut next_index = *cut.indexes.start();
    while next_index <= *cut.indexes.end() {
        let mut replacement = store.replace(cut.group, next_index..=next_index)?;
        if replacement.install_lsn() != cut.install_lsn {
            return Err(ReplaceError::Gone);
        }

        replacement.copy_through(u64::MAX, &mut |row, stored| {
            pace.wait_after(stored.len() as u64);
            if row.record_count > 0 && row.base_offset < cut.offset {
                cut_entry(row, stored, cut.offset)
            } else {
                Rewritten::Unchanged
            }
        })?;
        next_index = replacement.last_index() + 1;
        replacement.commit(None)?;
    }
    Ok(())
}
