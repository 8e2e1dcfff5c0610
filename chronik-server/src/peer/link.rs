//! All state of one peer: its two lanes, its circuit breaker, and its failure detector task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use chronik_core::ids::NodeId;
use tokio::sync::{Notify, mpsc, watch};
use tracing::{info, warn};

use super::breaker::{Breaker, State};
use super::call::Calls;
use super::limits::SIGNS;
use super::liveness::{Liveness, LivenessSignal, SuspectReason, Watch};
use super::outbox::Outbox;
use super::transport::Shared;
use super::{Lane, Member, dial};
use crate::telemetry::metrics::PeerNode;

/// The shared handle to a peer.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) member: Member,
    pub(super) calls: Calls,
    control: Arc<Outbox>,
    bulk: Arc<Outbox>,
    /// The breaker state of each lane, read by senders.
    breakers: [AtomicU8; 2],
    signs: mpsc::Sender<LivenessSignal>,
    /// Notified when the peer contacts this node, so that a reconnect skips its backoff.
    pub(super) heard: [Notify; 2],
    /// Counts closed control connections; each one also closes the bulk connection.
    pub(super) given_up: watch::Sender<u64>,
    /// The cluster that the peer named in its last hello, if that is not this node's.
    pub(super) foreign_cluster: watch::Sender<Option<Arc<str>>>,
}

impl Link {
    pub(super) fn new(
        member: Member,
        lane_bytes: usize,
    ) -> (Arc<Self>, mpsc::Receiver<LivenessSignal>) {
        let (signs, observed) = mpsc::channel(SIGNS);
        let link = Arc::new(Self {
            member,
            calls: Calls::default(),
            control: Outbox::new(lane_bytes),
            bulk: Outbox::new(lane_bytes),
            breakers: [State::Closed; 2].map(|state| AtomicU8::new(state.number())),
            signs,
            heard: [Notify::new(), Notify::new()],
            given_up: watch::Sender::new(0),
            foreign_cluster: watch::Sender::new(None),
        });
        (link, observed)
    }

    pub(super) fn node(&self) -> NodeId {
        self.member.node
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

    /// Whether the breaker refuses what would go over this lane.
    pub(super) fn refuses(&self, lane: Lane) -> bool {
        self.breakers[lane as usize].load(Ordering::Relaxed) != State::Closed.number()
    }

    /// Reports a liveness signal. Signals repeat, so one may be dropped if the queue is full.
    pub(super) fn sign(&self, sign: LivenessSignal) {
        let _ = self.signs.try_send(sign);
    }

    /// The peer has just sent a hello: both lanes reconnect now if they were backing off.
    pub(super) fn peer_appeared(&self) {
        self.heard.iter().for_each(Notify::notify_waiters);
    }

    /// Closes the link: nothing that is queued will be sent.
    pub(super) fn close(&self, shared: &Shared) {
        for breaker in &self.breakers {
            breaker.store(State::Open.number(), Ordering::Relaxed);
        }
        self.drop_waiting(Lane::Control, shared);
        self.drop_waiting(Lane::Bulk, shared);
    }

    /// Drops the messages queued on a lane, and fails the requests that awaited a response on it.
    pub(super) fn drop_waiting(&self, lane: Lane, shared: &Shared) {
        let lost = self.outbox(lane).clear();
        let metrics = &shared.options.metrics.peer;
        metrics.dropped.at(self.label()).add(lost as u64);
        if lane == Lane::Control {
            self.calls.abandon();
        }
    }
}

/// Keeps both lanes connected and runs the failure detector; never returns.
pub(super) async fn run(
    shared: Arc<Shared>,
    link: Arc<Link>,
    observed: mpsc::Receiver<LivenessSignal>,
) {
    tokio::join!(
        watch_over(&shared, &link, observed),
        dial::keep_connected(&shared, &link, Lane::Control),
        dial::keep_connected(&shared, &link, Lane::Bulk),
    );
}

async fn watch_over(shared: &Shared, link: &Link, mut observed: mpsc::Receiver<LivenessSignal>) {
    let suspect_after = shared.options.suspect_after;
    let mut watch = Watch::new(link.node(), suspect_after, Instant::now());
    let mut breaker = Breaker::new();
    let mut is_congested = false;
    publish(shared, link, &breaker, is_congested);
    loop {
        let deadline = watch.deadline();
        let change = tokio::select! {
            Some(sign) = observed.recv() => {
                turn(&mut breaker, sign);
                is_congested = match sign {
                    LivenessSignal::Congested => true,
                    _ => is_congested && !link.outbox(Lane::Bulk).is_half_empty(),
                };
                watch.sign(sign, Instant::now())
            }
            () = until(deadline) => {
                let change = watch.passed(Instant::now());
                if change.is_some() {
                    breaker.silent();
                }
                change
            }
        };
        if matches!(change, Some(Liveness::Alive { .. })) {
            // A component that learns that the node is alive may send to it at once: messages are queued until the
            // lanes are connected.
            breaker.answered();
        }
        publish(shared, link, &breaker, is_congested);
        if let Some(change) = change {
            tell(shared, link, change);
        }
    }
}

fn turn(breaker: &mut Breaker, sign: LivenessSignal) {
    match sign {
        LivenessSignal::Dialing => breaker.attempt(),
        LivenessSignal::DialFailed => breaker.failed(),
        LivenessSignal::Answered => breaker.answered(),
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
    let gauge = shared.options.metrics.peer.breaker.at(link.label());
    gauge.set(i64::from(bulk.number()));
    let set = |lane: Lane, state: State| {
        link.breakers[lane as usize].swap(state.number(), Ordering::Relaxed)
    };
    set(Lane::Bulk, bulk);
    let before = set(Lane::Control, control);
    if before == State::Closed.number() && control != State::Closed {
        link.drop_waiting(Lane::Control, shared);
        link.drop_waiting(Lane::Bulk, shared);
    }
}

fn tell(shared: &Shared, link: &Link, change: Liveness) {
    let (peer, address) = (link.node().0, &link.member.peer_address);
    match change {
        Liveness::Suspect { why, .. } => {
            let why = match why {
                SuspectReason::Silent => "it is silent",
                SuspectReason::Refused => "it is gone",
                SuspectReason::Stalled => "its log stalls",
            };
            warn!(peer, %address, "the node is suspected: {why}")
        }
        Liveness::Alive { boot, .. } => {
            info!(peer, %address, boot = format_args!("{boot:x}"), "the node is alive")
        }
        Liveness::Unreachable(_) => {}
    }
    let is_alive = matches!(change, Liveness::Alive { .. });
    let gauge = shared.options.metrics.peer.alive.at(link.label());
    gauge.set(i64::from(is_alive));
    shared.inbox.liveness(change);
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
