//! When a backup is due or overdue, and which backups expire.

use super::format::Backup;

/// A backup that seems to come from further in the future than this was made by a wrong clock.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// The settings `backup.every` and `backup.keep`. All methods take backups oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub every_ms: Option<u64>,
    pub keep: usize,
}

impl Schedule {
    /// A backup that a command has created does not postpone the next scheduled one.
    pub fn is_due(&self, backups: &[&Backup], now_ms: u64) -> bool {
        let Some(every_ms) = self.every_ms else {
            return false;
        };
        let Some(newest) = backups.iter().rfind(|backup| backup.is_scheduled) else {
            return true;
        };

        let is_from_future = newest.created_ms > now_ms.saturating_add(MAX_CLOCK_SKEW_MS);
        is_from_future || now_ms.saturating_sub(newest.created_ms) >= every_ms
    }

    /// Whether a whole interval has passed since a backup became due. Without any backup, one failure is enough.
    /// A command's backup of a few topics does not count.
    pub fn is_overdue(&self, backups: &[&Backup], has_failed: bool, now_ms: u64) -> bool {
        let Some(every_ms) = self.every_ms else {
            return false;
        };
        match backups.iter().rfind(|backup| backup.is_regular()) {
            Some(newest) => now_ms.abs_diff(newest.created_ms) > every_ms.saturating_mul(2),
            None => has_failed,
        }
    }

    /// Returns the oldest of the `keep` newest backups of either kind, if it leaves something out. The older copies of what
    /// it leaves out must not expire yet, even if their topics have been deleted or recovered empty since. Otherwise the
    /// deletion of a topic, which has to precede its restore, would expire its only copy at once.
    pub fn find_dependent<'a>(&self, reliable: &[&'a Backup]) -> Option<&'a Backup> {
        let oldest = reliable.iter().rev().nth(self.keep.saturating_sub(1))?;
        if oldest.coverage.is_whole() {
            return None;
        }
        Some(oldest)
    }

    /// Returns the ids of the backups that newer ones have replaced. Only the `reliable` ones replace any.
    ///
    /// Age alone expires nothing, so neither a wrong clock nor failing backups can remove the last good one. Scheduled
    /// backups and the others are counted separately; otherwise a script that creates backups in a loop would push out
    /// the whole history. The caller spares those with the [last copy](super::copies::find_last_copies) of a topic.
    pub fn find_expired(&self, backups: &[&Backup], reliable: &[&Backup]) -> Vec<u64> {
        let mut expired = Vec::new();
        for is_scheduled in [true, false] {
            let oldest_kept = reliable
                .iter()
                .rev()
                .filter(|backup| backup.is_scheduled == is_scheduled)
                .nth(self.keep.saturating_sub(1));
            let Some(oldest_kept) = oldest_kept else {
                continue;
            };

            for backup in backups {
                if backup.is_scheduled == is_scheduled && backup.id < oldest_kept.id {
                    expired.push(backup.id);
                }
            }
        }
        expired.sort_unstable();
        expired
    }
}
