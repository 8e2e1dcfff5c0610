//! Counters of a running log, readable from any thread.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::limits::SPAN_MEMORY_BYTES;
use crate::maintenance::preallocation_rate::Written;
use crate::record::GroupUid;

/// Why entries move from segments to cold files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveRule {
    /// They keep segments alive that hold too many dead bytes.
    Waste,
    /// They are behind the window, and too small to be read efficiently from between those of other groups.
    SmallBatches,
    /// The index has reached its budget.
    Memory,
    /// Compaction or a repair needs them in cold files.
    Requested,
    /// Their segments may hold deleted records, which are due to be erased.
    Erasure,
}

/// Bytes for each [`MoveRule`], in the order of its variants.
pub(crate) type BytesByRule = [u64; 5];

/// A snapshot of the counters.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Stats {
    /// Whether frames bypass the page cache.
    pub direct_io: bool,
    /// Bytes of all frames written by this process.
    pub frame_bytes: u64,
    pub frames: u64,
    pub records: u64,
    /// Durations of write plus sync of a frame, in microseconds; within a quarter of the
    /// true quantile.
    pub sync_p50_us: u64,
    pub sync_p99_us: u64,
    pub sync_max_us: u64,
    pub sync_total_us: u64,
    /// Segments by state.
    pub segments_unsealed: u64,
    pub segments_sealed: u64,
    /// Spare segments that are ready.
    pub pool: u64,
    /// Submits and checkpoints that wait for the WAL thread.
    pub queue: u64,
    pub rolls: u64,
    pub checkpoints: u64,
    pub recycled: u64,
    /// Length of all segments in the log.
    pub wal_bytes: u64,
    /// The part of the sealed segments that holds no live entry.
    pub dead_bytes: u64,
    /// See [`crate::Options::keep_bytes`].
    pub keep_bytes: u64,
    /// Bytes of the entries that are due to move to cold files.
    pub backlog_bytes: u64,
    /// The memory of all spans, and its budget.
    pub index_bytes: u64,
    pub index_budget_bytes: u64,
    /// Runs of one group's entries in one segment; each takes memory.
    pub spans: u64,
    pub cold_files: u64,
    pub cold_bytes: u64,
    /// Bytes written by rounds, by replacements, and of checkpoints (counted once for both copies).
    pub moved_bytes: u64,
    pub replaced_bytes: u64,
    pub checkpoint_bytes: u64,
    pub rounds: u64,
    pub failed_rounds: u64,
    /// Segments that are due to leave the WAL and are held by uncommitted or damaged entries.
    pub pinned_segments: u64,
    /// A group that holds the oldest of them.
    pub pinned_by: Option<GroupUid>,
    /// The age of the oldest deletion whose bytes may still be in a file.
    pub oldest_deletion_age: Option<Duration>,
    /// See [`crate::Options::erase_within`].
    pub erase_within: Duration,
    /// See [`crate::Writer::rate_limit`].
    pub rate_limit: Option<u64>,
    /// No further segment is available: reject writes that users can retry. The remaining space is for trimming.
    pub disk_full: bool,
    pub durable_lsn: u64,
    pub checkpoint_lsn: u64,
    moved_by_rule: BytesByRule,
}

impl Stats {
    /// Bytes of the entries that completed rounds have moved for this rule.
    pub fn moved_for(&self, rule: MoveRule) -> u64 {
        self.moved_by_rule[rule as usize]
    }
}

/// Quarters of powers of two: bucket 4e + q holds `2^e * (4 + q) / 4` and above.
const BUCKETS: usize = 4 * 40;

/// The shared counters.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) frame_bytes: AtomicU64,
    pub(crate) frames: AtomicU64,
    pub(crate) records: AtomicU64,
    pub(crate) segments_unsealed: AtomicU64,
    pub(crate) segments_sealed: AtomicU64,
    pub(crate) pool: AtomicU64,
    pub(crate) queue: AtomicU64,
    pub(crate) rolls: AtomicU64,
    pub(crate) checkpoints: AtomicU64,
    pub(crate) recycled: AtomicU64,
    pub(crate) wal_bytes: AtomicU64,
    pub(crate) dead_bytes: AtomicU64,
    pub(crate) keep_bytes: AtomicU64,
    pub(crate) backlog_bytes: AtomicU64,
    pub(crate) index_budget_bytes: AtomicU64,
    pub(crate) moved_by_rule: [AtomicU64; 5],
    pub(crate) spans: AtomicU64,
    pub(crate) cold_files: AtomicU64,
    pub(crate) cold_bytes: AtomicU64,
    pub(crate) moved_bytes: AtomicU64,
    pub(crate) replaced_bytes: AtomicU64,
    pub(crate) checkpoint_bytes: AtomicU64,
    pub(crate) rounds: AtomicU64,
    pub(crate) failed_rounds: AtomicU64,
    pub(crate) pinned_segments: AtomicU64,
    pub(crate) pinned_by: AtomicU64,
    pub(crate) erase_within_ms: AtomicU64,
    /// By [`Counters::now_ms`], and valid only while `has_deletions` is set.
    oldest_deletion_ms: AtomicI64,
    has_deletions: AtomicBool,
    opened: Opened,
    /// 0 if producers are not slowed.
    pub(crate) rate_limit: AtomicU64,
    /// The WAL thread tells the maintenance thread how many spares to keep and how long the ballast must be, if that is
    /// more than usual.
    pub(crate) spare_limit: AtomicU64,
    pub(crate) ballast_bytes: AtomicU64,
    pub(crate) durable_lsn: AtomicU64,
    pub(crate) checkpoint_lsn: AtomicU64,
    /// Bytes that the log can still write without touching its reserve.
    pub(crate) free_space_bytes: AtomicU64,
    /// Bytes submitted and not yet written.
    queued_bytes: AtomicU64,
    /// Only the maintenance thread clears it.
    disk_full: AtomicBool,
    /// The mover has fallen behind the log, or the disk is short.
    behind: AtomicBool,
    /// A round uses the space of the ballast.
    ballast_lent: AtomicBool,
    wants_checkpoint: AtomicBool,
    /// Set before the close command is sent, so that a full queue cannot keep the WAL thread from exiting.
    closing: AtomicBool,
    sync_max_us: AtomicU64,
    sync_total_us: AtomicU64,
    syncs: Buckets,
}

/// When the log was opened.
#[derive(Debug)]
struct Opened(Instant);

impl Default for Opened {
    fn default() -> Self {
        Self(Instant::now())
    }
}

#[derive(Debug)]
struct Buckets(Box<[AtomicU64]>);

impl Default for Buckets {
    fn default() -> Self {
        Self((0..BUCKETS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, amount: u64) {
        counter.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn set(counter: &AtomicU64, value: u64) {
        counter.store(value, Ordering::Relaxed);
    }

    /// The time since the log was opened.
    pub(crate) fn now_ms(&self) -> i64 {
        i64::try_from(self.opened.0.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    pub(crate) fn set_oldest_deletion(&self, deleted_ms: Option<i64>) {
        if let Some(deleted_ms) = deleted_ms {
            self.oldest_deletion_ms.store(deleted_ms, Ordering::SeqCst);
        }
        self.has_deletions
            .store(deleted_ms.is_some(), Ordering::SeqCst);
    }

    fn oldest_deletion_age(&self) -> Option<Duration> {
        if !self.has_deletions.load(Ordering::SeqCst) {
            return None;
        }

        let deleted_ms = self.oldest_deletion_ms.load(Ordering::SeqCst);
        Some(Duration::from_millis(self.now_ms().abs_diff(deleted_ms)))
    }

    pub(crate) fn dequeued(&self) {
        self.queue.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn wrote(&self, bytes: u64, records: u64, lsn: u64) {
        Self::add(&self.frames, 1);
        Self::add(&self.frame_bytes, bytes);
        Self::add(&self.records, records);
        Self::set(&self.durable_lsn, lsn);
    }

    pub(crate) fn written(&self) -> Written {
        Written {
            frames: self.frames.load(Ordering::Relaxed),
            bytes: self.frame_bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn rolled(&self) {
        Self::add(&self.rolls, 1);
    }

    pub(crate) fn checkpointed(&self, lsn: u64) {
        Self::add(&self.checkpoints, 1);
        Self::set(&self.checkpoint_lsn, lsn);
    }

    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    pub(crate) fn set_behind(&self, behind: bool) {
        self.behind.store(behind, Ordering::Relaxed);
    }

    /// Whether the mover should run as fast as it can.
    pub(crate) fn is_move_urgent(&self) -> bool {
        self.behind.load(Ordering::Relaxed) || self.is_disk_full() || self.is_closing()
    }

    pub(crate) fn rate_limit(&self) -> Option<u64> {
        Some(self.rate_limit.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    pub(crate) fn lend_ballast(&self, lent: bool) {
        self.ballast_lent.store(lent, Ordering::SeqCst);
    }

    pub(crate) fn is_ballast_lent(&self) -> bool {
        self.ballast_lent.load(Ordering::SeqCst)
    }

    pub(crate) fn queue_bytes(&self, bytes: usize) {
        Self::add(&self.queued_bytes, bytes as u64);
    }

    pub(crate) fn unqueue_bytes(&self, bytes: usize) {
        self.queued_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn unclaimed_space(&self) -> u64 {
        let queued = self.queued_bytes();
        self.free_space_bytes
            .load(Ordering::Relaxed)
            .saturating_sub(queued)
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.wants_checkpoint.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wants_checkpoint(&self, wants: bool) {
        self.wants_checkpoint.store(wants, Ordering::Relaxed);
    }

    pub(crate) fn synced(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        Self::add(&self.syncs.0[bucket_of(us)], 1);
        Self::add(&self.sync_total_us, us);
        self.sync_max_us.fetch_max(us, Ordering::Relaxed);
    }

    pub(crate) fn view(&self, direct_io: bool) -> Stats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let syncs: Vec<u64> = self.syncs.0.iter().map(get).collect();
        Stats {
            direct_io,
            frame_bytes: get(&self.frame_bytes),
            frames: get(&self.frames),
            records: get(&self.records),
            sync_p50_us: quantile(&syncs, 50),
            sync_p99_us: quantile(&syncs, 99),
            sync_max_us: get(&self.sync_max_us),
            sync_total_us: get(&self.sync_total_us),
            segments_unsealed: get(&self.segments_unsealed),
            segments_sealed: get(&self.segments_sealed),
            pool: get(&self.pool),
            queue: get(&self.queue),
            rolls: get(&self.rolls),
            checkpoints: get(&self.checkpoints),
            recycled: get(&self.recycled),
            wal_bytes: get(&self.wal_bytes),
            dead_bytes: get(&self.dead_bytes),
            keep_bytes: get(&self.keep_bytes),
            backlog_bytes: get(&self.backlog_bytes),
            index_budget_bytes: get(&self.index_budget_bytes),
            index_bytes: get(&self.spans) * SPAN_MEMORY_BYTES,
            moved_by_rule: self.moved_by_rule.each_ref().map(get),
            spans: get(&self.spans),
            cold_files: get(&self.cold_files),
            cold_bytes: get(&self.cold_bytes),
            moved_bytes: get(&self.moved_bytes),
            replaced_bytes: get(&self.replaced_bytes),
            checkpoint_bytes: get(&self.checkpoint_bytes),
            rounds: get(&self.rounds),
            failed_rounds: get(&self.failed_rounds),
            pinned_segments: get(&self.pinned_segments),
            pinned_by: (get(&self.pinned_segments) > 0).then(|| get(&self.pinned_by)),
            oldest_deletion_age: self.oldest_deletion_age(),
            erase_within: Duration::from_millis(get(&self.erase_within_ms)),
            rate_limit: self.rate_limit(),
            disk_full: self.disk_full.load(Ordering::Relaxed),
            durable_lsn: get(&self.durable_lsn),
            checkpoint_lsn: get(&self.checkpoint_lsn),
        }
    }
}

fn bucket_of(us: u64) -> usize {
    let value = us.max(4);
    let exponent = value.ilog2();
    let quarter = (value >> (exponent - 2)) & 3;
    ((exponent as usize) * 4 + quarter as usize).min(BUCKETS - 1)
}

/// The upper end of the bucket in which a quantile lies.
fn quantile(buckets: &[u64], percent: u64) -> u64 {
    let total: u64 = buckets.iter().sum();
    let rank = (total * percent).div_ceil(100);
    let mut seen = 0;
    for (number, count) in buckets.iter().enumerate() {
        seen += count;
        if seen >= rank && *count > 0 {
            let exponent = number / 4;
            let quarter = number as u64 % 4;
            return (5 + quarter) << exponent >> 2;
        }
    }

    0
}

#[cfg(test)]
mod tests;
