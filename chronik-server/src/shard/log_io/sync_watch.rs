//! Detects a stalled disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::telemetry::metrics::{Metrics, Operation};

/// Tracks how long the log has been waiting for an fsync, for the tasks that report to other nodes. The WAL thread itself
/// ends a wait, so a busy shard does not look like a stalled disk.
#[derive(Debug)]
pub(crate) struct SyncWatch {
    started: Instant,
    /// The log counts as stalled once an fsync is outstanding for this long.
    stall: Duration,
    /// Number of submitted tasks that are not durable yet.
    unsynced: Mutex<usize>,
    /// When the wait began, in microseconds since startup; 0 while no write is waiting.
    waiting_since_us: AtomicU64,
}

impl SyncWatch {
    pub(crate) fn new(stall: Duration) -> SyncWatch {
        SyncWatch {
            started: Instant::now(),
            stall,
            unsynced: Mutex::new(0),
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

    /// Call it before the tasks are submitted, so that they are never counted as durable first.
    pub(super) fn on_submitting(&self, tasks: usize) {
        self.update(|unsynced| unsynced + tasks, false);
    }

    pub(super) fn on_rejected(&self, tasks: usize) {
        self.update(|unsynced| unsynced - tasks, false);
    }

    /// Counts tasks as durable. The wait of any remaining tasks for their own fsync starts now.
    pub(crate) fn on_synced(&self, tasks: usize, metrics: &Metrics) {
        let io = &metrics.io;
        let waited = self.waited();
        if waited < self.stall {
            io.duration.at(Operation::WalSync).observe(waited);
        } else {
            io.timeouts.at(Operation::WalSync).increment();
        }
        self.update(|unsynced| unsynced - tasks, true);
    }

    fn update(&self, count: impl FnOnce(usize) -> usize, restarts: bool) {
        let mut unsynced = self.unsynced.lock().unwrap_or_else(PoisonError::into_inner);
        let before = *unsynced;
        *unsynced = count(before);
        if *unsynced == 0 {
            self.waiting_since_us.store(0, Ordering::Relaxed);
        } else if before == 0 || restarts {
            self.waiting_since_us
                .store(self.now_us().max(1), Ordering::Relaxed);
        }
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}
