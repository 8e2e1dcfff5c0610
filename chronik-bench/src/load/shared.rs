//! What all threads of one load share: the clock, the window and a few flags; each is written by one thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use crate::clock::Clock;
use crate::measurement_window::Window;
use crate::topic::Offsets;

const NO_PANIC: &str = "no thread panics while adding offsets";

/// One load.
#[derive(Debug)]
pub(crate) struct Shared {
    clock: OnceLock<Clock>,
    pub(crate) window: Arc<Window>,
    /// Identifies the records of this run.
    pub(crate) run: u64,
    is_stopped: AtomicBool,
    is_purged: AtomicBool,
    is_finished: AtomicBool,
    /// Number of messages that the cluster must retain, over all senders.
    pub(crate) acked: AtomicU64,
    /// Offset of the last record written to each partition by transactions that have ended.
    last_written: Mutex<Offsets>,
}

impl Shared {
    pub(crate) fn new(run: u64) -> Self {
        Self {
            clock: OnceLock::new(),
            window: Arc::new(Window::undecided()),
            run,
            is_stopped: AtomicBool::new(false),
            is_purged: AtomicBool::new(false),
            is_finished: AtomicBool::new(false),
            acked: AtomicU64::new(0),
            last_written: Mutex::default(),
        }
    }

    /// Records the last offsets of a transaction that has ended.
    pub(crate) fn wrote(&self, last: Offsets) {
        let mut known = self.last_written.lock().expect(NO_PANIC);
        for (partition_key, offset) in last {
            let known = known.entry(partition_key).or_insert(offset);
            *known = offset.max(*known);
        }
    }

    pub(crate) fn last_written(&self) -> Offsets {
        self.last_written.lock().expect(NO_PANIC).clone()
    }

    /// Starts the clock; called once all threads are ready.
    pub(crate) fn begin(&self) -> Clock {
        *self.clock.get_or_init(Clock::start)
    }

    /// Returns the clock; may only be called after the load has started.
    pub(crate) fn clock(&self) -> Clock {
        *self.clock.get().expect("the load has begun")
    }

    /// Tells the senders to stop sending.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Tells the producers to purge outstanding messages.
    pub(crate) fn purge(&self) {
        self.is_purged.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_purged(&self) -> bool {
        self.is_purged.load(Ordering::Relaxed)
    }

    /// Tells all threads to exit.
    pub(crate) fn finish(&self) {
        self.is_finished.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Relaxed)
    }
}
