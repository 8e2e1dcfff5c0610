//! Runs the decompression of client batches off the I/O threads, a bounded number of jobs at a time.
//!
//! The cost of a batch is unknown until it is decompressed. So every batch is first tried in a lane that gives up
//! early, and only those that exceed its limit queue for the other lane: small batches never wait behind large ones.
//!
//! A user has at most as many jobs in a lane, running or queued, as the lane has threads. Its further jobs wait in a
//! queue of their own. So a lone user gets all threads, and another user's job gets the next one that is free.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use crate::limits::{LARGE_BATCH_BYTES, SMALL_BATCH_BYTES};
use crate::telemetry::metrics::Limit;
use crate::traffic::Meter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Small,
    Large,
}

/// One user's handle to the lanes.
#[derive(Debug)]
pub(super) struct Decompression {
    small: LaneShare,
    large: LaneShare,
}

#[derive(Clone, Debug)]
struct LaneShare {
    thread_count: usize,
    /// Shared by all users, and served first in, first out.
    threads: Arc<Semaphore>,
    /// A job of this user needs one of these before it may wait for a thread.
    turns: Arc<Semaphore>,
}

/// What a job holds until it has run.
struct Permits {
    _thread: OwnedSemaphorePermit,
    _turn: OwnedSemaphorePermit,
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

impl LaneShare {
    fn new(thread_count: usize) -> LaneShare {
        LaneShare {
            thread_count,
            threads: Arc::new(Semaphore::new(thread_count)),
            turns: Arc::new(Semaphore::new(thread_count)),
        }
    }

    fn new_share(&self) -> LaneShare {
        LaneShare {
            threads: self.threads.clone(),
            ..LaneShare::new(self.thread_count)
        }
    }

    async fn acquire(self) -> Permits {
        let turn = self.turns.acquire_owned().await;
        let thread = self.threads.acquire_owned().await;
        Permits {
            _thread: thread.expect("the semaphore is never closed"),
            _turn: turn.expect("the semaphore is never closed"),
        }
    }
}

impl Decompression {
    pub(super) fn new(small_threads: usize, large_threads: usize) -> Self {
        Decompression {
            small: LaneShare::new(small_threads),
            large: LaneShare::new(large_threads),
        }
    }

    /// A handle for another user.
    pub(super) fn new_share(&self) -> Self {
        Decompression {
            small: self.small.new_share(),
            large: self.large.new_share(),
        }
    }

    /// Waits for a thread of the lane and runs `job` on it. A long wait is reported to `meter`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        meter: &Arc<Meter>,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let share = match lane {
            Lane::Small => self.small.clone(),
            Lane::Large => self.large.clone(),
        };
        let meter = meter.clone();

        // A connection stops polling its requests while its client does not read. So a task waits for the permit, which
        // would otherwise be held unused. Dropping the set takes a job that has not started out of the queue.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let permits = meter
                .await_limit(Limit::Decompression, share.acquire())
                .await;
            // The job owns the permits: it keeps running when its connection closes.
            let run = move || {
                let _permits = permits;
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
    use crate::traffic::Traffic;

    #[tokio::test]
    async fn a_request_that_is_no_longer_polled_does_not_block_its_lane() {
        let meter = Traffic::default().new_meter(Arc::default());
        let decompression = Decompression::new(1, 1);
        let (release, released) = sync_channel::<()>(0);
        let mut running = Box::pin(decompression.run(Lane::Large, &meter, move || released.recv()));
        let mut queued = Box::pin(decompression.run(Lane::Large, &meter, || ()));
        assert!((&mut running).now_or_never().is_none());
        assert!((&mut queued).now_or_never().is_none());
        assert_eq!(decompression.run(Lane::Small, &meter, || 1).await, 1);

        drop(release);
        let next = decompression.run(Lane::Large, &meter, || 2);
        assert_eq!(
            tokio::time::timeout(Duration::from_secs(60), next).await,
            Ok(2)
        );
    }

    #[tokio::test]
    async fn a_job_waits_only_for_the_running_job_of_another_user() {
        let node = LaneShare::new(1);
        let greedy = node.new_share();
        let running = greedy.clone().acquire().await;
        let mut flood: Vec<_> = (0..22).map(|_| greedy.clone().acquire().boxed()).collect();
        for queued in &mut flood {
            assert!(queued.now_or_never().is_none());
        }

        let mut modest = node.new_share().acquire().boxed();
        assert!((&mut modest).now_or_never().is_none());
        drop(running);
        assert!(modest.now_or_never().is_some());
    }
}
