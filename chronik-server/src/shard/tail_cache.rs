//! The newest batches of all partitions in memory, under one byte limit, evicted oldest first.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::Entry;
use chronik_records::BatchHeader;

use super::replica::{PartitionReplica, ReplicaTable};

/// The size and the eviction order of the cache. The batches are stored with their partitions.
pub(crate) struct TailCache {
    max_bytes: usize,
    bytes: usize,
    /// The group, index and size of each cached entry, oldest first. An entry that its partition drops stays counted
    /// until it is due for eviction.
    order: VecDeque<(GroupUid, u64, usize)>,
}

/// One partition's cached entries, committed or not, oldest first.
#[derive(Default)]
pub(crate) struct CachedBatches {
    entries: VecDeque<CachedEntry>,
}

struct CachedEntry {
    index: u64,
    base_offset: i64,
    next_offset: i64,
    bytes: Bytes,
}

impl TailCache {
    pub(crate) fn new(max_bytes: usize) -> TailCache {
        TailCache {
            max_bytes,
            bytes: 0,
            order: VecDeque::new(),
        }
    }

    /// Caches an entry that a partition accepted.
    pub(crate) fn insert(
        &mut self,
        partition: &mut PartitionReplica,
        entry: &Entry,
        header: &BatchHeader,
    ) {
        partition.cache_mut().entries.push_back(CachedEntry {
            index: entry.index,
            base_offset: header.base_offset,
            next_offset: header.next_offset(),
            bytes: entry.data.clone(),
        });
        let group = partition.core().group().uid();
        self.order.push_back((group, entry.index, entry.data.len()));
        self.bytes += entry.data.len();
    }

    /// Evicts the oldest entries, from Raft's memory as well, until the cache is within its limit.
    pub(crate) fn evict_to_limit(&mut self, replicas: &mut ReplicaTable) {
        while self.bytes > self.max_bytes
            && let Some((group, index, bytes)) = self.order.pop_front()
        {
            self.bytes -= bytes;
            if let Some(partition) = replicas.partition_mut(group) {
                partition
                    .cache_mut()
                    .entries
                    .pop_front_if(|entry| entry.index <= index);
                partition.core_mut().group_mut().evict(index);
            }
        }
    }
}

impl CachedBatches {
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
