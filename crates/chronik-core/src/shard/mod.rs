//! Which shard of a node owns a Raft group, and in which order and how much the shards may write to their common WAL.

mod barrier;
mod feed;
#[cfg(test)]
mod tests;
mod write_queue;

pub use barrier::{CheckpointBarrier, Round};
pub use feed::CatalogFeed;
pub use write_queue::{PausedFollowers, WriteQueue};

use crate::ids::GroupUid;

pub const MAX_SHARDS: usize = 16;
/// Raft groups are hashed to this many slots. On every node, all groups of a slot belong to one shard.
pub const SLOTS: usize = 1024;
const CORES_PER_SHARD: usize = 4;

/// One of the shards of a node. The default is the only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardId {
    number: usize,
    count: usize,
}

impl Default for ShardId {
    fn default() -> Self {
        ShardId {
            number: 0,
            count: 1,
        }
    }
}

impl ShardId {
    /// The shards of a node that has `count` of them.
    pub fn all(count: usize) -> impl Iterator<Item = ShardId> {
        assert!((1..=MAX_SHARDS).contains(&count), "{count} shards");
        (0..count).map(move |number| ShardId { number, count })
    }

    pub fn number(self) -> usize {
        self.number
    }

    pub fn count(self) -> usize {
        self.count
    }

    /// The first shard owns the metadata group, and does what a node does only once.
    pub fn is_first(self) -> bool {
        self.number == 0
    }

    pub fn owns(self, group: GroupUid) -> bool {
        shard_of(group, self.count) == self.number
    }

    pub fn owns_slot(self, slot: usize) -> bool {
        shard_of_slot(slot, self.count) == self.number
    }

    /// This shard's part of a node's budget; at least 1.
    pub fn share(self, total: usize) -> usize {
        (total / self.count).max(1)
    }
}

/// The number of shards for a machine, unless it is configured.
pub fn default_shards(cores: usize) -> usize {
    (cores / CORES_PER_SHARD).clamp(1, MAX_SHARDS)
}

/// Uids are consecutive and leaders are placed round robin, so a plain remainder would gather a node's leaders on a few
/// shards. This is the finalizer of SplitMix64. Nodes compare slots, so it must never change.
pub fn slot_of(group: GroupUid) -> usize {
    if group == GroupUid::META {
        return 0;
    }
    let mixed = (group.0 ^ (group.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((mixed ^ (mixed >> 31)) % SLOTS as u64) as usize
}

pub fn shard_of_slot(slot: usize, count: usize) -> usize {
    slot % count
}

pub fn shard_of(group: GroupUid, count: usize) -> usize {
    match count {
        1 => 0,
        _ => shard_of_slot(slot_of(group), count),
    }
}
