//! Separate threads for long work: one pool for admin requests and tasks, and one for heavy Kafka requests.
//!
//! Such work may read or plan every partition, which takes long in a large cluster. On the workers it would stall Kafka
//! clients and `/healthz`, and on the thread of the peer connections it would stall heartbeats. So those threads only
//! receive a request and send its response.

use std::io;
use std::panic::resume_unwind;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

/// For planners, password hashes and file reads. They are started on demand.
const BLOCKING_THREADS: usize = 16;

/// Owns the threads. Dropping it cancels their tasks without waiting for them.
pub struct ThreadPool(Option<Runtime>);

/// Runs tasks on the threads of a [`ThreadPool`].
#[derive(Clone)]
pub struct Executor(Handle);

impl ThreadPool {
    pub fn start(name: &str, threads: usize) -> io::Result<(ThreadPool, Executor)> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .max_blocking_threads(BLOCKING_THREADS)
            .thread_name(name)
            .enable_all()
            .build()?;
        let executor = Executor(runtime.handle().clone());
        Ok((ThreadPool(Some(runtime)), executor))
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Executor {
    /// Runs a task as if it were awaited in place: dropping the future cancels the task, and a panic reaches the caller.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let mut running = JoinSet::new();
        running.spawn_on(task, &self.0);
        match running.join_next().await {
            Some(Ok(output)) => output,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is dropped only when the process exits, which ends the caller too.
            _ => std::future::pending().await,
        }
    }
}
