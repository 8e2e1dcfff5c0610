//! All state of one peer: its lanes, its circuit breaker, and its failure detector task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use chronik_core::ids::NodeId;
use futures_util::future::join_all;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc, watch};
use tracing::{info, warn};

use super::breaker::{Breaker, State};
use super::call::Calls;
use super::limits::{LIVENESS_SIGNALS, Limits};
use super::liveness::{FailureDetector, Liveness, LivenessSignal, SuspectReason};
use super::outbox::Outbox;
use super::transport::Shared;
use super::{Lane, LaneId, Member, dial};
use crate::telemetry::metrics::PeerNode;

/// The shared handle to a peer.
#[derive(Debug)]
pub(super) struct Link {
    member: Member,
    calls: Calls,
    /// By lane.
    outboxes: Vec<Arc<Outbox>>,
    /// The breaker state of each kind of lane, read by senders.
    breakers: [AtomicU8; 2],
    signals: mpsc::Sender<LivenessSignal>,
    /// Notified when the peer contacts this node, so that a reconnect skips its backoff.
    appeared: Notify,
    /// Counts closed control connections; each one also closes the bulk connections.
    control_closed: watch::Sender<u64>,
    /// The process that last responded at the peer's address.
    dialed_boot: watch::Sender<Option<u64>>,
    connect_failure: watch::Sender<Option<ConnectFailure>>,
    /// Why the failure detector suspects the peer, if it does.
    suspicion: watch::Sender<Option<SuspectReason>>,
    /// The write latency in the peer's last heartbeat; zero for a fast disk.
    disk_latency: watch::Sender<Duration>,
}

/// Why there is no connection to a peer, where an operator needs to know more than that it does not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectFailure {
    /// A certificate or a TLS setting is wrong.
    #[error("{0}")]
    Tls(String),
    /// Its host name has no address.
    #[error("{0}")]
    Unresolved(String),
    /// A node responds at its address, but of another version, id or cluster.
    #[error("{0}")]
    Mismatch(String),
    #[error("small packets get through, but large ones are lost")]
    LargePacketsLost,
}

impl Link {
    pub(super) fn new(
        member: Member,
        limits: &Limits,
    ) -> (Arc<Self>, mpsc::Receiver<LivenessSignal>) {
        let (signals, received_signals) = mpsc::channel(LIVENESS_SIGNALS);
        let link = Arc::new(Self {
            member,
            calls: Calls::default(),
            outboxes: (0..=limits.bulk_lanes)
                .map(|_| Outbox::new(limits.lane_bytes))
                .collect(),
            breakers: [State::Closed; 2].map(|state| AtomicU8::new(state.number())),
            signals,
            appeared: Notify::new(),
            control_closed: watch::Sender::new(0),
            dialed_boot: watch::Sender::new(None),
            connect_failure: watch::Sender::new(None),
            suspicion: watch::Sender::new(None),
            disk_latency: watch::Sender::new(Duration::ZERO),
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

    pub(super) fn dialed_boot(&self) -> Option<u64> {
        *self.dialed_boot.borrow()
    }

    pub(super) fn set_dialed_boot(&self, boot: u64) {
        self.dialed_boot.send_replace(Some(boot));
    }

    pub(super) fn connect_failure(&self) -> Option<ConnectFailure> {
        self.connect_failure.borrow().clone()
    }

    /// Returns whether the failure differs from the previous one.
    pub(super) fn set_connect_failure(&self, failure: Option<ConnectFailure>) -> bool {
        self.connect_failure.send_replace(failure.clone()) != failure
    }

    pub(super) fn suspicion(&self) -> Option<SuspectReason> {
        *self.suspicion.borrow()
    }

    pub(super) fn disk_latency(&self) -> Duration {
        *self.disk_latency.borrow()
    }

    pub(super) fn set_disk_latency(&self, latency: Duration) {
        self.disk_latency.send_replace(latency);
    }

    /// Completes when the peer next contacts this node.
    pub(super) fn next_contact(&self) -> Notified<'_> {
        self.appeared.notified()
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

    pub(super) fn outbox(&self, lane: LaneId) -> &Arc<Outbox> {
        &self.outboxes[lane.index()]
    }

    pub(super) fn lanes(&self) -> impl Iterator<Item = LaneId> + use<> {
        (0..self.outboxes.len() as u8).map(LaneId)
    }

    fn bulk_lanes(&self) -> impl Iterator<Item = LaneId> + use<> {
        self.lanes().skip(1)
    }

    /// The number of bulk lanes over which the Raft groups are spread.
    pub(super) fn bulk_lane_count(&self) -> usize {
        self.outboxes.len() - 1
    }

    /// Whether the breaker rejects messages on this lane.
    pub(super) fn is_breaker_open(&self, lane: Lane) -> bool {
        self.breakers[lane as usize].load(Ordering::Relaxed) != State::Closed.number()
    }

    /// Reports a liveness signal. Signals repeat, so one may be dropped if the queue is full.
    pub(super) fn signal(&self, signal: LivenessSignal) {
        let _ = self.signals.try_send(signal);
    }

    /// The peer has just sent a hello: all lanes reconnect now if they were backing off.
    pub(super) fn peer_appeared(&self) {
        self.appeared.notify_waiters();
    }

    /// Closes the link: nothing that is queued will be sent.
    pub(super) fn close(&self, shared: &Shared) {
        for breaker in &self.breakers {
            breaker.store(State::Open.number(), Ordering::Relaxed);
        }
        self.lanes().for_each(|lane| self.drop_queued(lane, shared));
        // Otherwise a dead node that was decommissioned would be reported as failed for ever.
        let metrics = &shared.options().metrics.peer;
        metrics.breaker.at(self.label()).clear();
        metrics.alive.at(self.label()).clear();
    }

    /// Drops the messages queued on a lane, and fails the requests that awaited a response on it.
    pub(super) fn drop_queued(&self, lane: LaneId, shared: &Shared) {
        let lost = self.outbox(lane).clear();
        let metrics = &shared.options().metrics.peer;
        metrics.dropped.at(self.label()).add(lost as u64);
        if lane == LaneId::CONTROL {
            self.calls.fail_all();
        }
    }
}

/// Keeps all lanes connected and runs the failure detector; never returns.
pub(super) async fn run(
    shared: Arc<Shared>,
    link: Arc<Link>,
    received_signals: mpsc::Receiver<LivenessSignal>,
) {
    let bulk = link.bulk_lanes().map(|lane| {
        let security = &shared.options().security;
        let shared = shared.clone();
        let link = link.clone();
        security.run_bulk(Box::pin(async move {
            dial::keep_connected(&shared, &link, lane).await
        }))
    });
    let bulk = Vec::from_iter(bulk);

    tokio::join!(
        run_failure_detector(&shared, &link, received_signals),
        dial::keep_connected(&shared, &link, LaneId::CONTROL),
        join_all(bulk),
    );
}

async fn run_failure_detector(
    shared: &Shared,
    link: &Link,
    mut received_signals: mpsc::Receiver<LivenessSignal>,
) {
    let failure_timeout = shared.failure_timeout(link.node());
    let mut detector = FailureDetector::new(link.node(), failure_timeout, Instant::now());
    let mut breaker = Breaker::new();
    let mut is_congested = false;
    shared.options().metrics.expose_peer(link.label());
    publish(shared, link, &breaker, is_congested);

    loop {
        detector.set_timeout(shared.failure_timeout(link.node()));
        let deadline = detector.deadline();
        let change = tokio::select! {
            Some(signal) = received_signals.recv() => {
                update_breaker(&mut breaker, signal);
                is_congested = match signal {
                    LivenessSignal::Congested => true,
                    _ => is_congested && !link.bulk_lanes().all(|lane| link.outbox(lane).is_half_empty()),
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
        | LivenessSignal::Reported(_)
        | LivenessSignal::Congested => {}
    }
}

/// Publishes the breaker state to senders; messages queued behind an open breaker are dropped, because they would
/// arrive too late. A node that is merely slow still gets its queued messages, but no more records until half of each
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
        link.lanes().for_each(|lane| link.drop_queued(lane, shared));
    }
}

fn report_change(shared: &Shared, link: &Link, change: Liveness) {
    let peer = link.node().0;
    let address = &link.member.peer_address;
    match change {
        Liveness::Suspect { why, .. } => {
            link.suspicion.send_replace(Some(why));
            let why = match why {
                SuspectReason::Silent => "heartbeats timed out",
                SuspectReason::Refused => "connection attempts fail",
                SuspectReason::Stalled => "its WAL is stalled",
                SuspectReason::Frozen => "one of its threads is frozen",
            };
            let has_cluster = shared.options().cluster_identity.borrow().cluster.is_some();

            if has_cluster {
                warn!(code = LogCode::NodeSuspected.name(), peer, %address, "node {peer} is suspected of failure: {why}; the partitions it leads will fail over")
            } else {
                // The nodes of a new cluster start one after another.
                info!(peer, %address, "node {peer} is not available yet: {why}")
            }
        }
        Liveness::Alive { boot, .. } => {
            link.suspicion.send_replace(None);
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
