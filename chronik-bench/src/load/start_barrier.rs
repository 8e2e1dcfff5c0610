//! Start barrier for loads on several hosts: each reports when it is ready and starts on the start request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Maximum delay between the start request and the start of the load.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(crate) struct StartBarrier {
    is_reached: AtomicBool,
    is_open: AtomicBool,
}

impl StartBarrier {
    /// Reports that the slow preparation is done and waits for the start request.
    pub(super) fn wait(&self) {
        self.is_reached.store(true, Ordering::SeqCst);
        while !self.is_open.load(Ordering::SeqCst) {
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.is_reached.load(Ordering::SeqCst)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::SeqCst)
    }

    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::SeqCst);
    }
}
