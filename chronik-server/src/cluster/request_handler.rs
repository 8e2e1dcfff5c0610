//! Routes the Raft messages, requests and liveness changes that the transport receives to the node's components.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use chronik_core::ids::NodeId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::broker::Broker;
use crate::peer::{GroupMessage, Inbox, Liveness};
use crate::rpc::{self, BootstrapState, NodeDescription, Reply, Request};
use crate::shard::{NodeUpdate, ShardRouter};

/// Handles an encoded admin request that another node forwarded. The admin API is in a higher layer, so `node`
/// supplies this.
pub(crate) type AdminHandler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// Handles requests and messages from other nodes. Requests that need components that have not started yet are
/// rejected.
pub(crate) struct PeerRequestHandler {
    bootstrap_state: watch::Receiver<BootstrapState>,
    description: watch::Receiver<NodeDescription>,
    /// Fingerprint of this node's configured peer list; `None` if it never forms a cluster from that list.
    peers_hash: Option<u64>,
    services: OnceLock<Services>,
    /// Liveness changes not yet delivered to the shard, because it did not exist yet or its queue was full.
    undelivered: Mutex<BTreeMap<NodeId, Liveness>>,
}

struct Services {
    shard: ShardRouter,
    broker: Broker,
    admin: AdminHandler,
}

impl PeerRequestHandler {
    pub(crate) fn new(
        bootstrap_state: watch::Receiver<BootstrapState>,
        description: watch::Receiver<NodeDescription>,
        peers_hash: Option<u64>,
    ) -> PeerRequestHandler {
        PeerRequestHandler {
            bootstrap_state,
            description,
            peers_hash,
            services: OnceLock::new(),
            undelivered: Mutex::default(),
        }
    }

    /// Starts delivering Raft messages and accepting proposals.
    pub(crate) fn open(&self, shard: ShardRouter, broker: Broker, admin: AdminHandler) {
        // The components are created once per process.
        _ = self.services.set(Services {
            shard,
            broker,
            admin,
        });
        self.deliver_liveness_changes();
    }

    /// Liveness is edge-triggered, so no change may be lost: the newest one of each node is retried until the shard
    /// accepts it.
    fn deliver_liveness_changes(&self) {
        let Some(services) = self.services.get() else {
            return;
        };
        let mut undelivered = self
            .undelivered
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        undelivered.retain(|_, change| !services.shard.report_liveness(*change));
    }

    fn handle_probe(&self, peers_hash: u64) -> Reply {
        let state = self.bootstrap_state.borrow().clone();
        let reason = match (&state, self.peers_hash) {
            // The sender would count this node towards the majority that forms a new cluster.
            (BootstrapState::Empty { .. }, None) => {
                "the node has `cluster.join` or uses DNS, so it does not count towards a new cluster of `cluster.peers`"
            }
            // Nodes that bootstrap a cluster must agree on its peer list; a joining node may be new to all members.
            (BootstrapState::Empty { .. } | BootstrapState::Bootstrapping { .. }, Some(own))
                if own != peers_hash =>
            {
                "`cluster.peers` differs between the nodes: configure the same list on every node"
            }
            _ => return Reply::BootstrapState(state),
        };
        Reply::Rejected(reason.to_owned())
    }
}

impl Inbox for PeerRequestHandler {
    fn messages(&self, from: NodeId, mut messages: Vec<GroupMessage>) {
        self.deliver_liveness_changes();
        if let Some(services) = self.services.get() {
            services.shard.deliver_messages(from, &mut messages);
        }
    }

    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (parent, request) = rpc::split_context(&request);
        let request = match Request::decode(request) {
            Ok(request) => request,
            Err(error) => {
                let message = format!("cannot decode the request: {error}");
                return std::future::ready(Err(message)).boxed();
            }
        };
        if let Request::Probe { peers: peers_hash } = request {
            return std::future::ready(Ok(self.handle_probe(peers_hash).encode())).boxed();
        }
        let Some(services) = self.services.get() else {
            let early = Reply::NotLeader(None).encode();
            return std::future::ready(Ok(early)).boxed();
        };
        if !services.broker.incarnations().is_peer(from)
            && !request.is_allowed_from_non_member(from)
        {
            // A node that has just registered elsewhere tries again.
            return std::future::ready(Ok(Reply::NotLeader(None).encode())).boxed();
        }
        let (broker, shard) = (services.broker.clone(), services.shard.clone());
        let admin = services.admin.clone();
        let span = request.start_span(parent, from);
        let reply = span.run(async move {
            match request {
                Request::Probe { .. } => unreachable!("probes are handled above"),
                Request::LeaderAndIsr(updates) => {
                    shard.deliver_update(from, NodeUpdate::LeaderAndIsr(updates));
                    Reply::Accepted
                }
                Request::CleanOffsets(logs) => {
                    shard.deliver_update(from, NodeUpdate::CleanOffsets(logs));
                    Reply::Accepted
                }
                Request::LeaderIneligible(is_ineligible) => {
                    shard.deliver_update(from, NodeUpdate::LeaderIneligible(is_ineligible));
                    Reply::Accepted
                }
                Request::Damaged(groups) => {
                    shard.deliver_update(from, NodeUpdate::Damaged(groups));
                    Reply::Accepted
                }
                Request::Join { directory, levels } => {
                    broker.proposals().admit(from, directory, levels).await
                }
                Request::Propose(proposal) => broker.proposals().accept_forwarded(proposal).await,
                Request::TransferLeadership(transfers) => {
                    shard.transfer_to_nodes(transfers);
                    Reply::Accepted
                }
                Request::Quorum => match broker.leadership().local_quorum().await {
                    Some(quorum) => Reply::Quorum(quorum),
                    None => Reply::NotLeader(None),
                },
                Request::Admin(request) => Reply::Admin(admin(request).await),
                Request::MemberStatus { incarnation, boot } => Reply::MemberStatus(
                    broker
                        .incarnations()
                        .member_status(from, incarnation, boot)
                        .await,
                ),
                Request::ConfirmRollback { incarnation, lost } => {
                    let verdict = broker
                        .incarnations()
                        .confirm_rollback(from, incarnation, lost)
                        .await;
                    verdict.map_or(Reply::NotLeader(None), Reply::Rollback)
                }
                Request::HeldIndex {
                    group,
                    node,
                    incarnation,
                } => {
                    let index = broker
                        .incarnations()
                        .local_held_index(group, node, incarnation)
                        .await;
                    index.map_or(Reply::NotLeader(None), Reply::HeldIndex)
                }
            }
        });
        async move {
            let reply = reply.await;
            reply.record_failure(&span);
            Ok(reply.encode())
        }
        .boxed()
    }

    fn describe(&self) -> Bytes {
        let state = self.bootstrap_state.borrow().clone();
        let description = self.description.borrow().clone();
        NodeDescription {
            state,
            ..description
        }
        .encode()
    }

    fn liveness(&self, change: Liveness) {
        match change {
            Liveness::Alive { node, .. } | Liveness::Suspect { node, .. } => {
                let mut undelivered = self
                    .undelivered
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                undelivered.insert(node, change);
            }
            Liveness::Unreachable(_) => {
                // If this is lost, Raft detects it by itself, only later.
                if let Some(services) = self.services.get() {
                    services.shard.report_liveness(change);
                }
            }
        }
        self.deliver_liveness_changes();
    }
}
