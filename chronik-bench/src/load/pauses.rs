//! Notices when the generator did not run, because a response that waits for it looks like a slow cluster.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use super::shared::Shared;

/// A poll thread runs at least this often, unless it is starved.
pub(super) const POLL_SLICE: Duration = Duration::from_millis(10);
/// Shorter pauses are normal when the generator's threads take turns with each other and with local brokers.
const LONG_PAUSE_US: u64 = 30_000;

/// Runs until the load is finished, and returns the microseconds of the window that were lost in long pauses. This
/// thread does no other work, so it wakes up late only if the process is stopped, throttled or short of CPU.
pub(super) fn measure_long_pauses(shared: &Shared) -> u64 {
    let clock = shared.clock();
    let mut paused_us = 0;
    let mut last_run_us = clock.now_ns() / 1_000;
    while !shared.is_finished() {
        thread::sleep(POLL_SLICE);
        let now_us = clock.now_ns() / 1_000;
        let pause = last_run_us + POLL_SLICE.as_micros() as u64..now_us;
        last_run_us = now_us;

        if pause.end >= pause.start + LONG_PAUSE_US {
            let window_us = shared.window.start_ns() / 1_000..shared.window.end_ns() / 1_000;
            paused_us += overlap_us(&pause, &window_us);
        }
    }
    paused_us
}

/// The recent pause of one poll thread, in microseconds since the start of the load.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    last_run_us: u64,
    recent: Range<u64>,
}

impl Pauses {
    /// Notes that the thread is running.
    pub(super) fn observe(&mut self, now_us: u64) {
        let pause = self.last_run_us + POLL_SLICE.as_micros() as u64..now_us;
        self.last_run_us = now_us;
        if !pause.is_empty() && effect_end_us(&pause) > effect_end_us(&self.recent) {
            self.recent = pause;
        }
    }

    /// Returns how much the recent pause may have added to the wait of a message that has just been acknowledged.
    pub(super) fn delay_us(&self, wait: &Range<u64>) -> u64 {
        if wait.end > effect_end_us(&self.recent) {
            return 0;
        }
        overlap_us(&self.recent, wait)
    }
}

/// After a pause, the client is given as long again to catch up. An acknowledgement that arrives even later was waiting
/// for the cluster, which went on working during the pause.
fn effect_end_us(pause: &Range<u64>) -> u64 {
    pause.end + (pause.end - pause.start)
}

fn overlap_us(first: &Range<u64>, second: &Range<u64>) -> u64 {
    let start = first.start.max(second.start);
    first.end.min(second.end).saturating_sub(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_delays_only_the_messages_that_complete_soon_after_it() {
        let mut pauses = Pauses::default();
        pauses.observe(10_000);
        pauses.observe(120_000);
        // A timer's usual overshoot does not replace the long pause.
        pauses.observe(130_100);

        for (wait, delay_us) in [
            (5_000..131_000, 100_000),
            (90_000..131_000, 30_000),
            (121_000..131_000, 0),
            (5_000..600_000, 0),
        ] {
            assert_eq!(pauses.delay_us(&wait), delay_us, "{wait:?}");
        }
    }
}
