//! Runs the decompression of client batches off the I/O threads, a bounded number of jobs at a time.
//!
//! The cost of a batch is unknown until it is decompressed. So every batch is first tried in a lane that gives up
//! early, and only those that exceed its limit queue for the other lane: small batches never wait behind large ones.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::limits::{LARGE_BATCH_BYTES, SMALL_BATCH_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Small,
    Large,
}

/// Shared by all connections. Each lane is served first in, first out.
#[derive(Debug)]
pub(super) struct Decompression {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl Lane {
    /// The first lane to try for a batch of this compressed size.
    pub(super) fn for_size(batch_bytes: usize) -> Lane {
        if batch_bytes <= SMALL_BATCH_BYTES {
            Lane::Small
        } else {
            Lane::Large
        }
    }

    /// What one batch may decompress to.
    pub(super) fn limit_bytes(self) -> usize {
        match self {
            Lane::Small => SMALL_BATCH_BYTES,
            Lane::Large => LARGE_BATCH_BYTES,
        }
    }
}

impl Decompression {
    pub(super) fn new(small_threads: usize, large_threads: usize) -> Self {
        Decompression {
            small: Arc::new(Semaphore::new(small_threads)),
            large: Arc::new(Semaphore::new(large_threads)),
        }
    }

    /// Waits for a thread of the lane and runs `job` on it.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let threads = match lane {
            Lane::Small => &self.small,
            Lane::Large => &self.large,
        };
        let acquire = threads.clone().acquire_owned();

        // A connection stops polling its requests while its client does not read. So a task waits for the permit, which
        // would otherwise be held unused. Dropping the set takes a job that has not started out of the queue.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let permit = acquire.await;
            // The job owns the permit: it keeps running when its connection closes.
            let run = move || {
                let _permit = permit;
                job()
            };
            tokio::task::spawn_blocking(run).await
        });

        let result = task.join_next().await.expect("a task was spawned");
        match result.flatten() {
            Ok(result) => result,
            // The runtime is shutting down and is about to drop this task.
            Err(error) if error.is_cancelled() => std::future::pending().await,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_that_is_no_longer_polled_does_not_block_its_lane() {
        let decompression = Decompression::new(1, 1);
        let (release, released) = sync_channel::<()>(0);
        let mut running = Box::pin(decompression.run(Lane::Large, move || released.recv()));
        let mut queued = Box::pin(decompression.run(Lane::Large, || ()));
        assert!((&mut running).now_or_never().is_none());
        assert!((&mut queued).now_or_never().is_none());
        assert_eq!(decompression.run(Lane::Small, || 1).await, 1);

        drop(release);
        let next = decompression.run(Lane::Large, || 2);
        assert_eq!(
            tokio::time::timeout(Duration::from_secs(60), next).await,
            Ok(2)
        );
    }
}
