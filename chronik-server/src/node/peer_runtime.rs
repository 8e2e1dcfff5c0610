//! A runtime apart from that of the clients. One, with a single thread, is for liveness traffic: the control lanes and
//! the heartbeat to the watchdog. They never wait behind other work, and an idle node wakes one thread for them instead
//! of two. Another is for the bulk lanes, and a third for the coordinators.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// For name lookups, and the file reads that other nodes request.
const BLOCKING_THREADS: usize = 4;

/// Handle to the runtime; dropping it stops its threads and all its tasks.
pub(crate) struct PeerRuntime {
    tasks: Handle,
    running: Option<(oneshot::Sender<Infallible>, JoinHandle<()>)>,
}

impl PeerRuntime {
    pub(crate) fn start(name: &str, threads: usize) -> io::Result<PeerRuntime> {
        let mut builder = match threads {
            1 => Builder::new_current_thread(),
            _ => Builder::new_multi_thread(),
        };
        let runtime = builder
            .worker_threads(threads)
            .max_blocking_threads(BLOCKING_THREADS)
            .thread_name(name)
            .enable_all()
            .build()?;
        let tasks = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<Infallible>();
        let run = move || {
            _ = runtime.block_on(ended);
            runtime.shutdown_background();
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(run)?;
        let running = Some((end, thread));
        Ok(PeerRuntime { tasks, running })
    }

    pub(crate) fn handle(&self) -> Handle {
        self.tasks.clone()
    }

    /// Runs a task that never blocks.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }
}

impl Drop for PeerRuntime {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.running.take() {
            drop(end);
            _ = thread.join();
        }
    }
}
