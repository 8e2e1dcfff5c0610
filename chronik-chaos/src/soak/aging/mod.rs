//! Ages a cluster that the tool has started: topics, groups, producers and transactions come and go next to the main
//! load, while records are compacted, tiered and backed up.
//!
//! Each workload is a thread that repeats a round. A round uses new names, checks its own data, and leaves behind only
//! what the server should expire. So neither the tool nor the server has a reason to grow.

mod activity;
mod backups;
mod client;
mod groups;
mod metrics;
mod producers;
mod topics;
mod transactions;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, Scope, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use chronik_check::history::Invariant;
use chronik_check::trend::median;

pub(crate) use self::activity::{ACTIVITIES, Activity, CACHES, Observations};
use super::clients::{BACKOFF, Clients};
use crate::cluster::Target;
use crate::cluster::admin::AdminEndpoint;
use crate::kafka::Endpoint;
use crate::scenario::AgingSpec;

/// Begins the names of all topics, groups, transactional ids and client ids of these workloads.
pub(crate) const AGING_PREFIX: &str = "chaos-aging-";

type Workload = fn(&Aging) -> Result<(), Failure>;

const WORKLOADS: [(&str, Workload); 8] = [
    ("topics", topics::churn_topics),
    ("compaction", topics::overwrite_keys),
    ("tiering", topics::read_tiered_records),
    ("groups", groups::churn_groups),
    ("producers", producers::churn_producers),
    ("transactions", transactions::churn_transactions),
    ("backups", backups::verify_backups),
    ("metrics", metrics::observe_metrics),
];

/// What the workloads share with each other and with the supervisor.
#[derive(Debug)]
pub(crate) struct Aging<'a> {
    spec: &'a AgingSpec,
    clients: &'a Clients,
    /// The steady node comes first in each of these lists.
    workload_endpoints: Vec<Endpoint>,
    operator_endpoints: Vec<Endpoint>,
    admin_endpoints: Vec<AdminEndpoint>,
    /// A request that has failed for this long is a hang.
    request_timeout: Duration,
    is_load_over: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    observations: Observations,
    /// The samples of the current minute, by gauge.
    gauges: BTreeMap<String, Vec<f64>>,
    hang: Option<String>,
}

/// Why a workload has ended early.
#[derive(Debug)]
enum Failure {
    /// The soak has ended for another reason.
    Stopped,
    Hang(String),
    WrongData(String),
}

impl<'a> Aging<'a> {
    pub(crate) fn new(
        spec: &'a AgingSpec,
        clients: &'a Clients,
        target: &Target,
        request_timeout: Duration,
    ) -> Aging<'a> {
        Aging {
            spec,
            clients,
            workload_endpoints: target.workload_bootstrap(),
            operator_endpoints: target.bootstrap(),
            admin_endpoints: target.admin_endpoints(),
            request_timeout,
            is_load_over: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    pub(crate) fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
    ) -> io::Result<Vec<ScopedJoinHandle<'scope, ()>>> {
        let mut threads = Vec::new();
        for (name, workload) in WORKLOADS {
            let builder = thread::Builder::new().name(name.to_owned());
            threads.push(builder.spawn_scoped(scope, move || self.run_workload(name, workload))?);
        }
        Ok(threads)
    }

    /// Each thread ends after its current round.
    pub(crate) fn end_load(&self) {
        self.is_load_over.store(true, Relaxed);
    }

    pub(crate) fn observations(&self) -> Observations {
        self.state().observations.clone()
    }

    pub(crate) fn take_hang(&self) -> Option<String> {
        self.state().hang.take()
    }

    /// Returns the median of each gauge since the previous call.
    pub(crate) fn take_gauges(&self) -> BTreeMap<String, f64> {
        let gauges = std::mem::take(&mut self.state().gauges);
        gauges
            .into_iter()
            .map(|(name, samples)| (name, median(&samples)))
            .collect()
    }

    fn run_workload(&self, name: &str, workload: Workload) {
        match workload(self) {
            Ok(()) | Err(Failure::Stopped) => {}
            Err(Failure::Hang(text)) => self.state().hang = Some(format!("hang of {name}: {text}")),
            Err(Failure::WrongData(text)) => self.clients.journal.record_violation(Invariant {
                node: None,
                kind: format!("aging-{name}"),
                text,
            }),
        }
    }

    /// Runs numbered rounds until the load ends. A round that takes longer than the interval delays the next one.
    fn repeat_rounds(
        &self,
        interval: Duration,
        mut run_round: impl FnMut(u64) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut round = 0;
        let mut due = Instant::now();
        while !self.is_load_over.load(Relaxed) && !self.clients.is_stopped() {
            if Instant::now() >= due {
                due = Instant::now() + interval;
                run_round(round)?;
                round += 1;
            }
            sleep(BACKOFF);
        }
        Ok(())
    }

    /// Repeats an attempt until it succeeds. Restarts make any request fail for a while.
    fn retry<T>(
        &self,
        action: &str,
        mut attempt: impl FnMut() -> Result<T, String>,
    ) -> Result<T, Failure> {
        let timeout = self.request_timeout;
        let deadline = Instant::now() + timeout;
        while !self.clients.is_stopped() {
            match attempt() {
                Ok(value) => return Ok(value),
                Err(error) if Instant::now() >= deadline => {
                    let text = format!("could not {action} within {timeout:?}: {error}");
                    return Err(Failure::Hang(text));
                }
                Err(_) => sleep(BACKOFF),
            }
        }
        Err(Failure::Stopped)
    }

    fn count(&self, activity: Activity, amount: u64) {
        self.state().observations.add(activity, amount);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no workload has panicked")
    }
}
