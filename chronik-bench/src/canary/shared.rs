//! What the probes share. No lock is held during a request, or while another lock is taken.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use chronik_client::Identity;
use chronik_security::credentials::Connector;

use super::metrics::Metrics;
use super::topology::{ProbeId, Topology};

pub(crate) struct Settings {
    /// At least one address.
    pub(crate) bootstrap: Vec<String>,
    /// The id that the context has pinned.
    pub(crate) cluster_id: Option<String>,
    pub(crate) topic: String,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
}

pub(crate) struct Shared {
    settings: Settings,
    connector: Mutex<Connector>,
    first_cluster_id: OnceLock<String>,
    topology: Mutex<Topology>,
    metrics: Mutex<Metrics>,
    /// The probes whose latest attempt succeeded.
    passing: Mutex<BTreeSet<ProbeId>>,
    /// The probes that will count no further attempt.
    done: Mutex<BTreeSet<ProbeId>>,
    is_counting: AtomicBool,
    is_stopped: AtomicBool,
}

impl Shared {
    pub(crate) fn new(settings: Settings, connector: Connector) -> Self {
        Self {
            settings,
            connector: Mutex::new(connector),
            first_cluster_id: OnceLock::new(),
            topology: Mutex::default(),
            metrics: Mutex::default(),
            passing: Mutex::default(),
            done: Mutex::default(),
            is_counting: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        }
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn replace_connector(&self, connector: Connector) {
        *lock(&self.connector) = connector;
    }

    pub(crate) fn topology(&self) -> MutexGuard<'_, Topology> {
        lock(&self.topology)
    }

    pub(crate) fn metrics(&self) -> MutexGuard<'_, Metrics> {
        lock(&self.metrics)
    }

    pub(super) fn set_passing(&self, id: ProbeId, is_passing: bool) {
        let mut passing = lock(&self.passing);
        if is_passing {
            passing.insert(id);
        } else {
            passing.remove(&id);
        }
    }

    /// Whether the topic exists, every node leads one of its partitions, and every probe succeeds.
    pub(crate) fn is_warm(&self) -> bool {
        let passing = lock(&self.passing).clone();
        let topology = self.topology();
        topology.topic_id().is_some()
            && topology
                .count_led_partitions()
                .values()
                .all(|count| *count > 0)
            && topology.probes().iter().all(|id| passing.contains(id))
    }

    /// The attempts that begin from now on are counted.
    pub(crate) fn start_counting(&self) {
        self.is_counting.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_counting(&self) -> bool {
        self.is_counting.load(Ordering::Relaxed)
    }

    /// Ends the counting, except for the attempts under way, and one attempt of each probe that has counted none.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_done(&self, id: ProbeId) {
        lock(&self.done).insert(id);
    }

    pub(super) fn is_probe_done(&self, id: ProbeId) -> bool {
        lock(&self.done).contains(&id)
    }

    /// Whether the counts are final after [`Shared::stop`].
    pub(crate) fn is_done(&self) -> bool {
        let probes = self.topology().probes();
        let done = lock(&self.done);
        probes.iter().all(|id| done.contains(id))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

impl Identity for &Shared {
    fn connector(&self) -> Connector {
        lock(&self.connector).clone()
    }

    fn is_pinned(&self) -> bool {
        true
    }

    /// Unless a context says otherwise, the cluster to probe is the first one to respond.
    fn cluster_id(&self) -> Option<&str> {
        let pinned = self.settings.cluster_id.as_ref();
        pinned.or(self.first_cluster_id.get()).map(String::as_str)
    }

    fn observe_cluster_id(&self, cluster_id: &str) {
        self.first_cluster_id.get_or_init(|| cluster_id.to_owned());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
