//! Decides when an automatic snapshot is due.

use std::time::Duration;

use crate::storage::snapshot::format::Cause;

/// The thresholds that trigger the next snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    pub(crate) log_bytes: u64,
    pub(crate) log_entries: u64,
    pub(crate) interval: Duration,
}

/// What the stateful Raft groups wrote since the last snapshot, and the time elapsed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SinceLastSnapshot {
    pub(crate) log_bytes: u64,
    pub(crate) log_entries: u64,
    pub(crate) elapsed: Duration,
}

/// Minimum age of the last snapshot before the write volume can trigger another.
const MIN_INTERVAL: Duration = Duration::from_secs(30);

impl Thresholds {
    /// Returns why a snapshot is due, if it is.
    pub(crate) fn reached(&self, since: SinceLastSnapshot) -> Option<Cause> {
        match since {
            SinceLastSnapshot { elapsed, .. } if elapsed >= self.interval => Some(Cause::Time),
            SinceLastSnapshot { elapsed, .. } if elapsed < MIN_INTERVAL => None,
            SinceLastSnapshot { log_bytes, .. } if log_bytes >= self.log_bytes => Some(Cause::Size),
            SinceLastSnapshot { log_entries, .. } if log_entries >= self.log_entries => {
                Some(Cause::Count)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_threshold_triggers_but_volume_is_rate_limited() {
        let thresholds = Thresholds {
            log_bytes: 1000,
            log_entries: 10,
            interval: Duration::from_secs(3600),
        };
        let since = |log_bytes, log_entries, seconds| {
            thresholds.reached(SinceLastSnapshot {
                log_bytes,
                log_entries,
                elapsed: Duration::from_secs(seconds),
            })
        };
        assert_eq!(since(999, 9, 3599), None);
        assert_eq!(since(1000, 0, 60), Some(Cause::Size));
        assert_eq!(since(0, 10, 60), Some(Cause::Count));
        assert_eq!(since(0, 0, 3600), Some(Cause::Time));
        assert_eq!(since(9999, 9999, 29), None);
    }
}
