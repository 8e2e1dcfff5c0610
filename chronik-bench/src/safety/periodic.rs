//! A thread that repeats a small task until its handle is dropped.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it does not wait for the thread, which may be blocked by a broker that does not respond.
pub(super) struct PeriodicTask {
    _stop: SyncSender<()>,
}

impl PeriodicTask {
    pub(super) fn every_second(mut task: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped) = sync_channel(0);
        thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                task();
            }
        });
        Self { _stop: stop }
    }
}
