//! Detects a thread of this process that makes no progress.
//!
//! Heartbeats to other nodes have a thread of their own. They would go on while a shard is deadlocked, and the node
//! would keep leading partitions that it cannot serve. So each thread that the node cannot do without tells a
//! [`ProgressMonitor`] when it will run next, and the monitor publishes the name of one that is long overdue. The node
//! then reports that in its heartbeats, closes its client connections, and fails `/healthz` and `/readyz`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::sync::watch;
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A thread counts as frozen after this many of `peer.failure_timeout`. A thread under heavy load may be late by one,
/// and moving its work would only overload the next node.
const FAILURE_TIMEOUTS: u32 = 5;
/// How often a runtime proves that it still runs tasks.
const RUNTIME_INTERVAL: Duration = Duration::from_secs(1);

/// Watches threads. All clones share their state.
#[derive(Clone, Default)]
pub struct ProgressMonitor {
    threads: Arc<Mutex<Vec<WatchedThread>>>,
    frozen: watch::Sender<Option<Arc<str>>>,
}

/// The handle with which a thread reports its progress. The thread is watched until it drops the handle.
pub(crate) struct Progress(Arc<Deadline>);

struct Deadline {
    origin: Instant,
    /// When the thread has to report again, in milliseconds after `origin`.
    due_ms: AtomicU64,
    /// Set if a task reports for a whole runtime.
    runtime: OnceLock<RuntimeMetrics>,
}

struct WatchedThread {
    name: Arc<str>,
    deadline: Weak<Deadline>,
    /// The deadline at the last check.
    seen_due_ms: u64,
    /// What [`Deadline::finished_work`] returned at the last check.
    seen_work: Duration,
    /// How long the thread has been overdue. This adds up checks instead of reading the clock, so that a pause of the
    /// whole process, which stops the checks too, is not blamed on one thread.
    overdue: Duration,
}

impl ProgressMonitor {
    /// Begins to watch a thread, which is due at once.
    pub(crate) fn watch(&self, name: &str) -> Progress {
        let deadline = Arc::new(Deadline {
            origin: Instant::now(),
            due_ms: AtomicU64::new(0),
            runtime: OnceLock::new(),
        });
        self.lock_threads().push(WatchedThread {
            name: name.into(),
            deadline: Arc::downgrade(&deadline),
            seen_due_ms: 0,
            seen_work: Duration::ZERO,
            overdue: Duration::ZERO,
        });
        Progress(deadline)
    }

    /// Returns a task that watches the runtime on which it is spawned.
    pub(crate) fn watch_runtime(&self, name: &str) -> impl Future<Output = ()> + use<> {
        let progress = self.watch(name);
        async move {
            _ = progress.0.runtime.set(Handle::current().metrics());
            loop {
                progress.expect_by(Instant::now() + RUNTIME_INTERVAL);
                tokio::time::sleep(RUNTIME_INTERVAL).await;
            }
        }
    }

    /// Returns the name of a thread that is frozen now.
    pub(crate) fn frozen_thread(&self) -> Option<Arc<str>> {
        self.frozen.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.frozen.subscribe()
    }

    /// Waits until a thread is frozen, and returns its name.
    pub(crate) async fn await_frozen(&self) -> Arc<str> {
        let mut frozen = self.subscribe();
        loop {
            if let Some(name) = frozen.borrow_and_update().clone() {
                return name;
            }
            frozen.changed().await.expect("`self` has a sender");
        }
    }

    /// Checks the threads for as long as it runs. It belongs on the thread that sends the node's heartbeats: if that one
    /// freezes, the other nodes notice by themselves.
    pub(crate) async fn run(self, failure_timeout: Duration) {
        let timeout = failure_timeout * FAILURE_TIMEOUTS;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let frozen = self.find_frozen(Instant::now(), timeout);
            if frozen == self.frozen_thread() {
                continue;
            }

            // Published first, because a blocked log may be what the thread is waiting for.
            self.frozen.send_replace(frozen.clone());
            match frozen {
                Some(name) => warn!(
                    code = LogCode::ThreadFrozen.name(),
                    "thread `{name}` has made no progress for {timeout:?}; closing client connections, and leaving this node's partitions to other nodes"
                ),
                None => info!("all threads make progress again"),
            }
        }
    }

    /// Performs one check, and returns the first thread that has been overdue for `timeout`.
    fn find_frozen(&self, now: Instant, timeout: Duration) -> Option<Arc<str>> {
        let mut threads = self.lock_threads();
        threads.retain_mut(|thread| {
            let Some(deadline) = thread.deadline.upgrade() else {
                return false;
            };

            let due_ms = deadline.due_ms.load(Ordering::Relaxed);
            let work = deadline.finished_work();
            let is_unchanged = due_ms == thread.seen_due_ms && work == thread.seen_work;
            if is_unchanged && due_ms < deadline.millis_at(now) {
                thread.overdue += CHECK_INTERVAL;
            } else {
                thread.overdue = Duration::ZERO;
            }
            thread.seen_due_ms = due_ms;
            thread.seen_work = work;
            true
        });

        let frozen = threads.iter().find(|thread| thread.overdue >= timeout)?;
        Some(frozen.name.clone())
    }

    fn lock_threads(&self) -> MutexGuard<'_, Vec<WatchedThread>> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress {
    /// Reports that the thread runs, and will report again by `due`. A busy thread passes the current time.
    pub(crate) fn expect_by(&self, due: Instant) {
        let due_ms = self.0.millis_at(due);
        self.0.due_ms.store(due_ms, Ordering::Relaxed);
    }
}

impl Deadline {
    /// Returns for how long the workers of a runtime have run tasks. A worker adds to this between two tasks, so it
    /// tells a frozen runtime from one whose reporting task only waits behind those of many clients.
    fn finished_work(&self) -> Duration {
        let Some(runtime) = self.runtime.get() else {
            return Duration::ZERO;
        };
        (0..runtime.num_workers())
            .map(|worker| runtime.worker_total_busy_duration(worker))
            .sum()
    }

    fn millis_at(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.origin).as_millis() as u64
    }
}

/// Says what is wrong with a node whose thread is frozen.
pub(crate) fn describe_frozen(thread: &str) -> String {
    format!("its thread `{thread}` makes no progress")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = CHECK_INTERVAL.saturating_mul(4);

    #[test]
    fn a_thread_is_frozen_after_it_was_overdue_in_enough_checks() {
        let monitor = ProgressMonitor::default();
        let progress = monitor.watch("shard-0");
        // However late the checks are themselves, each counts only for one interval.
        let late = Instant::now() + Duration::from_secs(3600);
        for _ in 0..3 {
            assert_eq!(monitor.find_frozen(late, TIMEOUT), None);
        }
        assert_eq!(monitor.find_frozen(late, TIMEOUT), Some("shard-0".into()));

        progress.expect_by(late);
        assert_eq!(monitor.find_frozen(late, TIMEOUT), None);
    }

    #[tokio::test]
    async fn a_runtime_is_frozen_only_if_it_runs_no_task_at_all() {
        let monitor = ProgressMonitor::default();
        let overdue = monitor.watch("worker");
        _ = overdue.0.runtime.set(Handle::current().metrics());

        let late = Instant::now() + Duration::from_secs(3600);
        for _ in 0..8 {
            let work = overdue.0.finished_work();
            while overdue.0.finished_work() == work {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(monitor.find_frozen(late, TIMEOUT), None);
        }

        // Without an await, this test blocks the runtime's only thread.
        for _ in 0..3 {
            assert_eq!(monitor.find_frozen(late, TIMEOUT), None);
        }
        assert_eq!(monitor.find_frozen(late, TIMEOUT), Some("worker".into()));
    }

    #[test]
    fn a_thread_that_sleeps_is_busy_or_has_ended_is_not_frozen() {
        let monitor = ProgressMonitor::default();
        let sleeping = monitor.watch("sleeping");
        let busy = monitor.watch("busy");
        drop(monitor.watch("ended"));

        let mut now = Instant::now();
        sleeping.expect_by(now + Duration::from_secs(10));
        for _ in 0..20 {
            busy.expect_by(now);
            now += CHECK_INTERVAL;
            assert_eq!(monitor.find_frozen(now, TIMEOUT), None);
        }
    }
}
