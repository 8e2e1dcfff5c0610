//! Measures this program's own scheduling delay: on an overloaded machine, timings say nothing about the cluster.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(20);

/// A thread that wakes up periodically and measures how late it is.
#[derive(Debug)]
pub(super) struct StallMonitor {
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<Duration>,
}

impl StallMonitor {
    pub(super) fn start() -> io::Result<StallMonitor> {
        let should_stop = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&should_stop);
        let measure = move || {
            let mut longest = Duration::ZERO;
            while !stop_flag.load(Ordering::Relaxed) {
                let due = Instant::now() + INTERVAL;
                sleep(INTERVAL);
                longest = longest.max(due.elapsed());
            }
            longest
        };

        let thread = thread::Builder::new()
            .name("stall monitor".into())
            .spawn(measure)?;
        Ok(StallMonitor {
            should_stop,
            thread,
        })
    }

    /// The longest delay since the start.
    pub(super) fn stop(self) -> Duration {
        self.should_stop.store(true, Ordering::Relaxed);
        let longest = self.thread.join();
        longest.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
