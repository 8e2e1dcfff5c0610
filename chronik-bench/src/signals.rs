//! SIGINT, SIGTERM and SIGHUP stop a run gracefully, a second one stops it immediately, and SIGUSR1 requests a snapshot.

use std::fs;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::flag;

use crate::error::BenchError;
use crate::exit::Exit;

/// Maximum time that an interrupted run may still spend on in-flight messages and their verification.
pub(crate) const GRACE: Duration = Duration::from_secs(10);
/// Interval of signal checks; work that completes within it is never abandoned.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The signals received so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Signals {
    interrupted: Arc<AtomicBool>,
    snapshot: Arc<AtomicBool>,
    first: Arc<OnceLock<Instant>>,
    /// Stop now and write the results so far.
    is_over: Arc<AtomicBool>,
    abort_reason: Arc<OnceLock<String>>,
}

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        let signals = Self::default();
        // A closed terminal must not leave topics behind, but a run under `nohup` has to go on.
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        if is_hangup_ignored(&status) == Some(false) {
            flag::register(SIGHUP, Arc::clone(&signals.interrupted))?;
        }
        flag::register(SIGINT, Arc::clone(&signals.interrupted))?;
        flag::register(SIGTERM, Arc::clone(&signals.interrupted))?;
        flag::register(SIGUSR1, Arc::clone(&signals.snapshot))?;
        Ok(signals)
    }

    /// Makes SIGINT and SIGTERM exit immediately, for a program that needs no cleanup.
    pub(crate) fn exit_immediately() -> io::Result<()> {
        for signal in [SIGINT, SIGTERM] {
            let always = Arc::new(AtomicBool::new(true));
            let code = Exit::Interrupted.code().into();
            flag::register_conditional_shutdown(signal, code, always)?;
        }
        Ok(())
    }

    /// Whether an interrupt has arrived since the last call.
    pub(crate) fn take_interrupt(&self) -> bool {
        let is_signalled = self.interrupted.swap(false, Ordering::Relaxed);
        if is_signalled && self.first.set(Instant::now()).is_err() {
            self.is_over.store(true, Ordering::Relaxed);
        }
        is_signalled
    }

    /// Whether an interrupt has ever arrived.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.first.get().is_some() || self.interrupted.load(Ordering::Relaxed)
    }

    /// Whether work outside a load must stop: at the first signal that arrives during it, or soon after a signal that
    /// ended the load.
    pub(crate) fn is_over(&self) -> bool {
        if self.take_interrupt() {
            self.is_over.store(true, Ordering::Relaxed);
        }
        self.is_over.load(Ordering::Relaxed)
            || self
                .first
                .get()
                .is_some_and(|first| first.elapsed() >= GRACE)
    }

    /// Runs work that cannot check for signals on its own thread, and abandons it if the run must stop first.
    pub(crate) fn run_interruptible<Output: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<Output, BenchError> + Send + 'static,
    ) -> Result<Output, BenchError> {
        let (sender, receiver) = sync_channel(1);
        thread::spawn(move || {
            // The receiver is gone if the work was abandoned.
            let _ = sender.send(work());
        });

        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(done) => return done,
                Err(RecvTimeoutError::Timeout) if !self.is_over() => {}
                Err(RecvTimeoutError::Timeout) => return Err(BenchError::Interrupted),
                Err(RecvTimeoutError::Disconnected) => panic!("the work has panicked"),
            }
        }
    }

    /// Has the same effect as SIGINT.
    pub(crate) fn interrupt(&self) {
        self.interrupted.store(true, Ordering::Relaxed);
    }

    /// Stops the command as SIGINT does, because going on would harm the cluster. Only the first call has an effect.
    pub(crate) fn abort(&self, reason: String) {
        if self.abort_reason.set(reason).is_ok() {
            self.interrupt();
        }
    }

    pub(crate) fn abort_reason(&self) -> Option<&str> {
        self.abort_reason.get().map(String::as_str)
    }

    /// Has the same effect as SIGUSR1.
    pub(crate) fn request_snapshot(&self) {
        self.snapshot.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_snapshot(&self) -> bool {
        self.snapshot.swap(false, Ordering::Relaxed)
    }
}

/// Reads the mask of ignored signals in the text of `/proc/self/status`.
fn is_hangup_ignored(status: &str) -> Option<bool> {
    let digits = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u64::from_str_radix(digits.trim(), 16).ok()?;
    Some(mask & (1 << (SIGHUP - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nohup_is_recognised() {
        assert_eq!(is_hangup_ignored("SigIgn:\t0000000000001001"), Some(true));
        assert_eq!(is_hangup_ignored("SigIgn:\t0000000000001000"), Some(false));
        assert_eq!(is_hangup_ignored(""), None);
    }

    #[test]
    fn a_load_drains_after_the_first_signal_and_not_after_the_second() {
        let signals = Signals::default();
        assert!(!signals.is_interrupted() && !signals.is_over());
        signals.interrupt();
        assert!(signals.take_interrupt() && !signals.take_interrupt());
        assert!(signals.is_interrupted() && !signals.is_over());
        signals.interrupt();
        assert!(signals.is_over() && signals.is_over());
    }

    #[test]
    fn blocked_work_is_abandoned_at_the_first_signal() {
        let signals = Signals::default();
        assert_eq!(signals.run_interruptible(|| Ok(7)).unwrap(), 7);
        let (held, release) = sync_channel::<()>(0);
        signals.interrupt();
        let outcome = signals.run_interruptible(move || {
            let _ = release.recv();
            Ok(())
        });
        assert!(matches!(outcome, Err(BenchError::Interrupted)));
        drop(held);
    }
}
