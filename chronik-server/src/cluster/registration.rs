//! Node registration: keeps this node's addresses registered in the catalog.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::{BucketChange, Command, Hold, Node, Outcome};
use chronik_core::ids::NodeId;
use chronik_core::membership::fencing::MemberStatus;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tracing::{error, info};

use crate::broker::{Broker, View};
use crate::cluster::fencing::query_member_status;
use crate::peer::{ClusterIdentity, Peers};
use crate::rpc::{BootstrapState, Request};
use crate::shard::{Impaired, NodeUpdate};
use crate::storage::data_dir::{DataDir, DirectoryIdentity};

/// The task that keeps a node registered in its cluster.
pub(crate) struct Registration {
    node: Node,
    identity: DirectoryIdentity,
    /// The identity has changed since it was last written.
    is_identity_dirty: bool,
    has_write_failed: bool,
    /// The whole cluster was moved, so it may be a copy whose original uses the same objects.
    is_relocated: bool,
    data_dir: Arc<DataDir>,
    broker: Broker,
    peers: Peers,
    cluster_identity: watch::Sender<ClusterIdentity>,
    bootstrap_state: watch::Sender<BootstrapState>,
}

const BROADCAST_TIMEOUT: Duration = Duration::from_millis(500);
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);
const DIGEST_INTERVAL: Duration = Duration::from_millis(2500);
/// Delay between registration attempts while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Registration {
    pub(crate) fn new(
        node: Node,
        identity: DirectoryIdentity,
        data_dir: Arc<DataDir>,
        broker: Broker,
        peers: Peers,
        cluster_identity: watch::Sender<ClusterIdentity>,
        bootstrap_state: watch::Sender<BootstrapState>,
    ) -> Self {
        Self {
            node,
            identity,
            is_identity_dirty: false,
            has_write_failed: false,
            is_relocated: false,
            data_dir,
            broker,
            peers,
            cluster_identity,
            bootstrap_state,
        }
    }

    /// Has deletions in the bucket held before the node registers a new address.
    pub(crate) fn relocated(mut self, is_relocated: bool) -> Self {
        self.is_relocated = is_relocated;
        self
    }

    /// Follows the catalog and broadcasts the shard's `updates` until the node stops.
    pub(crate) async fn run(
        mut self,
        mut updates: mpsc::Receiver<NodeUpdate>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut changes = self.broker.view_changes();
        let mut next_digests = Instant::now() + DIGEST_INTERVAL;
        loop {
            let view = changes.borrow_and_update().clone();
            self.on_view_change(&view).await;
            let ending = view.catalog.ending(self.node.id, self.node.incarnation);
            let node = self.node.clone();
            let known = view.catalog.nodes.get(&node.id);
            let must_register = ending.is_none() && known.is_none_or(|known| **known != node);

            // Once all nodes have registered, nothing shows that the cluster was moved.
            let must_hold = self.is_relocated
                && known.is_some_and(|known| known.peer_address != node.peer_address)
                && view.catalog.bucket.is_used()
                && view.catalog.bucket.hold().is_none();
            let update = tokio::select! {
                biased;
                () = stopped(&mut stopping) => return,
                changed = changes.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return,
                },
                () = sleep_until(next_digests) => {
                    self.send_digests(&view).await;
                    next_digests = Instant::now() + DIGEST_INTERVAL;
                    None
                }
                update = updates.recv() => update,
                () = hold_deletions(&self.broker), if must_hold => None,
                () = register(&self.broker, &self.peers, &node), if must_register && !must_hold => None,
            };

            if let Some(update) = update {
                // One update per shard at once: while a peer is frozen, each takes the whole timeout.
                let queued = std::iter::from_fn(|| updates.try_recv().ok());
                let batch: Vec<NodeUpdate> = std::iter::once(update)
                    .chain(queued)
                    .take(self.broker.shard_count())
                    .collect();
                let broadcasts = batch
                    .into_iter()
                    .map(|update| self.broadcast(&view, update));
                futures_util::future::join_all(broadcasts).await;
            }
        }
    }

    /// Records the cluster id, the history id and the feature level.
    async fn on_view_change(&mut self, view: &Arc<View>) {
        let cluster_id = &view.catalog.cluster_id;
        if self.identity.cluster_id.is_empty() && !cluster_id.is_empty() {
            self.identity.cluster_id = cluster_id.to_string();
            self.identity.history_id = view.catalog.history_id;
            self.is_identity_dirty = true;
        }

        if view.catalog.feature_level > self.identity.feature_level {
            self.identity.feature_level = view.catalog.feature_level;
            self.is_identity_dirty = true;
        }

        if self.is_identity_dirty {
            self.write_identity().await;
        }
        if self.cluster_identity.borrow().cluster.is_none()
            && let Some(cluster) = self.identity.cluster()
        {
            info!(cluster = %cluster.cluster_id, history = %cluster.history_id, incarnation = self.identity.incarnation, "this node is a member of the cluster");
            self.bootstrap_state.send_replace(BootstrapState::Member {
                cluster: cluster.clone(),
            });
            self.cluster_identity.send_replace(ClusterIdentity {
                cluster: Some(cluster),
                incarnation: self.identity.incarnation,
                bootstrap_directories: self.identity.bootstrap_directories(),
            });
        }
    }

    /// Broadcasts to all nodes concurrently. An unreachable node catches up through digests or a repetition.
    async fn broadcast(&self, view: &View, update: NodeUpdate) {
        let update = match update {
            NodeUpdate::LeaderAndIsr(leaders) => Request::LeaderAndIsr(leaders),
            NodeUpdate::CleanOffsets(logs) => Request::CleanOffsets(logs),
            NodeUpdate::LeaderIneligible {
                is_ineligible,
                is_disk_full,
            } => Request::LeaderIneligible {
                is_ineligible,
                is_disk_full,
            },
            // Below feature level 2 no replica is listed as incomplete.
            NodeUpdate::Impaired(Impaired {
                damaged,
                incomplete,
            }) => {
                if incomplete.is_empty() {
                    Request::Damaged(damaged)
                } else {
                    Request::Impaired {
                        damaged,
                        incomplete,
                    }
                }
            }
            NodeUpdate::Digest(digest) => Request::Digest(digest),
            NodeUpdate::Starting => Request::Starting,
        };
        let update = update.encode();
        let others = view
            .catalog
            .nodes
            .keys()
            .filter(|node| **node != self.node.id);
        futures_util::future::join_all(
            others.map(|node| self.peers.call(*node, update.clone(), BROADCAST_TIMEOUT)),
        )
        .await;
    }

    /// Tells each reachable node what this one believes it to lead.
    async fn send_digests(&self, view: &View) {
        let nodes = view.catalog.nodes.keys().copied();
        let others =
            nodes.filter(|node| *node != self.node.id && !view.unreachable.contains_key(node));
        let send = |node: NodeId| {
            let request = Request::Digest(view.tracker.digest(node));
            self.peers.call(node, request.encode(), BROADCAST_TIMEOUT)
        };
        futures_util::future::join_all(others.map(send)).await;
    }

    /// Once the directory names the feature level, a program that does not support that level refuses it.
    async fn write_identity(&mut self) {
        let data_dir = self.data_dir.clone();
        let identity = self.identity.clone();
        let write = move || data_dir.write_identity(&identity);
        let written = tokio::task::spawn_blocking(write).await;
        if let Err(error) = written.expect("writing does not panic") {
            if !std::mem::replace(&mut self.has_write_failed, true) {
                error!(%error, "cannot persist the cluster id and feature level; retrying");
            }
            return;
        }

        self.is_identity_dirty = false;
        self.has_write_failed = false;
    }
}

async fn hold_deletions(broker: &Broker) {
    let hold = Command::ChangeBucket(BucketChange::Hold(Hold::Relocated));
    if broker.proposals().propose(hold, REGISTER_TIMEOUT).await != Ok(Outcome::Done) {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn register(broker: &Broker, peers: &Peers, node: &Node) {
    let view = broker.view();
    let known = view.catalog.nodes.get(&node.id);
    let address_changed = known.is_some_and(|known| known.peer_address != node.peer_address);
    // A process started from a copy of the directory must not take over the address of the live node.
    let is_rejected = address_changed && {
        let status = query_member_status(peers, node.incarnation, broker.settings().boot).await;
        status.is_some_and(|status| status != MemberStatus::Current)
    };
    let register = Command::RegisterNode(node.clone());
    if is_rejected
        || broker.proposals().propose(register, REGISTER_TIMEOUT).await != Ok(Outcome::Done)
    {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns once the node stops or the sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    _ = stopping.wait_for(|stopping| *stopping).await;
}
