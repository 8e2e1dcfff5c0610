//! Routes the Raft messages, requests and liveness changes that the transport receives to the node's components.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::deletion::PeerReport;
use chronik_core::feature::Feature;
use chronik_core::ids::NodeId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::witness::SharedWitness;
use crate::broker::Broker;
use crate::peer::{GroupMessage, Inbox, Liveness, Origin, Refusals};
use crate::rpc::{
    self, BootstrapState, NodeDescription, Reply, Request, TransactionReply, TransactionRequest,
};
use crate::shard::event::ControlEvent;
use crate::shard::{Impaired, NodeUpdate, ShardRouter, SyncWatch, TierEvent};
use crate::telemetry::metrics::{Metrics, PeerRefusal};
use crate::telemetry::traces::VariantName;

/// Handles an encoded admin request that another node forwarded. The admin API is in a higher layer, so `node`
/// supplies this.
pub(crate) type AdminHandler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// The same for the requests to transaction coordinators and participants.
pub(crate) type TransactionHandler =
    Arc<dyn Fn(Vec<TransactionRequest>) -> BoxFuture<'static, Vec<TransactionReply>> + Send + Sync>;

/// Handles requests and messages from other nodes. Requests that need components that have not started yet are
/// rejected.
pub(crate) struct PeerRequestHandler {
    bootstrap_state: watch::Receiver<BootstrapState>,
    description: watch::Receiver<NodeDescription>,
    /// Fingerprint of this node's configured peer list; `None` if it never forms a cluster from that list.
    peers_hash: Option<u64>,
    sync_watch: Arc<SyncWatch>,
    services: OnceLock<Services>,
    /// Handles the admin requests of a node that never starts its services, because it cannot use its log.
    admin_without_log: OnceLock<AdminHandler>,
    /// Liveness changes not yet delivered to the shard, because it did not exist yet or its queue was full.
    undelivered: Mutex<BTreeMap<NodeId, Liveness>>,
    refusals: Refusals,
}

struct Services {
    shard: ShardRouter,
    broker: Broker,
    witness: Arc<SharedWitness>,
    admin: AdminHandler,
    transactions: TransactionHandler,
}

impl PeerRequestHandler {
    pub(crate) fn new(
        bootstrap_state: watch::Receiver<BootstrapState>,
        description: watch::Receiver<NodeDescription>,
        peers_hash: Option<u64>,
        sync_watch: Arc<SyncWatch>,
        metrics: Arc<Metrics>,
    ) -> PeerRequestHandler {
        PeerRequestHandler {
            bootstrap_state,
            description,
            peers_hash,
            sync_watch,
            services: OnceLock::new(),
            admin_without_log: OnceLock::new(),
            undelivered: Mutex::default(),
            refusals: Refusals::new(metrics),
        }
    }

    /// Starts delivering Raft messages and accepting proposals.
    pub(crate) fn open(
        &self,
        shard: ShardRouter,
        broker: Broker,
        witness: Arc<SharedWitness>,
        (admin, transactions): (AdminHandler, TransactionHandler),
    ) {
        // The components are created once per process.
        _ = self.services.set(Services {
            shard,
            broker,
            witness,
            admin,
            transactions,
        });
        self.deliver_liveness_changes();
    }

    /// Lets the other nodes see why this node waits.
    pub(crate) fn open_without_log(&self, admin: AdminHandler) {
        _ = self.admin_without_log.set(admin);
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
        undelivered.retain(|_, change| {
            if let Liveness::Alive { node, boot } = *change {
                services.witness.on_peer_alive(node, boot);
            }
            !services.shard.report_liveness(*change)
        });
    }

    /// Counts and logs a request that its sender may not make, and returns the reason for the sender.
    fn refuse(&self, origin: Origin, request: &Request, is_member: bool) -> String {
        let reason = if is_member {
            "a node may register only itself".to_owned()
        } else {
            not_member(origin)
        };
        let name = match request {
            Request::Propose(proposal) => VariantName(&proposal.command).to_string(),
            request => VariantName(request).to_string(),
        };
        let event = format!("refused the request {name}: {reason}");
        self.refusals
            .warn(PeerRefusal::Request, origin.address, &event);
        reason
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

fn not_member(origin: Origin) -> String {
    let node = origin.node;
    format!("the sender claims to be node {node}, but is not known as a member of this cluster")
}

impl Inbox for PeerRequestHandler {
    fn messages(&self, origin: Origin, mut messages: Vec<GroupMessage>) {
        self.deliver_liveness_changes();
        if let Some(services) = self.services.get() {
            // Raft sends them again if the sender is a new member that this node has yet to learn of.
            if !origin.is_member {
                let event = format!("refused Raft messages: {}", not_member(origin));
                return self
                    .refusals
                    .warn(PeerRefusal::Messages, origin.address, &event);
            }
            services.witness.filter_messages(origin.node, &mut messages);
            if !messages.is_empty() {
                services.shard.deliver_messages(origin.node, &mut messages);
            }
        }
    }

    fn call(&self, origin: Origin, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let from = origin.node;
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
            if let Request::Admin(request) = request
                && let Some(admin) = self.admin_without_log.get()
                && origin.is_member
            {
                return admin(request)
                    .map(|response| Ok(Reply::Admin(response).encode()))
                    .boxed();
            }

            let early = Reply::NotLeader(None).encode();
            return std::future::ready(Ok(early)).boxed();
        };

        let incarnations = services.broker.incarnations();
        let is_member = origin.is_member && !incarnations.is_removed(from, origin.incarnation);
        if !request.is_allowed_from(from, is_member) {
            // A node that has just registered elsewhere tries again.
            return std::future::ready(Err(self.refuse(origin, &request, is_member))).boxed();
        }

        let broker = services.broker.clone();
        let shard = services.shard.clone();
        let witness = services.witness.clone();
        let admin = services.admin.clone();
        let transactions = services.transactions.clone();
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
                Request::LeaderIneligible {
                    is_ineligible,
                    is_disk_full,
                } => {
                    shard.deliver_update(
                        from,
                        NodeUpdate::LeaderIneligible {
                            is_ineligible,
                            is_disk_full,
                        },
                    );
                    Reply::Accepted
                }
                Request::Digest(digest) => {
                    shard.deliver_update(from, NodeUpdate::Digest(digest));
                    Reply::Accepted
                }
                Request::Starting => {
                    shard.deliver_update(from, NodeUpdate::Starting);
                    Reply::Accepted
                }
                Request::Damaged(damaged) => {
                    let impaired = Impaired {
                        damaged,
                        incomplete: Vec::new(),
                    };
                    shard.deliver_update(from, NodeUpdate::Impaired(impaired));
                    Reply::Accepted
                }
                Request::Impaired {
                    damaged,
                    incomplete,
                } => {
                    let impaired = Impaired {
                        damaged,
                        incomplete,
                    };
                    shard.deliver_update(from, NodeUpdate::Impaired(impaired));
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
                Request::ConfirmRejoin => {
                    let verdict = broker.incarnations().confirm_rejoin(from).await;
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
                Request::Entries {
                    group,
                    first_index,
                    last_index,
                } => {
                    let source = broker.repair_source();
                    source.offer(group, first_index, last_index).await
                }
                Request::LocalStart { group } => broker.repair_source().local_start(group).await,
                Request::DamagedObjects { group, objects } => {
                    for object in objects.into_iter().map(Box::new) {
                        shard.send(ControlEvent::Tier(TierEvent::DamagedObject {
                            group,
                            object,
                        }));
                    }
                    Reply::Accepted
                }
                Request::VerifyLog { group, first_index } => {
                    broker.repair_source().verify(group, first_index).await
                }
                Request::Positions { boot, exchange } => {
                    Reply::Positions(witness.respond(origin, boot, exchange))
                }
                Request::Commits(groups) => {
                    let commits = witness.list_commits(groups).await;
                    commits.map_or(Reply::NotLeader(None), Reply::Commits)
                }
                Request::JoinCut { cut, excluded } => {
                    broker.cuts().join(cut, from, excluded);
                    Reply::Accepted
                }
                Request::PlaceCommits { cut, commits } => {
                    Reply::Side(broker.cuts().place(cut, &commits))
                }
                Request::Transactions(requests) => {
                    Reply::Transactions(transactions(requests).await)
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

    fn own_report(&self) -> Option<PeerReport> {
        let services = self.services.get()?;
        Some(services.broker.deletion_guard().own_report())
    }

    fn peer_report(&self, from: NodeId, report: PeerReport, sent_at: Instant) {
        if let Some(services) = self.services.get() {
            let guard = services.broker.deletion_guard();
            guard.on_peer_report(from, report, sent_at);
        }
    }

    fn disk_latency(&self) -> Duration {
        self.sync_watch.write_latency()
    }

    fn may_report_disk_latency(&self) -> bool {
        self.services.get().is_some_and(|services| {
            let view = services.broker.view();
            view.catalog.require(Feature::DiskLatency).is_ok()
        })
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
