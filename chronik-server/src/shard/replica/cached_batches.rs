//! One partition's part of the tail cache: its newest batches, which a fetch gets without a read from disk.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_core::raft::eraftpb::Entry;
use chronik_records::BatchHeader;

/// One partition's cached entries, committed or not, oldest first.
#[derive(Default)]
pub(crate) struct CachedBatches {
    entries: VecDeque<CachedEntry>,
}

impl CachedBatches {
    pub(crate) fn push(&mut self, entry: &Entry, header: &BatchHeader) {
        self.entries.push_back(CachedEntry {
            index: entry.index,
            base_offset: header.base_offset,
            next_offset: header.next_offset(),
            bytes: entry.data.clone(),
        });
    }

    /// Drops the oldest entry, unless its index is above `index`.
    pub(crate) fn evict_oldest(&mut self, index: u64) {
        self.entries.pop_front_if(|entry| entry.index <= index);
    }

    /// Returns the batches from `offset` up to `end`, if the first of them is cached. With `min_one`, the
    /// first is returned even if it exceeds `max_bytes`.
    pub(crate) fn read(
        &self,
        offset: i64,
        end: i64,
        max_bytes: usize,
        min_one: bool,
    ) -> Option<Vec<Bytes>> {
        let first = self.position_of(offset);
        if self.entries.get(first)?.base_offset > offset {
            return None;
        }

        let mut batches = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.range(first..) {
            let fits = bytes + entry.bytes.len() <= max_bytes || (min_one && batches.is_empty());
            if !fits || entry.next_offset > end {
                break;
            }
            bytes += entry.bytes.len();
            batches.push(entry.bytes.clone());
        }

        Some(batches)
    }

    /// The size of the cached batches between two offsets.
    pub(crate) fn bytes_between(&self, from: i64, to: i64) -> u64 {
        let entries = self.entries.range(self.position_of(from)..);
        let entries = entries.take_while(|entry| entry.next_offset <= to);
        entries.map(|entry| entry.bytes.len() as u64).sum()
    }

    /// Drops the entries from `index` on, which are being overwritten.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        while self
            .entries
            .pop_back_if(|entry| entry.index >= index)
            .is_some()
        {}
    }

    /// Drops the entries up to `index`, which were compacted on disk.
    pub(crate) fn remove_through(&mut self, index: u64) {
        while self
            .entries
            .pop_front_if(|entry| entry.index <= index)
            .is_some()
        {}
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    fn position_of(&self, offset: i64) -> usize {
        self.entries
            .partition_point(|entry| entry.next_offset <= offset)
    }
}

struct CachedEntry {
    index: u64,
    base_offset: i64,
    next_offset: i64,
    bytes: Bytes,
}
