//! Waits for conditions of other processes: every wait has a name and a timeout.

use std::thread;
use std::time::{Duration, Instant};

/// Polling interval for a condition of another process; a poll costs a syscall or two, so a millisecond is cheap.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// After a slow poll, the caller sleeps for as long as the poll took, to leave CPU time to the awaited process, but no
/// longer than this.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The condition was not met before its timeout.
#[derive(Debug, thiserror::Error)]
#[error("waited {timeout:?} for {condition}")]
pub struct TimedOut {
    pub condition: &'static str,
    pub timeout: Duration,
}

/// Polls until `poll` returns a value; the last poll happens after the timeout has passed.
pub fn until<T>(
    condition: &'static str,
    timeout: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Result<T, TimedOut> {
    let start = Instant::now();
    loop {
        let is_last_poll = start.elapsed() >= timeout;
        let begun = Instant::now();
        if let Some(found) = poll() {
            return Ok(found);
        }
        if is_last_poll {
            return Err(TimedOut { condition, timeout });
        }
        thread::sleep(begun.elapsed().clamp(POLL_INTERVAL, POLL_INTERVAL_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_ends_when_the_condition_is_met() {
        let mut polls = 0;
        let found = until("three polls", Duration::from_secs(5), || {
            polls += 1;
            (polls == 3).then_some(polls)
        });
        assert_eq!(found.unwrap(), 3);
    }

    #[test]
    fn a_timeout_names_its_condition() {
        let never = until("the impossible", Duration::ZERO, || None::<()>);
        assert_eq!(
            never.unwrap_err().to_string(),
            "waited 0ns for the impossible"
        );
    }
}
