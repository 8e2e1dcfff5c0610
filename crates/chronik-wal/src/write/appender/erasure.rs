//! Decides, without I/O, the next step in erasing the bytes of deleted records.
//!
//! The bytes that a [`Period`] has deleted can be in four places, which are cleared in this order:
//!
//! 1. In the segments up to the period's last one. The mover empties those like any others that are due.
//! 2. In a cold file, next to live records. The mover *cuts* them out, with a replacement.
//! 3. In files that have left the log, until the last reader lets go of them.
//! 4. In a file that was one of those segments: a spare, or the part of the active segment that is not overwritten yet.
//!    The spare is deleted. The segment is sealed, which zeroes the rest of its file.
//!
//! Before a period is due, no step is taken for it, but it ends as soon as retention has done the same work. Every step
//! follows from the state of the log, so a restart goes on where the last process stopped.

use crate::error::FileId;
use crate::limits::{ERASURE_RETRIES_PER_DEADLINE, ERASURE_RETRY_MAX_MS, ERASURE_RETRY_MIN_MS};
use crate::mover::cut::Cut;
use crate::record::GroupUid;
use crate::write::manifest::deletions::Period;
use crate::write::manifest::{LogManifest, NO_SEGMENT};

/// What the WAL thread knows besides the manifest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    pub(super) now_ms: i64,
    pub(super) active_segment: u32,
    /// The segment that the file of the active one was before.
    pub(super) active_previous_segment: Option<u32>,
    /// The oldest segment that a spare was before.
    pub(super) spare_previous_segment: Option<u32>,
    pub(super) is_disk_full: bool,
    pub(super) is_mover_idle: bool,
    pub(super) awaits_checkpoint: bool,
}

#[derive(Debug)]
pub(super) enum Step {
    /// Seal the active segment.
    Roll,
    /// A checkpoint marks segments for the mover, and frees those that are empty.
    Checkpoint,
    Cut(Cut),
    /// Delete the spares that were this segment or an older one.
    RemoveSpares {
        last_segment: u32,
    },
    /// Make the removal of spares durable. [`Erasure::finish_period`] follows.
    SyncPool,
}

/// The progress in erasing the oldest period.
#[derive(Debug, Default)]
pub(super) struct Erasure {
    /// The groups below this one have had their attempt at a cut.
    next_group: GroupUid,
    /// Cuts that were not possible are attempted again from this time on.
    retry_cuts_at_ms: i64,
    /// The files that had left the log when the last cut was done, and are still on disk.
    awaited_files: Option<Vec<FileId>>,
    is_syncing_pool: bool,
}

impl Erasure {
    /// Returns `None` if there is nothing to do until a thread reports or [`next_review_ms`] comes.
    pub(super) fn next_step(&mut self, manifest: &mut LogManifest, now: Situation) -> Option<Step> {
        // This is done for all due periods, so that one which is stuck leaves as little as possible on the disk.
        if let Some(step) = step_for_segments(manifest, now) {
            return Some(step);
        }

        let deletions = manifest.deletions();
        let oldest = deletions.oldest()?;
        let last_segment = oldest.last_segment;
        let has_segments = manifest
            .segments()
            .map(|used| used.segment.short_number())
            .find(|number| *number != NO_SEGMENT)
            .is_some_and(|first| first <= last_segment);
        if self.is_syncing_pool || has_segments || deletions.is_open(oldest, now.now_ms) {
            return None;
        }

        let may_act = deletions.due_at_ms(oldest) <= now.now_ms && !now.is_disk_full;
        if may_act && let Some(cut) = self.next_cut(manifest, now) {
            return Some(Step::Cut(cut));
        }
        if !manifest.deletions().oldest()?.offsets.is_empty() {
            return None;
        }

        let awaited = self
            .awaited_files
            .get_or_insert_with(|| manifest.departed_files().collect());
        awaited.retain(|file| manifest.is_departing(*file));
        if !awaited.is_empty() {
            return None;
        }

        self.step_for_reused_files(manifest, last_segment, may_act, now)
    }

    /// Returns the next cut of the oldest period, and forgets the groups that need none.
    fn next_cut(&mut self, manifest: &mut LogManifest, now: Situation) -> Option<Cut> {
        // A running round may yet add a cold file with entries that were deleted after it began.
        if !now.is_mover_idle || now.now_ms < self.retry_cuts_at_ms {
            return None;
        }

        while let Some((group, offset)) = self.take_next_group(manifest.deletions().oldest()?) {
            // So may the replacement of a compaction or a repair.
            if manifest.has_lease(group) {
                continue;
            }
            match manifest.plan_cut(group, offset) {
                Some(cut) => return Some(cut),
                None => manifest.deletions_mut().finish_group(group),
            }
        }

        self.next_group = 0;
        self.retry_cuts_at_ms = now.now_ms + retry_delay_ms(manifest);
        None
    }

    fn take_next_group(&mut self, period: &Period) -> Option<(GroupUid, u64)> {
        let (group, offset) = period.offsets.range(self.next_group..).next()?;
        self.next_group = group.checked_add(1)?;
        Some((*group, *offset))
    }

    /// The spares go first, so that the roll does not take one of them.
    fn step_for_reused_files(
        &mut self,
        manifest: &LogManifest,
        last_segment: u32,
        may_act: bool,
        now: Situation,
    ) -> Option<Step> {
        let has_stale_spare = is_at_most(now.spare_previous_segment, last_segment);
        let is_active_stale = is_at_most(now.active_previous_segment, last_segment);
        if (has_stale_spare || is_active_stale) && !may_act {
            return None;
        }
        if has_stale_spare {
            return Some(Step::RemoveSpares { last_segment });
        }
        if is_active_stale {
            return Some(Step::Roll);
        }

        // The result of a running cut must not be taken for that of the next period.
        let is_sealing = manifest.segments().filter(|used| !used.sealed).count() > 1;
        if is_sealing || !now.is_mover_idle {
            return None;
        }

        self.is_syncing_pool = true;
        Some(Step::SyncPool)
    }

    /// Ends the oldest period, after [`Step::SyncPool`].
    pub(super) fn finish_period(&mut self, manifest: &mut LogManifest) {
        manifest.deletions_mut().finish_oldest();
        *self = Self::default();
    }
}

/// When to look for a step again, even if no thread reports. No report tells that a lease has ended, for example.
pub(super) fn next_review_ms(manifest: &LogManifest, now_ms: i64) -> Option<i64> {
    let deletions = manifest.deletions();
    let next_due_ms = deletions.next_due_ms(now_ms);
    if deletions.due_segment(now_ms).is_none() {
        return next_due_ms;
    }

    let retry_ms = now_ms + retry_delay_ms(manifest);
    Some(next_due_ms.map_or(retry_ms, |due_ms| due_ms.min(retry_ms)))
}

/// Whether a file was a segment before, and that was no newer than `last_segment`.
pub(super) fn is_at_most(previous_segment: Option<u32>, last_segment: u32) -> bool {
    previous_segment.is_some_and(|previous| previous <= last_segment)
}

fn step_for_segments(manifest: &LogManifest, now: Situation) -> Option<Step> {
    let last_segment = manifest.deletions().due_segment(now.now_ms)?;
    if now.active_segment <= last_segment && !now.is_disk_full {
        return Some(Step::Roll);
    }

    let needs_checkpoint = manifest
        .segments()
        .take_while(|used| used.segment.short_number() <= last_segment)
        .any(|used| used.needs_checkpoint_to_leave());
    if needs_checkpoint && !now.awaits_checkpoint {
        return Some(Step::Checkpoint);
    }
    None
}

fn retry_delay_ms(manifest: &LogManifest) -> i64 {
    let delay_ms = manifest.deletions().deadline_ms() / ERASURE_RETRIES_PER_DEADLINE;
    delay_ms.clamp(ERASURE_RETRY_MIN_MS, ERASURE_RETRY_MAX_MS)
}
