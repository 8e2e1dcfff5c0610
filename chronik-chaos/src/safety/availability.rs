//! Measures for how long each partition of the cluster has not been served. It does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use super::list_some;

/// A partition that is not served for this long before the first fault is down for reasons of its own.
const DOWN_BEFORE_MIN: Duration = Duration::from_secs(5);

/// What one survey has found wrong with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    Unavailable,
    /// The leader has records beyond its high watermark. That is normal as long as the high watermark advances.
    Uncommitted {
        high_watermark: i64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Availability {
    /// By the name of the partition.
    pauses: BTreeMap<String, Pause>,
    has_fault_begun: bool,
    longest_pause: Duration,
    longest_paused: Option<String>,
    /// The partitions that were down when the first fault began.
    down_before: Vec<String>,
}

#[derive(Debug, Default)]
struct Pause {
    since: Duration,
    length: Duration,
    high_watermark: Option<i64>,
    was_down_before: bool,
}

impl Availability {
    pub(super) fn note_fault(&mut self) {
        if !self.has_fault_begun {
            let down = self
                .pauses
                .iter()
                .filter(|(_, pause)| pause.was_down_before);
            self.down_before = down.map(|(name, _)| name.clone()).collect();
        }
        self.has_fault_begun = true;
    }

    pub(super) fn describe(&self) -> String {
        if !self.has_fault_begun {
            return "not watched, because no fault was injected".to_owned();
        }
        let mut text = match &self.longest_paused {
            Some(name) => format!(
                "the longest pause was at least {:.1} s ({name})",
                self.longest_pause.as_secs_f64()
            ),
            None => "no pause lasted from one check to the next".to_owned(),
        };
        if !self.down_before.is_empty() {
            text += &format!(
                "; already down before the faults: {}",
                list_some(&self.down_before, ", ")
            );
        }
        text
    }

    /// A partition without a symptom is served, unless the survey is incomplete: then its pause stays open.
    pub(super) fn observe(
        &mut self,
        now: Duration,
        symptoms: BTreeMap<String, Symptom>,
        is_complete: bool,
    ) {
        if is_complete {
            self.pauses.retain(|name, _| symptoms.contains_key(name));
        }

        for (name, symptom) in symptoms {
            let pause = self
                .pauses
                .entry(name.clone())
                .or_insert(Pause::starting_at(now));
            if let Symptom::Uncommitted { high_watermark } = symptom {
                if pause
                    .high_watermark
                    .is_some_and(|earlier| earlier != high_watermark)
                {
                    *pause = Pause::starting_at(now);
                }
                pause.high_watermark = Some(high_watermark);
            }
            pause.length = now.saturating_sub(pause.since);
            pause.was_down_before |= !self.has_fault_begun && pause.length >= DOWN_BEFORE_MIN;

            if self.has_fault_begun && !pause.was_down_before && pause.length > self.longest_pause {
                self.longest_pause = pause.length;
                self.longest_paused = Some(name);
            }
        }
    }

    /// Names the partitions that the run may have kept from being served for longer than the limit.
    pub(super) fn list_overdue(&self, limit: Duration) -> Vec<&str> {
        self.list(|pause| self.has_fault_begun && pause.length > limit)
    }

    /// Names the partitions that the next fault has to wait for. A single sight of uncommitted records means nothing.
    pub(super) fn list_paused(&self) -> Vec<&str> {
        self.list(|pause| pause.high_watermark.is_none() || !pause.length.is_zero())
    }

    /// Messages show only the first few names, so the internal topics come last.
    fn list(&self, matches: impl Fn(&Pause) -> bool) -> Vec<&str> {
        let mut names: Vec<&str> = self
            .pauses
            .iter()
            .filter(|(_, pause)| !pause.was_down_before && matches(pause))
            .map(|(name, _)| name.as_str())
            .collect();
        names.sort_by_key(|name| name.contains(" __"));
        names
    }
}

impl Pause {
    fn starting_at(since: Duration) -> Pause {
        Pause {
            since,
            ..Pause::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_pause_that_a_fault_may_have_caused_is_overdue() {
        // One letter per second: `.` is served, `x` is unavailable, `?` is a failed survey, a digit is a high watermark
        // with records beyond it, and `!` is a fault. The limit is three seconds.
        let rows = [
            ("!xxxx.xxxx", false),
            ("!xxxxx", true),
            ("!55555", true),
            ("!112233445566", false),
            ("!555xx", true),
            ("!xx?xx", true),
            ("!xx???.", false),
            ("xxxxxx!xxxxxx", false),
            ("555555!555555", false),
            ("xxxxxx!x.xxxxx", true),
            ("5!55555", true),
        ];

        for (script, expected) in rows {
            let mut availability = Availability::default();
            let mut is_overdue = false;
            for (second, letter) in (0..).zip(script.bytes()) {
                let symptom = match letter {
                    b'!' => {
                        availability.note_fault();
                        continue;
                    }
                    b'.' | b'?' => None,
                    b'x' => Some(Symptom::Unavailable),
                    digit => Some(Symptom::Uncommitted {
                        high_watermark: digit.into(),
                    }),
                };
                let symptoms =
                    BTreeMap::from_iter(symptom.map(|symptom| ("orders/0".to_owned(), symptom)));
                availability.observe(Duration::from_secs(second), symptoms, letter != b'?');
                is_overdue |= !availability.list_overdue(Duration::from_secs(3)).is_empty();
            }
            assert_eq!(is_overdue, expected, "{script}");
        }
    }
}
