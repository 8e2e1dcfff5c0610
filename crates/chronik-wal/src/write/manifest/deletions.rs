//! Remembers which deletions may still have bytes in the log's files, and decides when those are due to be erased.
//!
//! The manifest does not know where dead bytes are: an entry that has moved to a cold file has left a copy in its segment.
//! So a deletion only records the active segment. Its bytes are in that segment or in older ones.
//!
//! Deletions that are close in time share a *period*, which keeps the list short. Times are in milliseconds since this
//! process opened the log, and so are negative for the deletions of an earlier process.

use std::collections::{BTreeMap, VecDeque};

use crate::limits::{DELETION_PERIODS_MAX, DELETION_PERIODS_PER_DEADLINE};
use crate::options::Options;
use crate::record::GroupUid;

/// The deletions of a stretch of time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Period {
    /// The time of the first deletion.
    pub(crate) began_ms: i64,
    /// The segment that was active at the last deletion.
    pub(crate) last_segment: u32,
    /// The groups that may still store records below an offset which was deleted, and that offset.
    pub(crate) offsets: BTreeMap<GroupUid, u64>,
}

/// What a checkpoint stores. Its times are those of the wall clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredDeletions {
    pub(crate) saved_at_ms: i64,
    pub(crate) periods: Vec<Period>,
}

/// The deletions that are not erased yet.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    deadline_ms: i64,
    /// The wall clock at time 0.
    opened_at_ms: i64,
    /// Oldest first.
    periods: VecDeque<Period>,
    /// The offsets of the deletions that have no time yet. It is `None` if there are no such deletions.
    undated: Option<BTreeMap<GroupUid, u64>>,
}

impl Deletions {
    /// The time for which the log was closed counts. A clock that was set back makes no deletion younger.
    pub(crate) fn load(stored: StoredDeletions, options: &Options) -> Self {
        let now_ms = options.opened_at_ms.max(stored.saved_at_ms);
        let mut periods = VecDeque::from(stored.periods);
        for period in &mut periods {
            period.began_ms = period.began_ms.saturating_sub(now_ms).min(0);
        }

        Self {
            deadline_ms: i64::try_from(options.erase_within.as_millis()).unwrap_or(i64::MAX),
            opened_at_ms: options.opened_at_ms,
            periods,
            undated: None,
        }
    }

    pub(crate) fn to_stored(&self, now_ms: i64) -> StoredDeletions {
        debug_assert!(self.undated.is_none(), "a checkpoint omits no deletion");

        let mut periods = Vec::from(self.periods.clone());
        for period in &mut periods {
            period.began_ms = period.began_ms.saturating_add(self.opened_at_ms);
        }
        StoredDeletions {
            saved_at_ms: now_ms.saturating_add(self.opened_at_ms),
            periods,
        }
    }

    pub(crate) fn deadline_ms(&self) -> i64 {
        self.deadline_ms
    }

    /// Notes that the segments so far may hold deleted bytes.
    pub(crate) fn note_deletion(&mut self) {
        self.undated.get_or_insert_default();
    }

    /// The same for the records of a group below an offset, some of which may be in entries that are not trimmed.
    pub(crate) fn note_offset(&mut self, group: GroupUid, offset: u64) {
        let offsets = self.undated.get_or_insert_default();
        insert_highest(offsets, group, offset);
    }

    /// The log of a group is discarded. Its next log may give the deleted offsets to other records.
    pub(crate) fn forget_group(&mut self, group: GroupUid) {
        if let Some(offsets) = &mut self.undated {
            offsets.remove(&group);
        }
        for period in &mut self.periods {
            period.offsets.remove(&group);
        }
    }

    /// Adds the deletions that were noted since the last call to a period. Returns whether that is a new one.
    pub(crate) fn assign_period(&mut self, now_ms: i64, active_segment: u32) -> bool {
        let Some(offsets) = self.undated.take() else {
            return false;
        };
        let new = Period {
            began_ms: now_ms,
            last_segment: active_segment,
            offsets,
        };

        let newest = self.periods.back();
        if newest.is_some_and(|newest| self.is_open(newest, now_ms))
            && let Some(newest) = self.periods.back_mut()
        {
            merge_period(newest, new);
            return false;
        }

        // The list grows only while the erasure of the oldest period is stuck. The next two are long overdue then.
        if self.periods.len() >= DELETION_PERIODS_MAX
            && let Some(third) = self.periods.remove(2)
        {
            merge_period(&mut self.periods[1], third);
        }
        self.periods.push_back(new);
        true
    }

    /// Whether new deletions still join this period.
    pub(crate) fn is_open(&self, period: &Period, now_ms: i64) -> bool {
        let length_ms = self.deadline_ms / DELETION_PERIODS_PER_DEADLINE;
        now_ms < period.began_ms.saturating_add(length_ms)
    }

    /// Retention gets the first half of the deadline to free the files at no cost, and the mover gets the second half.
    pub(crate) fn due_at_ms(&self, period: &Period) -> i64 {
        period.began_ms.saturating_add(self.deadline_ms / 2)
    }

    /// The newest segment that is due to leave the log.
    pub(crate) fn due_segment(&self, now_ms: i64) -> Option<u32> {
        self.periods
            .iter()
            .filter(|period| self.due_at_ms(period) <= now_ms)
            .map(|period| period.last_segment)
            .max()
    }

    /// When the next period becomes due.
    pub(crate) fn next_due_ms(&self, now_ms: i64) -> Option<i64> {
        let mut times = self.periods.iter().map(|period| self.due_at_ms(period));
        times.find(|due_ms| *due_ms > now_ms)
    }

    pub(crate) fn oldest(&self) -> Option<&Period> {
        self.periods.front()
    }

    /// Forgets the offsets for which `is_stored` is false.
    pub(crate) fn retain_offsets(&mut self, is_stored: impl Fn(GroupUid, u64) -> bool) {
        for period in &mut self.periods {
            period
                .offsets
                .retain(|group, offset| is_stored(*group, *offset));
        }
    }

    /// The cold files of a group no longer hold the records that the oldest period has deleted.
    pub(crate) fn finish_group(&mut self, group: GroupUid) {
        if let Some(oldest) = self.periods.front_mut() {
            oldest.offsets.remove(&group);
        }
    }

    /// No file holds bytes that the oldest period has deleted.
    pub(crate) fn finish_oldest(&mut self) {
        self.periods.pop_front();
    }
}

fn merge_period(period: &mut Period, later: Period) {
    period.last_segment = later.last_segment;
    for (group, offset) in later.offsets {
        insert_highest(&mut period.offsets, group, offset);
    }
}

fn insert_highest(offsets: &mut BTreeMap<GroupUid, u64>, group: GroupUid, offset: u64) {
    let highest = offsets.entry(group).or_default();
    *highest = offset.max(*highest);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const DAY_MS: i64 = 24 * HOUR_MS;

    fn open_at(stored: StoredDeletions, opened_at_ms: i64) -> Deletions {
        let options = Options {
            erase_within: Duration::from_hours(21 * 24),
            opened_at_ms,
            ..Options::new("unused", [0; 16])
        };
        Deletions::load(stored, &options)
    }

    /// The log begins a segment every hour, and has a deletion in each.
    #[test]
    fn constant_deletions_make_no_segment_of_the_last_week_due() {
        let mut deletions = open_at(StoredDeletions::default(), 0);
        for hour in 1..=1000_u32 {
            let now_ms = i64::from(hour) * HOUR_MS;
            deletions.note_deletion();
            deletions.assign_period(now_ms, hour);

            let due = deletions.due_segment(now_ms).unwrap_or(0);
            assert!(due <= hour.saturating_sub(9 * 24), "hour {hour}");
            assert!(due >= hour.saturating_sub(21 * 12), "hour {hour}");
        }
    }

    #[test]
    fn the_age_of_a_deletion_survives_daily_restarts_whatever_the_clock_does() {
        // Each process runs for half a day. The clock's step from start to start, and the day on which the erasure is due.
        for (step_ms, due_on_day) in [(DAY_MS, 11), (0, 21), (-DAY_MS, 21)] {
            let mut deletions = open_at(StoredDeletions::default(), 0);
            deletions.note_deletion();
            deletions.assign_period(0, 7);

            let mut day = 0;
            while deletions.due_segment(0).is_none() {
                day += 1;
                deletions = open_at(deletions.to_stored(DAY_MS / 2), day * step_ms);
            }
            assert_eq!(day, due_on_day, "steps of {step_ms} ms");
        }
    }

    #[test]
    fn a_stuck_erasure_keeps_the_list_bounded_and_forgets_no_offset() {
        let mut deletions = open_at(StoredDeletions::default(), 0);
        for number in 1..=200_u32 {
            deletions.note_offset(number.into(), 5);
            assert!(deletions.assign_period(i64::from(number) * 2 * DAY_MS, number));
        }
        deletions.forget_group(9);

        let periods = deletions.to_stored(0).periods;
        assert_eq!(periods.len(), DELETION_PERIODS_MAX);
        let offsets: usize = periods.iter().map(|period| period.offsets.len()).sum();
        assert_eq!(offsets, 199);
    }
}
