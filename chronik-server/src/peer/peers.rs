//! The sending half of the transport. Cheap to clone; every clone batches separately and preserves the order of what it
//! sends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::discovery::ForeignNode;
use chronik_core::ids::{ClusterHistory, GroupUid, NodeId};
use chronik_core::lane::choose_bulk_lane;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::call::CallError;
use super::foreign::ForeignPeers;
use super::frame::{NodeIdentity, PeerFrame, RequestBody};
use super::limits::{BATCH_BYTES, CALL_TIMEOUT};
use super::link::{ConnectFailure, Link};
use super::liveness::{LivenessSignal, SuspectReason};
use super::message::GroupMessage;
use super::outbox::Batch;
use super::resolver::Resolver;
use super::security::Certificate;
use super::streams::IncomingStreams;
use super::transport::Links;
use super::{DescribeError, Lane, LaneId, Member, Options, dial};
use crate::telemetry::metrics::{Metrics, Operation, PeerNode};
use crate::tls::Port;

/// Why a message was rejected. It is lost; Raft resends what matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("the send queue for the node is full")]
    QueueFull,
    #[error("the circuit breaker of the node is open")]
    BreakerOpen,
    #[error("the node is not a cluster member")]
    NotMember,
}

/// Sends messages to other nodes without blocking, and makes requests to them.
pub struct Peers {
    members: watch::Sender<Vec<Member>>,
    remote_nodes: watch::Sender<BTreeSet<NodeId>>,
    links: watch::Receiver<Arc<Links>>,
    resolver: Resolver,
    streams: Arc<IncomingStreams>,
    foreign: Arc<ForeignPeers>,
    /// Added to the timeout of every request.
    extra_call_time: Duration,
    metrics: Arc<Metrics>,
    /// The messages that this clone batched since its last flush, per peer.
    outgoing: Vec<Outgoing>,
}

struct Outgoing {
    link: Arc<Link>,
    /// By lane.
    batches: Vec<Batch>,
}

impl Peers {
    pub(super) fn new(
        members: watch::Sender<Vec<Member>>,
        remote_nodes: watch::Sender<BTreeSet<NodeId>>,
        mut links: watch::Receiver<Arc<Links>>,
        resolver: Resolver,
        streams: Arc<IncomingStreams>,
        foreign: Arc<ForeignPeers>,
        options: &Options,
    ) -> Self {
        links.mark_changed();
        Self {
            members,
            remote_nodes,
            links,
            resolver,
            streams,
            foreign,
            extra_call_time: options.limits.call_timeout.saturating_sub(CALL_TIMEOUT),
            metrics: options.metrics.clone(),
            outgoing: Vec::new(),
        }
    }

    /// Sets the current peers. New ones are connected to and missing ones are dropped; this node itself is skipped.
    pub fn set_members(&self, members: Vec<Member>) {
        self.members.send_if_modified(|known| {
            let is_new = *known != members;
            *known = members;
            is_new
        });
    }

    /// Sets the nodes that are in other zones than this one.
    pub fn set_remote_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.remote_nodes.send_replace(nodes);
    }

    /// Buffers one Raft message, to be sent at the next flush or earlier.
    pub fn send(&mut self, to: NodeId, lane: Lane, message: GroupMessage) -> Result<(), SendError> {
        self.refresh_links();
        let Some(outgoing) = self.outgoing.iter_mut().find(|out| out.link.node() == to) else {
            return Err(SendError::NotMember);
        };

        let lane = match lane {
            Lane::Control => LaneId::CONTROL,
            Lane::Bulk => {
                let group = GroupUid(message.group);
                let lanes = outgoing.link.bulk_lane_count();
                LaneId::bulk(choose_bulk_lane(group, &message.message, lanes))
            }
        };

        let len = message.encoded_len();
        let outcome = outgoing.push(lane, message, len);
        if outcome.is_err() {
            self.metrics.peer.dropped.at(PeerNode(to.0)).increment();
        }
        outcome
    }

    /// Moves all buffered messages to the send queues; called at the end of a loop iteration.
    pub fn flush(&mut self) {
        for outgoing in &mut self.outgoing {
            for lane in outgoing.link.lanes() {
                outgoing.flush(lane);
            }
        }
    }

    /// Sends a request to a node and waits for the response. Fails immediately if the breaker is open.
    pub async fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let started = Instant::now();
        let result = self
            .send_request(to, RequestBody::Call(request), deadline)
            .await;
        let raft = &self.metrics.raft;
        let io = &self.metrics.io;
        let peer = PeerNode(to.0);
        if result.is_ok() {
            let elapsed = started.elapsed();
            raft.rpc_latency.at(peer).observe(elapsed);
            io.duration.at(Operation::PeerCall).observe(elapsed);
        } else {
            raft.rpc_errors.at(peer).increment();
        }

        if matches!(result, Err(CallError::TimedOut)) {
            io.timeouts.at(Operation::PeerCall).increment();
        }
        result
    }

    /// The nodes that this one connects to.
    pub fn members(&self) -> Vec<NodeId> {
        self.links.borrow().keys().copied().collect()
    }

    /// The nodes that are connected to this one, whether it knows them or not. Each address is only that node's claim.
    pub fn callers(&self) -> Vec<Member> {
        self.streams.callers()
    }

    /// The callers that belonged to a cluster when they connected, each with that cluster.
    pub fn calling_members(&self) -> Vec<(NodeId, ClusterHistory)> {
        self.streams.calling_members()
    }

    pub fn is_member(&self, node: NodeId) -> bool {
        self.links.borrow().contains_key(&node)
    }

    /// The nodes of other clusters that currently dial this node, or that it dials.
    pub fn foreign_nodes(&self) -> Vec<ForeignNode> {
        self.foreign.list(&self.open_breakers())
    }

    /// Records that a node of another cluster has responded at the address of a member.
    pub(crate) fn record_foreign_node(&self, foreign: ForeignNode) {
        self.foreign.record(foreign);
    }

    /// Why there is no connection to a member, if more is known than that it does not respond.
    pub fn connect_failure(&self, node: NodeId) -> Option<ConnectFailure> {
        self.links.borrow().get(&node)?.connect_failure()
    }

    /// Why the failure detector suspects a member, if it does.
    pub fn suspicion(&self, node: NodeId) -> Option<SuspectReason> {
        self.links.borrow().get(&node)?.suspicion()
    }

    /// The write latency of each member's disk, as of its last heartbeat; zero for a fast disk.
    pub fn disk_latencies(&self) -> Vec<(NodeId, Duration)> {
        let links = self.links.borrow();
        links
            .iter()
            .map(|(node, link)| (*node, link.disk_latency()))
            .collect()
    }

    /// Asks the node at an address to describe itself, on a connection of its own. The caller checks the id in the
    /// description against the certificate.
    pub(crate) async fn describe(
        &self,
        port: &Port,
        address: &str,
        deadline: Duration,
    ) -> Result<(Bytes, Certificate), DescribeError> {
        dial::describe(&self.resolver, port, address, deadline).await
    }

    /// Nodes to which nothing is sent, because their breakers are open on all lanes.
    pub fn open_breakers(&self) -> Vec<NodeId> {
        let links = self.links.borrow();
        let open = links
            .values()
            .filter(|link| link.is_breaker_open(Lane::Control));
        open.map(|link| link.node()).collect()
    }

    /// Asks a node for its identity; works before there is a cluster.
    pub async fn hello(&self, to: NodeId, deadline: Duration) -> Result<NodeIdentity, CallError> {
        let response = self
            .send_request(to, RequestBody::Identity, deadline)
            .await?;
        NodeIdentity::from_bytes(response).map_err(|error| CallError::Rejected(error.to_string()))
    }

    async fn send_request(
        &self,
        to: NodeId,
        payload: RequestBody,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let deadline = (Instant::now() + deadline + self.extra_call_time).into();
        let link = timeout_at(deadline, self.link(to))
            .await
            .ok()
            .flatten()
            .ok_or(CallError::Unreachable)?;
        if link.is_breaker_open(Lane::Control) {
            return Err(CallError::Open);
        }

        let mut call = link.calls().register()?;
        let frame = PeerFrame::Request {
            id: call.id,
            payload,
        };
        let outbox = link.outbox(LaneId::CONTROL);
        if !outbox.has_capacity(frame.encoded_len()) {
            return Err(CallError::Overloaded);
        }

        outbox.push_urgent(frame);
        match timeout_at(deadline, &mut call.response).await {
            Ok(Ok(Ok(response))) => Ok(response),
            Ok(Ok(Err(reason))) => Err(CallError::Rejected(reason)),
            Ok(Err(_)) => Err(CallError::Unreachable),
            Err(_) => Err(CallError::TimedOut),
        }
    }

    /// Waits for the link to a member, which may have just been added; `None` once the transport has stopped.
    async fn link(&self, to: NodeId) -> Option<Arc<Link>> {
        let mut links = self.links.clone();
        let found = links.wait_for(|links| links.contains_key(&to)).await;
        found.ok().map(|links| links[&to].clone())
    }

    /// Picks up the links that the transport created or closed since the last call.
    fn refresh_links(&mut self) {
        if !self.links.has_changed().unwrap_or(false) {
            return;
        }

        let links = self.links.borrow_and_update().clone();
        self.outgoing
            .retain(|out| links.values().any(|link| Arc::ptr_eq(link, &out.link)));
        for link in links.values() {
            if !self.outgoing.iter().any(|out| Arc::ptr_eq(link, &out.link)) {
                self.outgoing.push(Outgoing {
                    link: link.clone(),
                    batches: link.lanes().map(|_| Batch::default()).collect(),
                });
            }
        }
    }
}

impl Clone for Peers {
    /// The clone starts with empty batches.
    fn clone(&self) -> Self {
        let mut links = self.links.clone();
        links.mark_changed();
        Self {
            members: self.members.clone(),
            remote_nodes: self.remote_nodes.clone(),
            links,
            resolver: self.resolver.clone(),
            streams: self.streams.clone(),
            foreign: self.foreign.clone(),
            extra_call_time: self.extra_call_time,
            metrics: self.metrics.clone(),
            outgoing: Vec::new(),
        }
    }
}

impl Outgoing {
    fn push(&mut self, lane: LaneId, message: GroupMessage, len: usize) -> Result<(), SendError> {
        if self.link.is_breaker_open(lane.kind()) {
            return Err(SendError::BreakerOpen);
        }
        let batch = &mut self.batches[lane.index()];
        if !self.link.outbox(lane).has_capacity(batch.bytes + len) {
            if lane.kind() == Lane::Bulk {
                self.link.signal(LivenessSignal::Congested);
            }
            return Err(SendError::QueueFull);
        }

        batch.push(message, len);
        if batch.bytes >= BATCH_BYTES {
            self.flush(lane);
        }
        Ok(())
    }

    fn flush(&mut self, lane: LaneId) {
        let batch = &mut self.batches[lane.index()];
        if !batch.messages.is_empty() {
            self.link.outbox(lane).push(batch);
        }
    }
}
