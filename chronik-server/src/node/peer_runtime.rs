//! A thread with its own runtime for liveness traffic: messages between nodes, and the heartbeat to the watchdog. They
//! never wait behind client work, and an idle node wakes one thread for them instead of two. With TLS, the
//! bulk lanes have a second such thread.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::limits;

/// Handle to the thread; dropping it stops the thread and all its tasks.
pub(crate) struct PeerRuntime {
    tasks: Handle,
    running: Option<(oneshot::Sender<Infallible>, JoinHandle<()>)>,
}

impl PeerRuntime {
    pub(crate) fn start(name: &str) -> io::Result<PeerRuntime> {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(limits::RUNTIME_BLOCKING_THREADS)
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
