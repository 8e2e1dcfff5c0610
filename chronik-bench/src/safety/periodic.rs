//! A thread that repeats a small task until its handle is dropped.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it does not wait for the thread, which may be blocked by a broker that does not respond.
pub(super) struct PeriodicTask {
    stop: SyncSender<()>,
    thread: JoinHandle<()>,
}

impl PeriodicTask {
    pub(super) fn every_second(mut task: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped) = sync_channel(0);
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                task();
            }
        });
        Self { stop, thread }
    }

    pub(super) fn stop_and_wait(self) {
        drop(self.stop);
        self.thread.join().expect("the task does not panic");
    }
}
