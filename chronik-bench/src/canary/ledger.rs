//! The latest acknowledged records of one partition, and which of them the log no longer has.
//!
//! A record is lost only if its offset was given to another record or is skipped. One that cannot be read at the moment
//! stays in the ledger.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;

const MAX_ENTRIES: usize = 1000;

#[derive(Default)]
pub(super) struct Ledger {
    /// By offset.
    entries: BTreeMap<i64, Entry>,
    /// The number of missing records, by the node that acknowledged them.
    missing: BTreeMap<i32, u64>,
}

struct Entry {
    value: Vec<u8>,
    acknowledged_by: i32,
    is_read: bool,
}

impl Ledger {
    pub(super) fn add_acknowledged(&mut self, offset: i64, value: Vec<u8>, acknowledged_by: i32) {
        for overwritten in self.entries.split_off(&offset).values() {
            *self.missing.entry(overwritten.acknowledged_by).or_default() += 1;
        }
        self.doubt_predecessor(offset);

        self.entries.insert(
            offset,
            Entry {
                value,
                acknowledged_by,
                is_read: false,
            },
        );
        if self.entries.len() > MAX_ENTRIES {
            self.entries.pop_first();
        }
    }

    pub(super) fn first_unread(&self) -> Option<i64> {
        let (offset, _) = self.entries.iter().find(|(_, entry)| !entry.is_read)?;
        Some(*offset)
    }

    /// Takes a record of a fetch, which may be another canary's.
    pub(super) fn match_record(&mut self, offset: i64, value: &[u8]) {
        if let Some(entry) = self.entries.get_mut(&offset) {
            entry.is_read = entry.value == value;
        }
    }

    /// Takes the offsets that a fetch has covered, after all its records were matched.
    pub(super) fn finish_fetch(&mut self, offsets: Range<i64>) {
        let mut has_found_loss = false;
        for (_, entry) in self
            .entries
            .extract_if(offsets.clone(), |_, entry| !entry.is_read)
        {
            *self.missing.entry(entry.acknowledged_by).or_default() += 1;
            has_found_loss = true;
        }
        if has_found_loss {
            self.doubt_predecessor(offsets.start);
        }
    }

    /// Records below the start of the log were deleted on purpose, by retention or DeleteRecords.
    pub(super) fn forget_below(&mut self, log_start: i64) {
        self.entries = self.entries.split_off(&log_start);
    }

    pub(super) fn has_missing(&self) -> bool {
        !self.missing.is_empty()
    }

    pub(super) fn take_missing(&mut self) -> BTreeMap<i32, u64> {
        mem::take(&mut self.missing)
    }

    /// Has the record before an offset read again. An unclean election truncates records that were already read, and
    /// another producer may have filled their offsets since.
    fn doubt_predecessor(&mut self, offset: i64) {
        if let Some((_, entry)) = self.entries.range_mut(..offset).next_back() {
            entry.is_read = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each byte of `log` is a record. Node 1 has just acknowledged the last one.
    fn append_and_read(ledger: &mut Ledger, log: &[u8]) {
        let end = log.len() as i64;
        ledger.add_acknowledged(end - 1, log[log.len() - 1..].to_vec(), 1);
        while let Some(from) = ledger.first_unread() {
            for offset in from..end {
                ledger.match_record(offset, &[log[offset as usize]]);
            }
            ledger.finish_fetch(from..end);
        }
    }

    fn count_missing(logs: &[&str]) -> u64 {
        let mut ledger = Ledger::default();
        for log in logs {
            append_and_read(&mut ledger, log.as_bytes());
        }
        ledger.take_missing().values().sum()
    }

    #[test]
    fn the_records_of_another_canary_are_no_loss() {
        assert_eq!(count_missing(&["a", "a--b", "a--b-c"]), 0);
    }

    #[test]
    fn truncated_records_count_once_even_if_another_canary_has_filled_their_offsets() {
        assert_eq!(count_missing(&["a", "ab", "abc", "ad", "ade"]), 2);
        assert_eq!(count_missing(&["a", "ab", "abc", "a---d", "a---de"]), 2);
    }

    #[test]
    fn unread_records_are_bounded_and_retention_is_no_loss() {
        let mut ledger = Ledger::default();
        for offset in 0..5000 {
            ledger.add_acknowledged(offset, Vec::new(), 1);
        }
        assert_eq!(ledger.entries.len(), MAX_ENTRIES);

        ledger.forget_below(4990);
        assert_eq!(ledger.first_unread(), Some(4990));
        assert!(!ledger.has_missing());
    }
}
