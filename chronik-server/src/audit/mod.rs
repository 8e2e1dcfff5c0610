//! The audit log: who changed what, and who was refused. Events wait in a bounded queue for a thread that writes them.

mod queue;
mod repeats;
mod sink;
#[cfg(test)]
mod tests;

use std::fmt::{self, Display, Write as _};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use chronik_core::pool::Tenant;
use serde::Serialize;

use crate::telemetry::metrics::{Metrics, Pool};
use crate::{clock, config};
use queue::Queue;
use sink::Sink;

/// Repeats of an event are written as one count at this interval.
const FOLD_INTERVAL: Duration = Duration::from_secs(60);
/// How long a node that stops waits for the last events to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of each text of an event; clients choose most of them.
const MAX_TEXT_BYTES: usize = 512;
/// The mechanism of a client that has not authenticated.
pub const NO_MECHANISM: &str = "none";

/// A cheap handle for recording events.
#[derive(Clone)]
pub struct Audit(Arc<Shared>);

/// When it is dropped, the remaining events are written and the thread ends.
#[must_use = "dropping it closes the log"]
pub struct AuditGuard(Audit);

/// Who did what to which resource. It must not contain a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Event {
    #[serde(skip_serializing_if = "String::is_empty")]
    principal: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    mechanism: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    #[serde(skip_serializing_if = "String::is_empty")]
    listener: String,
    action: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    request_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
    #[serde(skip)]
    concerns_security: bool,
}

/// How an event ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    Succeeded,
    Failed,
    /// The caller went away before the change had a result; it may have been applied.
    Unknown,
    /// A read or write of records.
    Allowed,
    Denied,
    /// Allowed only because the authorization mode is `audit`.
    WouldDeny,
    LoginFailed,
    LoginSucceeded,
}

/// Events are kept by class, so that a flood of one class does not rotate another out of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Changes of users, tokens, roles, ACLs, quotas, the authorization mode and certificates, and downloads. Only
    /// clients with rights on the cluster cause them.
    Security,
    /// Logins and denials, which any client can cause.
    Access,
    /// All other changes, and reads and writes of records.
    Activity,
}

/// The changes that one request is making, with their place in the queue. They are recorded when it is dropped.
#[must_use = "call `finish` with the result of the change"]
pub struct Change {
    audit: Audit,
    account: Tenant,
    events: Vec<(Event, Outcome)>,
}

/// A change must be refused, because it could not be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the change was refused because the node cannot write its audit log fast enough; try again"
)]
pub struct AuditFull;

struct Shared {
    state: Mutex<State>,
    /// Wakes the writer, and at the end the thread that waits for the writer.
    changed: Condvar,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct State {
    queue: Queue,
    is_flushed: bool,
}

/// One line of the log.
#[derive(Debug)]
struct Record {
    at_ms: i64,
    event: Event,
    outcome: Outcome,
    count: u64,
}

impl Audit {
    /// Opens the log and starts its thread.
    pub fn start(settings: &config::Audit, metrics: Arc<Metrics>) -> io::Result<Audit> {
        let sink = Sink::open(settings, metrics.clone())?;
        let audit = Audit(Arc::new(Shared {
            state: Mutex::default(),
            changed: Condvar::new(),
            metrics,
        }));
        audit.publish_usage(&audit.state().queue);

        let writer = audit.clone();
        let thread = thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || writer.write_until_closed(sink))?;
        Ok(audit)
    }

    pub fn close_on_drop(&self) -> AuditGuard {
        AuditGuard(self.clone())
    }

    /// Records an event that changes nothing, without waiting. Repeats are counted, except those that succeeded.
    /// Only such an event is dropped if its account has no place in the queue.
    pub fn record(&self, event: Event, outcome: Outcome) {
        let pushed = self.state().queue.push(Record::new(event, outcome));
        match pushed {
            Ok(true) => self.0.changed.notify_all(),
            Ok(false) => {}
            Err(AuditFull) => self.0.metrics.audit.dropped.increment(),
        }
    }

    /// Call this before making a change, and refuse the change if it fails.
    pub fn begin_change(&self, event: Event) -> Result<Change, AuditFull> {
        self.begin_changes(vec![event])
    }

    /// The same for all changes of a request, which may be more than the queue has places: they share one.
    pub fn begin_changes(&self, events: Vec<Event>) -> Result<Change, AuditFull> {
        let account = events.first().map(Event::account).unwrap_or_default();
        let reserved = self.state().queue.reserve(&account);
        if let Err(full) = reserved {
            let metrics = &self.0.metrics;
            metrics.audit.refused_changes.increment();
            metrics.pool.refusals.at(Pool::AuditEvents).increment();
            return Err(full);
        }

        let events = events.into_iter().map(|event| (event, Outcome::Unknown));
        Ok(Change {
            audit: self.clone(),
            account,
            events: events.collect(),
        })
    }

    fn write_until_closed(&self, mut sink: Sink) {
        let mut fold_at = Instant::now() + FOLD_INTERVAL;
        loop {
            let timeout = fold_at.saturating_duration_since(Instant::now());
            let is_idle = |state: &mut State| state.queue.is_empty() && !state.queue.is_finished();
            let waited = self
                .0
                .changed
                .wait_timeout_while(self.state(), timeout, is_idle);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let mut records = state.queue.take_records();
            let is_last = state.queue.is_finished();
            if is_last || Instant::now() >= fold_at {
                records.extend(state.queue.take_repeats(clock::wall_ms()));
                fold_at = Instant::now() + FOLD_INTERVAL;
            }

            self.publish_usage(&state.queue);
            drop(state);
            sink.write(&records);
            if is_last {
                self.state().is_flushed = true;
                return self.0.changed.notify_all();
            }
        }
    }

    fn publish_usage(&self, queue: &Queue) {
        let gauge = self.0.metrics.pool.usage.at(Pool::AuditEvents);
        gauge.set(queue.usage());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for AuditGuard {
    fn drop(&mut self) {
        let AuditGuard(audit) = self;
        let mut state = audit.state();
        let changed = &audit.0.changed;
        state.queue.close();
        changed.notify_all();
        drop(changed.wait_timeout_while(state, FLUSH_TIMEOUT, |state| !state.is_flushed));
    }
}

impl Event {
    /// An event of the node itself; that of a client comes from its identity. A resource looks like `topic:orders`.
    pub fn new(action: impl Display, resource: impl Display) -> Event {
        Event {
            action: truncate(action),
            resource: truncate(resource),
            ..Event::default()
        }
    }

    #[must_use]
    pub fn by(self, principal: impl Display, mechanism: &'static str) -> Event {
        let principal = truncate(principal);
        Event {
            principal,
            mechanism,
            ..self
        }
    }

    #[must_use]
    pub fn via(self, listener: &str, address: IpAddr) -> Event {
        let listener = truncate(listener);
        let address = Some(address);
        Event {
            listener,
            address,
            ..self
        }
    }

    #[must_use]
    pub fn request_id(self, id: impl Display) -> Event {
        let request_id = truncate(id);
        Event { request_id, ..self }
    }

    /// What was changed, or why it was refused.
    #[must_use]
    pub fn detail(self, detail: impl Display) -> Event {
        let detail = truncate(detail);
        Event { detail, ..self }
    }

    /// Marks a change as a security event, which no other event pushes out of the log.
    #[must_use]
    pub fn concerning_security(self) -> Event {
        Event {
            concerns_security: true,
            ..self
        }
    }

    /// Whose share of the log the event uses: its principal's, or without a login its address's.
    fn account(&self) -> Tenant {
        if self.mechanism == NO_MECHANISM {
            self.address_account()
        } else {
            Tenant::named(&self.principal)
        }
    }

    /// The client id is no part of it, because a stranger could take a new share with each one.
    fn address_account(&self) -> Tenant {
        match self.address {
            Some(address) => Tenant::anonymous("*", address),
            None => Tenant::default(),
        }
    }
}

impl Change {
    /// Records the change with its result.
    pub fn finish(self, result: Result<(), impl Display>) {
        self.finish_each([match result {
            Ok(()) => (Outcome::Succeeded, None),
            Err(error) => (Outcome::Failed, Some(error)),
        }]);
    }

    /// Records the events, in their order, each with its outcome and error.
    pub fn finish_each(
        mut self,
        results: impl IntoIterator<Item = (Outcome, Option<impl Display>)>,
    ) {
        for ((event, outcome), (result, error)) in self.events.iter_mut().zip(results) {
            *outcome = result;
            if let Some(error) = error {
                event.detail = match event.detail.as_str() {
                    "" => truncate(error),
                    detail => truncate(format_args!("{error} ({detail})")),
                };
            }
        }
    }

    /// Adds an effect that only the result has revealed.
    pub fn add_succeeded(&mut self, event: Event) {
        self.events.push((event, Outcome::Succeeded));
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        let events = self.events.drain(..);
        let records = events.map(|(event, outcome)| Record::new(event, outcome));
        let records: Vec<Record> = records.collect();

        let mut state = self.audit.state();
        state.queue.push_reserved(&self.account, records);
        self.audit.publish_usage(&state.queue);
        drop(state);
        self.audit.0.changed.notify_all();
    }
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Outcome::Succeeded => "succeeded",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
            Outcome::Allowed => "allowed",
            Outcome::Denied => "denied",
            Outcome::WouldDeny => "would_deny",
            Outcome::LoginFailed => "login_failed",
            Outcome::LoginSucceeded => "login_succeeded",
        }
    }
}

impl Class {
    fn name(self) -> &'static str {
        match self {
            Class::Security => "security",
            Class::Access => "access",
            Class::Activity => "activity",
        }
    }
}

impl Record {
    fn new(event: Event, outcome: Outcome) -> Record {
        Record {
            at_ms: clock::wall_ms(),
            event,
            outcome,
            count: 1,
        }
    }

    fn class(&self) -> Class {
        match self.outcome {
            Outcome::Denied
            | Outcome::WouldDeny
            | Outcome::LoginFailed
            | Outcome::LoginSucceeded => Class::Access,
            _ if self.event.concerns_security => Class::Security,
            _ => Class::Activity,
        }
    }

    /// Whether its repeats are counted instead of written. A change that may have been applied always gets its own line.
    fn is_folded(&self) -> bool {
        match self.outcome {
            Outcome::Succeeded | Outcome::Unknown => false,
            // The admin API also reports a timeout as a failure.
            Outcome::Failed => {
                self.class() != Class::Security && self.event.listener != config::ADMIN_PORT
            }
            _ => true,
        }
    }

    /// The principal of a failed login is only a claim, and must not use the share of the real user.
    fn is_authenticated(&self) -> bool {
        self.outcome != Outcome::LoginFailed && self.event.mechanism != NO_MECHANISM
    }

    fn account(&self) -> Tenant {
        if self.is_authenticated() {
            self.event.account()
        } else {
            self.event.address_account()
        }
    }
}

/// Formats at most [`MAX_TEXT_BYTES`] of a value, without ever holding more.
fn truncate(value: impl Display) -> String {
    struct Bounded(String);

    impl fmt::Write for Bounded {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.floor_char_boundary(MAX_TEXT_BYTES.saturating_sub(self.0.len()));
            self.0.push_str(&text[..end]);
            if end == text.len() {
                Ok(())
            } else {
                Err(fmt::Error)
            }
        }
    }

    let mut text = Bounded(String::new());
    if write!(text, "{value}").is_err() {
        text.0.push('…');
    }
    text.0
}
