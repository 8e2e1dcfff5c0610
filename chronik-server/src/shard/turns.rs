//! Reads a thread's run-queue delay, the time that it is runnable but waits for a CPU, from the kernel.

use std::fs;
use std::time::Duration;

/// The number of timeslices that this thread ran, and its total run-queue delay.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turns {
    waited: Duration,
    count: u64,
}

impl Turns {
    /// Returns `None` if the kernel does not provide these statistics.
    pub(super) fn now() -> Option<Turns> {
        Turns::parse(&fs::read_to_string("/proc/thread-self/schedstat").ok()?)
    }

    /// The format is nanoseconds on a CPU, nanoseconds waiting for one, then the number of timeslices.
    fn parse(text: &str) -> Option<Turns> {
        let mut numbers = text.split_whitespace().skip(1).map(str::parse);
        let waited = numbers.next()?.ok()?;
        let count = numbers.next()?.ok()?;
        Some(Turns {
            waited: Duration::from_nanos(waited),
            count,
        })
    }

    /// Returns the mean run-queue delay per timeslice since `earlier`.
    pub(super) fn mean_wait_since(self, earlier: Turns) -> Duration {
        let waited = self.waited.saturating_sub(earlier.waited);
        let count = self.count.saturating_sub(earlier.count);
        waited / u32::try_from(count.max(1)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_are_shared_by_the_turns_since_then() {
        let turns = |text| Turns::parse(text).expect("it has all numbers");
        let earlier = turns("5000 1000 10\n");
        assert_eq!(
            turns("9000 4000 13\n").mean_wait_since(earlier),
            Duration::from_micros(1)
        );
        assert_eq!(earlier.mean_wait_since(earlier), Duration::ZERO);
        assert!(Turns::parse("5000 1000").is_none());
    }
}
