//! Detects a stalled disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Tracks how long the log has been waiting for an fsync. Written by the shard, read by the tasks that report to other
/// nodes.
#[derive(Debug)]
pub(crate) struct SyncWatch {
    started: Instant,
    /// The log counts as stalled once an fsync is outstanding for this long.
    stall: Duration,
    /// When the wait began, in microseconds since startup; 0 while no write is waiting.
    waiting_since_us: AtomicU64,
}

impl SyncWatch {
    pub(crate) fn new(stall: Duration) -> SyncWatch {
        SyncWatch {
            started: Instant::now(),
            stall,
            waiting_since_us: AtomicU64::new(0),
        }
    }

    /// Whether the log completes writes in time.
    pub(crate) fn is_ok(&self) -> bool {
        self.waited() < self.stall
    }

    /// Returns how long the oldest write has waited for its fsync.
    pub(crate) fn waited(&self) -> Duration {
        match self.waiting_since_us.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since_us => Duration::from_micros(self.now_us().saturating_sub(since_us)),
        }
    }

    /// Restarts the wait timer if a write is waiting, and clears it otherwise.
    pub(super) fn restart(&self, is_waiting: bool) {
        let since_us = if is_waiting { self.now_us().max(1) } else { 0 };
        self.waiting_since_us.store(since_us, Ordering::Relaxed);
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}
