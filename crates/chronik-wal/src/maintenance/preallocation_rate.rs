//! Derives segment preallocation from the log's write pattern: how fast it must be, in what steps, and whether it pays
//! off at all.

use std::time::{Duration, Instant};

use crate::io::{blocks_up, usize_of};
use crate::limits::{MAINTENANCE_STEP_BYTES, PREALLOCATION_BYTES_PER_S};

/// The growth of the log is measured over at least this long.
const RATE_WINDOW: Duration = Duration::from_millis(100);

/// The frame size is averaged over at least this many frames.
const SIZE_WINDOW_FRAMES: u64 = 64;

/// Preallocation saves each frame the file system's metadata updates, at the cost of writing its bytes twice. From this
/// frame size on, the extra bytes keep the disk busy for longer than the updates would.
const LARGE_FRAME_BYTES: u64 = 256 << 10;

/// Shorter steps cost more processor time, and make no sync faster.
const MIN_STEP_BYTES: usize = 512 << 10;

/// This many steps per second keep up with the log, even on a disk with high latency per step.
const STEPS_PER_S: u64 = 32;

/// What this process has written to the log.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Written {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
}

/// Measures the growth of the log and its average frame size, from which the pace of preallocation follows.
#[derive(Debug)]
pub(crate) struct PreallocationRate {
    bytes_per_s: u64,
    /// When the current measurement of the growth began, and what had been written by then.
    rate_started_at: Instant,
    rate_since: Written,
    frame_bytes: u64,
    size_since: Written,
}

impl PreallocationRate {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            bytes_per_s: 0,
            rate_started_at: now,
            rate_since: Written::default(),
            frame_bytes: 0,
            size_since: Written::default(),
        }
    }

    pub(crate) fn update(&mut self, now: Instant, written: Written) {
        let elapsed = now - self.rate_started_at;
        if elapsed >= RATE_WINDOW {
            let took_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            self.bytes_per_s =
                (written.bytes - self.rate_since.bytes).saturating_mul(1000) / took_ms;
            self.rate_started_at = now;
            self.rate_since = written;
        }

        let frames = written.frames - self.size_since.frames;
        if frames >= SIZE_WINDOW_FRAMES {
            self.frame_bytes = (written.bytes - self.size_since.bytes) / frames;
            self.size_since = written;
        }
    }

    /// Preallocation must outpace the log's growth, or the pool never fills.
    pub(crate) fn target_bytes_per_s(&self) -> u64 {
        PREALLOCATION_BYTES_PER_S.max(self.bytes_per_s.saturating_mul(5) / 4)
    }

    /// An fsync of the log waits for the preceding step, so steps are no larger than necessary. While the log is idle,
    /// no fsync is waiting.
    pub(crate) fn step_bytes(&self) -> usize {
        match self.bytes_per_s {
            0 => MAINTENANCE_STEP_BYTES,
            rate => blocks_up(usize_of(rate / STEPS_PER_S))
                .clamp(MIN_STEP_BYTES, MAINTENANCE_STEP_BYTES),
        }
    }

    /// Frames grow when the disk is the bottleneck; the log then gets all of its bandwidth.
    pub(crate) fn is_worthwhile(&self) -> bool {
        self.frame_bytes < LARGE_FRAME_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_whole_blocks_and_short_while_the_log_grows_slowly() {
        let step_at = |bytes: u64| {
            let now = Instant::now();
            let mut preallocation_rate = PreallocationRate::new(now);
            preallocation_rate.update(now + Duration::from_secs(1), Written { frames: 0, bytes });
            preallocation_rate.step_bytes()
        };
        assert_eq!(step_at(0), MAINTENANCE_STEP_BYTES);
        assert_eq!(step_at(4096), MIN_STEP_BYTES);
        assert_eq!(step_at(33_500_000), 1 << 20);
        assert_eq!(step_at(1 << 30), MAINTENANCE_STEP_BYTES);
    }

    #[test]
    fn preallocation_pauses_while_frames_are_large() {
        let mut now = Instant::now();
        let mut written = Written::default();
        let mut preallocation_rate = PreallocationRate::new(now);
        let mut pays_after = |frames: u64, frame_bytes: u64| {
            now += Duration::from_secs(1);
            written.frames += frames;
            written.bytes += frames * frame_bytes;
            preallocation_rate.update(now, written);
            preallocation_rate.is_worthwhile()
        };
        assert!(pays_after(3, 1 << 20), "a few frames change nothing");
        assert!(!pays_after(300, 1 << 20));
        assert!(!pays_after(0, 0), "an idle log changes nothing");
        assert!(pays_after(300, 4 << 10));
    }
}
