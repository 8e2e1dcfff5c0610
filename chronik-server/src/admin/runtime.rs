//! The threads on which admin requests and the node's own admin tasks run.
//!
//! Many of them read or plan every partition, which takes long in a large cluster. On the workers that would stall Kafka
//! clients and `/healthz`, and on the thread of the peer connections it would stall heartbeats. So those threads only
//! receive a request and send its response.

use std::io;
use std::panic::resume_unwind;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

/// With two, one slow request does not keep the node from answering `chronikctl health`.
pub(super) const THREADS: usize = 2;
/// For planners, password hashes and file reads. They are started on demand.
const BLOCKING_THREADS: usize = 16;

/// Owns the threads. Dropping it cancels their tasks without waiting for them.
pub struct AdminRuntime(Option<Runtime>);

/// Runs tasks on the threads of an [`AdminRuntime`].
#[derive(Clone)]
pub struct AdminExecutor(Handle);

impl AdminRuntime {
    pub fn start() -> io::Result<(AdminRuntime, AdminExecutor)> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .max_blocking_threads(BLOCKING_THREADS)
            .thread_name("admin")
            .enable_all()
            .build()?;
        let executor = AdminExecutor(runtime.handle().clone());
        Ok((AdminRuntime(Some(runtime)), executor))
    }
}

impl Drop for AdminRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl AdminExecutor {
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
