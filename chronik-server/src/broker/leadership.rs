//! Requests leadership transfers, waits for elections, and queries the metadata quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::Partition;
use chronik_core::ids::{GroupUid, NodeId};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::MetadataWatch;
use super::peer_probes::{FAILURE_DETECTION_WAIT, PeerProbes};
use crate::peer::Peers;
use crate::rpc::{Quorum, Reply, Request};
use crate::shard::ShardRouter;
use crate::shard::event::Query;

/// A leadership transfer takes two network hops and an fsync; a lagging target catches up first.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that waits for an election blocks all other requests on its connection.
const MAX_ELECTION_WAIT: Duration = Duration::from_secs(1);
/// A request that waits for more elections than this gives none of them priority: it cannot tell which are needed.
const MAX_WANTED: usize = 256;

/// Leadership of partitions and of the metadata log.
#[derive(Clone)]
pub struct Leadership {
    node: NodeId,
    shard: ShardRouter,
    peers: Peers,
    probes: Arc<PeerProbes>,
    metadata: MetadataWatch,
}

impl Leadership {
    pub(super) fn new(
        node: NodeId,
        shard: ShardRouter,
        peers: Peers,
        metadata: MetadataWatch,
    ) -> Self {
        Leadership {
            node,
            shard,
            probes: Arc::new(PeerProbes::new(node, peers.clone(), metadata.clone())),
            peers,
            metadata,
        }
    }

    /// Asks the leaders of these groups to transfer leadership to the given nodes, and waits for the transfers. Returns
    /// the groups that were not transferred in time.
    pub async fn transfer(
        &self,
        mut wanted: Vec<(GroupUid, NodeId)>,
        timeout: Duration,
    ) -> Vec<GroupUid> {
        let deadline = Instant::now() + timeout;
        let mut leaders = self.metadata.leader_changes();
        let mut requested_at: Option<Instant> = None;
        loop {
            leaders.mark_unchanged();
            let view = self.metadata.view();
            wanted.retain(|(group, node)| view.leader(*group).node != Some(*node));
            if wanted.is_empty() || Instant::now() >= deadline {
                return wanted.into_iter().map(|(group, _)| group).collect();
            }
            if requested_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
                self.request_transfers(&wanted).await;
                requested_at = Some(Instant::now());
            }
            let next = deadline.min(Instant::now() + RETRY_INTERVAL);
            // An error means a timeout or a node shutdown; the checks above handle both.
            let _ = timeout_at(next, leaders.changed()).await;
        }
    }

    /// Waits until this node knows of any node that had failed by `since`: either all others have responded since then,
    /// or one is suspected. Returns false if neither happens within [`FAILURE_DETECTION_WAIT`].
    pub async fn await_failure_detection(&self, since: Instant) -> bool {
        if self.metadata.view().catalog.nodes.len() <= 1 {
            return true;
        }

        let mut views = self.metadata.view_changes();
        let failover = async {
            // An error means that the node stops.
            _ = views
                .wait_for(|view| view.failover_deadline().is_some())
                .await;
        };
        let detection = async {
            tokio::select! {
                biased;
                () = failover => {}
                true = self.probes.have_all_responded(since) => {}
            }
        };
        timeout(FAILURE_DETECTION_WAIT, detection).await.is_ok()
    }

    /// Waits until these partitions have new leaders, if their leaders just failed or transferred leadership. Most
    /// clients request metadata right after losing a connection, and retry only after a second if the response names
    /// the old leader or none.
    pub async fn await_leaders(&self, mut partitions: Vec<&Partition>) {
        let view = self.metadata.view();
        partitions.retain(|partition| view.awaits_leader(partition));
        if (1..=MAX_WANTED).contains(&partitions.len()) {
            let groups = partitions.iter().map(|partition| partition.group);
            self.shard.want_leaders(groups.collect());
        }

        let end = Instant::now() + MAX_ELECTION_WAIT;
        let mut leaders = self.metadata.leader_changes();
        while Instant::now() < end {
            leaders.mark_unchanged();
            let view = self.metadata.view();
            while partitions
                .pop_if(|last| !view.awaits_leader(last))
                .is_some()
            {}

            if partitions.is_empty() {
                return;
            }

            let until = view
                .failover_deadline()
                .map_or(end, |until| end.min(until.into()));
            if let Ok(Err(_)) = timeout_at(until, leaders.changed()).await {
                // The node stops.
                return;
            }
        }
    }

    /// Queries this node, then the leader; `None` while there is no leader.
    pub async fn quorum(&self) -> Option<Quorum> {
        if let Some(quorum) = self.local_quorum().await {
            return Some(quorum);
        }
        let leader = self.metadata.view().leader(GroupUid::META).node?;
        let request = Request::Quorum.encode();
        let response = self.peers.call(leader, request, CALL_TIMEOUT).await.ok()?;
        match Reply::decode(&response) {
            Ok(Reply::Quorum(quorum)) => Some(quorum),
            _ => None,
        }
    }

    /// None if this node does not lead the metadata group.
    pub(crate) async fn local_quorum(&self) -> Option<Quorum> {
        let (reply, response) = oneshot::channel();
        self.shard.send(Query::Quorum { reply });
        response.await.ok().flatten()
    }

    async fn request_transfers(&self, wanted: &[(GroupUid, NodeId)]) {
        let view = self.metadata.view();
        let mut by_leader: BTreeMap<NodeId, Vec<(GroupUid, NodeId)>> = BTreeMap::new();
        for (group, node) in wanted {
            if let Some(leader) = view.leader(*group).node {
                by_leader.entry(leader).or_default().push((*group, *node));
            }
        }

        if let Some(led_here) = by_leader.remove(&self.node) {
            self.shard.transfer_to_nodes(led_here);
        }
        let calls = by_leader.into_iter().map(|(leader, wanted)| {
            let request = Request::TransferLeadership(wanted).encode();
            self.peers.call(leader, request, CALL_TIMEOUT)
        });

        // A leader that does not respond now is retried.
        futures_util::future::join_all(calls).await;
    }
}
