//! Measures how long writes wait for the disk.
//!
//! A node whose disk hangs still sends heartbeats, so the other nodes would never suspect it. The heartbeats therefore
//! carry the results of [`SyncWatch::is_ok`] and [`SyncWatch::write_latency`], and the node itself transfers its
//! leaderships to nodes with better disks.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::election::RecentWrites;

use crate::telemetry::metrics::{Metrics, Operation};

/// Follows the tasks that are submitted and not durable yet. The shards add them, but the WAL's thread removes them
/// directly, so a busy shard does not look like a stalled disk.
#[derive(Debug)]
pub(crate) struct SyncWatch {
    started: Instant,
    /// An fsync is late once it is outstanding for this long.
    timeout: Duration,
    writes: Mutex<Writes>,
    /// When the wait for the current frame began, in microseconds since startup; 0 while no write is waiting.
    waiting_since_us: AtomicU64,
    /// How long the previous frame took.
    last_frame_us: AtomicU64,
}

#[derive(Debug, Default)]
struct Writes {
    /// Oldest first. The WAL's queue bounds their number.
    unsynced: VecDeque<Submission>,
    completed: RecentWrites<Instant>,
}

#[derive(Debug)]
struct Submission {
    at: Instant,
    /// Those of its tasks that are not durable yet.
    tasks: usize,
}

impl SyncWatch {
    pub(crate) fn new(timeout: Duration) -> SyncWatch {
        SyncWatch {
            started: Instant::now(),
            timeout,
            writes: Mutex::default(),
            waiting_since_us: AtomicU64::new(0),
            last_frame_us: AtomicU64::new(0),
        }
    }

    /// Whether the current fsync, if there is one, is still in time.
    pub(crate) fn is_ok(&self) -> bool {
        self.waited() < self.timeout
    }

    /// Whether the disk seems to hang: the current fsync is late, and the recent ones do not show that this is usual.
    pub(crate) fn is_stalled(&self) -> bool {
        let writes = self.lock_writes();
        writes
            .completed
            .is_stalled(Instant::now(), self.waited(), self.timeout)
    }

    /// Whether the disk is idle, and has to write something to show whether it is still slow.
    pub(super) fn is_probe_due(&self) -> bool {
        let writes = self.lock_writes();
        writes.unsynced.is_empty() && writes.completed.is_probe_due(Instant::now(), self.timeout)
    }

    /// Returns how long the WAL has been at its current frame.
    pub(crate) fn waited(&self) -> Duration {
        match self.waiting_since_us.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since_us => Duration::from_micros(self.now_us().saturating_sub(since_us)),
        }
    }

    /// Returns the longest time that a recent, the last or an unfinished write has taken, including its wait in the queue.
    pub(crate) fn write_latency(&self) -> Duration {
        let writes = self.lock_writes();
        let now = Instant::now();
        writes.oldest_age(now).max(writes.completed.latency(now))
    }

    /// Estimates how long the next frame will take.
    pub(super) fn frame_time(&self) -> Duration {
        let last = Duration::from_micros(self.last_frame_us.load(Ordering::Relaxed));
        last.max(self.waited())
    }

    /// Counts tasks as waiting. Call it before they are submitted, or the WAL's thread could report them as durable first.
    pub(super) fn on_submitting(&self, tasks: usize) {
        let mut writes = self.lock_writes();
        if writes.unsynced.is_empty() {
            self.start_waiting();
        }
        writes.unsynced.push_back(Submission {
            at: Instant::now(),
            tasks,
        });
    }

    /// Takes back tasks that the WAL did not accept.
    pub(super) fn on_rejected(&self, mut tasks: usize) {
        let mut writes = self.lock_writes();
        while let Some(newest) = writes.unsynced.pop_back_if(|newest| newest.tasks <= tasks) {
            tasks -= newest.tasks;
        }

        match writes.unsynced.back_mut() {
            Some(newest) => newest.tasks -= tasks,
            None => self.stop_waiting(),
        }
    }

    /// Counts tasks as durable. The wait of any remaining tasks for their own fsync starts now.
    pub(crate) fn on_synced(&self, mut tasks: usize, metrics: &Metrics) {
        let io = &metrics.io;
        let waited = self.waited();
        if waited < self.timeout {
            io.duration.at(Operation::WalSync).observe(waited);
        } else {
            io.timeouts.at(Operation::WalSync).increment();
        }
        self.last_frame_us
            .store(waited.as_micros() as u64, Ordering::Relaxed);

        let mut writes = self.lock_writes();
        let now = Instant::now();
        let latency = writes.oldest_age(now);
        writes.completed.record(now, latency);

        while let Some(oldest) = writes.unsynced.pop_front_if(|oldest| oldest.tasks <= tasks) {
            tasks -= oldest.tasks;
        }
        match writes.unsynced.front_mut() {
            Some(oldest) => {
                oldest.tasks -= tasks;
                self.start_waiting();
            }
            None => self.stop_waiting(),
        }
    }

    fn start_waiting(&self) {
        self.waiting_since_us
            .store(self.now_us().max(1), Ordering::Relaxed);
    }

    fn stop_waiting(&self) {
        self.waiting_since_us.store(0, Ordering::Relaxed);
    }

    fn lock_writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}

impl Writes {
    fn oldest_age(&self, now: Instant) -> Duration {
        let oldest = self.unsynced.front();
        oldest.map_or(Duration::ZERO, |oldest| now - oldest.at)
    }
}
