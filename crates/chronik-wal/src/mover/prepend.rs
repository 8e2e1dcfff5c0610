//! Puts older entries in front of a group's log, which moves its trim point back.
//!
//! This is a [`crate::Replacement`] that begins before the log does. No record is written for it: the next checkpoint
//! stores the new files and the new trim point together, and a crash before that leaves the log as it was.

use crate::cold::{Footer, Item};
use crate::error::ReplaceError;
use crate::mover::replacement::Replacement;
use crate::mover::store::{ColdStore, Wanted};
use crate::read::index::From;
use crate::record::{GroupUid, Trim};

/// The move of a trim point to an earlier entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prepend {
    pub(crate) new_trim: Trim,
    /// The move is void if the log's trim point is no longer this one.
    pub(crate) old_trim_index: u64,
}

const MISFIT: &str = "the older records do not lead up to the start of the local log";

impl ColdStore {
    /// Begins to add the entries after `new_trim` in front of the log, which must still begin at `first_index`. The caller
    /// writes all entries before that one, and commits with the clean offset 0.
    pub fn begin_prepend(
        &self,
        group: GroupUid,
        first_index: u64,
        new_trim: Trim,
    ) -> Result<Replacement, ReplaceError> {
        let old_trim_index = first_index.saturating_sub(1);
        if new_trim.index >= old_trim_index {
            return Err(ReplaceError::Invalid(MISFIT));
        }

        let prepend = Prepend {
            new_trim,
            old_trim_index,
        };
        self.begin(group, Wanted::Prepend(prepend))
    }

    /// Adds those entries of a whole object that precede the log, which must still begin at `first_index` and
    /// `first_offset`. If the object ends earlier, a gap follows it. The group's clean offset becomes 0.
    ///
    /// [`crate::WalEvent::Cold`] reports the change before this returns.
    pub fn prepend(
        &self,
        group: GroupUid,
        first_index: u64,
        first_offset: u64,
        footer: &Footer,
        object: &[u8],
    ) -> Result<(), ReplaceError> {
        let summary = footer.summary();
        if summary.first_index >= first_index {
            return Err(ReplaceError::Invalid(MISFIT));
        }

        let old_trim_index = first_index - 1;
        let new_trim = Trim {
            index: summary.first_index - 1,
            // The object does not know the term before its first entry. It is usually the same.
            term: footer.terms()[0].term,
            offset: summary.first_offset,
        };
        let mut replacement = self.begin_prepend(group, first_index, new_trim)?;

        for number in footer.blocks_from(From::Index(0)) {
            let block = footer
                .decode(number, object, 0)
                .map_err(|_| ReplaceError::Invalid("the object is damaged"))?;
            for item in block.items(|_| false) {
                match item {
                    Item::Entry(entry) => {
                        let row = entry.row;
                        let is_before_log = row.index < first_index;
                        let has_earlier_offset = row.base_offset < first_offset;
                        if row.record_count > 0 && is_before_log != has_earlier_offset {
                            return Err(ReplaceError::Invalid(MISFIT));
                        }
                        if is_before_log {
                            replacement.put(&row, &entry.bytes)?;
                        }
                    }
                    Item::Gap(gap) if gap.first_index < first_index => {
                        replacement.put_gap(gap.through(old_trim_index))?;
                    }
                    Item::Gap(_) => {}
                }
            }
        }

        if replacement.next_index() < first_index {
            replacement.erase_through(old_trim_index, summary.last_term, first_offset)?;
        }
        replacement.commit(Some(0))
    }
}
