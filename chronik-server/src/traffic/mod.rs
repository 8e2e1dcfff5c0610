//! Counts what each Kafka client does, so that an operator can see who causes the load.
//!
//! A connection counts into a [`Meter`] of its own. The node's [`Traffic`] is locked only when a connection opens or
//! closes, and for a listing. Clients choose their names, so no client gets a Prometheus series.

mod closed;
mod history;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_admin::CUT_MARK;
use chronik_core::security::Principal;
use tokio::time::timeout;

use crate::telemetry::metrics::{Limit, Metrics, report_limit};
use closed::ClosedConnections;
use history::{History, WINDOW_MS};
pub(crate) use history::{MAX_TOPICS, Summary, Volume};

/// Client ids and the names of client software are cut at this length.
const NAME_BYTES: usize = 128;
/// A shorter wait for memory or for a thread is ordinary queueing, and is not reported.
const REPORTED_WAIT: Duration = Duration::from_millis(250);

/// The connections of a node: those that are open, and those that have closed in the last seconds.
pub struct Traffic {
    started_at: Instant,
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    next_id: u64,
    open: BTreeMap<u64, Arc<Meter>>,
    closed: ClosedConnections,
}

/// The counters of one connection. Only its own requests and a listing take the lock.
pub(crate) struct Meter {
    /// The same for all meters of a node, so that their windows rotate together.
    started_at: Instant,
    state: Mutex<MeterState>,
    metrics: Arc<Metrics>,
}

#[derive(Clone, Default)]
struct MeterState {
    label: Label,
    history: History,
}

/// Who a client is. A part is absent in a row of closed connections that differ in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    pub(crate) principal: Option<Principal>,
    pub(crate) host: Option<IpAddr>,
    /// That of the latest request.
    pub(crate) client_id: Option<String>,
    /// Also absent if the client has not named it.
    pub(crate) software: Option<String>,
}

/// One open connection, or the closed connections of one client.
pub(crate) struct Sample {
    pub(crate) label: Label,
    pub(crate) is_open: bool,
    pub(crate) summary: Summary,
}

/// The connection is listed as open until this is dropped.
#[must_use = "hold it for as long as the connection is open"]
pub(crate) struct Registration {
    traffic: Arc<Traffic>,
    id: u64,
}

impl Default for Traffic {
    fn default() -> Traffic {
        Traffic {
            started_at: Instant::now(),
            connections: Mutex::default(),
        }
    }
}

impl Traffic {
    pub(crate) fn new_meter(&self, metrics: Arc<Metrics>) -> Arc<Meter> {
        Arc::new(Meter {
            started_at: self.started_at,
            state: Mutex::default(),
            metrics,
        })
    }

    /// Lists a connection from its login on.
    pub(crate) fn register(
        self: &Arc<Self>,
        meter: &Arc<Meter>,
        principal: &Principal,
        host: IpAddr,
    ) -> Registration {
        let mut state = meter.current_state();
        state.label.principal = Some(principal.clone());
        state.label.host = Some(host);
        state.label.client_id = Some(String::new());
        state.history.count_connect();
        drop(state);

        let mut connections = lock(&self.connections);
        let id = connections.next_id;
        connections.next_id += 1;
        connections.open.insert(id, meter.clone());
        Registration {
            traffic: self.clone(),
            id,
        }
    }

    /// The open connections are read one by one, without the lock for which new connections would wait.
    pub(crate) fn sample_all(&self) -> impl Iterator<Item = Sample> + use<> {
        let mut connections = lock(&self.connections);
        let closed = connections.closed.sample_all(elapsed_ms(self.started_at));
        let open: Vec<Arc<Meter>> = connections.open.values().cloned().collect();
        drop(connections);

        open.into_iter().map(|meter| meter.sample()).chain(closed)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut connections = lock(&self.traffic.connections);
        if let Some(meter) = connections.open.remove(&self.id) {
            let MeterState { label, history } = meter.current_state().clone();
            connections
                .closed
                .add(label, history, elapsed_ms(self.traffic.started_at));
        }
    }
}

impl Meter {
    pub(crate) fn set_software(&self, name: &str, version: &str) {
        // The name must leave room for the version.
        let software = format!(
            "{} {}",
            cut_name(name, NAME_BYTES / 2),
            cut_name(version, NAME_BYTES / 2)
        );
        lock(&self.state).label.software = Some(software);
    }

    pub(crate) fn count_request(&self, client_id: &str) {
        let mut state = self.current_state();
        if state.label.client_id.as_deref() != Some(client_id) {
            state.label.client_id = Some(cut_name(client_id, NAME_BYTES));
        }
        state.history.count_request();
    }

    /// Counts the records that one request has written to a topic or read from it.
    pub(crate) fn count_topic(&self, topic: &str, volume: Volume) {
        self.current_state().history.count_topic(topic, volume);
    }

    /// Counts a Kafka error code in a response, unless it is 0.
    pub(crate) fn count_error(&self, code: i16) {
        if code != 0 {
            self.current_state().history.count_error(code);
        }
    }

    /// Tells the operator that a limit has delayed or refused this client: in the list of clients, in a metric, and in
    /// the log.
    pub(crate) fn report_limit(&self, limit: Limit) {
        let mut state = self.current_state();
        state.history.count_limit(limit);
        let label = state.label.clone();
        drop(state);

        report_limit(&self.metrics, limit, label);
    }

    /// Shows a limit only in the list of clients. The caller reports it to the metric and the log.
    pub(crate) fn list_limit(&self, limit: Limit) {
        self.current_state().history.count_limit(limit);
    }

    /// Awaits something that a limit holds back. A long wait is reported once in each window, so that the list of
    /// clients shows the limit for as long as the wait lasts.
    pub(crate) async fn await_limit<T>(&self, limit: Limit, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        let mut report_after = REPORTED_WAIT;
        loop {
            if let Ok(output) = timeout(report_after, wait.as_mut()).await {
                return output;
            }
            self.report_limit(limit);
            report_after = Duration::from_millis(WINDOW_MS);
        }
    }

    /// Says for how long, from now on, the connection is muted.
    pub(crate) fn set_mute(&self, remaining_ms: u64) {
        self.current_state().history.set_mute(remaining_ms);
    }

    fn sample(&self) -> Sample {
        let state = self.current_state();
        Sample {
            label: state.label.clone(),
            is_open: true,
            summary: state.history.summarize(),
        }
    }

    fn current_state(&self) -> MutexGuard<'_, MeterState> {
        let mut state = lock(&self.state);
        state.history.advance(elapsed_ms(self.started_at));
        state
    }
}

/// Reads `client "checkout" of User:alice at 10.0.0.7`.
impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {:?}", self.client_id.as_deref().unwrap_or(""))?;
        if let Some(principal) = &self.principal {
            write!(f, " of {principal}")?;
        }
        if let Some(host) = self.host {
            write!(f, " at {host}")?;
        }
        Ok(())
    }
}

/// Shortens a name that a client has chosen, and marks it so that it is not taken for the whole name.
pub(crate) fn cut_name(name: &str, max_bytes: usize) -> String {
    if name.len() <= max_bytes {
        return name.to_owned();
    }
    format!("{}{CUT_MARK}", &name[..name.floor_char_boundary(max_bytes)])
}

fn elapsed_ms(since: Instant) -> u64 {
    since.elapsed().as_millis() as u64
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
