//! The node's one [`chronik_core::deletion::Guard`], shared by all threads that delete.
//!
//! The transport feeds it the heartbeat responses of peers, and the first shard the state of the metadata replica. This
//! module adds only the clocks and a lock, which is held for a few comparisons.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::deletion::{Guard, Now, Pause, PeerReport, Status, Timing};
use chronik_core::ids::NodeId;
use tokio::sync::Notify;

use crate::clock;

pub(crate) type CatalogState = chronik_core::deletion::CatalogState<Instant>;
pub(crate) type Permit = chronik_core::deletion::Permit<Instant>;

/// How long [`DeletionGuard::await_permit`] waits. A catalog is unconfirmed for a moment whenever it changes.
const PERMIT_WAIT: Duration = Duration::from_secs(1);

/// A wall clock that has moved by more than this against the monotonic clock has been set.
const MAX_DRIFT_MS: u64 = 1000;
/// Stands for a wall clock that the peers outvote.
const OUTVOTED: i64 = i64::MIN;

#[derive(Debug)]
pub(crate) struct DeletionGuard {
    created: Instant,
    /// The wall time of `created`, by the clock as the last tick found it, or [`OUTVOTED`]. While the clock still gives
    /// this result it is the cluster time, so that produce requests need not take the lock.
    checked_origin_ms: AtomicI64,
    state: Mutex<State>,
    catalog_changed: Notify,
}

#[derive(Debug)]
struct State {
    guard: Guard<Instant>,
    /// The state of the catalog in the published view.
    catalog: CatalogState,
    status: Status,
}

impl Default for DeletionGuard {
    fn default() -> DeletionGuard {
        DeletionGuard::new(Timing::default())
    }
}

impl DeletionGuard {
    pub(crate) fn new(timing: Timing) -> DeletionGuard {
        let state = State {
            guard: Guard::new(timing),
            catalog: CatalogState::default(),
            status: Status::default(),
        };
        DeletionGuard {
            created: Instant::now(),
            checked_origin_ms: AtomicI64::new(OUTVOTED),
            state: Mutex::new(state),
            catalog_changed: Notify::new(),
        }
    }

    /// May this node delete now? The permit covers the views that are taken after this call.
    pub(crate) fn permit(&self) -> Result<Permit, Pause> {
        let catalog = self.lock().catalog;
        self.permit_for(catalog)
    }

    /// Like [`DeletionGuard::permit`], for a shard, which has its own copy of the catalog.
    pub(crate) fn permit_for(&self, catalog: CatalogState) -> Result<Permit, Pause> {
        let now = read_clocks();
        self.lock().guard.check(catalog, now)
    }

    /// Like [`DeletionGuard::permit`], but waits out a brief pause. It is for work that is not retried soon.
    pub(crate) async fn await_permit(&self) -> Result<Permit, Pause> {
        let deadline = tokio::time::Instant::now() + PERMIT_WAIT;
        loop {
            let changed = self.catalog_changed.notified();
            let permit = self.permit();
            if permit.is_ok() || tokio::time::timeout_at(deadline, changed).await.is_err() {
                return permit;
            }
        }
    }

    /// The views that are taken after this call have every change that was committed before the returned moment.
    pub(crate) fn catalog_confirmed_at(&self) -> Option<Instant> {
        let catalog = self.lock().catalog;
        if catalog.is_applied {
            catalog.confirmed_at
        } else {
            None
        }
    }

    pub(crate) fn is_catalog_current(&self, catalog: CatalogState) -> bool {
        let now = Instant::now();
        self.lock().guard.is_catalog_current(catalog, now)
    }

    /// See [`Guard::cluster_time_ms`].
    pub(crate) fn cluster_time_ms(&self) -> u64 {
        self.read_time_ms(Guard::cluster_time_ms)
    }

    /// See [`Guard::record_time_ms`].
    pub(crate) fn record_time_ms(&self) -> u64 {
        self.read_time_ms(Guard::record_time_ms)
    }

    /// Takes the lock only if the wall clock was overruled at the last tick, or has jumped since.
    fn read_time_ms(&self, decide: fn(&Guard<Instant>, Now<Instant>) -> i64) -> u64 {
        let now = read_clocks();
        let checked_origin_ms = self.checked_origin_ms.load(Ordering::Relaxed);
        let time_ms = if self.origin_ms(now).abs_diff(checked_origin_ms) <= MAX_DRIFT_MS {
            now.wall_ms
        } else {
            decide(&self.lock().guard, now)
        };
        u64::try_from(time_ms).unwrap_or(0)
    }

    /// Returns when this guard was created, by the wall clock as it is set now.
    fn origin_ms(&self, now: Now<Instant>) -> i64 {
        let age = now.monotonic.duration_since(self.created);
        now.wall_ms.saturating_sub(age.as_millis() as i64)
    }

    /// Returns the lasting problems, as of the first shard's last tick.
    pub(crate) fn status(&self) -> Status {
        self.lock().status
    }

    /// Takes the state of the metadata replica, after the view with its catalog has been published.
    pub(crate) fn set_catalog_state(&self, catalog: CatalogState) {
        let previous = std::mem::replace(&mut self.lock().catalog, catalog);
        if previous != catalog {
            self.catalog_changed.notify_waiters();
        }
    }

    /// Updates the status, and returns it.
    pub(crate) fn tick(&self) -> Status {
        let now = read_clocks();
        let mut state = self.lock();
        let catalog = state.catalog;
        state.status = state.guard.tick(catalog, now);

        let origin_ms = if state.guard.record_time_ms(now) == now.wall_ms {
            self.origin_ms(now)
        } else {
            OUTVOTED
        };
        self.checked_origin_ms.store(origin_ms, Ordering::Relaxed);
        state.status
    }

    /// Returns what this node tells its peers in a heartbeat.
    pub(crate) fn own_report(&self) -> PeerReport {
        let confirmed_at = self.lock().catalog.confirmed_at;
        PeerReport {
            wall_ms: clock::wall_ms(),
            confirmed_ago: confirmed_at.map(|at| at.elapsed()),
        }
    }

    /// Takes a peer's response to the heartbeat that was sent at `sent_at`.
    pub(crate) fn on_peer_report(&self, node: NodeId, report: PeerReport, sent_at: Instant) {
        let now = Instant::now();
        self.lock().guard.on_peer_report(node, report, sent_at, now);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_clocks() -> Now<Instant> {
    Now {
        monotonic: Instant::now(),
        wall_ms: clock::wall_ms(),
    }
}
