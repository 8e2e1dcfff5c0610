//! Holds threads of another process with ptrace. Unlike SIGSTOP, this ends when the holder dies.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::sys;

/// A thread that is killed while it is held exits only once it has been polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Keeps threads stopped until it is dropped, or until this process exits.
#[derive(Debug)]
pub(crate) struct Tracer {
    release: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Tracer {
    /// Stops the threads that `list` returns, including those that are created meanwhile.
    pub(crate) fn hold(list: impl Fn() -> Vec<u32> + Send + 'static) -> io::Result<Tracer> {
        let (release, released) = sync_channel::<()>(1);
        let (report, reported) = sync_channel(1);

        // Only the thread that has stopped them may poll them, and its exit resumes them.
        let thread = std::thread::Builder::new()
            .name("tracer".to_owned())
            .spawn(move || {
                let mut held = Vec::new();
                let _ = report.send(stop_threads(list, &mut held));
                while released.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    held.retain(|thread| sys::is_still_stopped(*thread));
                }
            })?;

        let tracer = Tracer {
            release: Some(release),
            thread: Some(thread),
        };
        reported.recv().map_err(io::Error::other)??;
        Ok(tracer)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        self.release = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn stop_threads(list: impl Fn() -> Vec<u32>, held: &mut Vec<u32>) -> io::Result<()> {
    loop {
        let mut running = list();
        running.retain(|thread| !held.contains(thread));
        if running.is_empty() {
            return Ok(());
        }

        for thread in running {
            match sys::stop_thread(thread) {
                Ok(()) => held.push(thread),
                Err(error) if list().contains(&thread) => return Err(error),
                // The thread has exited.
                Err(_) => {}
            }
        }
    }
}
