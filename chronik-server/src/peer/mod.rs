//! The transport between nodes: several lanes to each peer, a failure detector, and a circuit breaker that immediately
//! rejects what a dead or slow node could not accept.
//!
//! This component knows nodes but not the contents of their messages: Raft messages are sent by reference and received
//! without a copy, and requests and responses are bytes. It never blocks the sender; what does not fit is rejected.

mod backoff;
mod breaker;
mod call;
mod codec;
mod dial;
mod foreign;
pub mod frame;
mod limits;
mod link;
mod liveness;
pub mod message;
mod movable;
mod outbox;
mod peers;
mod refusals;
mod resolver;
mod security;
mod serve;
mod streams;
mod transport;
mod wire;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::deletion::PeerReport;
use chronik_core::ids::{ClusterHistory, NodeId};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::telemetry::metrics::Metrics;

pub use call::CallError;
pub(crate) use dial::DescribeError;
pub use frame::{Condition, NodeIdentity};
pub use limits::Limits;
pub(crate) use limits::{
    ADDRESS_BYTES, CALL_BYTES, RECEIVED_FRAME_BYTES, REDIAL_AFTER_REFUSAL, redial_time,
};
pub use link::ConnectFailure;
pub use liveness::{Liveness, SuspectReason};
pub use message::GroupMessage;
pub use peers::{Peers, SendError};
pub(crate) use refusals::Refusals;
pub use security::Security;
pub use transport::Transport;

/// The kinds of connections to a node, so that a long append never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Node heartbeats, votes, responses, Raft heartbeats and requests.
    Control,
    /// Messages with entries or snapshots. There may be several such lanes, of which a Raft group always uses the same.
    Bulk,
}

/// One connection to a node: 0 is the control lane, and the others are bulk lanes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LaneId(u8);

impl LaneId {
    const CONTROL: LaneId = LaneId(0);

    fn bulk(number: usize) -> LaneId {
        LaneId(1 + number as u8)
    }

    fn kind(self) -> Lane {
        match self {
            LaneId::CONTROL => Lane::Control,
            _ => Lane::Bulk,
        }
    }

    fn index(self) -> usize {
        self.0.into()
    }
}

impl fmt::Debug for LaneId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind() {
            Lane::Control => formatter.write_str("control"),
            Lane::Bulk => write!(formatter, "bulk-{}", self.0),
        }
    }
}

/// A node and where it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// `HOST:PORT`.
    pub peer_address: String,
}

/// The sender of a message or a request. Without TLS, only its address is more than a claim.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub node: NodeId,
    /// 0 for a node with an empty data directory.
    pub incarnation: u64,
    pub address: SocketAddr,
    /// Whether this node dials that one, and the sender has shown that it belongs to this cluster.
    pub is_member: bool,
}

/// The part of this node's identity that it gets only when it joins a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// None until the node has bootstrapped or joined a cluster.
    pub cluster: Option<ClusterHistory>,
    /// The incarnation of the node; 0 until one is assigned.
    pub incarnation: u64,
    /// See [`NodeIdentity::bootstrap_directories`].
    pub bootstrap_directories: Vec<[u8; 16]>,
}

/// What the transport needs to know of this node.
pub struct Options {
    pub node: NodeId,
    /// Differs on every start of the process.
    pub boot: u64,
    /// The address that this node advertises to other nodes.
    pub peer_address: String,
    pub cluster_identity: watch::Receiver<ClusterIdentity>,
    /// Returns what this node's heartbeats report about it.
    pub condition: Arc<dyn Fn() -> Condition + Send + Sync>,
    /// Interval between node heartbeats.
    pub heartbeat_interval: Duration,
    /// Time without a heartbeat after which a node is suspected.
    pub failure_timeout: Duration,
    pub limits: Limits,
    pub security: Security,
    pub metrics: Arc<Metrics>,
}

/// Where messages of other nodes arrive. Nothing here may block: it runs on the tasks that read the network, on
/// several threads.
pub trait Inbox: Send + Sync + 'static {
    /// Delivers messages in the order in which they were sent on their lane. The inbox drops what it cannot accept.
    fn messages(&self, from: Origin, messages: Vec<GroupMessage>);

    /// Handles a request that expects a response.
    fn call(&self, from: Origin, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Describes this node to one that knows only its address.
    fn describe(&self) -> Bytes {
        Bytes::new()
    }

    /// Returns what this node says about its clock and its catalog in a heartbeat; `None` while it is starting.
    fn own_report(&self) -> Option<PeerReport> {
        None
    }

    /// Takes the same from a member's response to the heartbeat that was sent at `sent_at`.
    fn peer_report(&self, _from: NodeId, _report: PeerReport, _sent_at: Instant) {}

    /// Returns the write latency of this node's disk.
    fn disk_latency(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the cluster's feature level allows heartbeats to carry that latency.
    fn may_report_disk_latency(&self) -> bool {
        false
    }

    /// A node became alive or suspected, or messages to it were lost.
    fn liveness(&self, change: Liveness);
}

/// Creates the two halves: the shared sending handle, and the transport that does the I/O.
pub fn new(options: Options) -> (Peers, Transport) {
    transport::new(options)
}

#[cfg(test)]
mod tests;
