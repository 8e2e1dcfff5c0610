//! The accept loop of all three listeners: a cap on open connections, and which one is closed when the cap is reached.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::telemetry::metrics::{Closing, Listener, Metrics};

/// Pause after a failed accept: running out of file descriptors is not cured by retrying at once.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Minimum time between two warnings of one listener.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// What happens to a new connection when the listener is at its cap.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WhenFull {
    /// The connection that has been idle longest is closed; if all are busy, the new one is.
    EvictIdle,
    /// The new connection always gets in. Busy connections are closed only while fewer than a quarter are idle, so
    /// that new connections do not evict each other before their first request is read.
    EvictAny,
}

/// The open connections of one listener, each served by its own task.
pub(crate) struct Connections {
    listener: Listener,
    cap: usize,
    when_full: WhenFull,
    tasks: JoinSet<()>,
    open: HashMap<Id, (AbortHandle, Activity)>,
    created_at: Instant,
    warned_at: Option<Instant>,
    metrics: Arc<Metrics>,
}

/// Lets a connection's task mark the connection as busy. A new connection is idle.
#[derive(Clone, Debug)]
pub(crate) struct Activity(Arc<Usage>);

/// The connection counts as busy until this is dropped.
#[derive(Debug)]
pub(crate) struct Busy(Activity);

#[derive(Debug)]
struct Usage {
    busy: AtomicUsize,
    /// When it was accepted, or last became busy or idle, in nanoseconds since `origin`.
    changed_ns: AtomicU64,
    origin: Instant,
}

impl Connections {
    pub(crate) fn new(
        listener: Listener,
        cap: usize,
        when_full: WhenFull,
        metrics: Arc<Metrics>,
    ) -> Connections {
        metrics.listener.connection_cap.at(listener).set_len(cap);
        Connections {
            listener,
            cap,
            when_full,
            tasks: JoinSet::new(),
            open: HashMap::new(),
            created_at: Instant::now(),
            warned_at: None,
            metrics,
        }
    }

    /// Accepts and serves connections until the future is dropped. Open connections live on in `self`.
    pub(crate) async fn accept<F>(
        &mut self,
        socket: TcpListener,
        mut serve: impl FnMut(TcpStream, SocketAddr, Activity) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            let accepted = tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next_with_id() => {
                    self.remove(ended);
                    continue;
                }
                accepted = socket.accept() => accepted,
            };
            match accepted {
                Ok((stream, client)) => {
                    // If no slot can be freed, close it at once: a client left in the backlog would hang.
                    if self.free_slot(client).await {
                        let activity = Activity::new(self.created_at);
                        let task = self.tasks.spawn(serve(stream, client, activity.clone()));
                        self.open.insert(task.id(), (task, activity));
                    }
                }
                Err(error) => {
                    if self.may_warn() {
                        warn!(listener = ?self.listener, %error, "cannot accept connections; retrying");
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits until all connections have ended. Dropping `self` closes them instead.
    pub(crate) async fn drain(&mut self) {
        while let Some(ended) = self.tasks.join_next_with_id().await {
            self.remove(ended);
        }
    }

    /// Whether one more connection fits, if necessary after closing another.
    async fn free_slot(&mut self, client: SocketAddr) -> bool {
        if self.open.len() < self.cap {
            return true;
        }
        self.report_full(client);
        let Some(victim) = self.choose_victim() else {
            return false;
        };
        victim.abort();
        // The descriptor is released only when the task has ended.
        if let Some(ended) = self.tasks.join_next_with_id().await {
            self.remove(ended);
        }
        true
    }

    fn choose_victim(&self) -> Option<&AbortHandle> {
        let connections = |is_busy: bool| {
            let all = self.open.values();
            all.filter(move |(_, activity)| activity.is_busy() == is_busy)
        };
        let oldest = |is_busy: bool| {
            connections(is_busy).min_by_key(|(_, activity)| activity.0.changed_ns.load(Relaxed))
        };
        let victim = match self.when_full {
            WhenFull::EvictIdle => oldest(false),
            WhenFull::EvictAny => oldest(connections(false).count() * 4 < self.cap),
        };
        victim.map(|(task, _)| task)
    }

    fn report_full(&mut self, client: SocketAddr) {
        let (listener, cap) = (self.listener, self.cap);
        self.metrics.listener.full.at(listener).increment();
        if listener == Listener::Kafka {
            self.metrics.kafka.closed.at(Closing::Rejected).increment();
        }
        match self.may_warn() {
            true => {
                warn!(?listener, cap, %client, "connection limit reached; closing a connection for each new one")
            }
            false => debug!(?listener, cap, %client, "connection limit reached"),
        }
    }

    fn remove(&mut self, ended: Result<(Id, ()), JoinError>) {
        let id = ended.as_ref().map_or_else(JoinError::id, |(id, ())| *id);
        self.open.remove(&id);
        if let Err(error) = ended
            && error.is_panic()
        {
            // The panic hook has logged the panic itself.
            warn!(listener = ?self.listener, %error, "a connection's task failed; the connection is closed");
        }
    }

    fn may_warn(&mut self) -> bool {
        let is_due = self
            .warned_at
            .is_none_or(|at| at.elapsed() >= WARN_INTERVAL);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }
}

impl Activity {
    fn new(origin: Instant) -> Activity {
        let activity = Activity(Arc::new(Usage {
            busy: AtomicUsize::new(0),
            changed_ns: AtomicU64::new(0),
            origin,
        }));
        activity.record_change();
        activity
    }

    pub(crate) fn mark_busy(&self) -> Busy {
        self.0.busy.fetch_add(1, Relaxed);
        self.record_change();
        Busy(self.clone())
    }

    fn is_busy(&self) -> bool {
        self.0.busy.load(Relaxed) > 0
    }

    fn record_change(&self) {
        let now_ns = self.0.origin.elapsed().as_nanos() as u64;
        self.0.changed_ns.store(now_ns, Relaxed);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Busy(activity) = self;
        activity.record_change();
        activity.0.busy.fetch_sub(1, Relaxed);
    }
}
