//! Keeps the newest batches of all partitions in memory, so that consumers at the end of a log never read the disk.
//!
//! A batch enters the cache when its entry is queued for the WAL. The batches themselves are stored with their
//! partitions, and this file has only what spans partitions: the shard's byte limit, and the order in which entries are
//! evicted at the end of each cycle. Raft's copy of an entry shares the same bytes, so it is evicted together with the
//! cached one.
//!
//! Entries pass through two queues. All begin as *recent*, which is what a consumer at the end of the log needs after a
//! change of leader. When an entry leaves that queue, it is *retained* only if a consumer may still ask this node for it.
//! Most of a node's entries are those of followers without readers, so dropping them early lets the others stay longer.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::raft::eraftpb::Entry;
use chronik_records::BatchHeader;

use super::replica::{CachedBatches, PartitionReplica, ReplicaTable};

/// The recent entries may take one part in this many of the cache.
const RECENT_SHARE: usize = 4;
/// What an entry costs besides its batch: a place in three queues, each of which may be half empty, and the headers of
/// its buffer. For a small batch that is more than the batch itself.
const ENTRY_OVERHEAD_BYTES: usize =
    2 * (size_of::<Entry>() + CachedBatches::ENTRY_BYTES + size_of::<EntryRef>()) + 64;
/// A leader's batch of this size is a good part of its produce request, so copying it would free little.
const UNCOPIED_BATCH_BYTES: usize = 64 << 10;

/// The size and the eviction order of the cache. The batches are stored with their partitions.
pub(crate) struct TailCache {
    max_bytes: usize,
    recent: EvictionQueue,
    retained: EvictionQueue,
}

/// Cached entries, oldest first. An entry that its partition drops stays counted until it leaves the queue.
#[derive(Default)]
struct EvictionQueue {
    entries: VecDeque<EntryRef>,
    bytes: usize,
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
            recent: EvictionQueue::default(),
            retained: EvictionQueue::default(),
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
        self.recent.push(EntryRef {
            group: partition.core().group().uid(),
            index: entry.index,
            bytes: entry.data.len() + ENTRY_OVERHEAD_BYTES,
        });
    }

    /// Evicts entries, from Raft's memory as well, until the cache is within its limit.
    pub(crate) fn evict_to_limit(&mut self, replicas: &mut ReplicaTable) {
        while let Some(entry) = self.recent.pop_beyond(self.max_bytes / RECENT_SHARE) {
            let Some(partition) = replicas.partition_mut(entry.group) else {
                continue;
            };

            if is_worth_retaining(partition, entry.index) {
                detach_batch(partition, entry.index);
                self.retained.push(entry);
            } else {
                evict_through(partition, entry.index);
            }
        }

        while let Some(entry) = self.retained.pop_beyond(self.max_bytes - self.recent.bytes) {
            if let Some(partition) = replicas.partition_mut(entry.group) {
                evict_through(partition, entry.index);
            }
        }
    }
}

impl EvictionQueue {
    fn push(&mut self, entry: EntryRef) {
        self.bytes += entry.bytes;
        self.entries.push_back(entry);
    }

    /// Removes the oldest entry if the queue holds more than `max_bytes`.
    fn pop_beyond(&mut self, max_bytes: usize) -> Option<EntryRef> {
        if self.bytes <= max_bytes {
            return None;
        }

        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes;
        Some(entry)
    }
}

/// A follower without readers keeps only what is not on its disk yet, or what it would have to replicate if it were
/// elected.
fn is_worth_retaining(partition: &PartitionReplica, index: u64) -> bool {
    let group = partition.core().group();
    group.is_leader()
        || index > group.committed().min(group.persisted_index())
        || partition.cache().has_readers()
}

/// Copies a batch into a buffer of its own. It arrived as a slice of a produce request or of a peer's frame, and would
/// keep all of that in memory, uncounted, after the other batches in it are evicted.
fn detach_batch(partition: &mut PartitionReplica, index: u64) {
    let is_leader = partition.core().group().is_leader();
    let Some(batch) = partition.cache_mut().batch_mut(index) else {
        return;
    };
    if is_leader && batch.len() >= UNCOPIED_BATCH_BYTES {
        return;
    }

    let copy = Bytes::copy_from_slice(batch);
    *batch = copy.clone();
    partition
        .core_mut()
        .group_mut()
        .relocate_payload(index, &copy);
}

/// The earlier entries go too, because a fetch expects no gap among the cached batches of a partition.
fn evict_through(partition: &mut PartitionReplica, index: u64) {
    partition.cache_mut().remove_through(index);
    partition.core_mut().group_mut().evict(index);
}
