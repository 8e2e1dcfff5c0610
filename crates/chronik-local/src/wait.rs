//! Waits for conditions of other processes: every wait has a name and a timeout.

use std::thread;
use std::time::{Duration, Instant};

/// Polling interval for a condition of another process; a poll costs a syscall or two, so a millisecond is cheap.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// After a slow poll, the caller sleeps for as long as the poll took, to leave CPU time to the awaited process, but no
/// longer than this.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// The condition was not met before its timeout.
#[derive(Debug, thiserror::Error)]
#[error("waited {bound:?} for {condition}")]
pub struct TimedOut {
    pub condition: &'static str,
    pub bound: Duration,
}

/// Polls until `look` returns a value; the last poll happens after the timeout has passed.
pub fn until<T>(
    condition: &'static str,
    bound: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> Result<T, TimedOut> {
    let start = Instant::now();
    loop {
        let is_last_look = start.elapsed() >= bound;
        let begun = Instant::now();
        if let Some(found) = look() {
            return Ok(found);
        }
        if is_last_look {
            return Err(TimedOut { condition, bound });
        }
        thread::sleep(begun.elapsed().clamp(LOOK_EVERY, LONGEST_PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_that_comes_true_is_found() {
        let mut looks = 0;
        let found = until("three looks", Duration::from_secs(5), || {
            looks += 1;
            (looks == 3).then_some(looks)
        });
        assert_eq!(found.unwrap(), 3);
    }

    #[test]
    fn a_condition_that_never_comes_true_is_named() {
        let never = until("the impossible", Duration::ZERO, || None::<()>);
        assert_eq!(
            never.unwrap_err().to_string(),
            "waited 0ns for the impossible"
        );
    }
}
