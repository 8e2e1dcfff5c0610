//! The long poll of a fetch: how the shards wake a request that waits for `fetch.min.bytes`.
//!
//! A fetch that finds too little data leaves its [`Waiter`] with each of its partitions. Whenever records become visible
//! in one of them, the shard adds their size to the waiter. Once the sum is large enough, the fetch wakes up and reads
//! again. The partitions may belong to several shards, so all state is atomic.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

/// A fetch that waits for bytes. The shards count what becomes visible and wake it once there is enough.
#[derive(Debug)]
pub(crate) struct Waiter {
    read_committed: bool,
    min_bytes: u64,
    /// The bytes that the shards found when the fetch first read its partitions.
    initial_bytes: AtomicU64,
    /// The initial bytes plus those that have become visible since.
    counted_bytes: AtomicU64,
    /// The response to the initial read had enough bytes, so the fetch does not wait.
    satisfied: AtomicBool,
    /// The fetch has been woken, so the partitions need not keep this waiter.
    done: AtomicBool,
    woken: Notify,
}

impl Waiter {
    pub(crate) fn new(min_bytes: u64, read_committed: bool) -> Arc<Waiter> {
        Arc::new(Waiter {
            read_committed,
            min_bytes,
            initial_bytes: AtomicU64::new(0),
            counted_bytes: AtomicU64::new(0),
            satisfied: AtomicBool::new(false),
            done: AtomicBool::new(false),
            woken: Notify::new(),
        })
    }

    pub(crate) fn is_read_committed(&self) -> bool {
        self.read_committed
    }

    /// Marks the fetch as satisfied without waiting.
    pub(crate) fn mark_satisfied(&self) {
        self.satisfied.store(true, Ordering::Release);
    }

    /// Whether the response already satisfies the fetch. A fetch that was woken since must read again, because its
    /// response is stale.
    pub(crate) fn is_satisfied(&self) -> bool {
        self.satisfied.load(Ordering::Acquire)
    }

    /// Counts the bytes that one shard found in its initial read. Returns whether the initial reads so far satisfy the
    /// fetch.
    pub(crate) fn count_initial_bytes(&self, bytes: u64) -> bool {
        let total = self.initial_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total >= self.min_bytes {
            return true;
        }

        self.count_new_bytes(bytes);
        false
    }

    /// Counts bytes that have become visible, and wakes the fetch once it has enough.
    pub(crate) fn count_new_bytes(&self, bytes: u64) {
        if self.counted_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= self.min_bytes {
            self.wake();
        }
    }

    /// Wakes the fetch for a change that it must see immediately.
    pub(crate) fn wake(&self) {
        self.done.store(true, Ordering::Release);
        self.woken.notify_one();
    }

    /// Whether the shard may drop this waiter.
    pub(crate) fn is_done(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }

    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
    }
}
