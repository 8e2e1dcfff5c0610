//! Finds out within one round trip that no other node has just failed.
//!
//! A client may notice the death of a node slightly before this node does. But a node that responds to a probe was alive
//! after the probe began. One probe is in flight at a time, and the requests that arrive meanwhile share the next, so
//! clients cannot flood the connections that carry the heartbeats.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chronik_core::ids::NodeId;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, try_join_all};
use tokio::time::{Instant, sleep_until, timeout};

use super::MetadataWatch;
use crate::peer::Peers;

/// A node that fails is suspected within this time, if its connections break.
pub(super) const FAILURE_DETECTION_WAIT: Duration = Duration::from_millis(20);
/// The least time between the beginnings of two probes, for each node that they ask.
const INTERVAL_PER_NODE: Duration = Duration::from_micros(100);

pub(super) struct PeerProbes {
    node: NodeId,
    peers: Peers,
    metadata: MetadataWatch,
    latest: Mutex<Option<Probe>>,
}

#[derive(Clone)]
struct Probe {
    /// No node is asked before this time.
    begins_at: Instant,
    /// Whether every node has responded in time.
    outcome: Shared<BoxFuture<'static, bool>>,
}

impl PeerProbes {
    pub(super) fn new(node: NodeId, peers: Peers, metadata: MetadataWatch) -> PeerProbes {
        PeerProbes {
            node,
            peers,
            metadata,
            latest: Mutex::new(None),
        }
    }

    /// Returns whether every node that is not known to be unreachable has responded after `since`.
    pub(super) async fn have_all_responded(&self, since: Instant) -> bool {
        loop {
            let Probe { begins_at, outcome } = self.join_or_begin(since);
            let have_responded = outcome.await;
            if begins_at >= since {
                return have_responded;
            }
        }
    }

    /// Returns the latest probe if it is recent enough or still in flight, and otherwise a new one.
    fn join_or_begin(&self, since: Instant) -> Probe {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(probe) = &*latest
            && (probe.begins_at >= since || probe.outcome.peek().is_none())
        {
            return probe.clone();
        }

        let view = self.metadata.view();
        let mut nodes: Vec<NodeId> = view.catalog.nodes.keys().copied().collect();
        nodes.retain(|node| *node != self.node && !view.unreachable.contains_key(node));

        let mut begins_at = Instant::now();
        if let Some(previous) = &*latest {
            begins_at = begins_at.max(previous.begins_at + INTERVAL_PER_NODE * nodes.len() as u32);
        }
        let probe = Probe {
            begins_at,
            outcome: probe_nodes(self.peers.clone(), nodes, begins_at)
                .boxed()
                .shared(),
        };
        *latest = Some(probe.clone());
        probe
    }
}

/// Asks each node for its identity, which its transport answers without involving another thread.
async fn probe_nodes(peers: Peers, nodes: Vec<NodeId>, begins_at: Instant) -> bool {
    // A timer takes up to a millisecond even if it is already due.
    if Instant::now() < begins_at {
        sleep_until(begins_at).await;
    }

    let mut requests = Vec::with_capacity(nodes.len());
    for node in nodes {
        requests.push(peers.hello(node, FAILURE_DETECTION_WAIT));
    }
    let responses = timeout(FAILURE_DETECTION_WAIT, try_join_all(requests)).await;
    matches!(responses, Ok(Ok(_)))
}
