//! Decides when a log is due for a compaction pass, and when its tombstones may be removed.

use super::head::{Head, elapsed_ms};
use crate::catalog::topic_config::CompactionConfig;

/// Moving entries to cold files may roll the WAL segment that the whole node shares. So the dirty ratio causes a move
/// only if the log has at least this many bytes in the WAL, or has waited for [`MAX_MOVE_WAIT_MS`].
const MIN_MOVE_BYTES: u64 = 1 << 20;
/// How long dirty records wait before they are moved, however small they are. A shorter `segment.ms` replaces it.
const MAX_MOVE_WAIT_MS: u64 = 600_000;
const RETRY_AFTER_MS: i64 = 60_000;
/// Records leave the head of a busy log all the time. They are compacted in steps of this part of a segment, because
/// every pass rewrites the clean part of the log.
const STEPS_PER_SEGMENT: u64 = 4;

/// One of the files that hold the start of a log. Only they can be compacted; the rest of the log is in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColdFile {
    pub first_offset: i64,
    pub next_offset: i64,
    pub bytes: u64,
}

/// A replica's log at the time of a check.
#[derive(Clone, Copy, Debug)]
pub struct LogState<'a> {
    pub files: &'a [ColdFile],
    /// Bytes in the files and in the WAL.
    pub bytes: u64,
    pub start_offset: i64,
    /// Compaction stops here. Without open transactions, this is the high watermark.
    pub last_stable_offset: i64,
    /// No dirty record has a newer timestamp. It may be that of a clean record in the same file.
    pub newest_timestamp: i64,
    /// The clean offset that is on disk.
    pub clean_offset: i64,
    /// See [`tombstones_below`].
    pub tombstones_below: i64,
}

/// The work that a log needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Move the committed entries from the WAL to cold files, then run a pass.
    Move,
    /// Run a pass over the cold files.
    Pass,
}

/// Why a pass scanned no further keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassEnd {
    ColdFilesEnd,
    /// The next pass goes on at once.
    MapFull,
    /// The [`Head`] begins at the next batch, which had this many bytes before it when the pass started.
    Head {
        bytes_before: u64,
    },
    /// The next batch is the last data batch. It must stay, but it is aborted, so the log is not clean beyond it. Up to
    /// `scanned_below`, only markers follow.
    LastBatchAborted {
        scanned_below: i64,
    },
    /// The next batch is younger than the minimum lag.
    TooYoung,
    /// The next batch is not below the last stable offset.
    Unstable,
    /// The next batch fails its checksum, so its keys are unknown.
    CorruptBatch,
}

/// The result of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PassReport {
    pub end: PassEnd,
    /// The timestamp of the batch at which the scan ended, if it met any.
    pub end_timestamp: Option<i64>,
    pub clean_offset: i64,
    /// The size of what the pass kept; `None` if it had no reason to rewrite the log.
    pub clean_bytes: Option<u64>,
    /// When the first retained tombstone may be removed.
    pub tombstones_until_ms: i64,
    /// The limit for tombstones that the pass applied.
    pub tombstones_below: i64,
    pub started_ms: i64,
}

/// What a replica remembers between checks and passes. It is not stored: after a restart the age of dirty records and
/// the horizons of tombstones are unknown, and one early pass finds them out.
#[derive(Clone, Debug)]
pub struct Schedule {
    created_ms: i64,
    /// The dirty records date from this time on; 0 if it is unknown.
    oldest_ms: i64,
    /// The last stable offset at the latest check.
    newest_offset: i64,
    /// The time of the check that first saw `newest_offset`, which estimates the age of the newest record.
    newest_ms: i64,
    /// As of the last pass, which may not be on disk yet.
    clean_offset: i64,
    clean_bytes: u64,
    /// When a pass last rewrote the log; 0 if it is unknown.
    rewritten_ms: i64,
    /// The timestamp of the first dirty batch, if the last pass found that the head begins there.
    head_timestamp: Option<i64>,
    /// [`LogState::newest_timestamp`] at the last check.
    newest_timestamp: i64,
    /// By how much the head seemed longer than `segment.ms` even after the last pass, and when that pass started.
    false_excess_ms: u64,
    pass_started_ms: i64,
    /// The dirty batches below this offset cause no pass; see [`PassEnd::LastBatchAborted`].
    scanned_below: i64,
    /// The earliest time at which a pass may be able to remove tombstones.
    tombstones_due_ms: i64,
    /// The last pass kept expired tombstones because the members were clean only up to this offset; 0 if it did not.
    tombstones_blocked_at: i64,
    retry_at_ms: i64,
}

impl Schedule {
    pub fn new(config: &CompactionConfig, now_ms: i64) -> Schedule {
        Schedule {
            created_ms: now_ms,
            oldest_ms: 0,
            newest_offset: 0,
            newest_ms: now_ms,
            clean_offset: 0,
            clean_bytes: 0,
            rewritten_ms: 0,
            head_timestamp: None,
            newest_timestamp: i64::MIN,
            false_excess_ms: 0,
            pass_started_ms: 0,
            scanned_below: 0,
            tombstones_due_ms: now_ms.saturating_add(config.delete_retention_ms),
            tombstones_blocked_at: 0,
            retry_at_ms: 0,
        }
    }

    /// Checks a log. Without `can_move`, only its cold files count.
    pub fn next_step(
        &mut self,
        log: &LogState<'_>,
        config: &CompactionConfig,
        can_move: bool,
        now_ms: i64,
    ) -> Option<Step> {
        let dirty_from = self.dirty_from(log).max(self.scanned_below);
        self.newest_timestamp = log.newest_timestamp;
        if self.newest_offset != log.last_stable_offset {
            self.newest_offset = log.last_stable_offset;
            self.newest_ms = now_ms;
        }
        if log.last_stable_offset <= dirty_from {
            self.oldest_ms = now_ms;
        }

        if now_ms < self.retry_at_ms {
            return None;
        }

        let cold_end = log.files.last().map_or(0, |file| file.next_offset);
        let cold_bytes: u64 = log.files.iter().map(|file| file.bytes).sum();
        let clean_bytes = self.estimate_clean_bytes(log.files, dirty_from);
        let cleanable = self.estimate_cleanable_fraction(config, now_ms);
        let is_late = self.is_late(config, now_ms);
        let dirty_bytes = log.bytes.saturating_sub(clean_bytes);
        let bytes_before_head = self.estimate_bytes_before_head(dirty_bytes, config, now_ms);
        let cleanable_bytes = (cleanable * dirty_bytes as f64).min(bytes_before_head as f64);
        let is_due_up_to = |bytes: u64| {
            let dirty = cleanable_bytes.min(bytes.saturating_sub(clean_bytes) as f64);
            let has_ratio = dirty >= config.dirty_ratio * (clean_bytes as f64 + dirty);
            cleanable > 0.0 && (is_late || (has_ratio && bytes_before_head > 0))
        };

        let waited_ms = elapsed_ms(self.oldest_ms.max(self.created_ms), now_ms);
        let is_worth_moving = is_late
            || log.bytes.saturating_sub(cold_bytes) >= MIN_MOVE_BYTES
            || waited_ms >= MAX_MOVE_WAIT_MS.min(config.segment_ms);
        let is_wal_dirty = log.last_stable_offset > dirty_from.max(cold_end);
        if can_move && is_wal_dirty && is_worth_moving && is_due_up_to(log.bytes) {
            return Some(Step::Move);
        }

        let has_tombstones = !log.files.is_empty() && self.may_remove_tombstones(log, now_ms);
        let is_cold_dirty = cold_end.min(log.last_stable_offset) > dirty_from;
        (has_tombstones || (is_cold_dirty && is_due_up_to(cold_bytes))).then_some(Step::Pass)
    }

    /// The offset from which the next pass scans keys.
    pub fn dirty_from(&self, log: &LogState<'_>) -> i64 {
        let clean_offset = self.clean_offset.max(log.clean_offset);
        clean_offset.max(log.start_offset)
    }

    /// Returns the head for a pass that starts now.
    pub fn head(&self, config: &CompactionConfig, now_ms: i64) -> Head {
        Head {
            config: *config,
            is_late: self.is_late(config, now_ms),
            now_ms,
        }
    }

    /// Whether a pass is worthwhile even if it finds no new keys.
    pub fn may_remove_tombstones(&self, log: &LogState<'_>, now_ms: i64) -> bool {
        self.tombstones_due_ms <= now_ms && log.tombstones_below > self.tombstones_blocked_at
    }

    pub fn on_pass(&mut self, report: &PassReport, config: &CompactionConfig, now_ms: i64) {
        if let Some(timestamp) = report.end_timestamp {
            // A producer's clock that is ahead must not postpone the maximum lag.
            self.oldest_ms = match report.end {
                PassEnd::TooYoung => timestamp,
                // Nor must old timestamps take records out of the head that are known to have arrived later.
                PassEnd::Head { .. } => timestamp.max(self.oldest_ms).min(now_ms),
                _ => timestamp.clamp(0, now_ms.max(0)),
            };
        }

        self.head_timestamp = None;
        match report.end {
            PassEnd::Head { bytes_before } => {
                self.head_timestamp = report.end_timestamp;
                self.clean_bytes = bytes_before;
                self.false_excess_ms = self.estimate_excess_ms(config);
                self.pass_started_ms = report.started_ms;
            }
            PassEnd::LastBatchAborted { scanned_below } => self.scanned_below = scanned_below,
            PassEnd::CorruptBatch => self.on_failure(now_ms),
            PassEnd::ColdFilesEnd | PassEnd::MapFull | PassEnd::TooYoung | PassEnd::Unstable => {}
        }

        let Some(clean_bytes) = report.clean_bytes else {
            return;
        };

        self.clean_offset = report.clean_offset;
        self.clean_bytes = clean_bytes;
        self.rewritten_ms = now_ms;

        let was_blocked = report.tombstones_until_ms <= report.started_ms;
        self.tombstones_blocked_at = if was_blocked {
            report.tombstones_below
        } else {
            0
        };

        // Every earlier pass has stamped its own delete horizon, and a pass for each of them would be wasteful. A log
        // that is written to removes the tombstones in its ordinary passes during this pause.
        let pause_ms = config.delete_retention_ms / 10;
        self.tombstones_due_ms = report
            .tombstones_until_ms
            .max(now_ms.saturating_add(pause_ms));
    }

    pub fn on_failure(&mut self, now_ms: i64) {
        self.retry_at_ms = now_ms.saturating_add(RETRY_AFTER_MS);
    }

    /// A repair may bring back erased records, so only the clean offset on disk counts from here on.
    pub fn on_damage(&mut self) {
        self.clean_offset = 0;
        self.head_timestamp = None;
        self.scanned_below = 0;
    }

    fn is_late(&self, config: &CompactionConfig, now_ms: i64) -> bool {
        self.oldest_ms < now_ms.saturating_sub_unsigned(config.max_lag_ms)
    }

    /// By how much the timestamps in the head may span more than `segment.ms`.
    fn estimate_excess_ms(&self, config: &CompactionConfig) -> u64 {
        let head_timestamp = self.head_timestamp.unwrap_or(i64::MAX);
        elapsed_ms(head_timestamp, self.newest_timestamp).saturating_sub(config.segment_ms)
    }

    /// How many dirty bytes may have left the head; 0 if they are less than a step. Only a pass can tell how many have
    /// left it by their timestamps, so in that case all count.
    fn estimate_bytes_before_head(
        &self,
        dirty_bytes: u64,
        config: &CompactionConfig,
        now_ms: i64,
    ) -> u64 {
        if self.head_timestamp.is_none() {
            return dirty_bytes;
        }

        // The clock completes a step too, because the log may get no further record.
        let step_ms = config.segment_ms / STEPS_PER_SEGMENT;
        let excess_ms = self.estimate_excess_ms(config);
        if excess_ms > self.false_excess_ms
            && excess_ms.max(elapsed_ms(self.rewritten_ms, now_ms)) >= step_ms
        {
            return dirty_bytes;
        }

        // A timestamp that is ahead of those after it hides their progress, so a growing log gets one pass per step.
        let has_grown = self.newest_ms > self.pass_started_ms;
        if excess_ms > 0 && has_grown && elapsed_ms(self.pass_started_ms, now_ms) >= step_ms {
            return dirty_bytes;
        }

        let excess_bytes = dirty_bytes.saturating_sub(config.segment_bytes);
        if excess_bytes >= config.segment_bytes / STEPS_PER_SEGMENT {
            excess_bytes
        } else {
            0
        }
    }

    /// One file may hold both clean and dirty entries; only the last pass knows how much of it is clean.
    fn estimate_clean_bytes(&self, files: &[ColdFile], dirty_from: i64) -> u64 {
        let mut at_least = 0;
        let mut at_most = 0;
        for file in files {
            if file.next_offset <= dirty_from {
                at_least += file.bytes;
                at_most += file.bytes;
            } else if file.first_offset < dirty_from {
                at_most += file.bytes;
            }
        }

        self.clean_bytes.clamp(at_least, at_most)
    }

    /// The fraction of the dirty records that is older than the minimum lag, if they were written at a steady rate. The
    /// pass itself looks at each batch.
    fn estimate_cleanable_fraction(&self, config: &CompactionConfig, now_ms: i64) -> f64 {
        if config.min_lag_ms == 0 {
            return 1.0;
        }
        let youngest_ms = now_ms.saturating_sub_unsigned(config.min_lag_ms);
        let cleanable_ms = youngest_ms.saturating_sub(self.oldest_ms);
        let dirty_ms = self.newest_ms.saturating_sub(self.oldest_ms).max(1);
        (cleanable_ms as f64 / dirty_ms as f64).clamp(0.0, 1.0)
    }
}

/// One replica's report on the compaction progress of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanProgress {
    /// The Raft membership that the replica knew at the time.
    pub members_as_of: u64,
    /// Below this offset the replica holds no record that is superseded by a newer one below it.
    pub clean_offset: i64,
}

/// Returns the offset below which no member holds a record that a tombstone supersedes, so that no replica could
/// resurrect one. All members must have reported under the same membership, because a member added since then may have
/// received any record.
pub fn tombstones_below(
    members: impl Iterator<Item = u64>,
    members_as_of: u64,
    reported: impl Fn(u64) -> Option<CleanProgress>,
) -> i64 {
    let clean = |member| {
        let counts = reported(member).filter(|reported| reported.members_as_of == members_as_of);
        counts.map_or(0, |reported| reported.clean_offset)
    };
    members.map(clean).min().unwrap_or(0)
}
