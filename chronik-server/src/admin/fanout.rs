//! Contacts other nodes on an operator's behalf: one node, the leader of a Raft group, or all members at once.

mod calls;
mod endpoints;
mod shared_call;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_admin::v1::peer_response::Response;
use chronik_admin::v1::{
    AdminEndpointRequest, NodeBucket, NodeReport, NodeReportRequest, PeerRequest, PeerResponse,
};
use chronik_admin::{AdminError, Code, FindingCode, MANY_PARTITIONS};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::repair::SkipConsent;
use prost::Message;
use tokio::sync::watch;

use super::errors::{overloaded, unknown_node};
use super::health::{Reports, foreign_node_to_proto};
use super::local_node::LocalNode;
use super::names;
use crate::backup::UploadStatus;
use crate::broker::{Broker, GroupError};
use crate::clock;
use crate::peer::{CallError, ConnectFailure, Peers, SuspectReason};
use crate::progress::describe_frozen;
use crate::rpc::{Reply, Request};
use crate::shard::ShardRouter;
use crate::shard::event::{Inspection, NodeLiveness};
use crate::telemetry::metrics::Metrics;
pub(super) use calls::PeerCall;
use endpoints::AdminEndpoints;
use shared_call::SharedCall;

/// Timeout for a query that is sent to all nodes.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// What each partition adds to that timeout for a node's report, which lists all its replicas.
const REPORT_TIME_PER_PARTITION: Duration = Duration::from_micros(25);
/// Timeout for a forwarded request.
pub(super) const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// Replaces the timeout of a broadcast for a node that the failure detector considers dead.
const SUSPECT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a request waits for a leader to be elected.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// The admin services' view of the other nodes.
pub(super) struct Fanout {
    local: Arc<LocalNode>,
    shard: ShardRouter,
    broker: Broker,
    peers: Peers,
    uploads: watch::Receiver<UploadStatus>,
    endpoints: AdminEndpoints,
    own_report: SharedCall<NodeReport>,
    all_reports: SharedCall<Responses<NodeReport>>,
}

/// One node's response to a broadcast.
pub(super) struct NodeResponse<T> {
    /// The response, or the reason why there is none.
    pub(super) result: Result<T, String>,
    pub(super) elapsed: Duration,
    /// When the request completed, by this node's wall clock.
    pub(super) completed_at_ms: i64,
}

pub(super) type Responses<T> = BTreeMap<NodeId, NodeResponse<T>>;

impl Fanout {
    pub(super) fn new(
        local: Arc<LocalNode>,
        shard: ShardRouter,
        broker: Broker,
        peers: Peers,
        uploads: watch::Receiver<UploadStatus>,
    ) -> Fanout {
        Fanout {
            local,
            shard,
            broker,
            peers,
            uploads,
            endpoints: AdminEndpoints::default(),
            own_report: SharedCall::default(),
            all_reports: SharedCall::default(),
        }
    }

    pub(super) fn local_id(&self) -> NodeId {
        self.local.id()
    }

    /// Returns all known members, from the catalog or, before there is one, those that this node dials.
    pub(super) fn members(&self) -> Vec<NodeId> {
        let view = self.broker.view();
        let catalog = &view.catalog;
        let registered = catalog.nodes.keys().copied();

        // A bootstrap voter may never have registered; a permanently removed node is still in the configuration but is
        // not a member.
        let expected = if catalog.cluster_id.is_empty() {
            &self.peers.members()
        } else {
            &catalog.meta_voters
        };
        let mut members: Vec<NodeId> = registered.chain(expected.iter().copied()).collect();
        members.sort_unstable();
        members.dedup();
        members
    }

    /// Returns the member that a request is addressed to, or `None` if it is for this node.
    pub(super) fn remote_target(&self, node: Option<u64>) -> Result<Option<NodeId>, AdminError> {
        match node.map(NodeId).filter(|node| *node != self.local_id()) {
            Some(node) if !self.members().contains(&node) => Err(unknown_node(node)),
            target => Ok(target),
        }
    }

    /// Returns the state of this node's replicas and failure detector.
    pub(super) async fn inspect(&self) -> Result<Inspection, AdminError> {
        self.await_shards(self.shard.inspect()).await
    }

    /// Lets the repair of this node's replica give up lost records.
    pub(super) async fn skip_lost(
        &self,
        group: GroupUid,
        consent: SkipConsent,
    ) -> Result<(), AdminError> {
        let accepted = self.shard.skip_lost(group, consent).await;
        accepted.ok_or_else(overloaded)
    }

    /// Returns the liveness of the other nodes.
    pub(super) async fn liveness(&self) -> Result<Vec<NodeLiveness>, AdminError> {
        self.await_shards(self.shard.node_liveness()).await
    }

    /// Awaits the shards' response, which a frozen one never sends. The error makes a client try another node.
    async fn await_shards<T>(
        &self,
        query: impl Future<Output = Option<T>>,
    ) -> Result<T, AdminError> {
        tokio::select! {
            biased;
            thread = self.local.threads().await_frozen() => Err(frozen_node(self.local_id(), &thread)),
            response = query => response.ok_or_else(overloaded),
        }
    }

    /// Returns the finding that explains why this node suspects another, if that is not simply down or cut off.
    fn explain_suspicion(&self, node: NodeId) -> Option<FindingCode> {
        match (
            self.peers.suspicion(node)?,
            self.peers.connect_failure(node),
        ) {
            (SuspectReason::Stalled, _) => Some(FindingCode::DiskStalled),
            (SuspectReason::Frozen, _) => Some(FindingCode::ThreadFrozen),
            (_, Some(ConnectFailure::LargePacketsLost)) => Some(FindingCode::LargePacketsLost),
            (_, Some(ConnectFailure::Unresolved(_))) => Some(FindingCode::NameNotResolved),
            (_, Some(ConnectFailure::Tls(_) | ConnectFailure::Mismatch(_)) | None) => None,
        }
    }

    /// Sends a request to another node, without retries.
    pub(super) async fn forward<C: PeerCall>(
        &self,
        node: NodeId,
        request: C,
    ) -> Result<C::Response, AdminError> {
        self.call(node, request, FORWARD_TIMEOUT).await
    }

    /// Like [`Fanout::forward`], with a custom timeout.
    pub(super) async fn call<C: PeerCall>(
        &self,
        node: NodeId,
        request: C,
        timeout: Duration,
    ) -> Result<C::Response, AdminError> {
        let request = PeerRequest {
            request: Some(request.into_request()),
        };
        let request = Request::Admin(request.encode_to_vec().into());
        let reply = request.call(&self.peers, node, timeout).await;
        let reply = reply
            .map_err(|error| unreachable_node(node, &error, self.peers.connect_failure(node)))?;
        let Some(Reply::Admin(response)) = reply else {
            let message = format!("node {node} is starting");
            return Err(AdminError::new(Code::NotReady, message));
        };

        let response = PeerResponse::decode(response).unwrap_or_default();
        match response.response {
            Some(Response::Error(error)) => {
                Err(serde_json::from_str(&error).unwrap_or_else(|_| unexpected_response(node)))
            }
            response => response
                .and_then(C::from_response)
                .ok_or_else(|| unexpected_response(node)),
        }
    }

    /// Sends a query to all other members concurrently.
    pub(super) async fn broadcast<C: PeerCall>(
        &self,
        request: C,
    ) -> Result<Responses<C::Response>, AdminError> {
        self.broadcast_to(request, QUERY_TIMEOUT, |_| true).await
    }

    /// Sends a request to a subset of the other members concurrently.
    pub(super) async fn broadcast_to<C: PeerCall>(
        &self,
        request: C,
        timeout: Duration,
        is_target: impl Fn(NodeId) -> bool,
    ) -> Result<Responses<C::Response>, AdminError> {
        let liveness = self.liveness().await?;
        let mut calls = Vec::new();
        for node in self.members() {
            if node == self.local_id() || !is_target(node) {
                continue;
            }

            let is_dead = liveness
                .iter()
                .any(|peer| peer.node == node && !peer.is_alive);
            let timeout = if is_dead { SUSPECT_TIMEOUT } else { timeout };
            let request = request.clone();

            calls.push(async move {
                let started = Instant::now();
                let result = self.call(node, request, timeout).await.map_err(|error| {
                    let cause = error.message.strip_prefix(&format!("node {node}: "));
                    cause.unwrap_or(&error.message).to_owned()
                });
                let response = NodeResponse {
                    result,
                    elapsed: started.elapsed(),
                    completed_at_ms: clock::wall_ms(),
                };
                (node, response)
            });
        }

        let responses = futures_util::future::join_all(calls).await;
        Ok(responses.into_iter().collect())
    }

    /// Returns this node's status together with all its replicas.
    pub(super) async fn local_report(&self) -> Result<NodeReport, AdminError> {
        let query = Box::pin(self.build_report());
        let report = self.own_report.run(self.shares_reports(), query).await?;
        Ok(Arc::unwrap_or_clone(report))
    }

    /// Returns the reports of all members, including this node.
    pub(super) async fn collect_reports(&self) -> Result<Arc<Responses<NodeReport>>, AdminError> {
        let query = Box::pin(self.request_reports());
        self.all_reports.run(self.shares_reports(), query).await
    }

    /// A report of many replicas delays the shards and the control lane. A request then accepts one that was begun
    /// shortly before it arrived.
    fn shares_reports(&self) -> bool {
        self.broker.view().catalog.partition_count() as u64 > MANY_PARTITIONS
    }

    async fn build_report(&self) -> Result<NodeReport, AdminError> {
        let inspection = self.inspect().await?;
        let view = self.broker.view();
        let mut report = self.local.report(&inspection, &view.catalog).await;
        report.bucket = Some(bucket_to_proto(
            &self.uploads.borrow(),
            self.broker.metrics(),
        ));
        let foreign_nodes = self.peers.foreign_nodes();
        report.foreign_peers = foreign_nodes.iter().map(foreign_node_to_proto).collect();
        for peer in report
            .status
            .iter_mut()
            .flat_map(|status| &mut status.peers)
        {
            let cause = self.explain_suspicion(NodeId(peer.node_id));
            peer.cause = cause.map(|code| code.name().to_owned());
        }
        Ok(report)
    }

    async fn request_reports(&self) -> Result<Responses<NodeReport>, AdminError> {
        let partitions = self.broker.view().catalog.partition_count() as u32;
        let timeout = QUERY_TIMEOUT + REPORT_TIME_PER_PARTITION * partitions;
        let local = NodeResponse {
            result: Ok(self.local_report().await?),
            elapsed: Duration::ZERO,
            completed_at_ms: clock::wall_ms(),
        };
        let mut responses = self
            .broadcast_to(NodeReportRequest {}, timeout, |_| true)
            .await?;
        for (node, response) in &responses {
            let report = response.result.as_ref().ok();
            if let Some(status) = report.and_then(|report| report.status.as_ref()) {
                self.endpoints.insert(*node, status.admin_address.clone());
            }
        }

        responses.insert(self.local_id(), local);
        Ok(responses)
    }

    /// Runs a leader-only request locally or, if another node leads the Raft group, forwards it once.
    pub(super) async fn run_on_leader<C: PeerCall, F>(
        &self,
        group: &str,
        request: &C,
        run_locally: impl Fn() -> F,
    ) -> Result<C::Response, AdminError>
    where
        F: Future<Output = Result<C::Response, AdminError>>,
    {
        match run_locally().await {
            Err(error) if error.code == Code::NotLeader => {}
            result => return result,
        }

        let leader = self.wait_for_leader(group).await?;
        if self.peers.open_breakers().contains(&leader) {
            // The error includes the leader's address, since the caller may be able to reach it.
            let message = format!("node {leader} leads {group} but is unreachable from this node");
            return Err(self.not_leader(group, Some(leader), message));
        }

        if leader == self.local_id() {
            run_locally().await
        } else {
            self.forward(leader, request.clone()).await
        }
    }

    /// Returns the Raft group's leader as known to this node. If there is none, waits briefly for an election.
    pub(super) async fn wait_for_leader(&self, group: &str) -> Result<NodeId, AdminError> {
        let mut local = self.broker.leader_changes();
        let mut remote = self.broker.view_changes();
        let deadline = tokio::time::Instant::now() + ELECTION_WAIT;
        loop {
            local.mark_unchanged();
            remote.mark_unchanged();
            if let Some(leader) = self.known_leader(group).await? {
                return Ok(leader);
            }
            tokio::select! {
                Ok(()) = local.changed() => {}
                Ok(()) = remote.changed() => {}
                () = tokio::time::sleep_until(deadline) => break,
            }
        }

        let message = format!("{group} has no leader");
        Err(AdminError::new(Code::NoLeader, message)
            .hint(format!("chronikctl raft status {group}")))
    }

    /// Prefers the local replica's view of the leader, which is the most accurate.
    async fn known_leader(&self, name: &str) -> Result<Option<NodeId>, AdminError> {
        let view = self.broker.view();
        let group = names::find_group(&view.catalog, name)?;
        let inspection = self.inspect().await?;
        let replica = inspection.groups.iter().find(|view| view.group == group);
        let leader = replica.and_then(|replica| replica.leader);
        Ok(leader.or_else(|| view.leader(group).node))
    }

    /// Fetches the admin addresses of nodes that joined or came back. A node that does not respond is retried at the
    /// next poll.
    pub(super) async fn refresh_endpoints(&self, liveness: &[NodeLiveness]) {
        // The others refuse the request of a node that is no member.
        if !self
            .broker
            .view()
            .catalog
            .nodes
            .contains_key(&self.local_id())
        {
            return;
        }
        for peer in liveness {
            if self.endpoints.is_stale(peer)
                && let Ok(endpoint) = self.forward(peer.node, AdminEndpointRequest {}).await
            {
                self.endpoints.insert(peer.node, endpoint.admin_address);
            }
        }
    }

    /// Returns the admin address that another node had when it last responded.
    pub(super) fn admin_address_of(&self, node: NodeId) -> Option<String> {
        self.endpoints.get(node)
    }

    /// Builds a not-leader error that includes the admin address of the Raft group's leader, if known.
    pub(super) fn not_leader(
        &self,
        group: &str,
        leader: Option<NodeId>,
        message: String,
    ) -> AdminError {
        let endpoint = leader.and_then(|leader| self.endpoints.get(leader));
        AdminError::not_leader(message, endpoint).hint(format!("chronikctl raft status {group}"))
    }

    /// Builds the error for a partition that this node cannot serve.
    pub(super) fn partition_error(&self, partition: &str, error: GroupError) -> AdminError {
        let message = format!("{partition}: {error}");
        match error {
            GroupError::NotLeader(hint) => self.not_leader(partition, hint.leader, message),
            GroupError::Unknown => self.not_leader(partition, None, message),
            GroupError::Stopping => AdminError::new(Code::NotReady, message),
        }
    }
}

fn bucket_to_proto(status: &UploadStatus, metrics: &Metrics) -> NodeBucket {
    let now_ms = clock::wall_ms().unsigned_abs();
    NodeBucket {
        url: status.url.as_ref().map(ToString::to_string),
        snapshot_age_ms: status.newest.map(|id| now_ms.saturating_sub(id)),
        upload_error: status.error.clone(),
        backup_overdue: metrics.backup.overdue.get() != 0,
        unreadable_backups: metrics.backup.unreadable.get().unsigned_abs(),
        missed_backup_partitions: metrics.backup.missed.get().unsigned_abs(),
        visible_nodes: status
            .visible_nodes
            .iter()
            .map(|node| u64::from(*node))
            .collect(),
    }
}

/// Returns the reports without their response times.
pub(super) fn reports_of(responses: &Responses<NodeReport>) -> Reports<'_> {
    let responses = responses.iter();
    responses
        .map(|(node, response)| (*node, response.result.as_ref().map_err(String::as_str)))
        .collect()
}

/// A node of another version may not know the request.
fn unexpected_response(node: NodeId) -> AdminError {
    let message = format!("node {node}: unexpected response; it may run another version");
    AdminError::new(Code::Internal, message).hint("chronikctl upgrade status")
}

fn frozen_node(node: NodeId, thread: &str) -> AdminError {
    let message = format!("node {node}: {}", describe_frozen(thread));
    AdminError {
        finding: Some(FindingCode::ThreadFrozen),
        ..AdminError::new(Code::NotReady, message).hint(FindingCode::ThreadFrozen.advice())
    }
}

fn unreachable_node(
    node: NodeId,
    error: &CallError,
    failure: Option<ConnectFailure>,
) -> AdminError {
    let cause = match error {
        CallError::TimedOut => "request timed out",
        CallError::Open | CallError::Unreachable => "not connected",
        CallError::Overloaded => "too many requests in flight",
        CallError::Rejected(cause) => cause,
    };
    let cause = failure.map_or(cause.to_owned(), |failure| failure.to_string());
    AdminError::new(Code::Unreachable, format!("node {node}: {cause}"))
        .hint(format!("check the process and the log of node {node}"))
}
