//! One partition's part of the tail cache: its newest batches, which a fetch gets without a read from disk.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::buffers::shrink_if_sparse;
use chronik_core::raft::eraftpb::Entry;
use chronik_records::BatchHeader;

/// How long a replica counts as having readers after a fetch. A consumer that is behind may take long between fetches.
const READER_TIMEOUT: Duration = Duration::from_secs(60);

/// One partition's cached entries, committed or not, oldest first.
#[derive(Default)]
pub(crate) struct CachedBatches {
    entries: VecDeque<CachedEntry>,
    fetched_at: Option<Instant>,
}

impl CachedBatches {
    /// The memory of an entry here, without its batch.
    pub(crate) const ENTRY_BYTES: usize = size_of::<CachedEntry>();

    pub(crate) fn note_fetch(&mut self, now: Instant) {
        self.fetched_at = Some(now);
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.fetched_at
            .is_some_and(|at| at.elapsed() < READER_TIMEOUT)
    }

    pub(crate) fn push(&mut self, entry: &Entry, header: &BatchHeader) {
        if self.entries.is_empty() {
            // A partition that is rarely written needs no room for more.
            self.entries.reserve_exact(1);
        }
        self.entries.push_back(CachedEntry {
            index: entry.index,
            base_offset: header.base_offset,
            next_offset: header.next_offset(),
            bytes: entry.data.clone(),
        });
    }

    /// Returns the batch of an entry, if that is still cached.
    pub(crate) fn batch_mut(&mut self, index: u64) -> Option<&mut Bytes> {
        let position = self
            .entries
            .binary_search_by_key(&index, |entry| entry.index)
            .ok()?;
        Some(&mut self.entries[position].bytes)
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

    /// Drops the entries up to `index`, which are evicted or were compacted on disk.
    pub(crate) fn remove_through(&mut self, index: u64) {
        while self
            .entries
            .pop_front_if(|entry| entry.index <= index)
            .is_some()
        {}
        shrink_if_sparse(&mut self.entries);
    }

    pub(crate) fn clear(&mut self) {
        self.entries = VecDeque::new();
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
