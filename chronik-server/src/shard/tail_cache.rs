//! Keeps the newest batches of all partitions in memory, so that consumers at the end of a log never read the disk.
//!
//! A batch enters the cache when its entry is queued for the WAL. The batches themselves are stored with their
//! partitions, and this file has only what spans partitions: the shard's byte limit, and the order in which entries are
//! evicted at the end of each cycle. Raft's copy of an entry shares the same bytes, so it is evicted together with the
//! cached one.

use std::collections::VecDeque;

use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::Entry;
use chronik_records::BatchHeader;

use super::replica::{PartitionReplica, ReplicaTable};

/// The size and the eviction order of the cache. The batches are stored with their partitions.
pub(crate) struct TailCache {
    max_bytes: usize,
    bytes: usize,
    /// The cached entries, oldest first. An entry that its partition drops stays counted until it is due for eviction.
    order: VecDeque<EntryRef>,
}

struct EntryRef {
    group: GroupUid,
    index: u64,
    bytes: usize,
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
        partition.cache_mut().push(entry, header);
        let group = partition.core().group().uid();
        self.order.push_back(EntryRef {
            group,
            index: entry.index,
            bytes: entry.data.len(),
        });
        self.bytes += entry.data.len();
    }

    /// Evicts the oldest entries, from Raft's memory as well, until the cache is within its limit.
    pub(crate) fn evict_to_limit(&mut self, replicas: &mut ReplicaTable) {
        while self.bytes > self.max_bytes
            && let Some(EntryRef {
                group,
                index,
                bytes,
            }) = self.order.pop_front()
        {
            self.bytes -= bytes;
            if let Some(partition) = replicas.partition_mut(group) {
                partition.cache_mut().evict_oldest(index);
                partition.core_mut().group_mut().evict(index);
            }
        }
    }
}
