//! The channel to the maintenance thread: a bounded queue of jobs, and lists of the segments and cold files that are no longer in use.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::cold::ColdFile;
use crate::limits::QUEUE_JOBS;
use crate::maintenance::Job;
use crate::record::GroupUid;

#[derive(Debug, Default)]
struct Freed {
    segments: Vec<(u32, PathBuf)>,
    cold: Vec<(GroupUid, ColdFile)>,
}

/// The sending end, held by all other threads.
#[derive(Debug, Clone)]
pub(crate) struct Jobs {
    queue: SyncSender<Job>,
    freed: Arc<Mutex<Freed>>,
}

/// The maintenance thread's receiving end.
#[derive(Debug)]
pub(crate) struct JobReceiver {
    queue: Receiver<Job>,
    freed: Arc<Mutex<Freed>>,
}

impl Jobs {
    pub(crate) fn new() -> (Self, JobReceiver) {
        let (queue, taken) = sync_channel(QUEUE_JOBS);
        let freed = Arc::default();
        let jobs = Self {
            queue,
            freed: Arc::clone(&freed),
        };

        (
            jobs,
            JobReceiver {
                queue: taken,
                freed,
            },
        )
    }

    /// Returns the job if the queue is full. If the maintenance thread has exited, the job is dropped.
    pub(crate) fn try_send(&self, job: Job) -> Option<Job> {
        match self.queue.try_send(job) {
            Err(TrySendError::Full(job)) => Some(job),
            Ok(()) | Err(TrySendError::Disconnected(_)) => None,
        }
    }

    /// Lists a segment for recycling. The thread that drops the last reference can neither block on the queue nor retry
    /// later.
    pub(crate) fn free(&self, number: u32, path: PathBuf) {
        lock(&self.freed).segments.push((number, path));
        // If the queue is full, the jobs in it also make the maintenance thread check the list.
        self.try_send(Job::Recycle);
    }

    /// The same for a cold file.
    pub(crate) fn unlink(&self, group: GroupUid, file: ColdFile) {
        let mut freed = lock(&self.freed);
        freed.cold.push((group, file));
        let is_first = freed.cold.len() == 1;
        drop(freed);
        if is_first {
            self.try_send(Job::Recycle);
        }
    }
}

impl JobReceiver {
    /// The next job, or a timeout once `due` has come.
    pub(crate) fn next(&self, due: Option<Instant>) -> Result<Job, RecvTimeoutError> {
        match due {
            None => self
                .queue
                .recv()
                .map_err(|_| RecvTimeoutError::Disconnected),
            Some(due) => self
                .queue
                .recv_timeout(due.saturating_duration_since(Instant::now())),
        }
    }

    pub(crate) fn has_freed(&self) -> bool {
        !lock(&self.freed).segments.is_empty()
    }

    pub(crate) fn take_freed(&self) -> Option<(u32, PathBuf)> {
        lock(&self.freed).segments.pop()
    }

    pub(crate) fn has_unlinked(&self) -> bool {
        !lock(&self.freed).cold.is_empty()
    }

    pub(crate) fn take_unlinked(&self) -> Option<(GroupUid, ColdFile)> {
        lock(&self.freed).cold.pop()
    }
}

fn lock(freed: &Mutex<Freed>) -> std::sync::MutexGuard<'_, Freed> {
    freed
        .lock()
        .expect("nothing panics while it holds the lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_freed_segment_is_lost_however_many_there_are() {
        let (jobs, taken) = Jobs::new();
        for number in 0..3 * QUEUE_JOBS {
            jobs.free(number as u32, number.to_string().into());
        }
        assert!(matches!(taken.next(None), Ok(Job::Recycle)));
        let freed = std::iter::from_fn(|| taken.take_freed());
        assert_eq!(freed.count(), 3 * QUEUE_JOBS);
    }
}
