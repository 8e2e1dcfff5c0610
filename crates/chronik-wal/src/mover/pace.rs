//! Spreads the I/O of a round over time, so that it does not delay the fsyncs of the log.

use std::time::{Duration, Instant};

use crate::stats::Counters;

/// How long the mover sleeps before it looks at the log's growth again.
const SLEEP: Duration = Duration::from_millis(10);

/// A round that fell behind its pace may catch up by this much at full speed. It begins with as much.
const BURST_BYTES: f64 = (2 << 20) as f64;

/// Limits a round to a base rate plus 1.25 times the growth of the log, unless the round is urgent.
pub(super) struct Pace<'a> {
    counters: &'a Counters,
    allowance: Allowance,
    began: Instant,
    refilled_at: Instant,
    log_bytes: u64,
    done_bytes: u64,
    slept: Duration,
}

impl<'a> Pace<'a> {
    pub(super) fn new(counters: &'a Counters, base_bytes_per_s: u64) -> Self {
        let now = Instant::now();
        Self {
            counters,
            allowance: Allowance::new(base_bytes_per_s),
            began: now,
            refilled_at: now,
            log_bytes: counters.written().bytes,
            done_bytes: 0,
            slept: Duration::ZERO,
        }
    }

    pub(super) fn wait_after(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        if self.counters.is_move_urgent() {
            return;
        }

        self.allowance.spend(bytes);
        if self.allowance.is_overdrawn() {
            self.refill();
        }
        while self.allowance.is_overdrawn() && !self.counters.is_move_urgent() {
            std::thread::sleep(SLEEP);
            let elapsed = self.refill();
            self.slept += elapsed;
        }
    }

    /// Returns the time since the last refill.
    fn refill(&mut self) -> Duration {
        let now = Instant::now();
        let elapsed = now - self.refilled_at;
        let log_bytes = self.counters.written().bytes;
        self.allowance.refill(elapsed, log_bytes - self.log_bytes);

        self.refilled_at = now;
        self.log_bytes = log_bytes;
        elapsed
    }

    pub(super) fn unpaced_bytes_per_s(&self) -> u64 {
        let busy = self.began.elapsed().saturating_sub(self.slept);
        (self.done_bytes as f64 / busy.as_secs_f64().max(0.001)) as u64
    }
}

/// A token bucket that both time and the growth of the log fill.
struct Allowance {
    base_bytes_per_s: f64,
    bytes: f64,
}

impl Allowance {
    fn new(base_bytes_per_s: u64) -> Self {
        Self {
            base_bytes_per_s: base_bytes_per_s as f64,
            bytes: BURST_BYTES,
        }
    }

    fn spend(&mut self, bytes: u64) {
        self.bytes -= bytes as f64;
    }

    fn is_overdrawn(&self) -> bool {
        self.bytes < 0.0
    }

    fn refill(&mut self, elapsed: Duration, grown_bytes: u64) {
        let seconds = elapsed.as_secs_f64();
        let earned = self.base_bytes_per_s * seconds + 1.25 * grown_bytes as f64;

        // A fast log earns more than a burst during one sleep, so the bucket also holds a tenth of a second.
        let limit = BURST_BYTES.max(earned * 0.1 / seconds.max(0.1));
        self.bytes = limit.min(self.bytes + earned);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MOVE_IDLE_BYTES_PER_S;

    /// Returns the rate of the two seconds that follow a stall of a minute, as a multiple of the load.
    fn rate_after_a_stall(load_bytes_per_s: u64) -> f64 {
        let mut allowance = Allowance::new(MOVE_IDLE_BYTES_PER_S);
        allowance.refill(Duration::from_secs(60), 60 * load_bytes_per_s);

        let mut moved_bytes = 0;
        for _ in 0..200 {
            while !allowance.is_overdrawn() {
                allowance.spend(4096);
                moved_bytes += 4096_u64;
            }
            allowance.refill(SLEEP, load_bytes_per_s / 100);
        }
        moved_bytes as f64 / 2.0 / load_bytes_per_s as f64
    }

    #[test]
    fn a_round_outruns_the_log_without_bursts() {
        assert!((1.25..3.0).contains(&rate_after_a_stall(5_000_000)));
        assert!((1.25..1.5).contains(&rate_after_a_stall(1_000_000_000)));
    }
}
