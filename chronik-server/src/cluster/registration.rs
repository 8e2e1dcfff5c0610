//! Node registration: keeps this node's address registered in the catalog and tracks the addresses of the other nodes.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::{Command, Node, Outcome};
use chronik_core::ids::NodeId;
use tokio::sync::{mpsc, watch};
use tracing::{error, info};

use crate::broker::{Broker, View};
use crate::cluster::fencing::ask_member_status;
use crate::peer::{ClusterIdentity, Member, Peers};
use crate::rpc::{BootstrapState, MemberStatus, Request};
use crate::shard::NodeUpdate;
use crate::storage::data_dir::{DataDir, Identity};

/// The task that keeps a node registered in its cluster.
pub(crate) struct Registration {
    pub(crate) node: Node,
    pub(crate) identity: Identity,
    pub(crate) data_dir: Arc<DataDir>,
    /// The nodes from the configuration, used until the catalog overrides them.
    pub(crate) configured: Vec<Member>,
    pub(crate) broker: Broker,
    pub(crate) peers: Peers,
    /// Updates to broadcast about the groups that this node leads.
    pub(crate) news: mpsc::Receiver<NodeUpdate>,
    pub(crate) belonging: watch::Sender<ClusterIdentity>,
    pub(crate) standing: watch::Sender<BootstrapState>,
}

const SPREAD_TIMEOUT: Duration = Duration::from_millis(500);
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between registration attempts while there is no leader.
const TRY_AGAIN: Duration = Duration::from_millis(100);

impl Registration {
    /// Follows the catalog until the node stops.
    pub(crate) async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        let mut changes = self.broker.view_changes();
        loop {
            let view = changes.borrow_and_update().clone();
            self.follow(&view).await;
            let ending = view.catalog.ending(self.node.id, self.node.incarnation);
            let must_register = ending.is_none() && !self.is_known(&view);
            let news = tokio::select! {
                biased;
                () = stopped(&mut stopping) => return,
                changed = changes.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return,
                },
                news = self.news.recv() => news,
                () = register(&self.broker, &self.peers, &self.node), if must_register => None,
            };
            if let Some(news) = news {
                self.spread(&view, news).await;
            }
        }
    }

    /// Records the cluster id, once, and updates the node addresses.
    async fn follow(&mut self, view: &Arc<View>) {
        let cluster_id = &view.catalog.cluster_id;
        if self.identity.cluster_id.is_empty() && !cluster_id.is_empty() {
            self.identity.cluster_id = cluster_id.to_string();
            self.write_identity().await;
        }
        if !self.identity.cluster_id.is_empty() && self.belonging.borrow().cluster_id.is_none() {
            let cluster_id: Arc<str> = self.identity.cluster_id.as_str().into();
            info!(cluster = %cluster_id, incarnation = self.identity.incarnation, "this node belongs to a cluster");
            self.standing.send_replace(BootstrapState::Member {
                cluster_id: cluster_id.clone(),
            });
            self.belonging.send_replace(ClusterIdentity {
                cluster_id: Some(cluster_id),
                incarnation: self.identity.incarnation,
            });
        }
        self.peers.set_members(self.members(view));
    }

    fn members(&self, view: &View) -> Vec<Member> {
        let known = view.catalog.nodes.values().map(|node| Member {
            node: node.id,
            peer_address: node.peer_address.clone(),
        });
        let is_unknown = |member: &&Member| !view.catalog.nodes.contains_key(&member.node);
        let configured = self.configured.iter().filter(is_unknown).cloned();
        known.chain(configured).collect()
    }

    fn is_known(&self, view: &View) -> bool {
        let known = view.catalog.nodes.get(&self.node.id);
        known.is_some_and(|known| **known == self.node)
    }

    /// Broadcasts to all nodes concurrently. An unreachable node catches up with the next full broadcast.
    async fn spread(&self, view: &View, news: NodeUpdate) {
        let news = match news {
            NodeUpdate::LeaderAndIsr(leads) => Request::LeaderAndIsr(leads),
            NodeUpdate::CleanOffsets(logs) => Request::CleanOffsets(logs),
            NodeUpdate::LeaderIneligible(is_full) => Request::LeaderIneligible(is_full),
            NodeUpdate::Damaged(groups) => Request::Damaged(groups),
        };
        let news = news.encode();
        let others = view
            .catalog
            .nodes
            .keys()
            .filter(|node| **node != self.node.id);
        let tell = |node: &NodeId| self.peers.call(*node, news.clone(), SPREAD_TIMEOUT);
        futures_util::future::join_all(others.map(tell)).await;
    }

    async fn write_identity(&self) {
        let (data_dir, identity) = (self.data_dir.clone(), self.identity.clone());
        let write = move || data_dir.belongs(&identity);
        let written = tokio::task::spawn_blocking(write).await;
        if let Err(error) = written.expect("writing does not panic") {
            error!(%error, "the cluster's id could not be written down; the next start asks for it again");
        }
    }
}

async fn register(broker: &Broker, peers: &Peers, node: &Node) {
    let view = broker.view();
    let known = view.catalog.nodes.get(&node.id);
    let has_moved = known.is_some_and(|known| known.peer_address != node.peer_address);
    // A process started from a copy of the directory must not take over the address of the live node.
    let is_refused = has_moved && {
        let status = ask_member_status(peers, node.incarnation, broker.settings().boot).await;
        status.is_some_and(|status| status != MemberStatus::Current)
    };
    let register = Command::RegisterNode(node.clone());
    if is_refused || broker.propose(register, REGISTER_TIMEOUT).await != Ok(Outcome::Done) {
        tokio::time::sleep(TRY_AGAIN).await;
    }
}

/// Returns once the node stops or the sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    _ = stopping.wait_for(|stopping| *stopping).await;
}
