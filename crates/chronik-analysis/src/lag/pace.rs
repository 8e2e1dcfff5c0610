//! Decides from the times of its commits whether a consumer that never joins its group is still running.
//!
//! An operator who resets offsets commits in the same way, so a recent commit proves nothing. An application differs in
//! that it commits at a regular pace.

/// A pace takes this many commits.
const COMMITS: usize = 4;
/// An operator does not commit this often, so these commits are an application's even if they are irregular.
const MANY_COMMITS: usize = 20;
/// This many commits are an application's if their pauses are merely of the same order.
const UNEVEN_COMMITS: usize = 10;
/// The longest pause may exceed the shortest by a quarter, and by this much.
const JITTER_MS: u64 = 2000;
/// A command waits no longer than this for the next commit.
const MAX_WATCH_MS: u64 = 8000;
/// The times are by the broker's clock, which may be behind ours by this much.
const CLOCK_SKEW_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// The commits are few and irregular, or the next one is overdue.
    Stopped,
    /// If the consumer is running, it commits within this time.
    Watch { within_ms: u64 },
    /// The next commit is not overdue, and it would take too long to wait for it.
    Running,
}

/// `times_ms` are the wall-clock times of the commits in one partition, in ascending order.
pub fn judge_pace(times_ms: &[u64], now_ms: u64) -> Pace {
    if is_running_unevenly(times_ms, now_ms) {
        return Pace::Running;
    }

    let pace = judge_last_commits(times_ms, now_ms);
    let Some(many) = times_ms.last_chunk::<MANY_COMMITS>() else {
        return pace;
    };

    // An application that commits after each batch has no pace, so it is watched for as long as a command can wait.
    let silent_ms = now_ms.saturating_sub(many[MANY_COMMITS - 1]);
    let is_recent = silent_ms <= MAX_WATCH_MS + CLOCK_SKEW_MS;
    if pace != Pace::Running && is_recent && find_period_ms(many).is_none() {
        return Pace::Watch {
            within_ms: MAX_WATCH_MS,
        };
    }
    pace
}

/// Checkpoints take longer under load, and some fail. Their pauses are too long to wait for the next one.
fn is_running_unevenly(times_ms: &[u64], now_ms: u64) -> bool {
    let Some(recent) = times_ms.last_chunk::<UNEVEN_COMMITS>() else {
        return false;
    };
    let mut pauses_ms: Vec<u64> = recent
        .windows(2)
        .map(|pair| pair[1].saturating_sub(pair[0]))
        .collect();
    pauses_ms.sort_unstable();
    let median_ms = pauses_ms[pauses_ms.len() / 2];
    let longest_ms = pauses_ms[pauses_ms.len() - 1];

    // After a far longer pause, the commits are those of an operator who has stopped the application.
    if longest_ms <= MAX_WATCH_MS || longest_ms / 4 > median_ms {
        return false;
    }
    let silent_ms = now_ms.saturating_sub(recent[UNEVEN_COMMITS - 1]);
    silent_ms.saturating_sub(CLOCK_SKEW_MS) <= longest_ms.max(median_ms.saturating_mul(2))
}

/// Returns the longest pause between these commits, if they are regular.
fn find_period_ms(times_ms: &[u64]) -> Option<u64> {
    let pauses = times_ms
        .windows(2)
        .map(|pair| pair[1].saturating_sub(pair[0]));
    let shortest_ms = pauses.clone().min()?;
    let longest_ms = pauses.max()?;
    if longest_ms - shortest_ms > shortest_ms / 4 + JITTER_MS {
        return None;
    }
    Some(longest_ms)
}

fn judge_last_commits(times_ms: &[u64], now_ms: u64) -> Pace {
    let Some(recent) = times_ms.last_chunk::<COMMITS>() else {
        return Pace::Stopped;
    };
    let Some(period_ms) = find_period_ms(recent) else {
        return Pace::Stopped;
    };

    let within_ms = period_ms.saturating_add(period_ms / 4 + 1000);
    let silent_ms = now_ms.saturating_sub(recent[COMMITS - 1]);
    if silent_ms > within_ms.saturating_add(CLOCK_SKEW_MS) {
        Pace::Stopped
    } else if within_ms <= MAX_WATCH_MS {
        Pace::Watch { within_ms }
    } else {
        Pace::Running
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_irregular_commits_are_watched_while_they_are_recent() {
        // The pauses are one second and seven seconds in turn, and the last commit is at second 73.
        let times_ms: Vec<u64> = (0..20_u64)
            .map(|index| index / 2 * 8000 + index % 2 * 1000)
            .collect();
        let watch = Pace::Watch { within_ms: 8000 };
        assert_eq!(judge_pace(&times_ms, 75_000), watch);
        assert_eq!(judge_pace(&times_ms, 135_000), Pace::Stopped);
        assert_eq!(judge_pace(&times_ms[1..], 75_000), Pace::Stopped);
    }

    #[test]
    fn only_regular_commits_that_are_not_overdue_count() {
        let cases: [(&str, &[u64], u64, Pace); 7] = [
            ("no commit", &[], 100, Pace::Stopped),
            (
                "a seek, its undo and another seek",
                &[10, 20, 30],
                31,
                Pace::Stopped,
            ),
            (
                "an operator who experiments",
                &[10, 25, 70, 90],
                95,
                Pace::Stopped,
            ),
            (
                "a commit every second",
                &[1, 2, 3, 4],
                4,
                Pace::Watch { within_ms: 2250 },
            ),
            (
                "the same, a minute after it has stopped",
                &[1, 2, 3, 4],
                64,
                Pace::Stopped,
            ),
            (
                "a checkpoint every minute",
                &[0, 5, 65, 127, 185],
                230,
                Pace::Running,
            ),
            (
                "the same, after it has missed one",
                &[0, 5, 65, 127, 185],
                300,
                Pace::Stopped,
            ),
        ];
        for (case, seconds, now, expected) in cases {
            let times_ms: Vec<u64> = seconds.iter().map(|second| second * 1000).collect();
            assert_eq!(judge_pace(&times_ms, now * 1000), expected, "{case}");
        }
    }
}
