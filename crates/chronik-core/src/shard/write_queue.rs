//! Bounds the records that wait for a node's disk, whatever the number of its partitions.
//!
//! Raft limits the entries in flight only per partition. So a follower drops an append that finds the node's write queue
//! full, and asks its leader to pause. The paused followers resume in turn, and only as many at once as there is room for.
//! The entries that they lack stay on the disks of their leaders meanwhile.
//!
//! Only the bytes of followers count towards this limit. The node's own producers are bounded by the memory for requests,
//! which is far larger, so they could otherwise keep every follower paused.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::ShardId;
use crate::ids::GroupUid;

/// Votes and the metadata log are written in order with the records, so the queue holds only this much work.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(2);
/// A fast disk can fall behind by this much for a moment without pausing any follower.
const MAX_QUEUE_BYTES: u64 = 128 << 20;
/// The usual size of the append with which a leader resumes.
const APPEND_BYTES: u64 = 1 << 20;
/// Appends up to this size may exceed the limit by half, so that offset commits and quiet partitions need not wait for
/// their turn behind busy ones.
const SMALL_APPEND_BYTES: u64 = 16 << 10;

/// How much waits for a node's disk, and how much may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteQueue {
    pub bytes: u64,
    /// The part of `bytes` that followers write.
    pub follower_bytes: u64,
    /// The limit for `follower_bytes`.
    pub max_bytes: u64,
}

/// The followers of one shard that have asked their leaders to pause.
#[derive(Debug, Default)]
pub struct PausedFollowers {
    /// In the order in which they paused.
    waiting: VecDeque<GroupUid>,
    /// The followers that have resumed, and whose first append has not arrived yet. Room is reserved for it.
    expected: BTreeSet<GroupUid>,
    last_resumed: Option<GroupUid>,
}

impl WriteQueue {
    /// Returns the limit for a disk that takes `frame_time` to write up to `frame_bytes`. It is at least two frames, so
    /// that the next one is full when the disk is ready for it.
    pub fn max_bytes_for(frame_bytes: u64, frame_time: Duration) -> u64 {
        let bytes =
            u128::from(frame_bytes) * MAX_QUEUE_TIME.as_micros() / frame_time.as_micros().max(1);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        bytes.min(MAX_QUEUE_BYTES).max(2 * frame_bytes)
    }

    fn is_full(self) -> bool {
        self.follower_bytes >= self.max_bytes
    }

    fn has_room_for(self, append_bytes: u64) -> bool {
        if append_bytes <= SMALL_APPEND_BYTES {
            self.follower_bytes < self.max_bytes + self.max_bytes / 2
        } else {
            !self.is_full()
        }
    }

    /// Whether this node's producers have to wait for its disk. Followers alone do not fill the queue that far.
    pub fn is_overloaded(self) -> bool {
        self.bytes >= 2 * self.max_bytes
    }
}

impl PausedFollowers {
    pub fn count(&self) -> usize {
        self.waiting.len()
    }

    pub fn add(&mut self, group: GroupUid) {
        self.waiting.push_back(group);
    }

    /// Takes note of an append for a follower, and returns whether the follower may store its records.
    pub fn admit(&mut self, group: GroupUid, append_bytes: u64, queue: WriteQueue) -> bool {
        self.expected.remove(&group) || queue.has_room_for(append_bytes)
    }

    /// Returns the next follower that may resume now. The caller reports with [`PausedFollowers::expect_append`] if it does.
    ///
    /// Even without room, one follower resumes as soon as the previous one has finished writing. Otherwise other shards
    /// could keep the queue full for ever.
    pub fn pop_due(
        &mut self,
        shard: ShardId,
        queue: WriteQueue,
        is_writing: impl FnOnce(GroupUid) -> bool,
    ) -> Option<GroupUid> {
        if queue.is_full() && self.last_resumed.is_some_and(is_writing) {
            return None;
        }

        let appends = queue.max_bytes.saturating_sub(queue.follower_bytes) / APPEND_BYTES;
        if self.expected.len() >= shard.share(appends as usize) {
            return None;
        }
        self.waiting.pop_front()
    }

    pub fn expect_append(&mut self, group: GroupUid) {
        self.expected.insert(group);
        self.last_resumed = Some(group);
    }

    /// Frees the reserved room. The caller does this periodically, because a leader may be gone or have nothing to send.
    pub fn expire_reservations(&mut self) {
        self.expected.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn queue(mib: u64) -> WriteQueue {
        WriteQueue {
            bytes: mib * MIB,
            follower_bytes: mib * MIB,
            max_bytes: 8 * MIB,
        }
    }

    fn paused(count: u64) -> PausedFollowers {
        let mut followers = PausedFollowers::default();
        for group in 0..count {
            followers.add(GroupUid(group));
        }
        followers
    }

    /// Resumes all followers that are due, and returns their groups.
    fn resume(followers: &mut PausedFollowers, queue: WriteQueue, is_writing: bool) -> Vec<u64> {
        let shard = ShardId::default();
        let mut resumed = Vec::new();
        while let Some(group) = followers.pop_due(shard, queue, |_| is_writing) {
            followers.expect_append(group);
            resumed.push(group.0);
        }
        resumed
    }

    #[test]
    fn the_slower_a_disk_is_the_less_may_wait_for_it() {
        let rows = [
            (4, 0, 128),
            (4, 30, 128),
            (4, 250, 32),
            (4, 800, 10),
            (4, 2500, 8),
            (4, 60_000, 8),
            (64, 60_000, 128),
        ];
        for (frame_mib, frame_ms, max_mib) in rows {
            let frame_time = Duration::from_millis(frame_ms);
            let max_bytes = WriteQueue::max_bytes_for(frame_mib * MIB, frame_time);
            assert_eq!(max_bytes, max_mib * MIB, "{frame_time:?}");
        }
    }

    #[test]
    fn followers_resume_in_turn_and_only_as_many_as_there_is_room_for() {
        let mut followers = paused(100_000);
        assert_eq!(resume(&mut followers, queue(5), true), [0, 1, 2]);
        assert!(resume(&mut followers, queue(5), true).is_empty());

        // The first append was small, and the other leaders do not respond.
        assert!(followers.admit(GroupUid(0), MIB, queue(5)));
        assert_eq!(resume(&mut followers, queue(5), true), [3]);
        followers.expire_reservations();
        assert_eq!(resume(&mut followers, queue(6), true), [4, 5]);
    }

    #[test]
    fn only_followers_fill_the_queue_and_small_appends_have_a_reserve() {
        let rows = [
            (200, 7, MIB, true, "own producers do not count"),
            (0, 8, MIB, false, "followers have filled the queue"),
            (200, 11, 100, true, "an offset commit"),
            (0, 12, 100, false, "small appends are bounded too"),
        ];
        for (own_mib, follower_mib, append_bytes, is_admitted, case) in rows {
            let queue = WriteQueue {
                bytes: (own_mib + follower_mib) * MIB,
                ..queue(follower_mib)
            };
            let verdict = paused(0).admit(GroupUid(0), append_bytes, queue);
            assert_eq!(verdict, is_admitted, "{case}");
        }
    }

    #[test]
    fn own_producers_do_not_keep_followers_paused() {
        let flooded = WriteQueue {
            bytes: 200 * MIB,
            ..queue(5)
        };
        assert_eq!(resume(&mut paused(10), flooded, true), [0, 1, 2]);
    }

    #[test]
    fn a_queue_that_stays_full_admits_one_append_at_a_time() {
        let mut followers = paused(3);
        assert_eq!(resume(&mut followers, queue(20), false), [0]);
        assert!(followers.admit(GroupUid(0), MIB, queue(20)));
        assert!(!followers.admit(GroupUid(0), MIB, queue(21)));

        assert!(resume(&mut followers, queue(21), true).is_empty());
        assert_eq!(resume(&mut followers, queue(21), false), [1]);
    }
}
