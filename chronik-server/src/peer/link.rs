//! All state of one peer: its two lanes, its circuit breaker, and its failure detector task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use chronik_core::ids::NodeId;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc, watch};
use tracing::{info, warn};

use super::breaker::{Breaker, State};
use super::call::Calls;
use super::limits::LIVENESS_SIGNALS;
use super::liveness::{FailureDetector, Liveness, LivenessSignal, SuspectReason};
use super::outbox::Outbox;
use super::transport::Shared;
use super::{Lane, Member, dial};
use crate::telemetry::metrics::PeerNode;

/// The shared handle to a peer.
#[derive(Debug)]
pub(super) struct Link {
    member: Member,
    calls: Calls,
    control: Arc<Outbox>,
    bulk: Arc<Outbox>,
    /// The breaker state of each lane, read by senders.
    breakers: [AtomicU8; 2],
    signals: mpsc::Sender<LivenessSignal>,
    /// Notified when the peer contacts this node, so that a reconnect skips its backoff.
    appeared: [Notify; 2],
    /// Counts closed control connections; each one also closes the bulk connection.
    control_closed: watch::Sender<u64>,
    /// The cluster that the peer named in its last hello, if that is not this node's.
    foreign_cluster: watch::Sender<Option<Arc<str>>>,
    /// The process that last responded at the peer's address.
    dialed_boot: watch::Sender<Option<u64>>,
    /// Why the last attempt to connect failed, if TLS was the cause.
    tls_failure: watch::Sender<Option<String>>,
}

impl Link {
    pub(super) fn new(
        member: Member,
        lane_bytes: usize,
    ) -> (Arc<Self>, mpsc::Receiver<LivenessSignal>) {
        let (signals, received_signals) = mpsc::channel(LIVENESS_SIGNALS);
        let link = Arc::new(Self {
            member,
            calls: Calls::default(),
            control: Outbox::new(lane_bytes),
            bulk: Outbox::new(lane_bytes),
            breakers: [State::Closed; 2].map(|state| AtomicU8::new(state.number())),
            signals,
            appeared: [Notify::new(), Notify::new()],
            control_closed: watch::Sender::new(0),
            foreign_cluster: watch::Sender::new(None),
            dialed_boot: watch::Sender::new(None),
            tls_failure: watch::Sender::new(None),
        });
        (link, received_signals)
    }

    pub(super) fn node(&self) -> NodeId {
        self.member.node
    }

    pub(super) fn member(&self) -> &Member {
        &self.member
    }

    pub(super) fn calls(&self) -> &Calls {
        &self.calls
    }

    pub(super) fn foreign_cluster(&self) -> Option<Arc<str>> {
        self.foreign_cluster.borrow().clone()
    }

    pub(super) fn set_foreign_cluster(&self, cluster_id: Option<Arc<str>>) {
        self.foreign_cluster.send_replace(cluster_id);
    }

    pub(super) fn dialed_boot(&self) -> Option<u64> {
        *self.dialed_boot.borrow()
    }

    pub(super) fn set_dialed_boot(&self, boot: u64) {
        self.dialed_boot.send_replace(Some(boot));
    }

    pub(super) fn tls_failure(&self) -> Option<String> {
        self.tls_failure.borrow().clone()
    }

    pub(super) fn set_tls_failure(&self, cause: Option<String>) {
        self.tls_failure.send_replace(cause);
    }

    /// Completes when the peer next contacts this node.
    pub(super) fn next_contact(&self, lane: Lane) -> Notified<'_> {
        self.appeared[lane as usize].notified()
    }

    pub(super) fn subscribe_control_closed(&self) -> watch::Receiver<u64> {
        self.control_closed.subscribe()
    }

    pub(super) fn notify_control_closed(&self) {
        self.control_closed.send_modify(|count| *count += 1);
    }

    pub(super) fn label(&self) -> PeerNode {
        PeerNode(self.member.node.0)
    }

    pub(super) fn outbox(&self, lane: Lane) -> &Arc<Outbox> {
        match lane {
            Lane::Control => &self.control,
            Lane::Bulk => &self.bulk,
        }
    }

    /// Whether the breaker rejects messages on this lane.
    pub(super) fn is_breaker_open(&self, lane: Lane) -> bool {
        self.breakers[lane as usize].load(Ordering::Relaxed) != State::Closed.number()
    }

    /// Reports a liveness signal. Signals repeat, so one may be dropped if the queue is full.
    pub(super) fn signal(&self, signal: LivenessSignal) {
        let _ = self.signals.try_send(signal);
    }

    /// The peer has just sent a hello: both lanes reconnect now if they were backing off.
    pub(super) fn peer_appeared(&self) {
        self.appeared.iter().for_each(Notify::notify_waiters);
    }

    /// Closes the link: nothing that is queued will be sent.
    pub(super) fn close(&self, shared: &Shared) {
        for breaker in &self.breakers {
            breaker.store(State::Open.number(), Ordering::Relaxed);
        }
        self.drop_queued(Lane::Control, shared);
        self.drop_queued(Lane::Bulk, shared);
        // Otherwise a dead node that was decommissioned would be reported as failed for ever.
        let metrics = &shared.options().metrics.peer;
        metrics.breaker.at(self.label()).clear();
        metrics.alive.at(self.label()).clear();
    }

    /// Drops the messages queued on a lane, and fails the requests that awaited a response on it.
    pub(super) fn drop_queued(&self, lane: Lane, shared: &Shared) {
        let lost = self.outbox(lane).clear();
        let metrics = &shared.options().metrics.peer;
        metrics.dropped.at(self.label()).add(lost as u64);
        if lane == Lane::Control {
            self.calls.fail_all();
        }
    }
}

/// Keeps both lanes connected and runs the failure detector; never returns.
pub(super) async fn run(
    shared: Arc<Shared>,
    link: Arc<Link>,
    received_signals: mpsc::Receiver<LivenessSignal>,
) {
    let bulk = {
        let (shared, link) = (shared.clone(), link.clone());
        Box::pin(async move { dial::keep_connected(&shared, &link, Lane::Bulk).await })
    };
    tokio::join!(
        run_failure_detector(&shared, &link, received_signals),
        dial::keep_connected(&shared, &link, Lane::Control),
        shared.options().security.run_bulk(bulk),
    );
}

async fn run_failure_detector(
    shared: &Shared,
    link: &Link,
    mut received_signals: mpsc::Receiver<LivenessSignal>,
) {
    let failure_timeout = shared.options().failure_timeout;
    let mut detector = FailureDetector::new(link.node(), failure_timeout, Instant::now());
    let mut breaker = Breaker::new();
    let mut is_congested = false;
    shared.options().metrics.expose_peer(link.label());
    publish(shared, link, &breaker, is_congested);
    loop {
        let deadline = detector.deadline();
        let change = tokio::select! {
            Some(signal) = received_signals.recv() => {
                update_breaker(&mut breaker, signal);
                is_congested = match signal {
                    LivenessSignal::Congested => true,
                    _ => is_congested && !link.outbox(Lane::Bulk).is_half_empty(),
                };
                detector.on_signal(signal, Instant::now())
            }
            () = until(deadline) => {
                let change = detector.check_timeout(Instant::now());
                if change.is_some() {
                    breaker.on_timeout();
                }
                change
            }
        };
        if matches!(change, Some(Liveness::Alive { .. })) {
            // A component that learns that the node is alive may send to it at once: messages are queued until the
            // lanes are connected.
            breaker.on_response();
        }
        publish(shared, link, &breaker, is_congested);
        if let Some(change) = change {
            report_change(shared, link, change);
        }
    }
}

fn update_breaker(breaker: &mut Breaker, signal: LivenessSignal) {
    match signal {
        LivenessSignal::Dialing => breaker.attempt(),
        LivenessSignal::DialFailed => breaker.failed(),
        LivenessSignal::Responded => breaker.on_response(),
        LivenessSignal::Broken
        | LivenessSignal::NodeHeartbeat { .. }
        | LivenessSignal::Stalled
        | LivenessSignal::Congested => {}
    }
}

/// Publishes the breaker state to senders; messages queued behind an open breaker are dropped, because they would
/// arrive too late. A node that is merely slow still gets its queued messages, but no more records until half of the
/// queue has drained.
fn publish(shared: &Shared, link: &Link, breaker: &Breaker, is_congested: bool) {
    let control = breaker.state();
    let bulk = match control {
        State::Closed if is_congested => State::Open,
        state => state,
    };
    let gauge = shared.options().metrics.peer.breaker.at(link.label());
    gauge.set(i64::from(bulk.number()));
    let set = |lane: Lane, state: State| {
        link.breakers[lane as usize].swap(state.number(), Ordering::Relaxed)
    };
    if set(Lane::Bulk, bulk) == State::Closed.number() && bulk != State::Closed {
        let trips = &shared.options().metrics.peer.breaker_trips;
        trips.at(link.label()).increment();
    }
    let before = set(Lane::Control, control);
    if before == State::Closed.number() && control != State::Closed {
        link.drop_queued(Lane::Control, shared);
        link.drop_queued(Lane::Bulk, shared);
    }
}

fn report_change(shared: &Shared, link: &Link, change: Liveness) {
    let (peer, address) = (link.node().0, &link.member.peer_address);
    match change {
        Liveness::Suspect { why, .. } => {
            let why = match why {
                SuspectReason::Silent => "heartbeats timed out",
                SuspectReason::Refused => "connection attempts fail",
                SuspectReason::Stalled => "its WAL is stalled",
            };
            let has_cluster = shared
                .options()
                .cluster_identity
                .borrow()
                .cluster_id
                .is_some();
            match has_cluster {
                true => {
                    warn!(peer, %address, "node {peer} is suspected of failure: {why}; the partitions it leads will fail over")
                }
                // The nodes of a new cluster start one after another.
                false => info!(peer, %address, "node {peer} is not available yet: {why}"),
            }
        }
        Liveness::Alive { boot, .. } => {
            info!(peer, %address, boot = format_args!("{boot:x}"), "node {peer} is alive")
        }
        Liveness::Unreachable(_) => {}
    }
    let is_alive = matches!(change, Liveness::Alive { .. });
    let gauge = shared.options().metrics.peer.alive.at(link.label());
    gauge.set(i64::from(is_alive));
    shared.inbox().liveness(change);
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
