//! Detects a stalled disk, by measuring how long the oldest submitted write has waited for its fsync.
//!
//! A node whose disk hangs still sends heartbeats, so the other nodes would never suspect it. The heartbeats therefore
//! carry the result of [`SyncWatch::is_ok`], and the node itself gives up its leaderships.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::telemetry::metrics::{Metrics, Operation};

/// Counts the tasks that are submitted and not durable yet. The shards add to the count, but the WAL's thread subtracts
/// from it directly, so a busy shard does not look like a stalled disk.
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

    /// Counts tasks as waiting. Call it before they are submitted, or the WAL's thread could report them as durable first.
    pub(super) fn on_submitting(&self, tasks: usize) {
        let mut unsynced = self.lock_unsynced();
        if *unsynced == 0 && tasks > 0 {
            self.start_waiting();
        }
        *unsynced += tasks;
    }

    /// Takes back tasks that the WAL did not accept.
    pub(super) fn on_rejected(&self, tasks: usize) {
        let mut unsynced = self.lock_unsynced();
        *unsynced -= tasks;
        if *unsynced == 0 {
            self.stop_waiting();
        }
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

        let mut unsynced = self.lock_unsynced();
        *unsynced -= tasks;
        if *unsynced == 0 {
            self.stop_waiting();
        } else {
            self.start_waiting();
        }
    }

    fn start_waiting(&self) {
        self.waiting_since_us
            .store(self.now_us().max(1), Ordering::Relaxed);
    }

    fn stop_waiting(&self) {
        self.waiting_since_us.store(0, Ordering::Relaxed);
    }

    fn lock_unsynced(&self) -> MutexGuard<'_, usize> {
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}
